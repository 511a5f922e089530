//! Reading one partition from this node's log: its ends, and its events. All of this may wait for the disk.

use std::ops::Range;

use anabranch_core::event::category;
use anabranch_core::kafka::kind::{adds_partition, log_partitions};
use anabranch_core::kafka::{Code, HOLE, topic_stream};
use anabranch_core::topic::Jumps;
use anabranch_core::{DecodeError, Dot, ReadOrder};
use anabranch_log::index::Direction;
use anabranch_log::store::{BundleRef, PlacedEvent, StoreError};
use anabranch_views::offsets::NotBuilt;
use anabranch_views::read::{first_kept, first_kept_in, is_deleted, revisions};

use super::Topics;
use super::metadata::Partition;

/// Number of pages of a partition that one step reads at most.
const PAGES: usize = 8;
/// Number of events on a page, and bytes of the bundles that hold them.
const PAGE: usize = 4096;
const PAGE_BUNDLE_BYTES: usize = 4 * 1024 * 1024;
/// Bytes of events on a page, while the first record is searched.
const SEARCH_BYTES: usize = 64 * 1024;

/// Events of a partition, from some offset up to `end`.
pub(super) struct Page {
    /// The events with their offsets. Those that are missing are deleted.
    pub(super) events: Vec<(u64, PlacedEvent)>,
    pub(super) end: u64,
}

/// Events that a partition has in one bundle.
pub(super) struct Pick {
    pub(super) source: BundleRef,
    /// Offset of each event, and its place in the bundle.
    pub(super) events: Vec<(u64, usize)>,
}

/// State of the search for the first record of a partition.
#[derive(Clone, Default)]
pub(super) struct Start {
    /// Offset before which there is no record.
    offset: u64,
    /// Stream and identity of the record at that offset, if one was found.
    record: Option<(String, Dot)>,
    has_failed: bool,
}

/// Returns a code after which consumers ask again. Java's end at the one that producers get.
pub(super) fn not_built(_: NotBuilt) -> Code {
    Code::NotLeaderOrFollower
}

pub(super) fn unreadable(error: StoreError) -> Code {
    tracing::warn!(%error, "cannot read the records for a Kafka client; it will ask again");
    Code::KafkaStorageError
}

pub(super) fn damaged(bundle: &BundleRef) -> impl Fn(DecodeError) -> Code {
    |source| unreadable(StoreError::Undecodable { entry: bundle.entry, source })
}

impl Partition {
    /// Returns the order that its offsets follow.
    pub(super) fn order(&self) -> ReadOrder {
        match self {
            Self::Log(_) => ReadOrder::Regional,
            Self::Category(..) => ReadOrder::Global,
        }
    }
}

impl Topics {
    /// Returns the translation between the offsets of clients and the dense ones in this crate.
    pub(super) fn jumps(&self, partition: &Partition) -> Jumps {
        let Partition::Log(stream) = partition else { return Jumps::default() };
        self.region(|region| region.retention().topic(category(stream)).jumps_of(stream))
    }

    /// Returns the offset after the last record that can be read.
    pub(super) fn end(&self, partition: &Partition) -> Result<u64, Code> {
        Ok(match partition {
            Partition::Log(stream) => self.region(|region| revisions(region, stream)),
            Partition::Category(category, nth) => {
                let ends = self.offsets.ends(category).map_err(not_built)?;
                self.end_among(&ends, category, *nth)
            }
        })
    }

    /// Returns one of the ends that were read for a category. They do not count if it has become a log topic since.
    pub(super) fn end_among(&self, ends: &[u64], category: &str, nth: usize) -> u64 {
        let is_log = self.region(|region| log_partitions(region, category).is_some());
        ends.get(nth).copied().filter(|_| !is_log).unwrap_or_default()
    }

    /// Returns the offset of the first record, or the end if there is none.
    pub(super) fn first(&self, partition: &Partition) -> Result<u64, Code> {
        self.find_start(partition, usize::MAX)
    }

    /// Returns the same as [`first`](Self::first), or less if that takes long. An archive that is away must not stop the
    /// consumers of new records.
    pub(super) fn first_known(&self, partition: &Partition) -> u64 {
        let known = self.starts.of(partition).unwrap_or_default();
        let pages = if known.has_failed { 0 } else { PAGES };
        self.find_start(partition, pages).unwrap_or(known.offset)
    }

    /// Returns false if each offset of the partition has a record. Never waits for the disk.
    fn may_have_holes(&self, partition: &Partition) -> bool {
        self.region(|region| {
            let deleted = region.retention().deleted();
            match partition {
                Partition::Log(stream) => !deleted.of_stream(stream).is_empty(),
                Partition::Category(category, _) => {
                    !deleted.is_empty() || region.stream(&topic_stream(category)).is_some()
                }
            }
        })
    }

    /// Returns the first offset if it is known without waiting for the disk.
    pub(super) fn first_at_hand(&self, partition: &Partition) -> Option<u64> {
        // Compaction by key does not move the first offset.
        if let Partition::Log(stream) = partition
            && let Some(first) = self.region(|region| {
                region.retention().deleted().compacted(stream).map(|compacted| compacted.start)
            })
        {
            return Some(first);
        }
        if !self.may_have_holes(partition) {
            return Some(0);
        }
        let start = self.starts.of(partition)?;
        let (stream, Dot { origin, seq }) = start.record?;
        let is_gone = self.region(|region| region.retention().deleted().has(&stream, &origin, seq));
        (!is_gone).then_some(start.offset)
    }

    fn find_start(&self, partition: &Partition, pages: usize) -> Result<u64, Code> {
        if let Some(first) = self.first_at_hand(partition) {
            return Ok(first);
        }
        let end = self.end(partition)?;
        let mut start = Start { record: None, ..self.starts.of(partition).unwrap_or_default() };
        if let Partition::Log(stream) = partition {
            start.offset = start.offset.max(first_kept(&**self.state(), stream, end));
        }
        for _ in 0..pages {
            if start.record.is_some() || start.offset >= end {
                break;
            }
            let page = self.page(partition, start.offset..end, SEARCH_BYTES);
            start.has_failed = page.is_err();
            if let Ok(page) = &page {
                let first = page.events.iter().find(|(_, one)| self.is_record(one));
                start.offset = first.map_or(page.end, |(offset, _)| *offset);
                start.record = first.map(|(_, one)| (one.event.stream.to_string(), one.dot()));
            }
            self.starts.keep(partition.clone(), start.clone());
            page?;
        }
        Ok(start.offset)
    }

    /// Returns true if consumers get the event. The others leave holes.
    pub(super) fn is_record(&self, one: &PlacedEvent) -> bool {
        !is_deleted(&**self.state(), one)
            && *one.event.kind != *HOLE
            && !adds_partition(&one.event.stream, &one.event.kind)
    }

    /// Returns the first events of `open`, about `bytes` bytes at most. The page spans at least one offset.
    ///
    /// `open` must not be empty, nor reach beyond the end of the partition.
    pub(super) fn page(
        &self,
        partition: &Partition,
        open: Range<u64>,
        bytes: usize,
    ) -> Result<Page, Code> {
        let offset = open.start;
        let mut page = match partition {
            Partition::Log(stream) => {
                let store = self.state().store();
                let events = store
                    .read_applied(stream, offset, Direction::Forward, PAGE.min(bytes), bytes)
                    .map_err(unreadable)?;
                let end = events.last().map_or(open.end, |last| last.revision + 1);
                Page { events: events.into_iter().map(|one| (one.revision, one)).collect(), end }
            }
            Partition::Category(category, nth) => {
                let (picks, end) = self.picks_of_category(category, *nth, offset, bytes)?;
                let mut events = Vec::new();
                for Pick { source, events: picked } in picks {
                    let outline = source.bundle().outline().map_err(damaged(&source))?;
                    for (offset, nth) in picked {
                        events.push((
                            offset,
                            source.keep(&outline.event(nth, None).map_err(damaged(&source))?),
                        ));
                    }
                }
                Page { events, end }
            }
        };
        page.events.retain(|(offset, _)| *offset < open.end);
        page.end = page.end.min(open.end);
        if page.end <= offset {
            tracing::warn!(
                ?partition,
                offset,
                "a record is not found; the Kafka client will ask again"
            );
            return Err(Code::KafkaStorageError);
        }
        Ok(page)
    }

    /// Returns the first event that the pages of `open` have, and its offset.
    pub(super) fn first_event(
        &self,
        partition: &Partition,
        mut open: Range<u64>,
    ) -> Result<Option<(u64, PlacedEvent)>, Code> {
        while !open.is_empty() {
            let page = self.page(partition, open.clone(), 1)?;
            if let Some(first) = page.events.into_iter().next() {
                return Ok(Some(first));
            }
            open.start = page.end;
        }
        Ok(None)
    }

    /// Finds about `bytes` bytes of events from an offset on. Also returns the offset up to which it has looked.
    pub(super) fn picks_of_category(
        &self,
        category: &str,
        nth: usize,
        offset: u64,
        bytes: usize,
    ) -> Result<(Vec<Pick>, u64), Code> {
        let store = self.state().store();
        let run = self.offsets.positions(category, nth, offset).map_err(not_built)?;
        let (offsets, positions): (Vec<_>, Vec<_>) = run.events.into_iter().unzip();
        let kept = first_kept_in(&**self.state(), category);
        let mut gap = 0..0;
        let mut picks = Vec::new();
        let mut passed = 0;
        let mut read = 0;
        let mut pinned = 0;
        while let Some(&first) =
            positions.get(passed).filter(|_| read < bytes && pinned < PAGE_BUNDLE_BYTES)
        {
            if first < kept || gap.contains(&first) {
                passed += 1;
                continue;
            }
            // One bundle at a time: the next offset can be far away in the regional order.
            let slices =
                store.read_positions(first, Direction::Forward, 1, 1).map_err(unreadable)?;
            let Some(slice) = slices.first() else { break };
            if slice.bundle().is_gap() {
                gap = slice.source.position..slice.source.end_position();
                continue;
            }
            let source = slice.source.clone();
            let within = source.position..source.end_position();
            let inside =
                positions[passed..].iter().take_while(|position| within.contains(position));
            let places = inside.map(|position| (position - within.start) as usize);
            let pick =
                Pick { events: offsets[passed..].iter().copied().zip(places).collect(), source };
            pinned += slice.bundle().encoded().len();
            read += pick.bytes();
            passed += pick.events.len();
            picks.push(pick);
        }
        Ok((picks, offsets.get(passed).copied().unwrap_or(run.end)))
    }
}

impl Pick {
    /// Returns the bytes of the events, if they are like the others in their bundle.
    pub(super) fn bytes(&self) -> usize {
        let bundle = self.source.bundle();
        bundle.encoded().len() * self.events.len() / bundle.header().events.max(1) as usize
    }
}
