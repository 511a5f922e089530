//! Reads the log of a node as the oracle needs it: with the events that readers no longer see.

use anabranch_core::Seq;
use anabranch_core::purge::Garbage;
use anabranch_history::checks::deletion::Stored;
use anabranch_log::index::Direction;
use anabranch_log::store::Store;
use anyhow::ensure;

/// Number of events in one read.
const PAGE: usize = 512;

/// Returns the events before the position `end`. `garbage` has what the node believes to be deleted.
///
/// # Errors
/// The log is damaged, purged, or shorter.
pub fn read(store: &Store, garbage: &Garbage, end: u64) -> anyhow::Result<Vec<Stored>> {
    ensure!(store.purged().is_empty(), "the log is purged");
    let mut log = Vec::new();
    while (log.len() as u64) < end {
        let from = log.len() as u64;
        let most = PAGE.min((end - from) as usize);
        let slices = store.read_positions(from, Direction::Forward, most, usize::MAX)?;
        ensure!(!slices.is_empty(), "the log has {from} events instead of {end}");
        log.extend(slices.iter().flat_map(|slice| slice.events()).map(|one| {
            let mut held = one.context().clone();
            held.advance(one.origin(), Seq(one.seq().0 - 1));
            Stored {
                dot: one.dot(),
                stamp: one.stamp(),
                held,
                is_deleted: garbage.is_deleted(&one.event.stream, one.origin(), one.seq()),
                is_closed: garbage.deleted().is_tombstoned(&one.event.stream),
                event: one.event,
            }
        }));
    }
    Ok(log)
}
