//! The ordered fields of one definition: the settled value, and the tentative one.
//!
//! *Settled* is the fold over the final part of the global order. It is the same in every region, and is kept
//! on disk like the merged fields. *Tentative* continues that fold with the events that this node holds
//! beyond the final part.
//!
//! No event can still come before a final one. So the tentative value is the fold of all held events in
//! global order, wherever the final part ends at the moment. It is kept for the next reader, who continues it
//! as long as all new events come later in the order. Otherwise the fold begins again from the settled value.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anabranch_base::env::Awaited;
use anabranch_core::aggregate::{Definition, Ordered, Origins};
use anabranch_core::atlas::members::Places;
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::json::{Json, Map};
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Context, Dot, Stamp};
use anabranch_log::derived::states::{StateError, States};
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, StoreError};
use bytes::Bytes;
use parking_lot::Mutex;

use super::cache::{Cache, Foldable};
use super::in_order::in_order;
use super::projection::{Shown, ShownOrdered, Tally};
use super::seen::{Seen, placed};
use super::without::Without;
use crate::budget::Budget;
use crate::follow::PassError;
use crate::read::View;

/// Largest number of events that are looked at for one answer.
const TENTATIVE_EVENTS_MAX: u64 = if cfg!(test) { 300 } else { 1_000_000 };
/// Bytes of the largest tentative value that is kept for the next reader.
const TENTATIVE_BYTES_MAX: usize = 1024 * 1024;
/// Events and bytes in one read.
const READ_EVENTS: usize = 2048;
const READ_BYTES: usize = 4 * 1024 * 1024;

/// Reason why ordered fields cannot be shown.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotShown {
    #[error(transparent)]
    States(#[from] StateError),
    #[error("read the log")]
    Store(#[from] StoreError),
    /// The caller is gone.
    #[error("the caller is gone")]
    Abandoned,
    /// Too many events are not settled.
    #[error("{events} events are not final; one answer folds at most {limit}")]
    Unsettled { events: u64, limit: u64 },
}

impl From<PassError> for NotShown {
    fn from(error: PassError) -> Self {
        match error {
            PassError::Store(error) => error.into(),
            PassError::States(error) => error.into(),
        }
    }
}

/// The ordered fields of the aggregates of one definition, in one shard.
pub(super) struct Settled {
    /// Held while a stream is folded again, which can take long. No async task may wait for it.
    folding: Mutex<Folding>,
    /// True once the fold has reached the end of the final part since the last start.
    current: AtomicBool,
}

struct Folding {
    given_up: bool,
    /// Cut of the global order that is folded.
    cut: Context,
    /// Events that every region held before it wrote anything after the cut.
    stable: Context,
    /// True once the fold has reached the end of the final part, before or after the last start.
    complete: bool,
    tally: Tally,
    cache: Cache<Held>,
}

/// The ordered fields of one stream.
struct Held {
    settled: Ordered,
    /// Tentative value for the next reader. It is not kept on disk.
    tentative: Option<Tentative>,
}

/// The fold of a stream's first events, in global order.
#[derive(Clone)]
struct Tentative {
    /// The value. It knows how many events are in it.
    state: Ordered,
    /// Place, stamp and identity of the last folded event in the global order.
    last: Option<(Stamp, Stamp, Dot)>,
    /// Places of events when this was folded. They change when a parked region returns.
    places: Places,
    /// Size of the deleted cut that it leaves out.
    without: u64,
}

impl Foldable for Held {
    fn blank(definition: &Definition) -> Self {
        Self { settled: Ordered::new(definition), tentative: None }
    }
    fn memory(&self) -> usize {
        let tentative = self.tentative.as_ref().map(|tentative| tentative.state.memory());
        self.settled.memory() + tentative.unwrap_or_default() + size_of::<Self>()
    }
    fn settle(&mut self, _: &Definition, stable: &Context) {
        self.settled.settle(stable);
    }
    fn encode(&self, out: &mut Vec<u8>) {
        self.settled.encode(out);
    }
    fn decode(
        definition: &Definition,
        reader: Reader,
        origins: &mut Origins,
    ) -> Result<Self, DecodeError> {
        Ok(Self { settled: Ordered::decode(definition, reader, origins)?, tentative: None })
    }
}

impl Settled {
    /// Continues from the states on disk, or begins with the first event.
    pub(super) fn open(
        prefix: Vec<u8>,
        definition: Arc<Definition>,
        states: Arc<dyn States>,
        budget: &Budget,
    ) -> Result<Self, StateError> {
        let (cache, kept) = Cache::open(prefix, definition, states, budget)?;
        let (complete, cut, tally) = match kept.map(progress) {
            None => Default::default(),
            Some(Ok(progress)) => progress,
            Some(Err(error)) => {
                let category = &cache.definition().category;
                tracing::warn!(category, %error, "cannot decode the progress of ordered fields; folding them from the log again");
                cache.remove_kept()?;
                Default::default()
            }
        };
        let stable = Context::new();
        let given_up = false;
        let folding = Folding { given_up, cut, stable, complete, tally, cache };
        Ok(Self { folding: Mutex::new(folding), current: false.into() })
    }

    /// Returns the cut of the global order that is folded.
    pub(super) fn cut(&self) -> Context {
        self.folding.lock().cut.clone()
    }
    pub(super) fn tally(&self) -> Tally {
        self.folding.lock().tally.clone()
    }
    /// Returns true if the fold has ever reached the end of the final part, before or after the last start.
    pub(super) fn is_complete(&self) -> bool {
        self.folding.lock().complete
    }
    /// Returns true if the fold has reached the end of the final part since the last start. Until then, a
    /// reader could see an older value than before the start, because values that were not written are lost
    /// with the process.
    pub(super) fn is_current(&self) -> bool {
        self.current.load(Ordering::Acquire)
    }
    pub(super) fn give_up(&self) {
        let mut folding = self.folding.lock();
        folding.given_up = true;
        folding.cache.clear();
    }

    /// Notes that every event in `cut`, a cut of the global order, was looked at.
    pub(super) fn passed(&self, cut: &Context) {
        self.folding.lock().cut.merge(cut);
    }
    /// Notes that every event in `cut` was looked at, and that no other event is final. Returns true the
    /// first time.
    pub(super) fn came_to_the_end(&self, cut: &Context) -> bool {
        let mut folding = self.folding.lock();
        folding.cut.merge(cut);
        folding.complete = true;
        !self.current.swap(true, Ordering::AcqRel)
    }

    /// Folds events, except those that were folded already. All belong to one bundle, which follows `before`
    /// in the global order.
    pub(super) fn take(
        &self,
        view: &impl View,
        before: &Context,
        events: &[Seen],
        stable: &Context,
    ) -> Result<(), PassError> {
        let mut folding = self.folding.lock();
        folding.cut.merge(before);
        folding.stable.merge(stable);
        for seen in events {
            let input = seen.input();
            if folding.cut.covers_dot(input.dot) {
                continue;
            }
            let deleted = Without::of(view, input.stream);
            deleted.check_key(seen)?;
            folding.leave_out(&deleted)?;
            if deleted.is_purged(seen)? {
                continue;
            }
            let Folding { cache, stable, tally, cut, .. } = &mut *folding;
            let take = |held: &mut Held, definition: &Definition, origins: &mut Origins| {
                if held.settled.events() < seen.revision {
                    deleted.pass_lost(&mut held.settled)?;
                }
                let bad = deleted.order(&mut held.settled, definition, seen, stable, origins);
                Ok::<_, StoreError>(bad)
            };
            let bad = cache.change(input.stream, input.payload.len(), take)??;
            tally.count(seen, bad);
            cut.advance(&input.dot.origin, input.dot.seq);
            if cache.is_full() {
                folding.write()?;
            }
        }
        Ok(())
    }

    /// Folds a stream again if its state has events that are deleted.
    pub(super) fn leave_out_deleted(
        &self,
        view: &impl View,
        stream: &str,
    ) -> Result<(), PassError> {
        let mut folding = self.folding.lock();
        if !folding.given_up && folding.cache.get(stream)?.is_some() {
            folding.leave_out(&Without::of(view, stream))?;
            if folding.cache.is_full() {
                folding.write()?;
            }
            folding.cache.make_room();
        }
        Ok(())
    }

    /// Writes the changed states and the progress.
    pub(super) fn flush(&self) -> Result<(), StateError> {
        self.folding.lock().write()
    }

    /// Adds the ordered fields of a stream to `shown`. Returns false once the aggregates are given up.
    pub(super) fn show(
        &self,
        view: &impl View,
        awaited: &Awaited,
        shown: &mut Shown,
    ) -> Result<bool, NotShown> {
        let deleted;
        let (definition, mut settled, cut, kept) = {
            let mut folding = self.folding.lock();
            if folding.given_up {
                return Ok(false);
            }
            deleted = Without::of(view, &shown.stream);
            let has_state = folding.cache.get(&shown.stream)?.is_some()
                || (shown.events > 0 && deleted.may_have_holes());
            if has_state {
                folding.leave_out(&deleted)?;
            }
            let definition = Arc::clone(folding.cache.definition());
            let (settled, kept) = match folding.cache.get(&shown.stream)? {
                Some(held) => (held.settled.clone(), held.tentative.clone()),
                None => (Ordered::new(&definition), None),
            };
            // Only now, because the write may leave only a hollow state.
            if has_state && folding.cache.is_full() {
                folding.write()?;
            }
            folding.cache.make_room();
            (definition, settled, folding.cut.clone(), kept)
        };
        deleted.pass_lost(&mut settled)?;
        let stream = shown.stream.as_str();
        // Read after the settled value, so that the node surely holds every event that is settled.
        let (held, places) = view.region(|region| {
            let held = region.stream(stream).map_or(0, |head| head.next_revision);
            (held, region.membership().places().clone())
        });
        let kept = kept.filter(|kept| kept.places == places && kept.without == deleted.size());
        let reading =
            Reading { view, awaited, definition: &definition, stream, held, places, deleted };
        let tentative = match kept {
            Some(kept) if kept.state.events() >= held => Some(kept),
            Some(kept) => reading.go_on(kept)?,
            None => None,
        };
        let tentative = match tentative {
            Some(tentative) => tentative,
            None => reading.replay(&settled, &cut)?.ok_or_else(|| self.damaged(stream))?,
        };
        reading.deleted.check_folded()?;
        let first = settled.value(&definition);
        let last = tentative.state.value(&definition);
        for ((name, settled), tentative) in first.into_iter().zip(last.into_values()) {
            shown
                .value
                .insert(name, Json::object([("settled", settled), ("tentative", tentative)]));
        }
        shown.ordered = Some(ShownOrdered {
            settled_events: settled.events(),
            settled_bad: settled.bad(),
            tentative_events: tentative.state.events(),
            tentative_bad: tentative.state.bad(),
        });
        self.keep(stream, tentative)?;
        Ok(true)
    }

    fn damaged(&self, stream: &str) -> StateError {
        self.folding.lock().cache.damaged(stream)
    }

    /// Keeps a tentative value for the next reader.
    fn keep(&self, stream: &str, tentative: Tentative) -> Result<(), StateError> {
        let mut folding = self.folding.lock();
        let too_large = tentative.state.memory() > TENTATIVE_BYTES_MAX;
        if too_large || tentative.state.events() == 0 || folding.given_up {
            return Ok(());
        }
        folding.cache.note(stream, |held| {
            let newer = |kept: &Tentative| {
                (kept.without, kept.state.events()) < (tentative.without, tentative.state.events())
            };
            if held.tentative.as_ref().is_none_or(newer) {
                held.tentative = Some(tentative);
            }
        })
    }
}

/// A stream that is read up to revision `held`.
struct Reading<'a, V> {
    view: &'a V,
    awaited: &'a Awaited,
    definition: &'a Definition,
    stream: &'a str,
    held: u64,
    deleted: Without<'a, V>,
    places: Places,
}

impl<V: View> Reading<'_, V> {
    /// Adds the events that are new since. Returns None if there are too many, or if one of them comes before
    /// an event that was folded.
    fn go_on(&self, mut tentative: Tentative) -> Result<Option<Tentative>, StoreError> {
        let from = tentative.state.events();
        let page = self.page(from, Direction::Forward)?;
        let new = page.partition_point(|event| event.revision < self.held);
        if (new as u64) < self.held - from {
            return Ok(None);
        }
        let mut new = placed(&page[..new]);
        new.sort_by(|one, other| one.key(&self.places).cmp(&other.key(&self.places)));
        let last = tentative.last.as_ref().map(|(place, stamp, dot)| (*place, *stamp, dot));
        let in_order = new.first().is_none_or(|first| last < Some(first.key(&self.places)));
        if !in_order && !planted::is(Bug::LateEventFoldedLast) {
            return Ok(None);
        }
        new.iter().for_each(|seen| self.take(&mut tentative, seen));
        Ok(Some(tentative))
    }

    /// Folds the events after the settled value, which contains the part of the stream in `cut`. Returns None
    /// if the value and the cut do not fit together.
    fn replay(&self, settled: &Ordered, cut: &Context) -> Result<Option<Tentative>, NotShown> {
        let Some(unsettled) = self.held.checked_sub(settled.events()) else { return Ok(None) };
        let too_many = || NotShown::Unsettled { events: unsettled, limit: TENTATIVE_EVENTS_MAX };
        if unsettled > TENTATIVE_EVENTS_MAX {
            return Err(too_many());
        }
        // Finds the first event that is not settled.
        let mut found = 0;
        let mut origins = BTreeSet::new();
        let mut from = self.held;
        while found < unsettled {
            let Some(newest) = from.checked_sub(1) else { return Ok(None) };
            if self.held - from > TENTATIVE_EVENTS_MAX {
                return Err(too_many());
            }
            self.check()?;
            let page = self.page(newest, Direction::Backward)?;
            if page.is_empty() {
                return Ok(None);
            }
            for event in page {
                from = event.revision;
                let dot = event.dot();
                if !cut.covers_dot(&dot) {
                    found += 1;
                    origins.insert(dot.origin);
                }
            }
        }
        // A page may reach further down than needed. More unsettled events there mean that value and cut do
        // not fit.
        if found > unsettled {
            return Ok(None);
        }
        let places = self.places.clone();
        let mut tentative =
            Tentative { state: settled.clone(), last: None, places, without: self.deleted.size() };
        let wanted = |dot: &Dot| !cut.covers_dot(dot);
        let store = self.view.store();
        let stream = self.stream;
        in_order(store, stream, from..self.held, &origins, &self.places, wanted, |seen| {
            self.take(&mut tentative, seen);
            self.awaited.still()
        })?;
        self.check()?;
        Ok(Some(tentative))
    }

    /// Fails once the caller is gone.
    fn check(&self) -> Result<(), NotShown> {
        if self.awaited.still() { Ok(()) } else { Err(NotShown::Abandoned) }
    }

    fn take(&self, tentative: &mut Tentative, seen: &Seen) {
        let none = Context::new();
        let mut origins = Origins::default();
        // The state counts bad events itself.
        self.deleted.order(&mut tentative.state, self.definition, seen, &none, &mut origins);
        let (place, stamp, dot) = seen.key(&self.places);
        tentative.last = tentative.last.take().max(Some((place, stamp, dot.clone())));
    }

    fn page(&self, from: u64, direction: Direction) -> Result<Vec<PlacedEvent>, StoreError> {
        self.view.store().read_applied(self.stream, from, direction, READ_EVENTS, READ_BYTES)
    }
}

impl Folding {
    fn leave_out(&mut self, deleted: &Without<'_, impl View>) -> Result<(), PassError> {
        self.cache.leave_out(deleted, |_, definition, origins| {
            Ok(Held { settled: deleted.ordered(definition, &self.cut, origins)?, tentative: None })
        })
    }

    fn write(&mut self) -> Result<(), StateError> {
        let mut bytes = Vec::new();
        bytes.put_byte(self.complete.into());
        self.cut.encode(&mut bytes);
        self.tally.encode(&mut bytes);
        self.cache.write(&self.stable, bytes.into())
    }
}

fn progress(bytes: Bytes) -> Result<(bool, Context, Tally), DecodeError> {
    let mut reader = Reader::new(bytes);
    let complete = reader.byte("whether it was complete")? != 0;
    let cut = Context::decode(&mut reader)?;
    let tally = Tally::decode(&mut reader)?;
    reader.finish("progress")?;
    Ok((complete, cut, tally))
}

/// Returns the ordered fields as of a cut in which every event is final.
pub(super) fn as_of(definition: &Definition, state: &Ordered) -> (Map, ShownOrdered) {
    let fields = state.value(definition).into_iter();
    let value = fields.map(|(name, value)| (name, Json::object([("settled", value)]))).collect();
    let events = state.events();
    let bad = state.bad();
    let ordered = ShownOrdered {
        settled_events: events,
        settled_bad: bad,
        tentative_events: events,
        tentative_bad: bad,
    };
    (value, ordered)
}
