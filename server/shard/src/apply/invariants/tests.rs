use anabranch_core::bundle::BundleHeader;
use anabranch_core::command::PlacedBundle;
use anabranch_core::event::{Event, Request};
use anabranch_core::region::Outcome;
use anabranch_core::{Bundle, Chain, Incarnation, Origin, Seq, ShardId, Stamp};

use super::*;
use crate::apply::order::OrderView;

fn origin() -> Origin {
    Origin { region: "eu".parse().unwrap(), incarnation: Incarnation(1), shard: ShardId(0) }
}

/// Returns the first append of a log, with one event in each stream.
fn append(streams: &[&str], payload: &'static str) -> Command {
    let event = |stream: &&str| Event {
        stream: (*stream).to_owned(),
        id: None,
        kind: "Noted".to_owned(),
        metadata: Default::default(),
        payload: payload.into(),
    };
    let header = BundleHeader {
        origin: origin(),
        first: Seq(1),
        events: streams.len() as u32,
        stamp: Stamp(1 << 30),
        context: Context::new(),
        prev: Chain::START,
    };
    let request = Request { producer: None, events: streams.iter().map(event).collect() };
    let bundle = Bundle::build(header, &[request]);
    Command::Local {
        position: 0,
        placed: PlacedBundle { bundle, revisions: vec![0; streams.len()] },
    }
}

fn region_after(command: &Command) -> Region {
    let mut region = Region::new();
    let members = vec![origin().region];
    region.apply(&Command::Genesis { origin: origin(), members, shards: 1, secret: None });
    assert_eq!(region.apply(command), Outcome::Accepted);
    region
}

fn store_after(command: &Command) -> Frontier {
    let mut store = Frontier::default();
    store.advance(command);
    store
}

#[test]
fn a_store_may_be_ahead_of_the_state_but_neither_behind_nor_different() {
    let command = append(&["a", "b"], "x");
    let region = region_after(&command);
    assert_eq!(store_equals(&store_after(&command), &region), Ok(()));
    let ahead = store_after(&append(&["a", "b", "c"], "x"));
    assert_eq!(store_covers(&ahead, &region), Ok(()));
    assert!(store_equals(&ahead, &region).is_err());
    assert!(store_covers(&store_after(&append(&["a"], "x")), &region).is_err());
    let different = store_covers(&store_after(&append(&["a", "b"], "y")), &region);
    assert_eq!(different, Err(Violation("store and state have other chain hashes")));
}

#[test]
fn a_base_purges_only_within_its_order() {
    let cut = |seq| Context::from_iter([(origin(), Seq(seq))]);
    let base = |position, ordered, purged| Base {
        entry: 9,
        resume: Default::default(),
        marks: Vec::new(),
        order: OrderView { position, cut: cut(ordered), chain: Chain::START },
        horizon: cut(purged),
        region: Default::default(),
    };
    assert_eq!(order_fits(&base(4, 4, 4), &cut(5)), Ok(()));
    for wrong in [base(4, 4, 5), base(6, 6, 4), base(3, 4, 4)] {
        assert!(order_fits(&wrong, &cut(5)).is_err(), "{wrong:?}");
    }
}

#[test]
fn survivors_differ_if_an_event_of_a_user_or_its_payload_is_missing() {
    let of = |streams: &[&str], payload| {
        let mut survivors = Survivors::default();
        survivors
            .add(&append(streams, payload), &anabranch_core::retention::Deleted::default().into());
        survivors
    };
    let all = of(&["a", "b", "$heartbeat"], "x");
    assert_eq!(all, of(&["a", "b"], "x"));
    assert_ne!(all, of(&["a"], "x"));
    assert_ne!(all, of(&["a", "b"], ""));
}
