//! No single clock deletes events or fires timers.

use std::thread::sleep;
use std::time::Duration;

use anabranch_client::event;

use crate::anabranch;
use crate::groups::client;
use crate::lifecycle::{at, refused, try_at};
use crate::region::{Region, eventually, regions_down, start_linked};

const DAY_MS: i64 = 86_400_000;
/// Longer than the pause between two sweeps of retention.
const SWEEP: Duration = Duration::from_secs(6);

async fn schedule(node: &Region, name: &str, delay_ms: i64) {
    let timer = event(name).schedule_after(name, Duration::from_millis(delay_ms as u64));
    client("eu", node).append("alarm-1", timer).await.unwrap();
}

/// Writes an event that is deleted tomorrow, and a timer that fires then.
async fn prepare(node: &Region) {
    at(node, "homes declare alarm eu --wait");
    at(node, "retention set --category sensor --max-age 1d");
    at(node, "append sensor-1 Measured");
    schedule(node, "Tomorrow", DAY_MS).await;
}

fn has(node: &Region, stream: &str, kind: &str) -> bool {
    at(node, &format!("read --stream {stream}")).contains(kind)
}

#[track_caller]
fn assert_nothing_is_early(node: &Region) {
    assert!(has(node, "sensor-1", "Measured") && !has(node, "alarm-1", "Tomorrow"));
}

fn says(node: &Region, words: &str) {
    eventually(words, || try_at(node, "status").unwrap_or_else(|it| it).contains(words));
}

async fn lone_node() -> (tempfile::TempDir, Region) {
    let (dir, [mut eu]) = regions_down(["eu"]);
    eu.set_clock(0);
    eu.start();
    prepare(&eu).await;
    (dir, eu)
}

#[tokio::test]
async fn a_node_that_starts_with_a_wrong_clock_does_not_lead() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: [Region; 3] = Region::nodes(dir.path());
    nodes.iter_mut().for_each(|node| node.spawn(anabranch::<&str>([])));
    eventually("it appends", || try_at(&nodes[0], "append probe Probed").is_ok());
    prepare(&nodes[0]).await;
    nodes[0].kill();
    nodes[0].set_clock(2 * DAY_MS);
    nodes[0].start();
    says(&nodes[1], "the wall clock of node 1 shows another time");
    refused(&nodes[0], "confirm-clock", "ahead of node 2's");

    // It alone has the newest entry, so it wins the election.
    nodes[2].kill();
    eventually("it appends", || try_at(&nodes[0], "append probe Probed").is_ok());
    nodes[1].kill();
    nodes[2].start();
    sleep(SWEEP);
    assert_nothing_is_early(&nodes[2]);
    schedule(&nodes[2], "Soon", 100).await;
    eventually("it fires", || has(&nodes[2], "alarm-1", "Soon"));
}

#[tokio::test]
async fn a_lone_clock_that_leaps_waits_for_an_operator_and_new_delays_are_right_afterwards() {
    let (_dir, mut eu) = lone_node().await;
    eu.set_clock(2 * DAY_MS);
    says(&eu, "has leapt to");
    eventually("it appends", || try_at(&eu, "append probe Probed").is_ok());
    eu.kill();
    eu.start();
    sleep(SWEEP);
    says(&eu, "has leapt to");
    assert_nothing_is_early(&eu);

    eu.set_clock(0);
    says(&eu, "timestamps in the future");
    schedule(&eu, "Soon", 100).await;
    eventually("it fires", || has(&eu, "alarm-1", "Soon"));
    assert_nothing_is_early(&eu);
}

#[tokio::test]
async fn only_a_very_long_downtime_needs_an_operator() {
    for days in [20, 40] {
        let (_dir, mut eu) = lone_node().await;
        eu.stop();
        eu.set_clock(days * DAY_MS);
        eu.start();
        if days > 30 {
            says(&eu, "anabranch confirm-clock");
            assert_nothing_is_early(&eu);
            assert!(at(&eu, "confirm-clock").starts_with("node 1 trusts its clock"));
        }
        eventually("it fires", || has(&eu, "alarm-1", "Tomorrow"));
    }
}

#[tokio::test]
async fn clocks_that_leap_together_in_all_regions_wait_for_an_operator() {
    let (_dir, mut regions) = regions_down(["eu", "us"]);
    regions.iter_mut().for_each(|region| region.set_clock(0));
    start_linked(&mut regions);
    prepare(&regions[0]).await;
    regions.iter_mut().for_each(|region| region.set_clock(2 * DAY_MS));
    eventually("it appends", || try_at(&regions[0], "append probe Probed").is_ok());
    // A restart does not count as downtime, because the other region has kept running.
    regions[1].kill();
    regions[1].start();
    sleep(3 * SWEEP);
    regions.iter().for_each(assert_nothing_is_early);
    says(&regions[1], "has leapt to");

    at(&regions[1], "confirm-clock");
    eventually("it fires", || has(&regions[0], "alarm-1", "Tomorrow"));
}

#[tokio::test]
async fn what_is_written_while_a_clock_is_behind_keeps_its_time() {
    let (_dir, mut eu) = lone_node().await;
    at(&eu, "retention set --category brief --max-age 12s");
    eu.set_clock(-DAY_MS);
    sleep(2 * SWEEP);
    at(&eu, "append brief-1 Measured");
    schedule(&eu, "Soon", 12_000).await;
    eu.set_clock(0);
    sleep(SWEEP);
    assert!(has(&eu, "brief-1", "Measured") && !has(&eu, "alarm-1", "Soon"));
    eventually("both come in time", || {
        has(&eu, "alarm-1", "Soon") && !has(&eu, "brief-1", "Measured")
    });
}

#[tokio::test]
async fn a_rolling_restart_with_wrong_clocks_is_no_downtime() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: [Region; 3] = Region::nodes(dir.path());
    nodes.iter_mut().for_each(|node| node.spawn(anabranch::<&str>([])));
    eventually("it appends", || try_at(&nodes[0], "append probe Probed").is_ok());
    prepare(&nodes[0]).await;
    for node in &mut nodes {
        node.kill();
        node.set_clock(2 * DAY_MS);
        node.start();
        sleep(SWEEP / 2);
    }
    eventually("it appends", || try_at(&nodes[0], "append probe Probed").is_ok());
    sleep(SWEEP);
    assert_nothing_is_early(&nodes[0]);
}
