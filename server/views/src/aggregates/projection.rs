//! The aggregates of one definition: the states of the merged fields, their progress, and the settled part of
//! the ordered fields, if the definition has any.

use std::sync::Arc;

use anabranch_core::aggregate::Definition;
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::json::Map;
use anabranch_core::subject::ENCRYPTED;
use anabranch_core::{Context, ShardId};
use anabranch_log::derived::states::{StateError, States};
use bytes::Bytes;
use parking_lot::Mutex;

use super::cache::{Cache, Foldable};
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
    /// Number of bad events among them. These were left out.
    pub bad: u64,
    /// The last event that was left out, and the reason.
    pub last_bad: String,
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
        Ok(Self { events, bad, last_bad })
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
    /// Number of events that were left out of the merged fields.
    pub bad: u64,
    /// The fields.
    pub value: Map,
    /// Counts of the events in the ordered fields, if there are any.
    pub ordered: Option<ShownOrdered>,
    /// Regions that may see it. [Check](Residence::check) it before a caller gets any field.
    pub residence: Residence,
}

/// Counts of the events in ordered fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShownOrdered {
    /// Events of the stream that are settled.
    pub settled_events: u64,
    /// Bad events among the settled ones. These were left out.
    pub settled_bad: u64,
    /// Events of the stream in the tentative value: the settled ones and those after them.
    pub tentative_events: u64,
    /// Bad events among the tentative ones. These were left out.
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
}

/// First byte of the keys for settled states. They lie under the definition's prefix, where the cache uses
/// the smaller bytes.
const SETTLED: u8 = 2;
/// Last byte of the progress. It rises when the same events give other states, so that these are folded again.
const RULES_VERSION: u8 = 2;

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
        let folding = Mutex::new(Folding { given_up: false, next, tally, cache });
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
        let bad = applied.ok_or_else(|| cache.damaged(stream))?;
        tally.count(seen, bad);
        folding.next = position + 1;
        if folding.cache.is_full() {
            folding.write(stable)?;
        }
        Ok(())
    }

    /// Writes the changed states and the progress. `stable` belongs to the log's own order.
    pub(super) fn flush(&self, stable: &Context) -> Result<(), StateError> {
        self.folding.lock().write(stable)?;
        self.settled.iter().try_for_each(Settled::flush)
    }

    /// Returns the merged fields of a stream, also if it has no events. Returns None once the aggregates are
    /// given up.
    pub(super) fn show(&self, stream: &str) -> Result<Option<Shown>, StateError> {
        let mut folding = self.folding.lock();
        if folding.given_up {
            return Ok(None);
        }
        let shown = match folding.cache.get(stream)? {
            Some(state) => self.shown(stream, state),
            None => self.shown(stream, &Merged::blank(&self.definition)),
        };
        folding.cache.make_room();
        Ok(Some(shown))
    }

    /// Shows the merged fields again if the stream has deleted events, so that they are left out.
    pub(super) fn leave_out_deleted(
        &self,
        view: &impl View,
        shown: Shown,
    ) -> Result<Option<Shown>, PassError> {
        let mut folding = self.folding.lock();
        let deleted = Without::of(view, &shown.stream);
        if (deleted.size() == 0 && view.keys().is_none()) || shown.events == 0 {
            return Ok(Some(shown));
        }
        if folding.given_up {
            return Ok(None);
        }
        folding.leave_out(&deleted)?;
        // Before the write, which may leave only a hollow state.
        let again = folding.cache.get(&shown.stream)?.map(|state| self.shown(&shown.stream, state));
        if folding.cache.is_full() {
            folding.write(&Context::new())?;
        }
        Ok(again)
    }

    pub(super) fn shown(&self, stream: &str, Merged { state, residence }: &Merged) -> Shown {
        Shown {
            stream: stream.to_owned(),
            version: self.definition.version,
            events: state.events(),
            bad: state.bad(),
            value: state.value(&self.definition),
            ordered: None,
            residence: residence.clone(),
        }
    }

    /// Returns bytes that are equal in all regions that hold the same events of the stream.
    #[cfg(test)]
    pub(super) fn canonical(&self, stream: &str) -> Vec<u8> {
        let mut folding = self.folding.lock();
        let state = folding.cache.get(stream).unwrap();
        state.map(|merged| merged.state.canonical(&self.definition)).unwrap_or_default()
    }

    /// Returns the merged fields of up to `limit` aggregates after the stream `after`, sorted by stream name.
    /// Returns None once the aggregates are given up.
    pub(super) fn page(
        &self,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Option<Vec<Shown>>, StateError> {
        let mut folding = self.folding.lock();
        if folding.given_up {
            return Ok(None);
        }
        let mut page = Vec::with_capacity(limit);
        folding.cache.page(after, limit, |stream, state| page.push(self.shown(stream, state)))?;
        Ok(Some(page))
    }
}

impl Folding {
    fn leave_out(&mut self, deleted: &Without<'_, impl View>) -> Result<(), PassError> {
        self.cache.leave_out(deleted, |old, definition, origins| {
            deleted.merged(definition, old.map_or(0, |old| old.state.events()), origins)
        })
    }

    fn write(&mut self, stable: &Context) -> Result<(), StateError> {
        let mut bytes = Vec::new();
        bytes.put_varint(self.next);
        self.tally.encode(&mut bytes);
        bytes.put_byte(RULES_VERSION);
        self.cache.write(stable, bytes.into())
    }
}

fn progress(bytes: Bytes) -> Result<(u64, Tally), DecodeError> {
    let mut reader = Reader::new(bytes);
    let next = reader.varint("progress")?;
    let tally = Tally::decode(&mut reader)?;
    let what = "version of the rules of aggregates";
    let version = reader.byte(what)?;
    if version != RULES_VERSION {
        return Err(DecodeError::Invalid { what, value: version.into() });
    }
    reader.finish("progress")?;
    Ok((next, tally))
}
