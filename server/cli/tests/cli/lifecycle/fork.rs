//! The drills for two branches in docs/runbooks/region-set-back.md.

use tempfile::TempDir;

use super::*;
use crate::access::webhook::posted_ids;
use crate::backup::{destroy, roll_back, save_disk};
use crate::page::run_plan;

const RUNBOOK: &str = "docs/runbooks/region-set-back.md";

fn spawn(region: &mut Region) {
    region.spawn(anabranch::<&str>([]));
}

/// Appends an event that looks like all others.
fn pay(region: &Region, regions: u32) {
    at(region, &format!("append account-1 Paid --regions {regions} --within 60"));
}

fn payments(region: &Region) -> usize {
    at(region, "read --stream account-1").lines().count()
}

/// Returns three regions that hold one payment, after eu has saved its disk.
fn before_the_fork() -> (TempDir, [Region; 3]) {
    let (dir, [asia, mut eu, us]) = three_regions();
    earn_a_voucher(&eu);
    pay(&eu, 3);
    agree(&us);
    eu.stop();
    save_disk(&eu);
    (dir, [asia, eu, us])
}

fn shows_the_fork(region: &Region) {
    eventually("the fork is named", || {
        text(&run(["status", "--json", "-e", &region.endpoint]).stdout).contains(r#""forked":true"#)
    });
    assert!(text(&run(["status", "-e", &region.endpoint]).stdout).contains("has forked"));
    eventually("verify fails", || {
        let verified = run(["verify", "--wait", "0", "-e", &region.endpoint]);
        !verified.status.success() && text(&verified.stdout).starts_with("DIFFERENT")
    });
}

fn start_empty(region: &mut Region) {
    destroy(region);
    region.configure("learner = true");
    spawn(region);
}

fn is_resolved(regions: [&Region; 3], paid: usize) {
    agree(regions[0]);
    for region in regions {
        eventually("no fork is left", || !at(region, "status").contains("forked"));
        assert_eq!(payments(region), paid);
    }
}

/// Leaves one branch in us, and another one in asia and eu. Each has one payment.
fn split() -> (TempDir, [Region; 3]) {
    let (dir, [mut asia, mut eu, mut us]) = before_the_fork();
    asia.kill();
    eu.start();
    pay(&eu, 2);
    roll_back(&mut eu);
    us.stop();
    spawn(&mut asia);
    eu.start();
    pay(&eu, 2);
    (dir, [asia, eu, us])
}

#[test]
fn a_fork_between_members_stays_visible_and_stops_seals_until_the_branches_are_joined() {
    let (_dir, [mut asia, mut eu, mut us]) = split();
    // This reaches us, which takes the other branch for its cause.
    pay(&asia, 2);
    spawn(&mut us);
    [&asia, &eu, &us].into_iter().for_each(shows_the_fork);
    destroy(&mut eu);
    for region in [&mut asia, &mut us] {
        region.stop();
        spawn(region);
    }
    eventually("us hears asia", || try_at(&us, "status").is_ok_and(|it| it.contains("direct")));
    refused(&us, "regions remove eu --take-rights", "asia holds another branch");
    spawn(&mut eu);
    refused(&asia, "regions rebuild eu --take-rights", "us holds another branch");
    [&asia, &us].into_iter().for_each(shows_the_fork);
    eventually("the payment of asia is in us", || payments(&us) == 3);

    asia.stop();
    destroy(&mut eu);
    us.stop();
    at(&us, "recover --as installation");
    us.start();
    at(&us, "regions remove asia --take-rights");
    at(&us, "regions remove eu --take-rights");
    spawn(&mut asia);
    recover_twice(&us, &asia);
    start_empty(&mut asia);
    eu.configure("learner = true");
    spawn(&mut eu);
    for name in ["asia", "eu"] {
        at(&us, &format!("regions rebuild {name} --within 120"));
    }
    is_resolved([&us, &asia, &eu], 4);
}

#[test]
fn events_that_depend_on_a_longer_branch_are_joined_once_from_each_region_that_has_them() {
    let (_dir, [mut asia, mut eu, mut us]) = split();
    pay(&eu, 2);
    pay(&asia, 2);
    at(&us, "recover --as installation");
    us.start();
    for name in ["asia", "eu"] {
        at(&us, &format!("regions remove {name} --take-rights"));
    }
    for sealed in [&mut eu, &mut asia] {
        recover_twice(&us, sealed);
    }
    assert_eq!(payments(&us), 5);
}

#[test]
fn a_branch_that_only_the_forked_region_has_is_joined_with_its_aggregates() {
    let (_dir, [mut asia, mut eu, mut us]) = before_the_fork();
    let earn = |region: &Region| {
        done(["aggregate", "do", "voucher-1", "free += 1", "--endpoint", &region.endpoint])
    };
    eu.start();
    earn(&eu);
    (0..3).for_each(|_| pay(&eu, 3));
    roll_back(&mut eu);
    asia.stop();
    us.stop();
    eu.start();
    earn(&eu);
    (0..20).for_each(|_| pay(&eu, 1));
    spawn(&mut asia);
    spawn(&mut us);
    [&asia, &eu, &us].into_iter().for_each(shows_the_fork);
    refused(&us, "regions rebuild eu --take-rights", "eu holds another branch");

    eu.stop();
    let join = blocks(RUNBOOK).into_iter().find(|block| block.contains("--recover-from")).unwrap();
    let exports = format!(
        "export ANABRANCH_CONFIG={} ANABRANCH_ENDPOINT={} OLD={}",
        us.config(),
        us.endpoint,
        eu.endpoint
    );
    run_plan(&join, &exports, || {
        eventually("eu is removed", || at(&us, "regions list").contains("removed"));
        spawn(&mut eu);
        eventually("its events are back", || !at(&us, "status").contains("timers are held"));
        start_empty(&mut eu);
    });
    let again = at(&us, &format!("regions rebuild eu --recover-from {}", eu.endpoint));
    assert!(again.contains("equal: all ") && !again.contains("step 2"), "{again}");
    is_resolved([&us, &asia, &eu], 24);
    assert_eq!((0..5).take_while(|_| spends_a_voucher(&us)).count(), 3);
}

#[tokio::test]
async fn a_joined_branch_keeps_the_elements_of_its_lists_and_revives_no_counter() {
    let (_dir, [mut asia, mut eu, mut us]) = before_the_fork();
    let operate = |region: &Region, stream, operation| {
        done(["aggregate", "do", stream, operation, "--endpoint", &region.endpoint])
    };
    eu.start();
    (0..3).for_each(|_| pay(&eu, 3));
    at(&us, "delete voucher-1");
    let definition = r#"{"category":"todo","version":1,"fields":{"l":"list"}}"#;
    crate::groups::client("us", &us).define(definition).await.unwrap();
    roll_back(&mut eu);
    asia.stop();
    us.stop();
    eu.start();
    crate::groups::client("eu", &eu).define(definition).await.unwrap();
    operate(&eu, "voucher-1", "free += 1");
    for operation in
        ["l insert 1", "l insert 2", "l move at 1 to 0", "l insert 3 at 1", "l update 4 at 2"]
    {
        operate(&eu, "todo-1", operation);
    }
    let list = async |region: &Region| {
        crate::groups::client("any", region).aggregate("todo-1").get().await.unwrap().value
    };
    let written = list(&eu).await;
    join_the_branch_of_eu([&mut asia, &mut eu, &mut us]);
    assert_eq!(list(&us).await, written);
    assert!(!spends_a_voucher(&us));
}

#[tokio::test]
async fn a_joined_branch_keeps_its_webhook_ids_and_the_other_branch_has_none_of_them() {
    let (_dir, [mut asia, mut eu, mut us]) = three_regions();
    let definition = r#"{"category":"account","version":1,"fields":{"l":"list"}}"#;
    crate::groups::client("eu", &eu).define(definition).await.unwrap();
    at(&eu, "groups create hook --category account");
    agree(&us);
    eu.stop();
    save_disk(&eu);
    eu.start();
    (0..3).for_each(|_| pay(&eu, 3));
    roll_back(&mut eu);
    asia.stop();
    us.stop();
    eu.start();
    pay(&eu, 1);
    let full = (0..64).fold(event("Paid"), |new, nth| new.metadata(nth.to_string(), ""));
    crate::groups::client("eu", &eu).append("account-1", full).await.unwrap();
    done(["aggregate", "do", "account-2", "l insert 1", "--endpoint", &eu.endpoint]);
    let of_the_branch = posted_ids(&eu).await;
    assert_eq!(of_the_branch.len(), 3);
    join_the_branch_of_eu([&mut asia, &mut eu, &mut us]);
    let new = posted_ids(&us).await;
    assert_eq!(
        (new.len(), new.intersection(&of_the_branch).count()),
        (3, 0),
        "the branch was acknowledged"
    );
    at(&us, "groups reset hook start");
    let all = posted_ids(&us).await;
    assert_eq!((all.len(), all.intersection(&of_the_branch).count()), (6, 3));
}

#[tokio::test]
async fn a_session_of_the_other_branch_cannot_expect_a_revision() {
    let (_dir, [mut asia, mut eu, mut us]) = three_regions();
    at(&eu, "homes declare account eu --wait");
    pay(&eu, 3);
    eu.stop();
    save_disk(&eu);
    eu.start();
    (0..20).for_each(|_| drop(at(&eu, "append probe Probed")));
    (0..2).for_each(|_| drop(at(&eu, "append account-1 Frozen --regions 3 --within 60")));
    roll_back(&mut eu);
    asia.stop();
    us.stop();
    eu.start();
    let forked = crate::groups::client("eu", &eu);
    forked.append("account-1", [event("Deposited"), event("Deposited")]).await.unwrap();
    eu.stop();
    asia.start();
    us.start();
    at(&us, "regions remove eu");

    let moved = crate::groups::client("us", &us);
    moved.session().merge(&forked.session().token()).unwrap();
    let withdrawn = moved
        .append("account-1", event("Withdrawn"))
        .expect(anabranch_client::Expect::Revision(2))
        .await;
    assert!(matches!(withdrawn, Err(AppendError::Refused(Refusal::WriteLost(_)))), "{withdrawn:?}");
    let read = moved.read_stream("account-1").collect().await;
    assert!(matches!(read, Err(ReadError::WriteLost(_))), "{read:?}");
    moved.give_up().send().await.unwrap();
    assert_eq!(moved.read_stream("account-1").collect().await.unwrap().len(), 3);
}

#[test]
fn a_timer_does_not_fork_a_region_that_starts_from_older_disks() {
    let (_dir, [mut asia, mut eu, mut us]) = three_regions();
    at(&eu, "homes declare account eu --wait");
    at(&eu, "append account-1 Closed --timer t --delay 4s");
    eu.stop();
    save_disk(&eu);
    eu.start();
    pay(&eu, 3);
    roll_back(&mut eu);
    asia.stop();
    us.stop();
    spawn(&mut eu);
    // Appends wait for 10 s.
    std::thread::sleep(Duration::from_secs(14));
    assert_eq!(at(&eu, "read --stream account-1"), "");
    spawn(&mut asia);
    spawn(&mut us);
    refused(&us, "regions rebuild eu --within 120", "timers of eu wait");
    at(&us, "regions rebuild eu --within 120 --fire-timers");
}

#[test]
fn a_change_of_regions_waits_for_the_first_sessions_after_a_start() {
    let (_dir, [mut asia, mut eu, mut us]) = three_regions();
    at(&us, "append probe Probed --regions 3 --within 60");
    for region in [&mut asia, &mut eu, &mut us] {
        region.stop();
    }
    us.start();
    std::thread::scope(|scope| {
        scope.spawn(|| at(&us, "regions suspend eu --within 120"));
        std::thread::sleep(Duration::from_secs(2));
        spawn(&mut asia);
    });
}

/// Starts the other regions, removes eu, and recovers its events in us.
fn join_the_branch_of_eu([asia, eu, us]: [&mut Region; 3]) {
    spawn(asia);
    spawn(us);
    [&*eu, &*us].into_iter().for_each(shows_the_fork);

    eu.stop();
    eventually("eu is silent", || try_at(us, "regions remove eu --take-rights").is_ok());
    spawn(eu);
    recover_twice(us, eu);
}

fn recover_twice(member: &Region, sealed: &Region) {
    eventually("the sealed region has a leader", || {
        try_at(member, &format!("regions recover-events --dry-run --from {}", sealed.endpoint))
            .is_ok()
    });
    assert!(
        at(member, &format!("regions recover-events --from {}", sealed.endpoint))
            .contains("has forked after event")
    );
    let again = at(member, &format!("regions recover-events --from {}", sealed.endpoint));
    assert!(again.ends_with("appended: 0\n"), "{again}");
}

#[test]
fn a_forked_region_logs_its_fork_and_not_each_refused_append() {
    let (dir, [mut asia, mut eu, mut us]) = split();
    eu.stop();
    spawn(&mut us);
    asia.kill();
    let log = dir.path().join("eu.log");
    let mut logging = anabranch::<&str>([]);
    logging.stderr(std::fs::File::create(&log).unwrap());
    eu.spawn(logging);
    let logged = || std::fs::read_to_string(&log).unwrap();
    eventually("the fork is logged", || logged().contains("writes no events now"));
    refused(&eu, "append account-1 Paid", "has forked");
    assert!(!logged().contains("an append failed"), "{}", logged());
}
