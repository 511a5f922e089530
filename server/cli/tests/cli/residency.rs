//! Data residency for operators: the commands of docs/manage-data/data-residency.md, and the loss of holders.

use crate::groups::client;
use anabranch_client::event;
use std::fs;

use anabranch_server::utc::utc;
use serde_json::Value;

use crate::backup::destroy;
use crate::lifecycle::{agree, at, refused, try_at};
use crate::page::{blocks, run_block};
use crate::region::{Region, eventually, regions_down, start_linked};
use crate::{anabranch, certificates};

fn started<const N: usize>(names: [&str; N]) -> (tempfile::TempDir, [Region; N]) {
    let (dir, mut regions) = regions_down(names);
    start_linked(&mut regions);
    (dir, regions)
}

/// Waits until a command prints these words.
#[track_caller]
fn shows(region: &Region, command: &str, words: &str) {
    eventually(words, || try_at(region, command).is_ok_and(|said| said.contains(words)));
}

#[test]
fn the_page_shows_what_happens_and_the_last_holder_leaves_only_on_request() {
    let (_dir, [asia, eu, us]) = started(["asia", "eu", "us"]);
    let (_new, [new]) = started(["eu"]);
    let exports = format!(
        "export ANABRANCH_ENDPOINT={} US={} NEW={}",
        eu.endpoint, us.endpoint, new.endpoint
    );
    for block in blocks("docs/manage-data/data-residency.md") {
        run_block(&block, &exports);
        agree(&eu);
    }
    assert!(at(&new, "read --stream patient-1").contains("Ada"));

    at(&eu, "homes declare patient eu --wait=60");
    let dry = at(&us, "regions leave eu --dry-run");
    assert!(dry.contains("may be refused") && !dry.contains("without a loss"), "{dry}");
    let left = at(&us, "regions leave eu --within 60");
    assert!(
        left.contains("nothing is lost") && left.contains("go to a holder instead: asia"),
        "{left}"
    );
    eventually("asia is the home", || try_at(&asia, "append patient-1 Moved --expect 0").is_ok());
    at(&us, "residency remove patient");
    refused(&us, "regions leave asia", "asia is the last holder of payloads of patient");
    assert!(!at(&us, "regions list").contains("standby"));
    let left = at(&us, "regions leave asia --lose-payloads --within 60");
    assert!(
        left.contains("Only the disks and backups of asia") && !left.contains("nothing is lost")
    );
}

#[test]
fn the_payload_of_a_timer_keeps_its_holders_under_a_wider_rule_and_without_one() {
    let (_dir, [eu, us]) = started(["eu", "us"]);
    for (category, change) in [("wider", "set wider eu,us"), ("freed", "remove freed")] {
        at(&eu, &format!("residency set {category} eu"));
        at(&eu, &format!("homes declare {category} eu --wait=60"));
        at(&eu, "timers hold");
        at(&eu, &format!("append {category}-1 Due --timer soon --delay 0s --data \"secret\""));
        at(&eu, &format!("residency {change}"));
        at(&eu, "timers release");
        shows(&eu, &format!("read --stream {category}-1"), "secret");
        agree(&eu);
        refused(&us, &format!("read --stream {category}-1"), "holders: eu");
    }
}

#[tokio::test]
async fn a_prepared_payload_keeps_its_holders_under_a_wider_rule_and_without_one() {
    let (_dir, [eu, us]) = started(["eu", "us"]);
    let writer = client("eu", &eu);
    for (category, change) in [("wider", "set wider eu,us"), ("freed", "remove freed")] {
        at(&eu, &format!("residency set {category} eu"));
        let (resident, plain) = (format!("{category}-1"), format!("plain-{category}"));
        let events = [(&resident, "secret"), (&plain, "public")];
        let events = events.map(|(stream, data)| (stream, event("Named").payload(data)));
        writer.prepare(category, events).await.unwrap();
        at(&eu, &format!("residency {change}"));
        at(&us, &format!("transactions commit {category}"));
        agree(&eu);
        shows(&eu, &format!("read --stream {resident}"), "secret");
        shows(&us, &format!("read --stream {plain}"), "public");
        refused(&us, &format!("read --stream {resident}"), "holders: eu");
    }
}

#[test]
fn a_holder_leaves_only_once_a_joining_holder_has_its_payloads() {
    let (dir, [eu, us]) = started(["eu", "us"]);
    agree(&us);
    certificates(dir.path(), "ch");
    let mut ch = Region::new(dir.path(), "ch", &[("eu", eu.gossip()), ("us", us.gossip())]);
    ch.configure("learner = true");
    let join = format!("regions join ch --gossip {} --within", ch.gossip());
    let says = |command: &str, words: &str| {
        eventually(words, || try_at(&us, command).is_err_and(|said| said.contains(words)));
    };
    says(&format!("{join} 1"), "ch is invited");
    at(&us, "residency set patient ch,eu --wait=60");
    at(&eu, "append patient-1 Admitted --data \"Ada\"");

    says("regions leave eu --lose-payloads --within 2", "have not reached the learner ch");
    ch.spawn(anabranch::<&str>([]));
    at(&us, "regions leave eu --lose-payloads --within 60");
    at(&us, &format!("{join} 60"));
    shows(&ch, "read --stream patient-1", "Ada");
}

#[test]
fn an_import_gives_no_payload_more_holders() {
    let (dir, [eu, us]) = started(["eu", "us"]);
    let file = dir.path().join("all.ndjson").display().to_string();
    let import = format!("import {file}");
    at(&eu, "residency set pa* eu --wait=60");
    fs::write(&file, r#"{"stream":"patient-1","type":"Named","data":"Ada"}"#).unwrap();
    refused(&us, &import, "line 1: data: patient is held in eu, not in us");
    refused(&eu, &import, "--hashed-ids");
    assert!(at(&eu, &format!("{import} --hashed-ids")).starts_with("1 events added"));
    assert!(at(&eu, &import).starts_with("0 events added, 1 already there"));
    agree(&eu);

    refused(&us, &format!("export {file}"), "lacks a payload of patient-1, which is held in eu");
    assert!(at(&us, &format!("export {file} --skip-withheld --json")).contains(r#""withheld":1"#));
    assert!(!fs::read_to_string(&file).unwrap().contains("patient-1"));
    let named: Value = serde_json::from_str(&at(&eu, "read --stream patient-1 --json")).unwrap();
    assert!(at(&eu, &format!("export - --from {}", named["position"])).contains("$residency-pa*"));

    let (_new, [new_eu, new_us]) = started(["eu", "us"]);
    let placeholder =
        r#"{"stream":"patient-1","type":"$withheld","data":{},"metadata":{"$withheld":"eu"}}"#;
    fs::write(&file, placeholder).unwrap();
    refused(&new_eu, &import, "$withheld");
    assert!(at(&us, "kafka create payroll").contains("the home eu"));
    at(&eu, "residency remove pa*");
    at(&eu, &format!("export {file}"));
    refused(&new_eu, &import, "was held in eu, and would now reach all regions");
    at(&eu, "residency set pa* eu --keep-existing --no-wait");
    at(&eu, &format!("export {file}"));
    refused(&new_us, &import, "--skip-withheld");
    assert!(at(&new_us, &format!("{import} --skip-withheld")).contains("2 left out"));
    agree(&new_eu);
    assert!(at(&new_eu, &import).starts_with("2 events added"));
    assert!(at(&new_eu, &import).starts_with("0 events added"));
    assert!(at(&new_eu, "read --stream patient-1").contains("Ada"));
    shows(
        &new_us,
        "read --stream patient-1 --payloads-required=false",
        "Named  (withheld; held in eu)",
    );
}

#[test]
fn parking_names_the_waiver_and_lost_events_are_recovered_only_by_holders() {
    let (dir, [mut ch, mut eu, mut us]) = started(["ch", "eu", "us"]);
    at(&eu, "residency set patient ch,eu --wait=60");
    at(&eu, "residency set scan eu --wait=60");
    ch.kill();
    at(&eu, "append patient-1 Named");
    shows(&us, "read --stream patient-1 --payloads-required=false", "withheld");
    us.kill();
    at(&eu, r#"append patient-2 Named --data "Bob""#);
    refused(&eu, "residency set note eu --wait=1", "ch, us may still append without it");
    at(&eu, "append note-1 Taken");
    eu.kill();
    us.start();
    ch.start();
    eventually("parking names the remedy", || {
        try_at(&us, "regions suspend eu --within 2").unwrap_err().contains("residency waive eu")
    });
    shows(&ch, "status", "residency waive eu");
    at(&ch, "residency waive eu");
    at(&us, "regions suspend eu --within 60");
    let definition = dir.path().join("patient.toml");
    fs::write(&definition, "category = 'patient'\nversion = 1\nfields.n = 'pn-counter'").unwrap();
    at(&ch, &format!("aggregate define {}", definition.display()));
    at(&ch, "groups create care --category patient");
    for read in ["read --all", "aggregate get patient-1", "groups consume care"] {
        refused(&ch, read, "ask one of their holders: eu");
    }

    refused(&us, "regions remove eu", "eu is the last holder of payloads of scan,");
    at(&us, "regions remove eu --lose-payloads --within 60");
    eu.spawn(anabranch::<&str>([]));
    let recover = format!("regions recover-events --from {}", eu.endpoint);
    shows(&us, &recover, "patient-2  Named  left out: only its holders ch,eu");
    shows(&ch, &recover, "note-1  Taken  left out: it needs a residency rule that keeps it in eu");
    assert!(at(&ch, "read --stream patient-2").contains("Bob"));
}

#[test]
fn only_a_holder_inherits_an_open_prepare() {
    let (_dir, mut regions) = regions_down(["ch", "eu", "us"]);
    regions.iter().for_each(|region| region.configure("shards = 2"));
    start_linked(&mut regions);
    let [ch, eu, us] = &mut regions;
    at(eu, "residency set patient ch,eu --wait=60");
    // These events are not resident, but their home must be a holder.
    at(eu, "homes declare pa* eu --wait=60");
    at(eu, "append parcel-1 Sent --prepare post");
    agree(eu);
    refused(us, "regions leave eu", "would inherit the open transaction post");
    at(eu, "transactions abort post");
    at(eu, r#"append patient-1 Named --data "Ada" --prepare visit"#);
    agree(eu);
    refused(us, "regions leave eu", "would inherit the open transaction visit");
    eu.kill();
    refused(us, "regions remove eu", "would inherit the open transaction visit");
    shows(ch, "regions remove eu --within 60", "removed");
    shows(us, "transactions commit visit", "committed");
    shows(ch, "read --stream patient-1", "Ada");
}

/// Lets ch go on without the payload of one event. All regions run again afterwards.
fn miss([ch, eu, us]: &mut [Region; 3], stream: &str) {
    ch.kill();
    at(eu, &format!(r#"append {stream} Named --data "Ada""#));
    let read = format!("read --stream {stream} --payloads-required=false");
    shows(us, &read, "withheld");
    eu.kill();
    ch.spawn(anabranch::<&str>([]));
    shows(ch, "status", "residency waive eu");
    at(ch, "residency waive eu");
    shows(ch, &read, "withheld");
    eu.start();
}

#[test]
fn a_holder_that_lacks_payloads_does_not_count_until_it_is_rebuilt_or_they_are_deleted() {
    const LACKS: &str = "lacks payloads of patient";
    let (_dir, mut regions) = regions_down(["ch", "eu", "us"]);
    regions.iter().for_each(|region| region.configure("shards = 2"));
    start_linked(&mut regions);
    at(&regions[1], "residency set patient ch,eu --wait=60");
    miss(&mut regions, "patient-1");
    let [ch, eu, us] = &mut regions;
    let recover = "recover --as installation";
    // The list comes from applying the log, from its file, and from a search.
    for source in ["log", "file", "search"] {
        if source == "log" {
            ch.kill()
        } else {
            assert_eq!(ch.stop(), Some(0))
        }
        if source == "search" {
            let files = fs::read_dir(ch.data().join("checkpoints")).unwrap().flatten();
            let lists =
                files.filter(|file| file.file_name().to_string_lossy().starts_with("missing"));
            assert!(lists.map(|file| fs::remove_file(file.path()).unwrap()).count() > 0);
        }
        refused(ch, recover, "ch may lack resident payloads of patient");
        ch.start();
        shows(ch, "status", LACKS);
    }
    for asked in [&*ch, &*us] {
        eventually("ch says what it lacks", || {
            let said = try_at(asked, "regions leave eu").unwrap_err();
            assert!(!said.contains("other shards have the change"), "{said}");
            said.contains(LACKS)
        });
    }
    assert!(!at(eu, "status").contains(LACKS) && !at(us, "status").contains(LACKS));
    at(ch, "delete patient-1");
    assert!(!at(ch, "status").contains(LACKS));

    miss(&mut regions, "patient-2");
    let [ch, eu, us] = &mut regions;
    eu.kill();
    refused(ch, "regions remove eu", LACKS);
    eu.start();
    destroy(ch);
    ch.configure("learner = true");
    ch.spawn(anabranch::<&str>([]));
    shows(us, "regions rebuild ch --within 60", "member");
    shows(us, "regions leave eu --within 60", "nothing is lost");
    assert!(at(ch, "read --stream patient-2").contains("Ada"));

    for region in [&mut *ch, &mut *us] {
        region.stop();
    }
    at(ch, recover);
    refused(us, recover, "us may lack resident payloads of patient");
    at(us, &format!("{recover} --lose-payloads"));
}

#[test]
fn each_holder_brings_its_payloads_back_after_all_regions_were_lost() {
    let (dir, [mut eu, mut us]) = started(["eu", "us"]);
    let [of_eu, of_us] = ["of-eu", "of-us"].map(|name| dir.path().join(name).display().to_string());
    at(&eu, "residency set patient eu --wait=60");
    at(&us, "residency set claim us --wait=60");
    at(&us, r#"append claim-1 Filed --data "Bob""#);
    let named = at(&eu, r#"append patient-1 Named --data "Ada" --json"#);
    let until = utc(serde_json::from_str::<Value>(&named).unwrap()["unix_ms"].as_u64().unwrap());
    agree(&eu);
    at(&us, &format!("backup create --new {of_us}"));
    destroy(&mut us);
    at(&eu, "append patient-1 Lost");
    at(&eu, &format!("backup create --new {of_eu}"));
    destroy(&mut eu);

    assert!(at(&us, &format!("backup verify {of_us}")).contains("payloads: 1 held in eu"));
    let restore = format!("restore {of_us} --as installation");
    refused(&us, &restore, "payloads: 1 held in eu");
    at(&us, &format!("{restore} --lose-payloads"));
    us.start();
    // This backup has an event that us gave up.
    at(&eu, &format!("restore {of_eu} --as region"));
    eu.spawn(anabranch::<&str>([]));
    eventually("the refusal warns against emptying a holder", || {
        let said = try_at(&us, "regions rebuild eu --within 3").unwrap_err();
        said.contains("the members gave up")
            && said.contains("the only copies of resident payloads")
    });
    destroy(&mut eu);
    at(&eu, &format!("restore {of_eu} --as region --until {until} --lose-payloads"));
    eu.spawn(anabranch::<&str>([]));
    at(&us, "regions rebuild eu --within 60");
    agree(&us);
    for (region, own, other) in [(&eu, "Ada", "Bob"), (&us, "Bob", "Ada")] {
        let all = at(region, "read --all --payloads-required=false");
        assert!(all.contains(own) && !all.contains(other) && !all.contains("Lost"), "{all}");
    }

    destroy(&mut eu);
    at(&eu, &format!("restore {of_eu} --as region --until {until} --lose-payloads"));
    eu.spawn(anabranch::<&str>([]));
    let renew = "regions rebuild eu --within 60 --accept-loss test";
    refused(&us, renew, "eu is the last holder of payloads of patient");
    at(&us, &format!("{renew} --lose-payloads"));
    assert!(at(&eu, "read --stream patient-1").contains("Ada"));
}
