//! An index over the parts of a snapshot. A manifest lists its files, and any of them may be replaced.
//!
//! A new part has the positions of those that it replaces, and no further events. A summary rules out only positions, so
//! it stays right.

use std::sync::Arc;

use super::home::Home;
use super::merge::GROUP;
use super::part::Span;
use super::rows::Rows;
use super::summary::{Summary, entries_in};
use super::tail::Tail;
use super::{EventIndex, State};

impl EventIndex {
    /// Returns an empty index with its summaries in `home`. They leave out the newest files, which a purge merges.
    pub(crate) fn listed(&self, home: Home) -> Self {
        Self::over(home, self.shared.hash, GROUP)
    }

    /// Makes the index cover exactly these files, without reading one. No look-up may run meanwhile.
    pub(crate) fn cover(&self, files: impl Iterator<Item = (Home, Span)>) {
        *self.shared.merge.lock() = None;
        let mut state = self.shared.state.write();
        let part = |(home, span): (Home, Span)| match state.part(span.entries.start) {
            Some(known) if known.home.log_id == home.log_id => Arc::clone(known),
            _ => Arc::new(home.unread(span, true)),
        };
        state.sealed = files.map(part).collect();
        if let Some(Span { entries, end, .. }) = state.sealed.last().map(|last| last.span.clone()) {
            let rows = Rows::new(Arc::unwrap_or_clone(end), entries.end);
            state.tail = Tail::new(rows, entries.end, self.shared.hash);
        }
        let mut summaries = std::mem::take(&mut state.summaries);
        summaries.retain(|summary| state.can_use(summary));
        state.summaries = summaries;
    }

    /// Loads the summaries that fit the files. The longest one wins where several begin at the same entry.
    pub(crate) fn load_summaries(&self) {
        let mut ranges = Vec::from_iter(self.file_names().iter().filter_map(|it| entries_in(it)));
        ranges.sort_by_key(|entries| (entries.start, !entries.end));
        let mut state = self.shared.state.write();
        for entries in ranges {
            if state.summaries.last().is_none_or(|last| last.entries().end <= entries.start)
                && let Ok(summary) = Summary::open(&self.shared, &entries)
                && state.can_use(&summary)
            {
                state.summaries.push(Arc::new(summary));
            }
        }
    }
}

impl State {
    /// Returns true if a summary begins and ends where files do. Once half of its segments are merged away, most of its
    /// rows name purged events, and a new summary frees their space.
    fn can_use(&self, summary: &Summary) -> bool {
        let entries = summary.entries();
        let parts = &self.sealed[self.nth_of(entries.start)..self.nth_of(entries.end)];
        let segments = &summary.segments;
        2 * parts.len() > segments.len()
            && parts[0].span.start == segments[0].span.start
            && parts[parts.len() - 1].span.end == segments[segments.len() - 1].span.end
    }
}
