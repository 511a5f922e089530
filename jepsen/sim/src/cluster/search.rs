//! Searches everything that the regions store for marked payloads.

use std::sync::Arc;

use anabranch_history::checks::residency::marks::{Medium, Sightings};
use anabranch_log::compressed::expand;
use parking_lot::Mutex;

use super::{Cluster, region_name};

impl Cluster {
    /// Returns the marks that were found so far. In runs with residency rules, frames are searched as they arrive.
    pub fn sightings(&self) -> &Arc<Mutex<Sightings>> {
        &self.sightings
    }

    /// Searches the disks of all nodes, and the archive.
    pub fn search_files(&self) {
        let mut sightings = self.sightings.lock();
        for seat in self.seats() {
            let region = region_name(seat.at.0);
            for content in seat.storage.contents() {
                sightings.search(&region, Medium::Files, &expand(content));
            }
            let (0, Ok(objects)) = (seat.at.1, seat.storage.archive.objects()) else { continue };
            for (_, object) in objects.iter().filter(|(name, _)| name.contains(&region)) {
                sightings.search(&region, Medium::Files, &expand(object.to_vec()));
            }
        }
    }

    /// Takes a snapshot of each running node, as a backup does, and searches it.
    pub fn search_backups(&self) {
        let mut sightings = self.sightings.lock();
        for seat in self.seats() {
            seat.with(|node| {
                let snapshots = node.shards().values().filter_map(|shard| shard.snapshot().ok());
                for chunk in snapshots.flatten().map_while(Result::ok) {
                    sightings.search(&region_name(seat.at.0), Medium::Backups, &chunk);
                }
            });
        }
    }
}
