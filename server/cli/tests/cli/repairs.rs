//! A repair brings appends back whole: with their timers, acknowledgements and retry keys.

use std::time::Duration;

use anabranch_client::{
    AppendError, Appended, Client, Expect, ProducerId, TimerState, cancel_timer, event,
};
use tempfile::TempDir;

use crate::backup::destroy;
use crate::groups::client;
use crate::lifecycle::{agree, at, refused, try_at};
use crate::region::{Region, eventually, one_region, two_regions};
use crate::{anabranch, run, text};

const SOON: Duration = Duration::from_millis(100);
const HOUR: Duration = Duration::from_secs(3_600);

async fn kinds(region: &Region, stream: &str) -> Vec<String> {
    let events = client("any", region).read_stream(stream).collect().await.unwrap();
    events.into_iter().map(|one| one.kind).collect()
}

fn await_timers(region: &Region, left: usize) {
    eventually("the timers have fired", || at(region, "timers list").lines().count() == left);
}

/// Holds a seat, with a retry key of its own.
async fn hold(client: &Client, seat: u8, lasts: Duration) -> Result<Appended, AppendError> {
    let events = [event("Held"), event("Expired").schedule_after("hold", lasts)];
    client.producer_with(ProducerId([seat; 16]), 1, 1).append(format!("seat-{seat}"), events).await
}

async fn sell(client: &Client, seat: u8) -> Result<Appended, AppendError> {
    client.append(format!("seat-{seat}"), [event("Sold"), cancel_timer("hold")]).await
}

/// Returns two regions. Seats have their home in eu.
fn box_office() -> (TempDir, [Region; 2]) {
    let (dir, [eu, us]) = two_regions();
    agree(&us);
    at(&eu, "homes declare seat eu --wait");
    (dir, [eu, us])
}

fn cut_off(eu: &Region, us: &mut Region) {
    at(eu, "append probe Probed --regions 2");
    us.kill();
}

fn remove(eu: &mut Region, us: &mut Region, flags: &str) {
    eu.kill();
    us.start();
    at(us, &format!("regions remove eu --accept-loss test{flags}"));
}

/// Recovers the events twice. Returns the output of the first time.
fn recover(eu: &mut Region, us: &Region) -> String {
    eu.spawn(anabranch::<&str>([]));
    let recover = format!("regions recover-events --from {}", eu.endpoint);
    eventually("eu answers", || try_at(us, &format!("{recover} --dry-run")).is_ok());
    let said = at(us, &recover);
    assert!(at(us, &recover).ends_with("appended: 0\n"));
    said
}

/// Handles the next month, and schedules the one after it, up to the `last`.
async fn bill(region: &Region, last: u8) {
    let client = client("any", region);
    let member = client.group("biller").member();
    loop {
        let Some(delivery) = member.fetch(1).await.unwrap().pop() else { continue };
        let month: u8 = delivery.event.kind.parse().unwrap();
        if month == last {
            return member.leave().await.unwrap();
        }
        let next = (month + 1).to_string();
        client
            .append("seat-0", event(&next).schedule_after(&next, SOON))
            .done(&delivery)
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_repeating_timer_fires_once_whether_or_not_its_consumer_went_on() {
    for went_on_to in [None, Some(3), Some(7)] {
        let (_dir, [mut eu, mut us]) = box_office();
        at(&eu, "groups create biller --category seat --ack-timeout 1");
        at(&eu, "append seat-0 1");
        cut_off(&eu, &mut us);
        bill(&eu, 5).await;
        remove(&mut eu, &mut us, "");
        if let Some(month) = went_on_to {
            bill(&us, month).await;
        }
        let said = recover(&mut eu, &us);
        bill(&us, 8).await;
        await_timers(&us, 0);
        assert_eq!(kinds(&us, "seat-0").await.concat(), "12345678", "{went_on_to:?}: {said}");
    }
}

#[tokio::test]
async fn a_timer_that_began_and_ended_in_the_lost_region_keeps_its_outcome() {
    let (_dir, [mut eu, mut us]) = box_office();
    cut_off(&eu, &mut us);
    let in_eu = client("eu", &eu);
    hold(&in_eu, 1, SOON).await.unwrap();
    hold(&in_eu, 2, HOUR).await.unwrap();
    sell(&in_eu, 2).await.unwrap();
    await_timers(&eu, 0);
    remove(&mut eu, &mut us, "");
    recover(&mut eu, &us);

    let in_us = client("us", &us);
    assert!(hold(&in_us, 1, SOON).await.unwrap().repeated);
    assert!(hold(&in_us, 2, HOUR).await.unwrap().repeated);
    assert_eq!(sell(&in_us, 1).await.unwrap_err().timer_state(), Some(TimerState::Fired));
    assert_eq!(sell(&in_us, 2).await.unwrap_err().timer_state(), Some(TimerState::Cancelled));
    assert_eq!(kinds(&us, "seat-1").await, ["Held", "Expired"]);
    assert_eq!(kinds(&us, "seat-2").await, ["Held", "Sold"]);
    eventually("a balancer leaves the removed region", || {
        try_at(&eu, "health").is_err_and(|it| it.contains("is removed"))
    });
}

#[tokio::test]
async fn a_hold_saves_a_sale_and_without_one_its_ticket_is_left_out_too() {
    for (flags, expected) in [
        (" --fire-timers", &["Held", "Expired"][..]),
        (" --hold-timers", &["Held", "Sold", "Ticket"]),
    ] {
        let (_dir, [mut eu, mut us]) = box_office();
        let in_eu = client("eu", &eu);
        for seat in [1, 2] {
            hold(&in_eu, seat, Duration::from_secs(4)).await.unwrap();
        }
        cut_off(&eu, &mut us);
        sell(&in_eu, 1).await.unwrap();
        in_eu.append("seat-1", event("Ticket")).expect(Expect::Revision(1)).await.unwrap();
        eu.kill();
        us.start();
        eventually("the dry run counts them", || {
            at(&us, "regions remove eu --dry-run").contains("2 timers are overdue")
        });
        at(&us, &format!("regions remove eu --accept-loss test{flags}"));
        let fires = flags.contains("fire");
        if fires {
            await_timers(&us, 0);
        } else {
            assert!(at(&us, "status").contains("timers are held (eu), and 2 are overdue"));
        }
        let said = recover(&mut eu, &us);
        await_timers(&us, 0);
        assert_eq!(kinds(&us, "seat-1").await, expected, "{said}");
        assert_eq!(said.contains("Ticket  left out: it follows"), fires, "{said}");
        assert_eq!(kinds(&us, "seat-2").await, ["Held", "Expired"]);
    }
}

#[tokio::test]
async fn an_import_after_a_restore_keeps_sold_seats_sold_and_lets_the_others_expire() {
    for save in ["salvage", "export"] {
        let (dir, mut eu) = one_region();
        let [place, file] =
            ["backup", "saved.ndjson"].map(|name| dir.path().join(name).display().to_string());
        at(&eu, "homes declare seat eu --wait");
        let before = client("eu", &eu);
        for seat in [1, 3] {
            hold(&before, seat, Duration::from_secs(3)).await.unwrap();
        }
        at(&eu, &format!("backup create --new {place}"));
        sell(&before, 1).await.unwrap();
        await_timers(&eu, 0);
        hold(&before, 4, Duration::from_secs(3)).await.unwrap();
        at(&eu, "append note-1 Noted");
        at(&eu, "delete note-1");
        if save == "salvage" {
            eu.stop();
        }
        at(&eu, &format!("{save} {file}"));
        if save == "export" {
            eu.kill();
        }
        std::fs::remove_dir_all(eu.data()).unwrap();
        at(&eu, &format!("restore {place} --as installation --hold-timers"));
        eu.start();
        at(&eu, &format!("import {file} --repeat-deletions"));
        await_timers(&eu, 0);
        assert!(at(&eu, &format!("import {file}")).starts_with("0 events added"));

        let after = client("eu", &eu);
        assert!(hold(&after, 4, Duration::from_secs(3)).await.unwrap().repeated);
        assert_eq!(sell(&after, 3).await.unwrap_err().timer_state(), Some(TimerState::Fired));
        assert_eq!(kinds(&eu, "seat-1").await, ["Held", "Sold"]);
        assert_eq!(kinds(&eu, "seat-3").await, ["Held", "Expired"]);
        assert_eq!(kinds(&eu, "seat-4").await, ["Held", "Expired"]);
        assert_eq!(kinds(&eu, "note-1").await, ["$stream-deleted"]);
    }
}

#[tokio::test]
async fn a_hold_by_hand_outlives_a_restart() {
    let (_dir, mut eu) = one_region();
    at(&eu, "homes declare seat eu --wait");
    at(&eu, "timers hold");
    hold(&client("eu", &eu), 1, SOON).await.unwrap();
    eu.kill();
    eu.start();
    eventually("it is overdue", || {
        at(&eu, "status").contains("timers are held (by hand), and 1 are overdue")
    });
    assert_eq!(at(&eu, "timers release"), "timers are released; 1 were overdue\n");
    await_timers(&eu, 0);
    assert_eq!(at(&eu, "timers release"), "timers are not held\n");
}

#[test]
fn a_revocation_or_a_deletion_fails_if_it_stays_in_one_region() {
    let (_dir, [eu, mut us]) = two_regions();
    let code = |command: &str| {
        let output = run(command.split(' ').chain(["-e", &eu.endpoint]));
        assert!(
            output.status.success() || text(&output.stderr).contains("missing: us"),
            "{output:?}"
        );
        output.status.code().unwrap()
    };
    at(&eu, "access allow temps read,append copy --regions 2");
    assert!(at(&us, "access list").contains("temps"));
    assert_eq!(code("access revoke temps read copy"), 0);
    at(&eu, "append copy-1 Added");
    refused(&eu, "delete copy-1 --regions 3", "the change is made, but only 2 of 2 regions");
    us.kill();
    at(&eu, "append copy-1 Added");
    assert_eq!(
        ["access revoke temps append copy", "delete copy-1", "access allow temps read copy"]
            .map(code),
        [3, 3, 0]
    );
}

#[test]
fn a_removal_that_is_refused_leaves_no_hold() {
    let (_dir, [_eu, us]) = two_regions();
    for region in ["eu", "typo"] {
        try_at(&us, &format!("regions remove {region} --accept-loss test --hold-timers"))
            .unwrap_err();
        assert_eq!(at(&us, "timers release"), "timers are not held\n");
    }
}

fn assert_needs_a_choice(region: &Region, command: &str) {
    let said = try_at(region, command).unwrap_err();
    assert!(said.contains("--hold-timers") && said.contains("--fire-timers"), "{said}");
}

#[tokio::test]
async fn a_removal_needs_a_choice_while_a_timer_of_the_lost_region_waits() {
    let (_dir, [mut eu, mut us]) = box_office();
    let in_eu = client("eu", &eu);
    hold(&in_eu, 1, HOUR).await.unwrap();
    cut_off(&eu, &mut us);
    sell(&in_eu, 1).await.unwrap();
    eu.kill();
    us.start();
    let remove = "regions remove eu --accept-loss test";
    assert_needs_a_choice(&us, remove);
    assert!(!at(&us, "regions list").contains("removed"));
    at(&us, "timers hold");
    at(&us, remove);
}

#[tokio::test]
async fn ended_timers_and_those_of_other_regions_need_no_choice() {
    let (_dir, [mut eu, mut us]) = box_office();
    at(&us, "homes declare lot us --wait");
    at(&us, "append lot-1 Closed --timer end --delay 1hour");
    let in_eu = client("eu", &eu);
    hold(&in_eu, 1, HOUR).await.unwrap();
    sell(&in_eu, 1).await.unwrap();
    cut_off(&eu, &mut us);
    remove(&mut eu, &mut us, "");
    assert_eq!(at(&us, "timers list").lines().count(), 1);
}

#[tokio::test]
async fn a_region_that_leaves_needs_no_choice() {
    let (_dir, [eu, us]) = box_office();
    hold(&client("eu", &eu), 1, HOUR).await.unwrap();
    at(&us, "regions leave eu");
    assert_eq!(at(&us, "timers list").lines().count(), 1);
}

/// Returns a region that has lost its disk, and the command that restores its backup. There, the hold of seat 1 has ended, and
/// those of the `waiting` seats have not.
async fn lost_with_a_backup(waiting: &[u8]) -> (TempDir, Region, String) {
    let (dir, mut eu) = one_region();
    let place = dir.path().join("backup").display().to_string();
    at(&eu, "homes declare seat eu --wait");
    let before = client("eu", &eu);
    hold(&before, 1, HOUR).await.unwrap();
    sell(&before, 1).await.unwrap();
    for seat in waiting {
        hold(&before, *seat, Duration::from_secs(8)).await.unwrap();
    }
    at(&eu, &format!("backup create --new {place}"));
    destroy(&mut eu);
    (dir, eu, format!("restore {place} --as installation"))
}

#[tokio::test]
async fn a_restore_needs_a_choice_only_while_a_timer_waits_in_the_backup() {
    let (_dir, eu, restore) = lost_with_a_backup(&[]).await;
    at(&eu, &restore);

    let (dir, mut eu, restore) = lost_with_a_backup(&[2]).await;
    assert_needs_a_choice(&eu, &restore);
    assert_needs_a_choice(&eu, &restore);
    // The choice copies nothing again.
    std::fs::remove_dir_all(dir.path().join("backup")).unwrap();
    at(&eu, &format!("{restore} --fire-timers"));
    eu.start();
    await_timers(&eu, 0);
    assert_eq!(kinds(&eu, "seat-2").await, ["Held", "Expired"]);
}

#[tokio::test]
async fn a_node_that_starts_without_the_choice_holds_its_timers() {
    let (_dir, mut eu, restore) = lost_with_a_backup(&[2]).await;
    assert_needs_a_choice(&eu, &restore);
    eu.start();
    eventually("they are held", || at(&eu, "status").contains("held (eu), and 1 are overdue"));
}

#[tokio::test]
async fn a_recovered_installation_holds_its_timers_only_if_one_waits() {
    let (_dir, mut eu) = one_region();
    at(&eu, "homes declare seat eu --wait");
    let recover = |eu: &mut Region| {
        eu.kill();
        at(eu, "recover --as installation");
        eu.start();
        eventually("it has finished", || !eu.data().join("after-restore").exists());
        at(eu, "timers release")
    };
    assert_eq!(recover(&mut eu), "timers are not held\n");
    hold(&client("eu", &eu), 1, HOUR).await.unwrap();
    assert_eq!(recover(&mut eu), "timers are released; 0 were overdue\n");
}

#[test]
fn a_rebuilt_region_gets_back_what_was_taken_from_it_and_has_not_moved_since() {
    let (_dir, [mut eu, mut us]) = box_office();
    for command in [
        "homes declare lot eu --wait",
        "homes declare cart us --wait",
        "homes move cart-7 eu --wait",
        "groups create biller --category seat",
    ] {
        at(&eu, command);
    }
    at(&us, "groups create mailer --category cart");
    cut_off(&eu, &mut us);
    remove(&mut eu, &mut us, "");
    at(&us, "homes end lot");
    std::fs::remove_dir_all(eu.data()).unwrap();
    eu.configure("learner = true");
    eu.spawn(anabranch::<&str>([]));
    let rebuilt = run(["regions", "rebuild", "eu", "--within", "120", "--config", &us.config()]);
    let said = text(&rebuilt.stderr);
    assert!(said.contains("run `anabranch regions move-back eu` in us"), "{said}");

    let listed = "category seat would move to eu\nstream cart-7 would move to eu\ngroup biller would move to eu\n";
    assert_eq!(at(&us, "regions move-back eu --dry-run"), listed);
    assert_eq!(at(&us, "regions move-back eu"), listed.replace("would move", "has moved"));
    assert!(at(&us, "regions move-back eu").starts_with("nothing"));
    assert!(at(&us, "append seat-1 Held --json").contains(r#""dot":"eu/"#));
}
