//! Streams with a home, and counters that never go below zero, in regions that cannot always reach each
//! other.

use std::time::Duration;

use anabranch_core::aggregate::{Action, Operation, Operations};
use anabranch_core::class::Change;
use anabranch_core::event::{Event, Request};
use anabranch_core::sequencer::{ClassRefused, Expectation, Expected, Submission};
use anabranch_core::{Refusal, rights};
use anabranch_server::gateway::regions::{Goal, Terms};
use anabranch_server::shard::{AppendError, Appended};
use tokio::time::{Instant, sleep};

use crate::SOON;
use crate::parked::change;
use crate::world::{World, event};

const ASIA: usize = 0;
const EUROPE: usize = 1;
const US: usize = 2;

impl World {
    pub async fn ask(&self, region: usize, event: Event) -> Result<Appended, AppendError> {
        let request = Request { producer: None, events: vec![event] };
        let submission = Submission::from(request);
        self.shard(region).append(submission, 1, SOON).await
    }

    async fn strict(
        &self,
        region: usize,
        stream: &str,
        expected: Expected,
    ) -> Result<Appended, AppendError> {
        let expectations = vec![Expectation { stream: stream.into(), expected }];
        let request = Request { producer: None, events: vec![event(stream, "x")] };
        self.shard(region)
            .append(
                Submission {
                    request,
                    expectations,
                    condition: None,
                    first_sent: None,
                    regional_checks: true,
                    searched_to: None,
                    earlier_holders: Default::default(),
                },
                1,
                SOON,
            )
            .await
    }

    /// Does the same, and retries until the home is confirmed.
    async fn strict_soon(&self, region: usize, stream: &str, expected: Expected) {
        let deadline = Instant::now() + SOON;
        loop {
            match self.strict(region, stream, expected).await {
                Ok(_) => return,
                Err(AppendError::Refused(Refusal::HomeUnconfirmed { .. }))
                    if Instant::now() < deadline =>
                {
                    sleep(Duration::from_millis(20)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    }
}

fn declared(home: &str) -> Event {
    again(home, 1)
}

fn again(home: &str, epoch: u32) -> Event {
    Change::Declared { category: "account".into(), home: home.parse().unwrap(), epoch }.event()
}

fn released(stream: &str, to: &str) -> Event {
    let stream = Some(stream.into());
    let to = to.parse().unwrap();
    Change::Released { from: None, category: "account".into(), stream, to, epoch: 2 }.event()
}

fn right(action: Action) -> Event {
    let operations = vec![Operation { field: "left".into(), key: None, action }];
    let payload = Operations { operations, observed: None }.to_json();
    Event { kind: rights::EVENT_TYPE.into(), ..event("stock-1", &payload) }
}

fn assert_homed(result: Result<Appended, AppendError>, region: &str, of_epoch: u32) {
    match result {
        Err(AppendError::Refused(Refusal::NotHome { home, .. })) => {
            assert_eq!((home.region.as_str(), home.epoch), (region, of_epoch));
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_home_is_strict_once_every_region_has_confirmed_it_and_can_be_handed_over() {
    let world = World::start(&["asia", "europe", "us"]).await;
    world.append(US, "account-1", "before any declaration").await;
    world.converged(1, SOON).await;
    world.until_hears(EUROPE, US, true).await;
    world.cut_off(US);
    world.ask(EUROPE, declared("asia")).await.expect("any region may declare");
    assert_homed(world.strict(EUROPE, "account-1", Expected::Any).await, "asia", 1);
    world.holds(ASIA, 2, SOON).await;
    match world.strict(ASIA, "account-1", Expected::Revision(0)).await {
        Err(AppendError::Refused(Refusal::HomeUnconfirmed { waits_for, .. })) => {
            let waits_for: Vec<_> = waits_for.iter().map(|region| region.as_str()).collect();
            assert!(waits_for.contains(&"us"), "us has not heard of it: {waits_for:?}");
        }
        other => panic!("us may still append: {other:?}"),
    }
    world.append(US, "account-1", "us does not know").await;
    world.heal(US);
    // Revision 0 was written before, and revision 1 by us while it was cut off. Asia accepts nothing lower.
    world.strict_soon(ASIA, "account-1", Expected::Revision(1)).await;
    assert_homed(world.strict(US, "account-1", Expected::Any).await, "asia", 1);

    world.ask(ASIA, released("account-1", "us")).await.expect("the home hands over");
    assert_homed(world.strict(ASIA, "account-1", Expected::Any).await, "us", 2);
    world.holds(US, 5, SOON).await;
    world.strict(US, "account-1", Expected::Revision(2)).await.expect("it holds all before it");
    world.strict(ASIA, "account-2", Expected::NoStream).await.expect("the others stay");
    world.converged(7, SOON).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_home_that_would_wait_for_a_silent_region_is_refused_or_taken_back() {
    let world = World::start(&["asia", "europe", "us"]).await;
    world.append(US, "account-1", "before").await;
    world.converged(1, SOON).await;
    world.until_hears(ASIA, US, true).await;
    // The region is cut off at this moment, and no other region has noticed yet.
    world.cut_off(US);
    world.ask(ASIA, declared("asia")).await.expect("as far as asia knows");
    let waits = world.strict(ASIA, "account-1", Expected::Revision(0)).await;
    assert!(
        matches!(waits, Err(AppendError::Refused(Refusal::HomeUnconfirmed { .. }))),
        "{waits:?}"
    );
    world.ask(ASIA, Change::Ended { category: "account".into(), epoch: 2 }.event()).await.unwrap();
    world.strict(ASIA, "account-1", Expected::Revision(0)).await.expect("as before");

    world.until_hears(ASIA, US, false).await;
    match world.ask(ASIA, again("asia", 3)).await {
        Err(AppendError::Refused(Refusal::Class(ClassRefused::Silent { silent, .. }))) => {
            assert_eq!(silent, "us")
        }
        other => panic!("the category would wait for us: {other:?}"),
    }
    world.strict(ASIA, "account-1", Expected::Revision(1)).await.expect("it has no home");
    world.append(US, "account-1", "meanwhile").await;
    world.heal(US);
    world.converged(6, SOON).await;
    for region in [ASIA, EUROPE, US] {
        let homes = world.shard(region).state().region(|region| region.homes().clone());
        assert_eq!((homes.of_category("account"), homes.next_epoch("account")), (None, 3));
    }
    world.until_hears(ASIA, US, true).await;
    world.ask(ASIA, again("us", 3)).await.expect("all are heard");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bounded_counter_stays_above_zero_while_regions_do_not_see_each_other() {
    let world = World::start(&["asia", "europe", "us"]).await;
    let pass = Action::Pass { amount: 4, to: "us".parse().unwrap() };
    world.ask(ASIA, right(Action::Earn(10))).await.unwrap();
    world.ask(ASIA, right(pass)).await.unwrap();
    world.converged(2, SOON).await;
    world.cut_off(US);
    let short = |result: Result<Appended, AppendError>| match result {
        Err(AppendError::Refused(Refusal::RightsShort { wanted, held, .. })) => (wanted, held),
        other => panic!("{other:?}"),
    };
    let spend = |amount| right(Action::Spend(amount));
    for _ in 0..4 {
        world.ask(US, spend(1)).await.expect("its own rights, though it is alone");
    }
    assert_eq!(short(world.ask(US, spend(1)).await), (1, 0));
    assert_eq!(short(world.ask(ASIA, spend(7)).await), (7, 6));
    world.ask(ASIA, spend(6)).await.expect("the rest");
    assert_eq!(short(world.ask(EUROPE, spend(1)).await), (1, 0));
    world.heal(US);
    world.converged(7, SOON).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rights_under_a_default_home_are_taken_over_after_the_move_that_the_refusal_names() {
    let world = World::start(&["asia", "europe", "us"]).await;
    let counter = rights::Counter { stream: "seats-1".into(), field: "free".into() };
    world.ask(US, counter.event(Action::Earn(3))).await.unwrap();
    world.converged(1, SOON).await;
    let default = Change::Declared { category: "*".into(), home: world.name(EUROPE), epoch: 1 };
    world.ask(EUROPE, default.event()).await.unwrap();
    world.strict_soon(EUROPE, "account-1", Expected::NoStream).await;
    world.converged(3, SOON).await;
    world.cut_off(US);
    world.until_hears(ASIA, US, false).await;
    let remove = || Goal::Remove(Terms { take_rights: true, ..Terms::default() });
    let refused = change(&world, ASIA, US, remove(), SOON).await.unwrap_err().to_string();
    assert!(refused.contains("`anabranch homes move '*' asia`"), "{refused}");

    let to = world.name(ASIA);
    let moved = Change::Released { category: "*".into(), stream: None, from: None, to, epoch: 2 };
    world.ask(EUROPE, moved.event()).await.unwrap();
    world.settled(&[ASIA, EUROPE], SOON).await;
    change(&world, ASIA, US, remove(), SOON).await.unwrap();
    let asia = world.name(ASIA);
    assert_eq!(world.shard(ASIA).state().region(|region| region.rights().of(&asia, &counter)), 3);
    world.stop().await;
}
