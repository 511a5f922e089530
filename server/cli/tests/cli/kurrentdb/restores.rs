//! Positions after a restore: they rise, and none is used again.

use std::time::Duration;

use anabranch_core::{Dot, EventId, Seq};

use super::Kurrent;
use crate::anabranch;
use crate::backup::{destroy, edit_config, renumber};
use crate::groups::client;
use crate::lifecycle::{agree, at, try_at};
use crate::region::{Region, eventually, one_region, three_regions, two_regions};

/// Start of the global order. A read from there has that order at any address.
const GLOBAL: u64 = 1 << 44;

/// Returns the positions of the orders from a position on, once there are `count`.
async fn positions(region: &Region, from: u64, count: usize) -> Vec<u64> {
    for _ in 0..600 {
        let events = Kurrent::of(region).read_from("$ce-order", Some(from)).await.unwrap();
        if events.len() >= count {
            assert_eq!(events.len(), count);
            return events.iter().map(|one| one.position.unwrap()).collect();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("fewer than {count} events follow {from}");
}

/// Returns the mark that 0.2.0 would give to the writer of the last order.
async fn long_mark(name: &str, region: &Region) -> u64 {
    let mut events = client(name, region).read_stream("order-1").collect().await.unwrap();
    let origin = events.pop().unwrap().dot.origin.clone();
    let hash = u128::from_be_bytes(EventId::of_dot(&Dot { origin, seq: Seq(0) }).0) as u64;
    (2 + hash % ((1 << 19) - 2)) << 44
}

fn back_up(region: &Region, dir: &tempfile::TempDir) -> String {
    let place = dir.path().join("backup").display().to_string();
    at(region, &format!("backup create --new {place}"));
    place
}

fn renew(us: &mut Region, eu: &Region) {
    us.spawn(anabranch::<&str>([]));
    at(eu, "regions rebuild us --take-rights --within 600");
    eventually("us accepts appends", || try_at(us, "append probe Probed").is_ok());
}

fn restore(region: &mut Region, place: &str) {
    destroy(region);
    renumber(region, 2);
    at(region, &format!("restore {place} --as installation"));
    region.start();
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_global_positions_are_refused_also_if_one_backup_is_restored_twice() {
    let (dir, mut eu) = one_region();
    Kurrent::of(&eu).fill("order-1", 0..2).await;
    let place = back_up(&eu, &dir);
    Kurrent::of(&eu).fill("order-1", 2..5).await;
    let mut old = positions(&eu, GLOBAL, 5).await;
    for _ in 0..2 {
        restore(&mut eu, &place);
        Kurrent::of(&eu).fill("order-1", 10..20).await;
        let new = positions(&eu, GLOBAL, 12).await;
        let lost = Kurrent::of(&eu).read_from("$all", Some(old[2] + 1)).await;
        assert!(lost.map(|events| events.len()).unwrap_err().message().contains("was lost"));
        assert_eq!(new[..2], old[..2]);
        assert!(new[2] > *old.last().unwrap() && new[11] < 1 << 53);
        assert_eq!(positions(&eu, old[1] + 1, 10).await, new[2..]);
        assert_eq!(positions(&eu, new[5], 7).await, new[5..]);
        old = new;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn short_and_long_positions_rise_with_each_incarnation() {
    let (_dir, mut eu) = one_region();
    Kurrent::of(&eu).fill("order-1", 0..1).await;
    let long = long_mark("eu", &eu).await + positions(&eu, GLOBAL, 1).await[0] - GLOBAL;
    let mut stored = positions(&eu, 0, 1).await;
    // The highest long marks have no room above them.
    stored.extend((long < (1 << 63) - (1 << 52)).then_some(long));
    for id in 1..5 {
        eu.kill();
        at(&eu, "recover --as installation");
        eu.start();
        let answer = Kurrent::of(&eu).append("order-1", id, "Added", "{}").await.unwrap();
        for checkpoint in &mut stored {
            let next = positions(&eu, *checkpoint + 1, 1).await[0];
            assert!(next > *checkpoint, "{next} follows {checkpoint}");
            *checkpoint = next;
        }
        assert_eq!(answer.appended.unwrap().position.unwrap().commit, stored[0]);
        assert!(stored[0] < 1 << 53);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_is_renewed_after_a_restore_has_equal_global_and_higher_own_positions() {
    let (dir, [mut eu, mut us]) = two_regions();
    Kurrent::of(&us).fill("order-1", 0..2).await;
    agree(&us);
    let stored = positions(&us, 0, 2).await[1];
    let place = back_up(&eu, &dir);
    destroy(&mut us);
    restore(&mut eu, &place);
    edit_config(&us, |config| format!("learner = true\n{config}"));
    renew(&mut us, &eu);
    Kurrent::of(&us).fill("order-1", 2..3).await;
    let global = positions(&eu, GLOBAL, 3).await;
    assert!(global[2] > 2 * GLOBAL);
    assert_eq!(positions(&us, GLOBAL, 3).await, global);
    let next = positions(&us, stored + 1, 1).await[0];
    assert!(next > stored);
    positions(&eu, next, 1).await;
    assert_long_positions_have_jumped(&us, 3).await;
}

/// Checks the long positions of the present life of us. Appends get the same ones as this read.
async fn assert_long_positions_have_jumped(us: &Region, orders: usize) {
    let hashed = long_mark("us", us).await;
    let first = positions(us, hashed, orders).await[0];
    assert!(first > (1 << 63) - (1 << 52), "{first} may be below those of the former life");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_positions_jump_when_a_region_has_forgotten_its_events() {
    let (_dir, [_asia, eu, mut us]) = three_regions();
    Kurrent::of(&us).fill("order-1", 0..1).await;
    agree(&us);
    destroy(&mut us);
    renew(&mut us, &eu);
    Kurrent::of(&us).fill("order-1", 1..2).await;
    assert_long_positions_have_jumped(&us, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_global_position_among_events_that_were_not_final_in_the_backup_is_refused() {
    let (dir, [mut eu, mut us]) = two_regions();
    Kurrent::of(&eu).fill("order-1", 0..1).await;
    agree(&eu);
    eu.kill();
    Kurrent::of(&us).fill("order-lost", 1..2).await;
    us.kill();
    eu.start();
    Kurrent::of(&eu).fill("order-1", 2..4).await;
    let place = back_up(&eu, &dir);
    us.start();
    let old = positions(&eu, GLOBAL, 4).await;
    destroy(&mut us);
    restore(&mut eu, &place);
    Kurrent::of(&eu).fill("order-1", 4..5).await;

    // This reader has handled the lost event, but not the one that follows the first now.
    let resumed = Kurrent::of(&eu).read_from("$ce-order", Some(old[1] + 1)).await;
    assert!(resumed.map(|events| events.len()).unwrap_err().message().contains("not final"));
    let new = positions(&eu, GLOBAL, 4).await;
    assert!(new[0] == old[0] && new[1] > old[3], "{new:?} follow {old:?}");
    assert_eq!(positions(&eu, old[0] + 1, 3).await, new[1..]);
    assert_eq!(positions(&eu, new[1] + 1, 2).await, new[2..]);

    edit_config(&us, |config| format!("learner = true\n{config}"));
    renew(&mut us, &eu);
    assert_eq!(positions(&us, GLOBAL, 4).await, new);
}
