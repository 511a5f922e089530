//! A change that reports success holds in other regions too, and no region deletes by a policy that has changed.

use std::thread::sleep;
use std::time::Duration;

use anabranch_client::access::{Change, Holder, Setting};
use anabranch_client::{AppendError, ReadError, ResidencyError, Rule, Scope, event};

use crate::forgetting::set_master_key;
use crate::groups::client;
use crate::lifecycle::{agree, at, refused, stored_alone, try_at};
use crate::region::{
    eventually, one_region, start_linked, two_linked_regions, two_linked_regions_down,
};

fn names_us(error: &ReadError) -> bool {
    matches!(error, ReadError::Unconfirmed(why) if why.missing == ["us"])
}

#[tokio::test]
async fn a_change_that_takes_something_away_fails_in_a_cut_and_arrives_afterwards() {
    let (_dir, mut regions, link) = two_linked_regions_down();
    regions.iter().for_each(set_master_key);
    start_linked(&mut regions);
    let [eu, us] = &regions;
    let client = client("eu", eu);
    for stream in ["note-1", "note-2", "note-3"] {
        client.append(stream, [event("Secret"), event("Public")]).await.unwrap();
    }
    let role = |removed| Change {
        holder: Holder::User("eve".into()),
        setting: Setting::Role("clerk".into()),
        removed,
    };
    agree(eu);
    link.cut();

    client.change_access([role(false)]).await.unwrap();
    let (deleted, closed, forgotten, truncated, revoked, kept, resident) = tokio::join!(
        client.delete("note-1").into_future(),
        client.tombstone("note-2").into_future(),
        client.forget("p-1").into_future(),
        client.truncate("note-3", 1),
        client.change_access([role(true)]),
        client.set_retention(Scope::Category("log".into()), Rule::new(Some(5), None).unwrap()),
        client.set_residency("patient", ["eu"]).into_future(),
    );
    for result in [deleted, closed, forgotten] {
        let is_named =
            matches!(&result, Err(AppendError::RegionsShort { missing, .. }) if *missing == ["us"]);
        assert!(is_named, "{result:?}");
    }
    for result in [truncated, revoked, kept] {
        assert!(result.as_ref().is_err_and(names_us), "{result:?}");
    }
    assert!(
        matches!(&resident, Err(ResidencyError::Unknown(why)) if names_us(why)),
        "{resident:?}"
    );
    refused(eu, "delete note-1", "still on its way");

    link.heal();
    eventually("it is confirmed", || try_at(eu, "delete note-1").is_ok());
    assert!(!at(us, "read --category note").contains("Secret"));
}

#[tokio::test]
async fn no_payload_leaks_right_after_a_residency_rule_and_a_plain_read_does_not_skip_it() {
    let (_dir, [eu, us], link) = two_linked_regions();
    link.delay(Duration::from_millis(150));
    client("us", &us).set_residency("patient", ["eu"]).await.unwrap();
    client("eu", &eu).append("patient-1", event("Named").payload("Ada")).await.unwrap();
    agree(&eu);
    refused(&us, "read --stream patient-1", "ask one of their holders: eu");
    let shown = at(&us, "read --stream patient-1 --payloads-required=false");
    assert!(shown.contains("withheld") && !shown.contains("Ada"), "{shown}");
}

#[tokio::test]
async fn a_rule_is_not_confirmed_over_a_payload_that_a_cut_off_region_has_written() {
    let (_dir, [eu, us], link) = two_linked_regions();
    let client = client("eu", &eu);
    agree(&eu);
    link.cut();
    for category in ["patient", "visit", "open", "ward*"] {
        let set = client.set_residency(category, ["us"]).await;
        assert!(matches!(&set, Err(ResidencyError::Unknown(why)) if names_us(why)), "{set:?}");
    }
    for words in ["patient-1", "patient-2", "ward7-1", "open-1 --prepare open"] {
        let (stream, more) = words.split_once(' ').unwrap_or((words, ""));
        at(&us, format!(r#"append {stream} Named --data "Ada" {more}"#).trim_end());
    }
    link.heal();
    agree(&eu);
    at(&us, r#"append visit-1 Came --data "Ada""#);

    refused(&eu, "residency set open us", "us has written to open-1 before it got the rule");
    refused(&eu, "residency set ward7 us", "us has written to ward7-1 before");
    refused(&eu, "residency set patient us", "to patient-1, us has written to patient-2 before");
    assert_eq!(client.delete("patient-1").await.unwrap().regions, 2);
    refused(&eu, "residency set patient us", "but us has written to patient-2 before");
    at(&eu, "residency set visit us");
    at(&eu, "residency set patient us --keep-existing");
    at(&eu, "residency set patient us");
}

#[test]
fn a_region_that_is_cut_off_deletes_nothing_that_a_new_policy_keeps() {
    let (_dir, [eu, us], link) = two_linked_regions();
    at(&eu, "retention set --category aged --max-age 10s");
    at(&eu, "retention set --category counted --max-events 1");
    at(&eu, "append aged-1 Kept");
    agree(&eu);
    link.cut();
    for policy in ["aged --max-age 10y", "counted --max-events 100"] {
        drop(try_at(&eu, &format!("retention set --category {policy}")));
    }
    (0..3).for_each(|_| drop(at(&us, "append counted-1 Kept")));
    sleep(Duration::from_secs(17));
    link.heal();
    agree(&eu);
    sleep(Duration::from_secs(6));
    for region in [&eu, &us] {
        assert_eq!(at(region, "read --all").matches("Kept").count(), 4);
    }
}

#[test]
fn a_pattern_applies_and_a_name_that_matches_nothing_is_refused() {
    let (dir, eu) = one_region();
    for stream in ["sensor-1", "sensors-1", "sensorium-1", "other-1"] {
        (0..3).for_each(|_| drop(at(&eu, &format!("append {stream} Read"))));
    }
    at(&eu, "retention set --category sensorium --max-events 2 --yes");
    refused(&eu, "retention set --category sensor* --max-events 1", "Pass --yes");
    at(&eu, "retention set --category sensor* --max-events 1 --yes");
    (0..3).for_each(|_| drop(at(&eu, "append sensorial-1 Read")));
    let length = |category| at(&eu, &format!("read --category {category}")).matches("Read").count();
    eventually("the pattern applies", || {
        ["sensor", "sensors", "sensorial", "sensorium", "other"].map(length) == [1, 1, 1, 2, 3]
    });
    at(&eu, "groups create all --category sensor*");
    assert!(at(&eu, "groups describe all").contains("sensor"));

    let schema = dir.path().join("schema.json");
    std::fs::write(&schema, r#"{"types": {"Read": {}}}"#).unwrap();
    refused(&eu, &format!("schemas set order* {}", schema.display()), "is a pattern");
    refused(&eu, "retention set --category a --max-age 6m", "6minutes or 6months");
    for (name, words) in [("lab,visit", "is a list"), ("*lab", "only at its end")] {
        for command in [
            "residency set NAME eu",
            "homes declare NAME eu",
            "conflicts policy NAME keep-all",
            "retention set --category NAME --max-events 1",
            "groups create g --category NAME",
            "access allow clerk read NAME",
        ] {
            refused(&eu, &command.replace("NAME", name), words);
        }
    }
}

#[test]
fn no_export_has_the_copy_of_a_deleted_event() {
    let (dir, [eu, us], link) = two_linked_regions();
    link.cut();
    for region in [&eu, &us] {
        at(region, "append note-1 Secret --id 6f1c1f0e-8a53-4a0b-9d55-3d1f6f7f2a10");
        at(region, "append note-2 Public --id 6f1c1f0e-8a53-4a0b-9d55-3d1f6f7f2a11");
    }
    stored_alone(&eu, "delete note-1");
    link.heal();
    agree(&eu);
    for (nth, region) in [&eu, &us].into_iter().enumerate() {
        let file = dir.path().join(format!("{nth}.ndjson"));
        at(region, &format!("export {}", file.display()));
        let lines = std::fs::read_to_string(file).unwrap();
        assert_eq!((lines.matches("Secret").count(), lines.matches("Public").count()), (0, 2));
    }
}

#[test]
fn a_repeated_revocation_says_whether_all_regions_have_it() {
    let (_dir, [eu, _us], link) = two_linked_regions();
    at(&eu, "access allow nurses read visit");
    link.cut();
    for _ in 0..2 {
        stored_alone(&eu, "access revoke nurses read visit");
    }
    link.heal();
    eventually("it is confirmed", || try_at(&eu, "access revoke nurses read visit").is_ok());
    refused(&eu, "access revoke nurses read visits", "does not have");
}

#[test]
fn a_stream_that_has_only_a_timer_can_be_deleted() {
    let (_dir, eu) = one_region();
    at(&eu, "homes declare reminder eu");
    at(&eu, "append reminder-1 Due --timer soon --delay 1h");
    assert!(at(&eu, "timers list").contains("reminder-1"));
    at(&eu, "delete reminder-1");
    assert!(!at(&eu, "timers list").contains("reminder-1"));
    refused(&eu, "delete reminder-2", "has no events");
}
