//! Regions that are parked and return.

use std::time::Duration;

use anabranch_core::Refusal;
use anabranch_core::class::Change::Declared;
use anabranch_core::sequencer::ClassRefused;
use anabranch_server::gateway::regions::{self, ChangeError, Changed, Deciders, Goal, Terms};
use anabranch_server::shard::AppendError;
use tokio::time::Instant;

use super::SOON;
use super::world::World;

const PARK: Goal = Goal::Suspend(Terms {
    deciders: Deciders::Majority,
    why: String::new(),
    take_rights: false,
    lose_payloads: false,
    has_chosen_timers: false,
});

/// Asks `at` to change what `region` is.
pub async fn change(
    world: &World,
    at: usize,
    region: usize,
    goal: Goal,
    within: Duration,
) -> Result<Changed, ChangeError> {
    let shard = world.shard(at);
    let name = world.name(region);
    regions::change(&shard, world.gossip_of(at), &name, &goal, Instant::now() + within).await
}

/// Waits until the global order at `at` waits for europe, and for no other region.
async fn waits_for_europe(world: &World, at: usize) {
    let deadline = Instant::now() + SOON;
    let state = world.shard(at).state().clone();
    while state.finality().blocked_by != [world.name(1)] {
        assert!(Instant::now() < deadline, "waits for {:?}", state.finality().blocked_by);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_order_continues_without_a_parked_region_and_has_all_its_events_after_its_return() {
    let world = World::start(&["asia", "europe", "us"]).await;
    for n in 0..9 {
        world.append(n % 3, "a-1", &n.to_string()).await;
    }
    world.converged(9, SOON).await;
    world.cut_off(1);
    for n in 0..12 {
        world.append(n % 3, "a-1", &format!("cut {n}")).await;
    }
    world.holds(0, 9 + 8, SOON).await;
    waits_for_europe(&world, 0).await;

    let parked = change(&world, 0, 1, PARK, SOON).await.expect("two of three agree");
    assert_eq!(parked, Changed { change: 1, was_so: false });
    let without = world.settled(&[0, 2], SOON).await;
    assert!(without >= 9 + 8, "the order continues: {without}");
    let again = change(&world, 2, 1, PARK, SOON).await;
    assert_eq!(again, Ok(Changed { change: 1, was_so: true }));
    world.until_hears(2, 1, false).await;
    let silent = change(&world, 2, 1, Goal::Resume, SOON).await;
    assert_eq!(silent, Err(ChangeError::Silent { region: world.name(1) }));

    // Europe hears that it is parked, and goes on writing. The others do not take that yet.
    world.heal(1);
    world.until_hears(2, 1, true).await;
    world.holds(1, without + 4, SOON).await;
    for n in 0..5 {
        world.append(1, "a-1", &format!("parked {n}")).await;
        world.append(0, "a-1", &format!("meanwhile {n}")).await;
    }
    // The home would wait for europe, although europe answers.
    let (category, home) = ("account".into(), world.name(2));
    let homed = world.ask(2, Declared { category, home, epoch: 1 }.event()).await;
    assert!(
        matches!(homed, Err(AppendError::Refused(Refusal::Class(ClassRefused::Silent { .. })))),
        "{homed:?}"
    );
    let without = world.settled(&[0, 2], SOON).await;
    // Its own global order waits for its return.
    waits_for_europe(&world, 1).await;

    change(&world, 2, 1, Goal::Resume, SOON).await.expect("all can talk");
    let all = world.settled(&[0, 1, 2], SOON).await;
    assert!(all >= without + 4 + 5, "its 9 events are in the order: {all} after {without}");
    world.append(1, "a-1", "as before").await;
    assert_eq!(world.settled(&[0, 1, 2], SOON).await, all + 1);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_region_alone_parks_nobody_and_says_who_is_missing() {
    let world = World::start(&["asia", "europe", "us"]).await;
    world.append(0, "a-1", "before").await;
    world.append(1, "a-1", "before").await;
    world.converged(2, SOON).await;
    world.until_hears(0, 1, true).await;
    world.cut_off(0);
    // A region that has not noticed the cut opens a ballot. It withdraws it, so nothing happens later.
    let late = change(&world, 0, 1, PARK, Duration::from_secs(2)).await;
    assert!(matches!(late, Err(ChangeError::Undecided { .. })), "{late:?}");
    world.until_hears(0, 1, false).await;
    world.until_hears(0, 2, false).await;
    let refused = change(&world, 0, 1, PARK, SOON).await.unwrap_err();
    let text = refused.to_string();
    assert!(text.contains("2 of the members asia, europe, us"), "{text}");
    assert!(text.contains("does not hear europe, us"), "{text}");
    let own = change(&world, 0, 0, PARK, SOON).await.unwrap_err();
    assert!(matches!(own, ChangeError::Own { .. }), "{own}");
    let shard = world.shard(0);
    world.heal(0);
    world.settled(&[0, 1, 2], SOON).await;
    assert_eq!(shard.state().region(|region| region.membership().change()), 0);
    drop(shard);
    // It is decided if someone asks again.
    let parked = change(&world, 0, 1, PARK, SOON).await.expect("all can talk");
    assert_eq!(parked.change, 1);
    world.settled(&[0, 2], SOON).await;
    world.stop().await;
}
