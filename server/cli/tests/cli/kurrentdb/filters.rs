//! Filters of `$all`, which skip events by the index.

use super::*;

#[tokio::test]
async fn checkpoints_of_a_filtered_subscription_count_the_events_that_it_skips() {
    let (_dir, region) = one_region();
    let mut client = Kurrent::of(&region);
    let others = |from: i64| (from..from + 100).map(|id| new_event(id, "Common", "{}")).collect();
    client.send(any("other-1"), others(100)).await.unwrap();
    client.append("rare-1", 1, "Rare", "{}").await.unwrap();
    client.send(any("other-1"), others(200)).await.unwrap();
    let mut subscriptions = Vec::new();
    for (by_stream, prefix, regex) in [
        (true, Some("ra"), ""),
        (true, None, r"^rare-\d$"),
        (false, Some("Ra"), ""),
        (false, None, "are$"),
    ] {
        let prefixes = prefix.into_iter().map(str::to_owned).collect();
        let names = Some(wire::filter::Expression { regex: regex.to_owned(), prefixes });
        let (streams, types) = if by_stream { (names, None) } else { (None, names) };
        let options = Some(Options {
            all: Some(wire::AllStart::default()),
            subscription: Some(Empty {}),
            filter: Some(wire::Filter { streams, types, window: Some(1), ..Default::default() }),
            ..Options::default()
        });
        subscriptions
            .push(client.0.read(wire::ReadRequest { options }).await.unwrap().into_inner());
    }
    // The second round is live, and has no event for the subscribers.
    for (rare, ids) in [(1, 300), (0, 400)] {
        let all = client.read("$all").await.unwrap();
        let end = all.last().unwrap().position.unwrap();
        for subscription in &mut subscriptions {
            let mut events = Vec::new();
            let mut checkpoints = Vec::new();
            while checkpoints.last().is_none_or(|last| *last < end) {
                let next = tokio::time::timeout(
                    std::time::Duration::from_secs(60),
                    subscription.message(),
                );
                match next.await.unwrap().unwrap().unwrap().content {
                    Some(Content::Event(one)) => {
                        assert!(checkpoints.last().copied() < one.position);
                        events.push(one.event.unwrap().stream);
                    }
                    Some(Content::Checkpoint(at)) => checkpoints.push(at.commit),
                    _ => {}
                }
            }
            assert_eq!(events, vec![named("rare-1"); rare]);
            assert_eq!(checkpoints.last(), Some(&end));
            assert!(checkpoints.len() < 10, "skipped events are not looked at one by one");
        }
        client.send(any("other-1"), others(ids)).await.unwrap();
    }
}
