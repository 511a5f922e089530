//! End offsets that cover open transactions.
//!
//! A processor restores its state from a compacted topic, up to the end that it is told with `read_uncommitted`. Staged records
//! have no offsets yet, so that end is a *promise*: the true end, plus the records that may still commit. If they are aborted,
//! [holes](super::HOLE) take their place, so that the consumer reaches the end all the same.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::transaction::Transaction;

/// Ends that a region has promised for one partition. The JSON of this type is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Promise {
    /// The highest of them.
    pub end: u64,
    /// The first end that covered each transaction, by its ticket.
    covered: BTreeMap<String, u64>,
}

fn writers<'a>(stream: &str, all: &'a [Transaction]) -> impl Iterator<Item = &'a Transaction> {
    all.iter().filter(move |one| one.unwritten(stream) > 0)
}

/// Returns the end of a stream once these transactions have committed.
pub fn end_after(stream: &str, end: u64, open: &[Transaction]) -> u64 {
    end + open.iter().map(|one| one.unwritten(stream)).sum::<u64>()
}

impl Promise {
    /// Adds an end that covers the transactions among `open` that write the stream.
    pub fn with(&self, stream: &str, end: u64, open: &[Transaction]) -> Self {
        let cover = |ticket: String| {
            let first = self.covered.get(&ticket).copied().unwrap_or(end);
            (ticket, first)
        };
        let covered = writers(stream, open).map(Transaction::ticket).map(cover).collect();
        Self { end: self.end.max(end), covered }
    }

    /// Returns the offset at which a consumer of committed records must wait. Otherwise the records of other producers
    /// could take it to a promised end before the transaction is decided.
    pub fn limit(&self, stream: &str, open: &[Transaction]) -> Option<u64> {
        writers(stream, open)
            .filter_map(|one| self.covered.get(&one.ticket())?.checked_sub(1))
            .min()
    }

    /// Returns the number of holes that a stream with this end needs now. They must not take the offsets of open transactions.
    pub fn holes(&self, stream: &str, end: u64, open: &[Transaction]) -> u64 {
        if writers(stream, open).next().is_some() { 0 } else { self.end.saturating_sub(end) }
    }
}
