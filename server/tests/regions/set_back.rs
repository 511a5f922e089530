//! Regions whose disks are replaced by an older copy.

use std::time::Duration;

use anabranch_core::sequencer::Submission;
use anabranch_core::{Context, Origin, Seq};
use anabranch_log::disk::MemoryDisk;
use anabranch_server::gateway::regions::{Goal, Terms};
use anabranch_server::shard::AppendError;
use tokio::time::Instant;

use super::SOON;
use super::parked::change;
use super::world::{World, event, submission};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_with_an_older_disk_fetches_what_it_forgot_and_writes_only_once_it_is_renewed() {
    let mut world = World::start(&["asia", "europe", "us"]).await;
    for n in 0..10 {
        world.append(0, "a-1", &n.to_string()).await;
    }
    world.converged(10, SOON).await;
    let copy = world.copy(0);
    for n in 10..15 {
        world.append(0, "a-1", &n.to_string()).await;
    }
    world.converged(15, SOON).await;
    world.cut_off(0);
    world.append(0, "a-1", "no other region gets it").await;
    let seen: Context = world.shard(0).state().region(|region| region.frontier().clone());
    world.set_back(0, &copy).await;
    world.heal(0);
    world.holds(0, 15, SOON).await;
    assert_refuses(&world, 0).await;
    let trouble = world.shard(0).trouble().expect("it is shown");
    assert!(trouble.contains("anabranch regions rebuild asia"), "{trouble}");
    world.restart(0).await;
    renew(&world, 0).await;
    for region in 0..3 {
        let lost = world.shard(region).state().region(|region| region.check_not_lost(&seen));
        assert_eq!(lost.unwrap_err().first.seq, Seq(16), "its number is not used again");
    }
    // The copy is now two lives old.
    world.set_back(0, &copy).await;
    world.holds(0, 16, SOON).await;
    renew(&world, 0).await;
    world.stop().await;
}

async fn assert_refuses(world: &World, region: usize) {
    let answer = world.shard(region).append(submission("a-1", "new"), 1, SOON).await;
    assert!(matches!(answer, Err(AppendError::Refused(_))), "{answer:?}");
}

/// Waits until us hears the new log of a region, and renews the region. Checks that it takes part again.
async fn renew(world: &World, region: usize) {
    let deadline = Instant::now() + SOON;
    let is_new = |(life, _): &(Origin, String)| life.incarnation.is_of_guest();
    while !world.shard(2).held().iter().any(is_new) {
        assert!(Instant::now() < deadline, "the new log is not reported");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    change(world, 2, region, Goal::Rebuild(Terms::default()), SOON).await.unwrap();
    world.shard(region).append(submission("a-1", "again"), 3, SOON).await.unwrap();
    world.settled(&[0, 1, 2], SOON).await;
    assert_eq!(world.shard(region).trouble(), None);
    assert_eq!(world.shard(2).held(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_region_wrote_twice_while_it_was_cut_off_is_held_and_never_merged() {
    let appends: [fn() -> Vec<Submission>; 2] = [
        || (0..10).map(|n| submission("a-1", &format!("second {n}"))).collect(),
        // One bundle that reaches beyond the last event that the others hold.
        || {
            let mut bundle = submission("a-1", "second");
            bundle.request.events.extend((0..9).map(|n| event("a-1", &n.to_string())));
            vec![bundle]
        },
    ];
    for second in appends {
        let mut world = World::start(&["asia", "europe", "us"]).await;
        world.append(0, "a-1", "before").await;
        world.converged(1, SOON).await;
        let copy = world.copy(0);
        for n in 0..5 {
            world.append(0, "a-1", &n.to_string()).await;
        }
        world.converged(6, SOON).await;
        world.cut_off(0);
        world.set_back(0, &copy).await;
        for submission in second() {
            world.shard(0).append(submission, 1, SOON).await.expect("no other region is heard");
        }
        world.heal(0);
        for region in [1, 2] {
            forked(&world, region).await;
        }
        // Everything else continues, over the same sessions.
        let sessions = [world.sessions(1, 0), world.sessions(2, 0)];
        for n in 0..6 {
            world.append(1 + n % 2, "a-2", &n.to_string()).await;
        }
        for region in [1, 2] {
            world.holds(region, 12, SOON).await;
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!([world.sessions(1, 0), world.sessions(2, 0)], sessions);
        let heads = [1, 2].map(|region| {
            let held = world.shard(region).held();
            assert_eq!(held.len(), 1, "{held:?}");
            world.shard(region).state().region(|region| region.head(&held[0].0))
        });
        assert_eq!(heads[0].seq, Seq(6));
        assert_eq!(heads[0], heads[1], "only the first history, and the same");
        world.stop().await;
    }
}

async fn forked(world: &World, region: usize) {
    let deadline = Instant::now() + SOON;
    while !world.shard(region).held().iter().any(|(_, why)| why.contains("forked")) {
        assert!(Instant::now() < deadline, "held: {:?}", world.shard(region).held());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuilt_regions_are_renewed_one_after_the_other() {
    let mut world = World::start(&["asia", "europe", "us"]).await;
    world.append(0, "a-1", "before").await;
    world.append(1, "a-1", "before").await;
    world.converged(2, SOON).await;
    let healthy = change(&world, 2, 0, Goal::Rebuild(Terms::default()), Duration::ZERO).await;
    assert!(healthy.unwrap_err().to_string().contains("asia has not begun a new incarnation"));
    for region in [0, 1] {
        world.set_back(region, &MemoryDisk::new(0)).await;
        renew(&world, region).await;
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuilt_region_writes_nothing_even_if_no_region_had_written_before() {
    let mut world = World::start(&["asia", "europe", "us"]).await;
    let born = world.shard(0).state().region(|region| region.origin().cloned()).unwrap();
    for region in [1, 2] {
        let state = world.shard(region).state().clone();
        let known = || state.region(|region| region.peers().any(|word| word.origin == born));
        let deadline = Instant::now() + SOON;
        while !known() {
            assert!(Instant::now() < deadline, "a region is known once it has spoken");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    world.set_back(0, &MemoryDisk::new(0)).await;
    assert_refuses(&world, 0).await;
    renew(&world, 0).await;
    world.stop().await;
}
