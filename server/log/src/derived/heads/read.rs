//! Reads heads from a list of files. The log stands in for each part that cannot be read.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use anabranch_core::errors::causes;
use anabranch_core::planted::{self, Bug};
use anabranch_core::region::{Select, SortedHeads, StoredHead, StoredHeads, merge_heads};
use xxhash_rust::xxh3::xxh3_64;

use super::file::HeadFile;
use super::{Page, Shared};
use crate::index::Direction::Forward;
use crate::store::{PlacedEvent, StoreError};

const READ_EVENTS: usize = 4096;
const READ_BYTES: usize = 1024 * 1024;

/// Reason why the log cannot stand in for a file.
#[derive(Debug, thiserror::Error)]
pub(super) enum Lost {
    #[error(transparent)]
    Log(#[from] StoreError),
    #[error("{0}")]
    Purged(String),
}

/// Files that cover the positions from 0 on, the oldest first.
#[derive(Clone)]
pub(super) struct FileList {
    pub(super) shared: Arc<Shared>,
    pub(super) files: Vec<Arc<HeadFile>>,
}

impl FileList {
    /// Looks a stream up in the first `count` files.
    fn find_in(&self, count: usize, stream: &str) -> Result<Option<StoredHead>, Lost> {
        let hash = xxh3_64(stream.as_bytes());
        for (nth, file) in self.files[..count].iter().enumerate().rev() {
            match file.find(stream.as_bytes(), hash) {
                Ok(None) => {}
                Ok(found) => return Ok(found),
                Err(_) if planted::is(Bug::DamagedHeadIsNoStream) => {}
                Err(reason) => {
                    file.note_damage(&reason);
                    return self.unless_pinned(file, || self.replay_stream(nth, stream));
                }
            }
        }
        Ok(None)
    }

    /// Replays the events of a file, unless some are purged before that has ended.
    fn unless_pinned<T>(
        &self,
        file: &HeadFile,
        replay: impl FnOnce() -> Result<T, Lost>,
    ) -> Result<T, Lost> {
        let is_whole = || !self.shared.is_pinned(file);
        let replayed = is_whole().then(replay).filter(|_| is_whole());
        replayed.unwrap_or_else(|| Err(Lost::Purged(self.shared.lose(file))))
    }

    /// Computes the head at the end of file `nth`, from the older files and the events of the stream.
    fn replay_stream(&self, nth: usize, stream: &str) -> Result<Option<StoredHead>, Lost> {
        let mut found = self.find_in(nth, stream)?;
        loop {
            let next = found.map_or(0, |found| found.head.next_revision);
            let mut events =
                self.shared.store.read_stream(stream, next, Forward, READ_EVENTS, READ_BYTES)?;
            events.retain(|event| event.position < self.files[nth].positions.end);
            if events.is_empty() {
                return Ok(found);
            }
            events.iter().try_for_each(|event| advance(found.get_or_insert_default(), event))?;
        }
    }

    /// Computes the first selected heads of file `nth`, in one pass over the events that it covers.
    fn replay_page(&self, nth: usize, select: &Select) -> Result<Page, Lost> {
        let most = (self.shared.options.cache_bytes / 256).max(64);
        let Range { start: mut next, end } = self.files[nth].positions;
        let mut names = select.clone();
        let mut heads: BTreeMap<String, StoredHead> = BTreeMap::new();
        while next < end {
            let wanted = READ_EVENTS.min((end - next) as usize);
            let slices = self.shared.store.read_positions(next, Forward, wanted, READ_BYTES)?;
            let missing = StoreError::Misplaced { entry: 0, position: next };
            next = slices.last().ok_or(missing)?.positions().end;
            for event in slices.iter().flat_map(|slice| slice.events()) {
                let stream = event.event.stream.as_str();
                if !names.has_name(stream.as_bytes()) {
                    continue;
                }
                let head = heads.entry(stream.to_owned()).or_default();
                if head.head.next_revision < event.revision {
                    *head = self.find_in(nth, stream)?.unwrap_or_default();
                }
                advance(head, &event)?;
                if heads.len() > most
                    && let Some((dropped, _)) = heads.pop_last()
                {
                    names.end = dropped.into_bytes();
                }
            }
        }
        let more_after = heads.keys().next_back().filter(|_| names.end != select.end).cloned();
        let heads = heads.into_iter().filter(|(_, head)| select.has_head(head)).collect();
        Ok(Page { heads, more_after })
    }

    /// Returns the selected heads of file `nth`. They end early after a call of `failed`.
    pub(super) fn scan_file<'a>(
        &'a self,
        nth: usize,
        select: &Select,
        failed: impl Fn(Lost) + 'a,
    ) -> SortedHeads<'a> {
        let file = &self.files[nth];
        let mut rest = (select.grown_since < file.positions.end).then(|| select.clone());
        let pages = std::iter::from_fn(move || {
            let mut select = rest.take()?;
            let page = file.page(&select).or_else(|reason| {
                file.note_damage(&reason);
                self.unless_pinned(file, || self.replay_page(nth, &select))
            });
            let page = page.map_err(&failed).ok()?;
            if let Some(last) = page.more_after {
                select.skip_through(&last);
                rest = Some(select);
            }
            Some(page.heads)
        });
        Box::new(pages.flatten())
    }

    /// Ends the calling task, because any answer could be wrong. The owner of the files then stops the shard.
    fn give_up(&self, error: Lost) -> ! {
        let causes = causes(&error);
        let reason = format!("a file of stream heads is damaged, and cannot be rebuilt: {causes}");
        self.shared.failure.get_or_init(|| reason.clone());
        std::panic::resume_unwind(Box::new(reason))
    }
}

fn advance(head: &mut StoredHead, placed: &PlacedEvent) -> Result<(), StoreError> {
    let revision = head.head.next_revision;
    if revision != placed.revision {
        return Err(StoreError::Unindexed { stream: placed.event.stream.to_string(), revision });
    }
    let event = anabranch_core::event::EventRef::read(&placed.event.encoded, placed.seq())
        .map_err(|source| StoreError::Undecodable { entry: placed.entry(), source })?;
    head.advance(placed.origin(), &event, placed.position);
    Ok(())
}

impl StoredHeads for FileList {
    fn end(&self) -> u64 {
        self.files.last().map_or(0, |file| file.positions.end)
    }

    fn find(&self, stream: &str) -> Option<StoredHead> {
        self.find_in(self.files.len(), stream).unwrap_or_else(|error| self.give_up(error))
    }

    fn scan(&self, select: &Select) -> SortedHeads<'_> {
        let scan = |nth| self.scan_file(nth, select, |error| self.give_up(error));
        merge_heads((0..self.files.len()).rev().map(scan).collect())
    }
}

impl fmt::Debug for FileList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.files.iter().map(|file| &file.positions)).finish()
    }
}
