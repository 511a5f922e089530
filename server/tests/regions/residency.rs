//! Payloads that only some regions may hold, on their way past one that may not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anabranch_core::residency::Rule;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Bundle, EventId, Format, Seq};
use anabranch_server::gateway::regions::{Goal, Terms};
use anabranch_server::shard::AppendError;
use tokio::time::Instant;

use super::parked::change;
use super::world::{World, submission};

/// Regions. Among equal relays gossip takes the first by name, and that is the excluded one.
const NAMES: [&str; 4] = ["asia", "ch", "eu", "fr"];
const ASIA: usize = 0;
const CH: usize = 1;
const EU: usize = 2;
const FR: usize = 3;

const SECRET: &str = "a secret diagnosis";
const LONG: Duration = Duration::from_secs(90);

async fn until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + LONG;
    while !holds() {
        assert!(Instant::now() < deadline, "never happens: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn secret(nth: u8) -> Submission {
    let mut submission = submission("patient-1", SECRET);
    submission.request.events[0].id = Some(EventId([nth; 16]));
    submission
}

impl World {
    /// Starts regions of which all but asia hold the category `patient`.
    async fn with_rule(regions: usize) -> Self {
        let world = Self::start(&NAMES[..regions]).await;
        let format = || world.shard(EU).state().region(|region| region.format());
        until("the newest format", || format() == Format::NEWEST).await;
        let holders = Some(NAMES[CH..regions].join(",").parse().unwrap());
        world.ask(EU, Rule { category: "patient".into(), holders }.event()).await.unwrap();
        world.converged(1, LONG).await;
        world
    }

    /// Returns a flag that rises when a region receives the secret in any frame, question or answer.
    fn watch_wire(&self, region: usize) -> Arc<AtomicBool> {
        let seen = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&seen);
        self.gossip_of(region).tap(move |bytes| {
            flag.fetch_or(String::from_utf8_lossy(bytes).contains(SECRET), Ordering::Relaxed);
        });
        seen
    }

    /// Returns true for each resident event of eu whose payload a region has, and false for each that is withheld.
    fn payloads(&self, region: usize) -> Vec<bool> {
        let origin = self.shard(EU).state().region(|region| region.origin().cloned()).unwrap();
        let read =
            self.shard(region).state().store().read_origin(&origin, Seq(1), usize::MAX).unwrap();
        let events = read.iter().map(|slice| slice.bundle()).flat_map(Bundle::events);
        events.filter(|event| event.is_resident()).map(|event| event.payload == SECRET).collect()
    }

    /// Appends in eu. Returns the number of regions that count, as an error if they are too few.
    async fn reach(&self, nth: u8, regions: u32, within: Duration) -> Result<u32, u32> {
        match self.shard(EU).append(secret(nth), regions, within).await {
            Ok(appended) => Ok(appended.regions),
            Err(AppendError::RegionsShort { reached, .. }) => Err(reached),
            Err(error) => panic!("{error}"),
        }
    }

    async fn until_waits_for_eu(&self, region: usize) {
        let waits = || self.shard(region).awaited_holders() == [self.name(EU)].into();
        until("a holder waits for eu", waits).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_waits_for_payloads_until_it_is_waived_and_then_does_not_count() {
    let world = World::with_rule(3).await;
    let wires = [ASIA, CH].map(|region| world.watch_wire(region));
    assert_eq!(world.reach(1, 2, LONG).await, Ok(2));

    world.cut_between(CH, EU);
    assert_eq!(world.reach(2, 1, LONG).await, Ok(1));
    world.until_waits_for_eu(CH).await;
    assert_eq!(world.payloads(CH), [true]);
    let problem = world.shard(CH).payloads_problem().unwrap();
    assert!(problem.contains("`anabranch residency waive eu`"), "{problem}");
    assert!(world.shard(CH).waive(&world.name(EU)));
    world.converged(3, LONG).await;
    assert_eq!(world.shard(CH).payloads_problem(), None);

    // All three regions have given a receipt for the second event.
    world.heal(CH);
    let hears = || {
        let links = world.gossip_of(CH).links(world.shard(CH).id());
        links.iter().any(|link| link.region == world.name(EU) && link.holds.events() == 3)
    };
    until("ch hears eu", hears).await;
    assert_eq!(world.reach(2, 2, LONG).await, Err(1));
    assert_eq!(world.reach(1, 2, LONG).await, Ok(2));

    let refusal = async |within| {
        change(&world, ASIA, EU, Goal::Leave(Terms::default()), within)
            .await
            .unwrap_err()
            .to_string()
    };
    assert!(refusal(LONG).await.contains("ch lacks payloads of patient"));
    world.cut_between(ASIA, CH);
    assert!(refusal(Duration::ZERO).await.contains("ch does not say which it has"));
    world.heal(CH);

    // The waiver has ended.
    world.cut_between(CH, EU);
    assert_eq!(world.reach(3, 1, LONG).await, Ok(1));
    world.until_waits_for_eu(CH).await;
    world.heal(CH);
    world.converged(4, LONG).await;
    assert_eq!(world.payloads(CH), [true, false, true]);
    assert_eq!(world.payloads(ASIA), [false; 3]);
    assert_eq!(wires.map(|seen| seen.load(Ordering::Relaxed)), [false, true]);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payloads_come_from_a_third_holder_and_a_seal_gives_up_only_those_that_none_has() {
    let world = World::with_rule(4).await;
    let wires = [ASIA, CH].map(|region| world.watch_wire(region));
    world.cut_off(CH);
    for nth in 1..=3 {
        assert_eq!(world.reach(nth, 2, LONG).await, Ok(2));
    }
    world.cut_between(FR, EU);
    assert_eq!(world.reach(4, 1, LONG).await, Ok(1));
    world.holds(ASIA, 5, LONG).await;
    world.cut_off(EU);
    world.heal_between(CH, ASIA);
    until("ch waits for both", || world.shard(CH).awaited_holders().len() == 2).await;
    world.heal_between(CH, FR);
    world.holds(CH, 4, LONG).await;

    // Neither holder waits for the other, and neither can import the votes of asia.
    for holder in [CH, FR] {
        world.until_waits_for_eu(holder).await;
        world.until_hears(ASIA, holder, true).await;
    }
    change(&world, ASIA, EU, Goal::Remove(Terms::default()), LONG).await.expect("it gets through");
    world.settled(&[ASIA, CH, FR], LONG).await;
    for holder in [CH, FR] {
        assert_eq!(world.payloads(holder), [true, true, true, false]);
    }
    assert_eq!(wires.map(|seen| seen.load(Ordering::Relaxed)), [false, true]);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_that_relays_withholds_payloads_too() {
    let world = World::with_rule(3).await;
    let wires = [ASIA, CH].map(|region| world.watch_wire(region));
    world.cut_between(ASIA, EU);
    assert_eq!(world.reach(1, 2, LONG).await, Ok(2));
    world.converged(2, LONG).await;
    assert_eq!(world.payloads(ASIA), [false]);
    assert_eq!(wires.map(|seen| seen.load(Ordering::Relaxed)), [false, true]);
    world.stop().await;
}
