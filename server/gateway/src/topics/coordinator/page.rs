//! Splits the staged batches of a commit into pages.
//!
//! The start of a page is part of the retry keys of its copies, so every region must split alike. A withheld batch shows no
//! size. So a page of resident batches goes by their streams alone: it has one batch of each.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anabranch_core::Event;
use anabranch_core::kafka::STAGED_STREAM;
use anabranch_core::residency::Holders;

use super::Trouble;
use crate::Gateway;
use crate::topics::batch::Batch;
use crate::topics::record::{events_of, timed};

/// Numbers of events and of their bytes on a page, unless it has only one batch. Other numbers would give other retry keys.
const PAGE_EVENTS: usize = 5_000;
const PAGE_BYTES: usize = 2 * 1024 * 1024;
/// Number of resident batches on a page.
const RESIDENT_BATCHES: u64 = 8;

/// Staged batches that are copied together. They have the same holders.
#[derive(Default)]
pub(super) struct Page {
    /// Revision after the last batch.
    pub(super) end: u64,
    pub(super) holders: Option<Holders>,
    pub(super) streams: BTreeMap<String, Vec<Event>>,
    /// Streams whose batch this region lacks.
    pub(super) withheld: BTreeSet<String>,
}

/// Returns the first page. May wait for the disk.
pub(super) fn read_page(
    gateway: &Gateway,
    staging: &str,
    staged: Range<u64>,
) -> Result<Page, Trouble> {
    let limits = &gateway.settings().limits;
    let store = gateway.first_shard().state().store();
    let damaged = || Trouble::Damaged(staging.to_owned());
    let mut page = Page { end: staged.end, ..Page::default() };
    let mut events = 0;
    let mut bytes = 0;
    for (before, revision) in (0..).zip(staged) {
        let found = store.read_revision(staging, revision)?;
        let one = found.filter(|one| !one.event.is_stub()).ok_or(Trouble::Compacted)?.event;
        let named = one.metadata().into_iter().find(|(key, _)| **key == *STAGED_STREAM);
        let stream = named.ok_or_else(damaged)?.1.to_string();
        let holders = one.holders();
        let batch = if one.is_withheld() {
            None
        } else {
            let batch = Batch::decode(one.payload).map_err(|_| damaged())?;
            Some(timed(&batch, events_of(&stream, batch.records().map_err(|_| damaged())?)))
        };
        events += batch.as_ref().map_or(0, Vec::len);
        bytes += batch.iter().flatten().map(Event::encoded_len).sum::<usize>();
        let is_full = if holders.is_some() {
            before == RESIDENT_BATCHES
                || page.streams.contains_key(&stream)
                || page.withheld.contains(&stream)
        } else {
            events > PAGE_EVENTS.min(limits.append_events)
                || bytes > PAGE_BYTES.min(limits.append_bytes)
        };
        if before > 0 && (is_full || holders != page.holders) {
            return Ok(Page { end: revision, ..page });
        }
        page.holders = holders;
        match batch {
            Some(batch) => page.streams.entry(stream).or_default().extend(batch),
            None => _ = page.withheld.insert(stream),
        }
    }
    Ok(page)
}
