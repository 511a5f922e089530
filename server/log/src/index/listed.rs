//! An index over the parts of a snapshot. A manifest lists its files, and any of them may be replaced.
//!
//! A new part has the positions of those that it replaces, and no further events. A summary rules out only positions, so
//! it stays right, wherever the new parts begin and end.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::home::Home;
use super::merge::GROUP;
use super::part::Span;
use super::rows::Rows;
use super::summary::{Summary, entries_in};
use super::tail::Tail;
use super::{EventIndex, State};

/// Id that the checksums of these summaries depend on. It is the same on all nodes, so that a new node can copy them.
const SUMMARIES_ID: [u8; 16] = *b"parts' summaries";

impl EventIndex {
    /// Returns an empty index with its summaries in `dir`. They leave out the newest files, which a purge merges.
    pub(crate) fn listed(&self, dir: &Path) -> Self {
        Self::over(self.home(dir, SUMMARIES_ID), self.shared.hash, GROUP)
    }

    /// Returns an index of exactly these files, with the summaries of this one. Reads no file.
    pub(crate) fn covering(&self, files: impl Iterator<Item = (Home, Span)>) -> Self {
        let shared = &self.shared;
        let before = shared.state.read();
        let part = |(home, span): (Home, Span)| match before.part(span.entries.start) {
            Some(known) if (known.home.log_id, &known.home.dir) == (home.log_id, &home.dir) => {
                Arc::clone(known)
            }
            _ => Arc::new(home.unread(span, true)),
        };
        let sealed = Vec::from_iter(files.map(part));
        let (end, entry) = match sealed.last() {
            Some(last) => (&*last.span.end, last.span.entries.end),
            None => (&before.tail.frontier, before.tail.end_entry),
        };
        let tail = Tail::new(Rows::new(end.clone(), entry), entry, shared.hash);
        let index = Self::over(shared.home.clone(), shared.hash, shared.spared);
        *index.shared.state.write() = State { sealed, summaries: before.summaries.clone(), tail };
        index
    }

    /// Moves the summaries in `received` to the others, and loads all. The longest one wins where several begin at the
    /// same entry.
    pub(crate) fn load_summaries(&self, received: &Path) {
        let Home { files, dir, .. } = &self.shared.home;
        for name in files.disk.list(received).iter().flatten().filter(|it| entries_in(it).is_some())
        {
            // It is made again from the index files.
            let _ = files.disk.rename(&received.join(name), &dir.join(name));
        }
        let mut ranges = Vec::from_iter(self.file_names().iter().filter_map(|it| entries_in(it)));
        ranges.sort_by_key(|entries| (entries.start, !entries.end));
        let mut state = self.shared.state.write();
        for entries in ranges {
            if state.summaries.last().is_none_or(|last| last.entries().end <= entries.start)
                && entries.end <= state.tail.end_entry
                && let Ok(summary) = Summary::open(&self.shared, &entries)
            {
                state.summaries.push(Arc::new(summary));
            }
        }
    }

    /// Removes the files of all summaries, durably. The next parts may have events that they lack.
    pub(crate) fn remove_summaries(&self) -> io::Result<()> {
        let Home { files, dir, .. } = &self.shared.home;
        let mut names = files.disk.list(dir)?;
        names.retain(|name| entries_in(name).is_some());
        names.iter().try_for_each(|name| files.disk.remove(&dir.join(name)))?;
        files.disk.sync_dir(dir)
    }

    /// Returns the summaries in use, oldest first.
    pub(crate) fn all_summaries(&self) -> Vec<Arc<Summary>> {
        self.shared.state.read().summaries.clone()
    }

    /// Returns the entries of each summary, oldest first.
    pub(crate) fn summarized(&self) -> Vec<Range<u64>> {
        self.all_summaries().iter().map(|summary| summary.entries()).collect()
    }

    /// Returns the first summary that should be [discarded](Self::discard). Until then, no other one may be written.
    pub(crate) fn worn_summary(&self) -> Option<Arc<Summary>> {
        let state = self.shared.state.read();
        state.summaries.iter().find(|summary| !state.fits(summary)).cloned()
    }
}

impl State {
    /// Returns true if a summary begins and ends where files do. Once half of its segments are merged away, most of its
    /// rows name purged events, and a new summary frees their space.
    fn fits(&self, summary: &Summary) -> bool {
        let entries = summary.entries();
        let parts = &self.sealed[self.nth_of(entries.start)..self.nth_of(entries.end)];
        let segments = &summary.segments;
        2 * parts.len() > segments.len()
            && parts[0].span.start == segments[0].span.start
            && parts[parts.len() - 1].span.end == segments[segments.len() - 1].span.end
    }
}
