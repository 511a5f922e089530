//! The region that takes a snapshot is a holder, and the giver is not.

use anabranch_core::residency::Rule;

use super::*;

/// Categories with their holders. No other region holds both `second` and `third`, so each giver lacks some payloads.
const RULES: [(&str, &str); 4] =
    [("own", "r1"), ("second", "r1,r2"), ("third", "r1,r3"), ("foreign", "r2,r3")];

fn event(category: &str, bytes: usize) -> NewEvent {
    NewEvent {
        stream: format!("{category}-1"),
        r#type: "Noted".into(),
        payload: vec![7; bytes].into(),
        metadata: [(SUBJECT.into(), "bob".into())].into(),
        ..Default::default()
    }
}

/// Returns the numbers of payloads that a node has with their keys, and of those that are withheld.
fn count(shard: &Shard, category: &str) -> (usize, usize) {
    let stream = format!("{category}-1");
    let mut commands = shard.state().store().commands(shard.state().applied().borrow().index + 1);
    let mut events = Vec::new();
    while let Some(page) = commands.next_page(1 << 20).unwrap() {
        for placed in page.iter().flat_map(anabranch_core::Command::bundles) {
            let names = anabranch_server::keys::names_in(&placed.bundle);
            assert!(!names.iter().any(|name| shard.state().keys().unwrap().lacks(name)));
            events.extend(placed.bundle.events().into_iter().filter(|one| *one.stream == *stream));
        }
    }
    let withheld = events.iter().filter(|event| event.is_withheld()).count();
    (events.len() - withheld, withheld)
}

#[test]
fn a_holder_keeps_its_payloads_and_gets_those_that_the_giver_lacks() {
    for_seeds(40..42, |seed| {
        let (mut trial, _) = Trial::purging_with(seed, seed % 2 == 1);
        let nodes = trial.nodes.clone();
        for (category, holders) in RULES {
            let rule = Rule { category: category.into(), holders: holders.parse().ok() }.event();
            let anabranch_core::Event { stream, kind, payload, .. } = rule;
            trial.append_event(
                nodes[0],
                NewEvent { stream, r#type: kind, payload, ..Default::default() },
            );
        }
        // These are enough to split a chunk.
        (0..12).for_each(|_| trial.append_event(nodes[0], event("own", 100_000)));
        trial.wait(Duration::from_secs(2));
        let copies = nodes.iter().map(|at| trial.cluster.seat(*at).storage.disk.fork(0));
        let copies: Vec<_> = copies.collect();
        for category in ["own", "second", "third", "second"] {
            trial.append_event(nodes[0], event(category, 9));
        }
        trial.append_event(OTHERS[0], event("foreign", 9));
        trial.purge_after_writes(nodes[0]);
        trial.roll_back(&copies);
        trial.assert_returns();
        for at in nodes {
            let counts = trial.cluster.seat(at).with(|node| {
                let shard = &node.shards()[&ShardId(0)];
                assert!(!shard.state().store().purged().is_empty());
                let own = ("own".to_owned(), "r1".parse().unwrap());
                assert_eq!(shard.state().incomplete(), Some([own].into()));
                RULES.map(|(category, _)| count(shard, category))
            });
            assert_eq!(counts, Some([(12, 1), (2, 0), (1, 0), (0, 1)]), "{at}");
        }
    });
}
