//! A grave outlives the region whose event has made it.

use anabranch_core::ShardId;
use anabranch_core::subject::{EVENT_TYPE, STREAM_PREFIX, SUBJECT};
use anabranch_server::shard::Shard;

use super::regions::OTHERS;
use super::*;

#[test]
fn a_subject_that_one_node_has_forgotten_is_forgotten_by_all() {
    for_seeds(0..3, |seed| {
        let (mut trial, _) = Trial::purging(seed);
        let nodes = trial.nodes.clone();
        let event = |stream: String, kind: &str| NewEvent {
            stream,
            r#type: kind.into(),
            ..Default::default()
        };
        let (metadata, payload) = ([(SUBJECT.into(), "ada".into())].into(), "Ada".into());
        trial.append_event(
            nodes[0],
            NewEvent { metadata, payload, ..event("user-1".into(), "Named") },
        );
        trial.wait(Duration::from_secs(1));
        trial.set_isolated(true);
        trial.stop(&OTHERS[1..]);
        let stream = format!("{STREAM_PREFIX}ada");
        trial.append_event(OTHERS[0], event(stream.clone(), EVENT_TYPE));
        trial.wait(Duration::from_millis(100));
        let keys = |at: NodeAt| {
            let of_node = trial
                .cluster
                .seat(at)
                .with(|node| node.shards()[&ShardId(0)].state().keys().cloned());
            of_node.flatten().unwrap()
        };
        let taker = nodes[seed as usize % nodes.len()];
        keys(OTHERS[0]).all_wrapped().for_each(|page| keys(taker).take(&page.unwrap()).unwrap());
        assert!(keys(taker).is_forgotten("ada"));
        trial.stop(&OTHERS[..1]);
        if seed % 2 == 1 {
            trial.restart(&[taker]);
        }
        let has_one_record = |shard: &Shard| {
            let head = shard.state().region(|region| region.stream(&stream));
            head.is_some_and(|head| head.next_revision == 1)
                && shard.state().keys().unwrap().is_forgotten("ada")
        };
        trial.until("all forget", |trial| nodes.iter().all(|at| trial.shows(*at, has_one_record)));
    });
}
