//! Takes in the state and the heads of a snapshot, and checks that they belong together.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anabranch_core::Format;
use anabranch_core::region::{BUCKETS, Fingerprint, Region, StoredHead, bucket_of};
use anabranch_log::derived::heads::{NewSeries, Pin};
use anabranch_log::disk::Disk;
use bytes::Bytes;

use super::{Base, HEADS};
use crate::apply::invariants::order_fits;

/// A base whose heads are still coming. All calls wait for the disk. Dropping it removes its file.
pub struct Arrival {
    arrived: Arrived,
    last: String,
    streams: u64,
    buckets: Vec<Fingerprint>,
}

/// A base with all its heads on the disk. Dropping it removes their file.
pub struct Arrived {
    base: Base,
    region: Box<Region>,
    heads: NewSeries,
}

fn require(holds: bool, otherwise: &str) -> io::Result<()> {
    if holds { Ok(()) } else { Err(io::Error::new(io::ErrorKind::InvalidData, otherwise)) }
}

impl Arrival {
    /// Begins to take in a base for the shard in `shard_dir`. The shard may be running.
    ///
    /// # Errors
    /// The disk failed; `InvalidData` if the base contradicts itself.
    pub fn begin(
        disk: Arc<dyn Disk>,
        shard_dir: &Path,
        log_id: [u8; 16],
        base: Base,
    ) -> io::Result<Self> {
        let region = Region::decode_checkpoint(base.region.clone())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let position = region.position();
        require(region.heads_dropped_until() == position, "the state has its heads inside")?;
        require(
            order_fits(&base, region.frontier()).is_ok(),
            "the global order does not fit the state",
        )?;
        let heads = NewSeries::begin(disk, shard_dir.join(HEADS), log_id, position)?;
        Ok(Self {
            arrived: Arrived { base, region: Box::new(region), heads },
            last: String::new(),
            streams: 0,
            buckets: vec![Fingerprint::default(); BUCKETS],
        })
    }

    /// Returns the format of the log that the base belongs to.
    pub fn format(&self) -> Format {
        self.arrived.region.format()
    }

    /// Does as [`Region::has_safe_defaults`].
    pub fn has_safe_defaults(&self) -> bool {
        self.arrived.region.has_safe_defaults()
    }

    /// Returns the base.
    pub fn base(&self) -> &Base {
        &self.arrived.base
    }

    /// Adds the next head.
    ///
    /// # Errors
    /// The disk failed; `InvalidData` if the names do not rise, or the head lies beyond the state.
    pub fn push_head(&mut self, name: &str, stored: &StoredHead) -> io::Result<()> {
        require(self.streams == 0 || *self.last < *name, "the names of the streams do not rise")?;
        let positions = stored.first_position..self.arrived.region.position();
        require(positions.contains(&stored.head.last_position), "a head lies beyond the state")?;
        name.clone_into(&mut self.last);
        self.streams += 1;
        let sum = &mut self.buckets[bucket_of(name)];
        *sum = sum.plus(stored.head.fingerprint);
        self.arrived.heads.push(name, stored)
    }

    /// Makes the heads durable.
    ///
    /// # Errors
    /// The disk failed; `InvalidData` if they are not the heads of the state.
    pub fn finish(mut self) -> io::Result<Arrived> {
        let region = &self.arrived.region;
        let fit = self.streams == region.stream_count() && self.buckets == region.buckets();
        require(fit, "the heads do not fit the state")?;
        self.arrived.heads.finish()?;
        Ok(self.arrived)
    }
}

impl Arrived {
    /// Returns the base.
    pub fn base(&self) -> &Base {
        &self.base
    }

    /// Returns the decoded state. It cannot look up streams.
    pub fn region(&self) -> &Region {
        &self.region
    }

    /// Changes the base and its state. The streams must stay as they are.
    pub fn edit<T>(&mut self, edit: impl FnOnce(&mut Base, &mut Region) -> T) -> T {
        let result = edit(&mut self.base, &mut self.region);
        self.base.region = self.region.encode_checkpoint();
        result
    }

    /// Returns the base for a snapshot of the log.
    pub fn stored(&self) -> Bytes {
        self.base.encode_pinned(self.heads.pin())
    }

    /// Leaves the heads on the disk. Call it before the snapshot is put in use.
    pub(crate) fn keep(self) -> (Base, Region, Pin) {
        (self.base, *self.region, self.heads.keep())
    }
}
