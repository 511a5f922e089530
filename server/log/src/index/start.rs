//! An index that begins later than history does. Its look-ups find nothing before its start.
//!
//! No look-up may run, and no file may be written, while the start moves.

use super::frontier::Frontier;
use super::rows::Rows;
use super::tail::Tail;
use super::{EventIndex, State};

impl State {
    /// Returns the log's numbers before the first entry.
    pub(super) fn start(&self) -> &Frontier {
        self.sealed.first().map_or(&self.tail.rows.start, |part| &part.span.start)
    }
}

impl EventIndex {
    /// Returns an entry before which the index covers none.
    pub(crate) fn first_entry(&self) -> u64 {
        let state = self.shared.state.read();
        state.sealed.first().map_or(state.tail.rows.first_entry, |part| part.span.entries.start)
    }

    pub(super) fn first_position(&self) -> u64 {
        self.shared.state.read().start().next_position
    }

    /// Returns the log's numbers before `entry`, if an indexed segment ends there.
    pub(crate) fn frontier_at(&self, entry: u64) -> Option<Frontier> {
        let state = self.shared.state.read();
        let span = &state.sealed[..state.nth_of(entry)].last()?.span;
        (span.entries.end == entry).then(|| Frontier::clone(&span.end))
    }

    /// Forgets everything. The next entry is `entry`, and continues `frontier`.
    pub(crate) fn begin_at(&self, entry: u64, frontier: Frontier) {
        *self.shared.merge.lock() = None;
        let tail = Tail::new(Rows::new(frontier, entry), entry, self.shared.hash);
        *self.shared.state.write() = State { sealed: Vec::new(), summaries: Vec::new(), tail };
    }

    /// Forgets the indexed segments before `entry`, and the summaries that include one of them.
    pub(crate) fn drop_before(&self, entry: u64) {
        *self.shared.merge.lock() = None;
        let mut state = self.shared.state.write();
        let count = state.nth_of(entry);
        state.sealed.drain(..count);
        state.summaries.retain(|summary| entry <= summary.entries().start);
    }
}
