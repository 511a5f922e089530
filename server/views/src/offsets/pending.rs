//! Events that a node holds, and that are not final yet. Their offsets are still open, but their number is known.

use std::collections::BTreeMap;

use anabranch_core::Context;
use anabranch_core::event::category;
use anabranch_core::kafka::kind::{declaring_stream, read_declaration};
use anabranch_log::store::StoreError;

use super::{Ends, NotBuilt, Offsets, PARTITIONS, partition_of};
use crate::read::{View, newest, revisions};

/// Bytes of the bundles that are read at once.
const PAGE_BYTES: usize = 1024 * 1024;
/// Largest number of categories whose counts are kept.
const KEPT_MAX: usize = 1024;

/// Counts from earlier questions. While a region is away, they save reading the same events again.
#[derive(Default)]
pub(super) struct Pending(BTreeMap<String, Count>);

/// Numbers of a category's events within a cut.
#[derive(Clone)]
struct Count {
    cut: Context,
    partitions: u32,
    ends: Ends,
}

fn unreadable(error: StoreError) -> NotBuilt {
    tracing::warn!(%error, "cannot count the newest events of a topic; the client will ask again");
    NotBuilt
}

impl Offsets {
    /// Returns the number of a category's partitions, if it has final events or is declared as a topic.
    pub fn partitions(&self, view: &impl View, name: &str) -> Result<Option<u32>, NotBuilt> {
        let (_, decided) = self.look(|recent| self.counts(recent, name))?;
        let stream = declaring_stream(name);
        if decided.is_some() {
            return Ok(decided);
        }
        let events = view.region(|region| revisions(region, &stream));
        let payload = newest(view.store(), &stream, events).map_err(unreadable)?;
        Ok(payload.and_then(|payload| Some(read_declaration(&stream, &payload)?.1)))
    }

    /// Returns the ends that a category's partitions reach with all events that this node holds, final or not.
    pub fn held_ends(&self, view: &impl View, name: &str) -> Result<Ends, NotBuilt> {
        let partitions = self.partitions(view, name)?.unwrap_or(PARTITIONS as u32);
        let counted = self.look(|recent| {
            Ok(Count {
                cut: recent.counted.clone(),
                partitions,
                ends: self.counts(recent, name)?.0,
            })
        })?;
        let kept = self.pending.lock().0.get(name).cloned();
        let mut count = kept
            .filter(|kept| kept.partitions == partitions && kept.cut.covers(&counted.cut))
            .unwrap_or(counted);
        for (origin, last) in view.region(|region| region.frontier().clone()).iter() {
            while count.cut.seq(origin) < last {
                let first = count.cut.seq(origin).next();
                let page =
                    view.store().read_origin(origin, first, PAGE_BYTES).map_err(unreadable)?;
                if page.iter().any(|slice| slice.bundle().is_gap()) {
                    // Purged events are final, so the view is still being built.
                    return Err(NotBuilt);
                }
                let requests = page.iter().flat_map(|slice| slice.bundle().look());
                for event in requests.flat_map(|request| request.events) {
                    if event.seq >= first && category(event.stream) == name {
                        count.ends[partition_of(event.stream, Some(partitions))] += 1;
                    }
                }
                count.cut.advance(origin, page.last().ok_or(NotBuilt)?.bundle().last());
            }
        }
        let ends = count.ends;
        let Pending(kept) = &mut *self.pending.lock();
        if kept.len() >= KEPT_MAX {
            kept.pop_first();
        }
        kept.insert(name.to_owned(), count);
        Ok(ends)
    }
}
