//! The aggregates of one definition: the states of the merged fields, their progress, and the settled part of
//! the ordered fields, if the definition has any.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use anabranch_core::aggregate::{Definition, Kind, Selection};
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::json::Map;
use anabranch_core::subject::ENCRYPTED;
use anabranch_core::{Context, ShardId};
use anabranch_log::derived::states::{StateError, States};
use bytes::Bytes;
use parking_lot::Mutex;

use super::cache::{Cache, Foldable};
use super::losers::{losers, policy};
use super::residence::{Merged, Residence};
use super::seen::Seen;
use super::settled::Settled;
use super::without::Without;
use crate::budget::Budget;
use crate::follow::PassError;
use crate::read::View;

/// Counts of the events of a category that were folded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    /// Number of events.
    pub events: u64,
    /// Number of bad events among them.
    pub bad: u64,
    /// The last bad event, and the reason.
    pub last_bad: String,
    /// Number of operations on fields that the definition lacks.
    pub skipped: u64,
}

impl Tally {
    pub(super) fn count(&mut self, seen: &Seen, bad: Option<impl std::fmt::Display>) {
        self.events += 1;
        if let Some(bad) = bad {
            self.bad += 1;
            // The reason may quote the payload, is written to disk, and is shown to other regions.
            let bad: &dyn std::fmt::Display = if seen.event.payload.starts_with(ENCRYPTED) {
                &"it has a subject, so the reason is not kept"
            } else if seen.event.is_resident() {
                &"it is resident, so the reason is not kept"
            } else {
                &bad
            };
            self.last_bad = format!("{} of {}: {bad}", seen.dot, &*seen.event.stream);
        }
    }
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.events);
        out.put_varint(self.bad);
        out.put_slice_with_len(self.last_bad.as_bytes());
    }
    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let events = reader.varint("events")?;
        let bad = reader.varint("bad events")?;
        let last_bad = reader.text("last bad event")?.to_string();
        Ok(Self { events, bad, last_bad, skipped: 0 })
    }
}

/// An aggregate as readers see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shown {
    /// The stream.
    pub stream: String,
    /// Version of the definition.
    pub version: u32,
    /// Number of the stream's events in the aggregate, bad and deleted ones included.
    pub events: u64,
    /// Number of events that are bad for the merged fields.
    pub bad: u64,
    /// False if the stream has no events, or only deleted ones.
    pub exists: bool,
    /// The fields.
    pub value: Map,
    /// The parts that the reader only tests.
    pub tested: Map,
    /// Counts of the events in the ordered fields, if there are any.
    pub ordered: Option<ShownOrdered>,
    /// Regions that may see it. [Check](Residence::check) it before a caller gets any field.
    pub residence: Residence,
}

/// Parts of an aggregate that a reader wants.
#[derive(Debug, Clone)]
pub struct Parts {
    /// Parts for [`Shown::value`].
    pub shown: Selection,
    /// Parts for [`Shown::tested`].
    pub tested: Selection,
}

impl Default for Parts {
    /// Returns the whole value.
    fn default() -> Self {
        Self { shown: Selection::default(), tested: Selection::nothing() }
    }
}

impl Shown {
    pub(super) fn of(
        definition: &Definition,
        stream: &str,
        merged: &mut Merged,
        parts: &Parts,
    ) -> Self {
        Self {
            stream: stream.to_owned(),
            version: definition.version,
            events: merged.state.events(),
            bad: merged.state.bad(),
            exists: merged.state.exists(),
            value: merged.state.select(definition, &parts.shown),
            tested: merged.state.select(definition, &parts.tested),
            ordered: None,
            residence: merged.residence.clone(),
        }
    }

    /// Keeps the wanted ones of the ordered fields, which were all added to the value.
    pub(super) fn select_ordered(&mut self, definition: &Definition, parts: &Parts) {
        let ordered = definition.fields.iter().filter(|(_, kind)| matches!(kind, Kind::Ordered(_)));
        for (name, _) in ordered {
            let tested = self.value.get(name).filter(|_| parts.tested.has(name));
            self.tested.extend(tested.map(|value| (name.clone(), value.clone())));
            if !parts.shown.has(name) {
                self.value.remove(name);
            }
        }
    }
}

/// Aggregates of a category, sorted by stream name.
#[derive(Debug, Default)]
pub struct Page {
    /// The aggregates.
    pub aggregates: Vec<Shown>,
    /// True if no other follows.
    pub is_last: bool,
}

/// Counts of the events in ordered fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShownOrdered {
    /// Events of the stream that are settled.
    pub settled_events: u64,
    /// Bad events among the settled ones.
    pub settled_bad: u64,
    /// Events of the stream in the tentative value: the settled ones and those after them.
    pub tentative_events: u64,
    /// Bad events among the tentative ones.
    pub tentative_bad: u64,
}

/// The aggregates of one definition, in one shard.
pub(super) struct Projection {
    definition: Arc<Definition>,
    /// Held while a stream is folded again, which can take long. No async task may wait for it.
    folding: Mutex<Folding>,
    settled: Option<Settled>,
}

struct Folding {
    /// True once the states on disk were removed or belong to another projection. Readers then get nothing.
    given_up: bool,
    /// Regional position before which every event is in the states.
    next: u64,
    tally: Tally,
    cache: Cache<Merged>,
    /// Number of flushes since the last write.
    postponed: u32,
}

/// First byte of the keys for settled states. They lie under the definition's prefix, where the cache uses
/// the smaller bytes.
const SETTLED: u8 = 2;
/// Byte after the counts in the progress. It rises when the same events give other states, so that these are folded again.
const RULES_VERSION: u8 = 5;
/// Most flushes in a row that write nothing.
const POSTPONED_MAX: u32 = 30;
/// Bytes of states after which a page ends.
const PAGE_BYTES: usize = 1024 * 1024;

impl Projection {
    /// Continues from the states on disk, or begins with the first event.
    pub(super) fn open(
        shard: ShardId,
        definition: Arc<Definition>,
        states: Arc<dyn States>,
        budget: &Budget,
    ) -> Result<Self, StateError> {
        // The hash covers the definition's own bytes, so a changed definition begins with no states.
        let hash = blake3::hash(definition.to_json().to_string().as_bytes());
        let mut prefix = b"aggregates".to_vec();
        prefix.put_u16(shard.0);
        prefix.put(&hash.as_bytes()[..16]);
        let mut settled_prefix = prefix.clone();
        settled_prefix.put_byte(SETTLED);
        let (cache, kept) =
            Cache::open(prefix, Arc::clone(&definition), Arc::clone(&states), budget)?;
        let (next, tally) = match kept.map(progress) {
            None => Default::default(),
            Some(Ok(progress)) => progress,
            Some(Err(error)) => {
                let category = &definition.category;
                tracing::warn!(category, %error, "the stored aggregates are damaged or of another version; folding them from the log again");
                cache.remove_kept()?;
                Default::default()
            }
        };
        let settled = if definition.has_ordered() {
            Some(Settled::open(settled_prefix, Arc::clone(&definition), states, budget)?)
        } else {
            None
        };
        let folding = Mutex::new(Folding { given_up: false, next, tally, cache, postponed: 0 });
        Ok(Self { definition, folding, settled })
    }

    pub(super) fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }
    /// Returns the settled part of the ordered fields, if the definition has any.
    pub(super) fn settled(&self) -> Option<&Settled> {
        self.settled.as_ref()
    }
    /// Returns the regional position before which every event is in the states.
    pub(super) fn next(&self) -> u64 {
        self.folding.lock().next
    }
    pub(super) fn tally(&self) -> Tally {
        self.folding.lock().tally.clone()
    }
    /// Notes that every event before `next` was looked at.
    pub(super) fn passed(&self, next: u64) {
        let mut folding = self.folding.lock();
        folding.next = folding.next.max(next);
    }

    /// Hides the aggregates from readers for good.
    pub(super) fn give_up(&self) {
        let mut folding = self.folding.lock();
        (folding.given_up, folding.next, folding.tally) = (true, 0, Tally::default());
        folding.cache.clear();
        self.settled.iter().for_each(Settled::give_up);
    }

    /// Removes the aggregates, also from disk: another definition has replaced them.
    pub(super) fn forget(&self) -> Result<(), StateError> {
        self.give_up();
        // This also removes the settled states, which lie under the same prefix.
        self.folding.lock().cache.remove_kept()
    }

    /// Folds an event, unless it was folded already.
    pub(super) fn take(
        &self,
        view: &impl View,
        seen: &Seen,
        stable: &Context,
    ) -> Result<(), PassError> {
        let Seen { position, revision, .. } = *seen;
        let input = &seen.input();
        let mut folding = self.folding.lock();
        if position < folding.next {
            return Ok(());
        }
        let deleted = Without::of(view, input.stream);
        deleted.check_key(seen)?;
        folding.leave_out(&deleted)?;
        let Folding { cache, tally, .. } = &mut *folding;
        let stream = input.stream;
        let event_bytes = input.payload.len();
        let applied = cache.change(stream, event_bytes, |merged, definition, origins| {
            let state = &mut merged.state;
            if state.events() < revision && deleted.after_hole(state.events())? >= revision {
                state.skip(revision - state.events());
            }
            // Another number means that the state does not fit the progress: the disk has lost a write, or
            // brought back an old one.
            let in_step = state.events() == revision;
            Ok::<_, PassError>(
                in_step.then(|| deleted.merge(merged, definition, seen, stable, origins)),
            )
        })??;
        let applied = applied.ok_or_else(|| cache.damaged(stream))?;
        tally.skipped += applied.as_ref().map_or(0, |applied| applied.skipped as u64);
        tally.count(seen, applied.err());
        folding.next = position + 1;
        if folding.cache.is_full() {
            folding.write(stable)?;
        }
        Ok(())
    }

    /// Writes the changed states and the progress. `stable` belongs to the log's own order.
    ///
    /// Few changes of large states wait for a later call. After a start, their events are folded again.
    pub(super) fn flush(&self, stable: &Context) -> Result<(), StateError> {
        let mut folding = self.folding.lock();
        folding.postponed += 1;
        if folding.postponed > POSTPONED_MAX || folding.cache.is_worth_writing() {
            folding.write(stable)?;
        } else {
            // Another cache may have begun to need the memory.
            folding.cache.make_room();
        }
        drop(folding);
        self.settled.iter().try_for_each(Settled::flush)
    }

    /// Calls `look` with the merged fields of a stream, also if it has no events. Returns None once the aggregates
    /// are given up.
    pub(super) fn look<T>(
        &self,
        view: &impl View,
        stream: &str,
        look: impl FnOnce(&mut Merged) -> T,
    ) -> Result<Option<T>, PassError> {
        let mut folding = self.folding.lock();
        if folding.given_up {
            return Ok(None);
        }
        let found = folding.look(view, stream, look)?;
        folding.tidy_up()?;
        Ok(Some(found))
    }

    /// Folds a stream again if its states have events that are deleted.
    pub(super) fn leave_out_deleted(
        &self,
        view: &impl View,
        stream: &str,
    ) -> Result<(), PassError> {
        self.look(view, stream, |_| ())?;
        self.settled.iter().try_for_each(|settled| settled.leave_out_deleted(view, stream))
    }

    /// Returns the merged fields of a stream. Returns None once the aggregates are given up.
    pub(super) fn show(
        &self,
        view: &impl View,
        stream: &str,
        parts: &Parts,
    ) -> Result<Option<Shown>, PassError> {
        self.look(view, stream, |merged| Shown::of(&self.definition, stream, merged, parts))
    }

    /// Returns bytes that are equal in all regions that hold the same events of the stream.
    #[cfg(test)]
    pub(super) fn canonical(&self, stream: &str) -> Vec<u8> {
        let mut folding = self.folding.lock();
        let state = folding.cache.get(stream).unwrap();
        state.map(|merged| merged.state.canonical(&self.definition)).unwrap_or_default()
    }

    /// Returns the merged fields of the aggregates after the stream `after`: up to `limit`, and about [`PAGE_BYTES`].
    /// It chooses `among` these streams, or among all. Returns None once the aggregates are given up.
    pub(super) fn page(
        &self,
        view: &impl View,
        among: Option<&BTreeSet<String>>,
        (after, limit): (Option<&str>, usize),
        parts: &Parts,
    ) -> Result<Option<Page>, PassError> {
        let mut folding = self.folding.lock();
        if folding.given_up {
            return Ok(None);
        }
        let mut page = Page::default();
        let mut bytes = 0;
        while page.aggregates.len() < limit && bytes < PAGE_BYTES && !page.is_last {
            let after = page.aggregates.last().map(|last| &*last.stream).or(after);
            let next = match among {
                Some(streams) => {
                    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
                    streams.range::<str, _>((from, Bound::Unbounded)).next().cloned()
                }
                None => folding.cache.next_stream(after)?,
            };
            let Some(stream) = next else {
                page.is_last = true;
                continue;
            };
            let was_in_memory = folding.cache.bytes_of(&stream).is_some();
            let show = |merged: &mut Merged| Shown::of(&self.definition, &stream, merged, parts);
            page.aggregates.push(folding.look(view, &stream, show)?);
            bytes += folding.cache.bytes_of(&stream).unwrap_or_default();
            if !was_in_memory {
                // A query must not push out the states that are in use.
                folding.cache.release(&stream);
            }
        }
        let last = page.aggregates.last().map(|last| &last.stream);
        page.is_last |= among.is_some_and(|streams| streams.last() == last);
        folding.tidy_up()?;
        Ok(Some(page))
    }
}

impl Folding {
    fn look<T>(
        &mut self,
        view: &impl View,
        stream: &str,
        look: impl FnOnce(&mut Merged) -> T,
    ) -> Result<T, PassError> {
        if self.cache.get(stream)?.is_some() {
            let deleted = Without::of(view, stream);
            self.leave_out(&deleted)?;
            self.leave_out_losers(view, deleted)?;
        }
        Ok(match self.cache.in_use(stream) {
            Some(merged) => look(merged),
            None => look(&mut Merged::blank(self.cache.definition())),
        })
    }

    /// Makes room after a read. That comes last, because a write may leave only a hollow state.
    fn tidy_up(&mut self) -> Result<(), StateError> {
        self.cache.make_room();
        if self.cache.is_full() { self.write(&Context::new()) } else { Ok(()) }
    }

    /// Folds a stream with conflicts again, unless its state leaves out exactly the losers.
    fn leave_out_losers<V: View>(
        &mut self,
        view: &V,
        mut deleted: Without<'_, V>,
    ) -> Result<(), PassError> {
        let stream = deleted.stream;
        let ignores_losers = self.cache.definition().ignores_losers();
        let old = self.cache.get(stream)?.filter(|old| ignores_losers && old.history.has_conflict);
        let Some(old) = old else { return Ok(()) };
        let policy = policy(view, stream, |_| true)?;
        if old.history.judged_by.as_ref() == Some(&policy) {
            return Ok(());
        }
        let events = old.state.events();
        deleted.losers = losers(view, stream, events, &policy, |_| true)?;
        self.cache.fold_again(&deleted, |_, definition, origins| {
            let mut merged = deleted.merged(definition, events, origins)?;
            merged.history.judged_by = Some(policy);
            Ok(merged)
        })
    }

    fn leave_out(&mut self, deleted: &Without<'_, impl View>) -> Result<(), PassError> {
        self.cache.leave_out(deleted, |old, definition, origins| {
            deleted.merged(definition, old.map_or(0, |old| old.state.events()), origins)
        })
    }

    fn write(&mut self, stable: &Context) -> Result<(), StateError> {
        self.postponed = 0;
        let mut bytes = Vec::new();
        bytes.put_varint(self.next);
        self.tally.encode(&mut bytes);
        bytes.put_byte(RULES_VERSION);
        bytes.put_varint(self.tally.skipped);
        self.cache.write(stable, bytes.into())
    }
}

fn progress(bytes: Bytes) -> Result<(u64, Tally), DecodeError> {
    let mut reader = Reader::new(bytes);
    let next = reader.varint("progress")?;
    let mut tally = Tally::decode(&mut reader)?;
    let what = "version of the rules of aggregates";
    let version = reader.byte(what)?;
    if version != RULES_VERSION {
        return Err(DecodeError::Invalid { what, value: version.into() });
    }
    tally.skipped = reader.varint("skipped operations")?;
    reader.finish("progress")?;
    Ok((next, tally))
}
