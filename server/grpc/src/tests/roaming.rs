//! A client that goes from region to region with its session: three regions over real QUIC.

use std::time::Duration;

use anabranch_client::{Append, AppendError, Client, Expect, Refusal, event};
use anabranch_core::SessionToken;
use anabranch_proto::v1;
use tokio::time::Instant;

use super::append_of;
use super::carried::{ASIA, EU, NAMES, US, World};
use super::cluster::SOON;

/// Long enough to be refused more than once.
const SHORT: Duration = Duration::from_millis(1_500);

/// Returns the error of an append that cannot succeed. If the time limit ends during an attempt, the client cannot know
/// the outcome. It then asks again.
async fn answer_to(append: impl Fn() -> Append) -> AppendError {
    let end = Instant::now() + SOON;
    loop {
        let error = append().timeout(SHORT).await.unwrap_err();
        if !matches!(error, AppendError::Unknown { .. }) || Instant::now() > end {
            return error;
        }
    }
}

impl World {
    /// A client that is at home in one region, and may go to others.
    fn client(&self, home: usize, others: &[usize]) -> Client {
        let nodes = |nth: usize| self.regions[nth].addresses.clone();
        let builder = Client::builder().region(NAMES[home], nodes(home));
        let builder = others
            .iter()
            .fold(builder, |builder, nth| builder.fallback_region(NAMES[*nth], nodes(*nth)));
        let patience = Duration::from_millis(300);
        let wait = Duration::from_millis(200);
        builder.region_patience(patience).session_wait(wait).timeout(SOON).build().unwrap()
    }
    /// Cuts eu off from all others.
    fn part(&self) {
        self.cut(EU, US);
        self.cut(ASIA, EU);
    }
    fn join(&self) {
        self.heal(EU, US);
        self.heal(ASIA, EU);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expected_revision_means_the_events_that_were_read_in_another_region() {
    let world = World::start().await;
    world.part();
    let place = async |nth: usize, kind: &str| {
        world.client(nth, &[]).append("order-1", event(kind)).await.unwrap()
    };
    let there = place(US, "PlacedInUs").await;
    place(EU, "PlacedInEu").await;
    let client = world.client(EU, &[US]);
    client.session().merge(&there.session_token).unwrap();
    let mut read = client.read_stream("order-1").events();
    let seen = read.next().await.unwrap().unwrap();
    assert_eq!((&*seen.kind, seen.revision, read.region()), ("PlacedInUs", 0, Some("us")));

    // Eu has another event under that number.
    let pay = || {
        client
            .append("order-1", event("Paid"))
            .expect(Expect::Revision(seen.revision))
            .regional_checks(true)
    };
    let error = answer_to(pay).await;
    assert!(matches!(&error, AppendError::NotCaughtUp { region, .. } if region == "eu"), "{error}");
    let noted = client.append("note-1", event("Noted")).await.unwrap();
    assert_eq!(noted.region(), "us", "which holds what was seen, and nothing is expected");
    assert_eq!(world.events(EU), 1, "nothing else was written");

    world.join();
    let error = pay().await.unwrap_err();
    let Some(Refusal::WrongRevision { found, .. }) = error.refusal() else { panic!("{error}") };
    assert_eq!(found[0].actual, Some(1), "both were placed");
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_of_one_client_in_two_regions_come_in_their_order_everywhere() {
    let world = World::start().await;
    world.part();
    let in_us = world.client(US, &[]);
    let in_eu = world.client(EU, &[]);
    in_us.append("order-1", event("Placed")).await.unwrap();
    in_eu.session().merge(&in_us.session().token()).unwrap();
    let pay = || in_eu.append("order-1", event("Paid"));
    let error = answer_to(pay).await;
    assert!(matches!(error, AppendError::NotCaughtUp { .. }), "{error}");
    assert_eq!(world.events(EU), 0, "not before its cause");
    world.join();
    pay().await.unwrap();
    for nth in [ASIA, EU, US] {
        let client = world.client(nth, &[]);
        client.session().merge(&in_eu.session().token()).unwrap();
        let events = client.read_stream("order-1").with_conflicts().collect().await.unwrap();
        let kinds: Vec<_> = events.iter().map(|event| &*event.kind).collect();
        assert_eq!(kinds, ["Placed", "Paid"], "{}", NAMES[nth]);
        assert!(events.iter().all(|event| event.concurrency.is_none()), "no conflict");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_merged_by_putting_one_behind_the_other() {
    let world = World::start().await;
    let mut tokens = Vec::new();
    for nth in [ASIA, EU] {
        let appended = world.client(nth, &[]).append("note-1", event("Noted")).await.unwrap();
        tokens.extend_from_slice(&appended.session_token);
    }
    let request = v1::AppendRequest {
        session_token: tokens.clone().into(),
        session_deadline_ms: 30_000,
        ..append_of(vec![super::event("note-1")])
    };
    let mut us = world.regions[US].events(0).await;
    let appended = us.append(request).await.unwrap().into_inner();
    assert_eq!(appended.revisions[0].last_revision, 2, "after both");
    let held = |token| SessionToken::decode(token).unwrap().context;
    let before = held(tokens.into());
    let after = held(appended.session_token);
    assert!(after.covers(&before) && after.events() == 3, "{after}");
    let here = world.regions[EU].shards[0].await_context(&after, Instant::now() + SOON).await;
    assert_eq!(here, Ok(()));
}
