//! The region that takes a snapshot has an archive.

use super::*;

#[test]
fn old_events_go_straight_into_the_archive_although_it_fails_and_nodes_crash() {
    for_seeds(50..56, |seed| {
        let (mut trial, mut copies) = Trial::purging_with(seed, true);
        let mut nodes = trial.nodes.clone();
        trial.purge_after_writes(nodes[0]);
        let born = |shard: &Shard| shard.state().region(|region| region.born());
        let earlier = trial.cluster.seat(nodes[0]).with(|node| born(&node.shards()[&ShardId(0)]));
        let earlier = earlier.flatten().unwrap().to_string();
        if seed % 2 == 1 {
            copies.fill_with(|| MemoryDisk::new(seed));
        }
        trial.roll_back(&copies);
        let archive = trial.cluster.seat(nodes[0]).storage.archive.clone();
        let has_manifest = |name: &String| {
            name.starts_with("r1/") && name.contains("/manifests/") && !name.contains(&earlier)
        };
        if seed % 4 < 2 {
            trial.until("a manifest is created", |_| {
                archive.objects().unwrap().keys().any(has_manifest)
            });
            let pause = trial.random.random_range(0..30);
            trial.wait(Duration::from_millis(pause));
            nodes.shuffle(&mut trial.random);
            nodes.truncate(trial.random.random_range(1..=3));
            archive.set_down(true);
            trial.restart(&nodes);
            trial.wait(ELECTION);
            archive.set_down(false);
        }
        let has_adopted = |shard: &Shard| !shard.state().store().purged().is_empty();
        let first = trial.nodes[0];
        trial.until("the snapshot is taken", |trial| trial.shows(first, has_adopted));
        let begins_in_archive = |shard: &Shard| {
            let manifest = shard.state().store().manifest_id().expect("the parts are archived");
            shard.state().region(|region| region.origin() == Some(&manifest.life))
        };
        assert!(trial.shows(first, begins_in_archive));
        trial.assert_returns();
    });
}
