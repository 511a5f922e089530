//! Restores from a backup that lacks the newest events.

use anabranch_log::Record;
use anabranch_server::node::Restore;
use anabranch_server::shard::Shard;

use bytes::Bytes;

use super::regions::OTHERS;
use super::*;

/// Id of the restored node. No region has used it.
const NEW_ID: u64 = 9;

/// Copy of one shard.
pub(super) enum Backup {
    Entries(Vec<Record>),
    Snapshot(Vec<Bytes>),
}

impl Trial {
    pub(super) fn back_up(&self, at: NodeAt) -> Vec<Backup> {
        let copy = |shard: &Shard| {
            if shard.state().store().snapshot().is_some() {
                return Backup::Snapshot(shard.snapshot().unwrap().map(Result::unwrap).collect());
            }
            let read = |index| shard.read_applied(index, 0).unwrap().into_iter().next();
            Backup::Entries((1..).map_while(read).collect())
        };
        self.cluster.seat(at).with(|node| node.shards().values().map(copy).collect()).unwrap()
    }

    /// Puts a restored node into the place of a stopped one.
    pub(super) fn restore(&mut self, at: NodeAt, backup: Vec<Backup>, scope: Scope) {
        let mut config = self.cluster.config(at);
        config.nodes = vec![config.nodes.swap_remove(at.1)];
        config.nodes[0].id = NEW_ID;
        config.node = NEW_ID;
        config.bootstrap.clear();
        let seat = self.cluster.seat(at);
        seat.configure(config.validate().unwrap());
        let (config, life) = seat.begin().unwrap();
        let environment = seat.environment(life);
        seat.storage.lose();
        let restoring = self.call(async move {
            let mut restore = Restore::begin(config, scope, environment).await.unwrap();
            for (shard, copy) in backup.into_iter().enumerate() {
                if shard > 0 {
                    restore.next_shard().await.unwrap();
                }
                match copy {
                    Backup::Entries(records) => restore.append(records).await.unwrap(),
                    Backup::Snapshot(chunks) => {
                        let mut filling = restore.begin_snapshot().unwrap();
                        chunks.into_iter().for_each(|chunk| filling.push(chunk).unwrap());
                        restore.end_snapshot(filling).await.unwrap();
                    }
                }
            }
            restore.finish(&Default::default()).await.unwrap();
            Some(())
        });
        restoring.expect("the restore ends in time");
    }
}

/// Restores the first node's place from a backup. Returns the streams in that backup. The region is down then.
fn go_back(trial: &mut Trial, scope: Scope) -> BTreeSet<String> {
    let nodes = trial.nodes.clone();
    trial.append_some(nodes[0]);
    let backup = trial.back_up(nodes[0]);
    let saved = trial.acknowledged.clone();
    trial.append_some(nodes[0]);
    trial.wait(ELECTION);
    trial.stop(&nodes);
    trial.restore(nodes[0], backup, scope);
    saved
}

#[test]
fn a_restored_region_fetches_what_its_backup_lacks() {
    for_seeds(50..52, |seed| {
        let mut trial = Trial::start(seed, 3);
        go_back(&mut trial, Scope::Region);
        let restored = trial.nodes[0];
        assert!(trial.try_renew(restored), "the region is not admitted");
        OTHERS.into_iter().chain([restored]).for_each(|at| trial.assert_whole(at));
    });
}

#[test]
fn a_region_is_restored_from_a_snapshot_even_if_the_others_have_purged_beyond_it() {
    for_seeds(80..82, |seed| {
        let mut trial = Trial::purged(seed);
        let nodes = trial.nodes.clone();
        let backup = trial.back_up(nodes[0]);
        trial.append_some(nodes[0]);
        if seed % 2 == 1 {
            trial.purge_all_held();
        }
        trial.wait(ELECTION);
        trial.stop(&nodes);
        trial.restore(nodes[0], backup, Scope::Region);
        assert!(trial.try_renew(nodes[0]), "the region is not admitted");
        OTHERS.into_iter().chain([nodes[0]]).for_each(|at| trial.assert_whole(at));
    });
}

#[test]
fn a_restored_installation_and_old_nodes_that_return_do_not_overwrite_each_other() {
    for_seeds(60..62, |seed| {
        let mut trial = Trial::start(seed, 1);
        let mut of_restored = go_back(&mut trial, Scope::Installation);
        let nodes = trial.nodes.clone();
        let of_old = std::mem::take(&mut trial.acknowledged);
        trial.cluster.restart(nodes[0]);
        trial.append_some(nodes[0]);
        of_restored.append(&mut trial.acknowledged);
        trial.acknowledged = of_old;
        trial.stir();
        nodes[1..].iter().for_each(|at| trial.assert_whole(*at));
        trial.acknowledged = of_restored;
        trial.assert_whole(nodes[0]);
    });
}
