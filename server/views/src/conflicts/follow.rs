//! The follower of the conflicts: goes through one order of a shard's events and finds concurrent ones.

mod breaches;
mod kept;
mod sweep;

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::atlas::members;
use anabranch_core::codec::Reader;
use anabranch_core::conflict::{
    Boundaries, Conflict, Declaration, RESOLVED, Resolution, Resolved, Run,
};
use anabranch_core::declared::Declare;
use anabranch_core::event::category;
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Bundle, Chain, Context, Dot, EventRef, ReadOrder, RequestRef, Seq, ShardId};
use anabranch_log::derived::states::{Change, StateError, States};
use anabranch_log::index::Wanted;
use anabranch_log::store::BundleSlice;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::found::Found;
use super::notes::Notes;
use super::recents::{Recents, refine};
use super::rewind::Rewind;
use super::rows::{Keys, Row};
use super::way::Way;
use crate::board::Board;
use crate::follow::{Handler, PASS_EVENTS, Pass, PassError, SKIP_WORK, check_life, work};
use crate::read::View;
use crate::stability::Stability;
use crate::states::{Reach, SharedStates};
use kept::Kept;

/// Number of rows at which they are written before the next flush is due.
const FLUSH_ROWS: usize = if cfg!(test) { 50 } else { 2000 };
/// Rows in one write.
const WRITE_ROWS: usize = 2000;

/// Follows one order of one shard.
pub(super) struct Follower<V> {
    view: Arc<V>,
    shard: ShardId,
    order: ReadOrder,
    keys: Keys,
    states: Arc<SharedStates>,
    removals: u64,
    /// Takes all writes. It refuses them once another view has removed the rows that they rest on.
    share: Arc<dyn States>,
    board: Arc<Board<Found>>,
    way: Way,
    /// Events that were searched. They are a cut of the order, so its next position is their number.
    walked: Context,
    /// Last bundle in `walked`.
    last: Option<(Dot, Chain)>,
    /// Events that had been searched at the last flush. A walk that begins again before their end finds
    /// nothing new there.
    done: Context,
    /// True once the log was found to be the one that the states on disk were made from.
    verified: bool,
    /// True while useless states are on disk, because they could not be removed yet.
    spoiled: bool,
    recents: Recents,
    boundaries: Boundaries,
    /// Position before which no stored breach waits to be recalled.
    recall_from: u64,
    notes: Notes,
    rewind: Rewind,
    stability: Stability,
    /// Events that every region holds, as of some time ago.
    stable: Context,
    sweep: Option<sweep::Sweep>,
}

impl<V: View> Follower<V> {
    /// Continues from the states on disk, or begins with the first event.
    pub(super) fn open(
        view: Arc<V>,
        shard: ShardId,
        order: ReadOrder,
        states: Arc<SharedStates>,
        board: Arc<Board<Found>>,
    ) -> Self {
        let mut follower = Self {
            view,
            shard,
            order,
            keys: Keys::new(shard, order),
            removals: states.removals(),
            share: states.share(),
            recents: Recents::new(&states.budget()),
            boundaries: Boundaries::default(),
            recall_from: 0,
            notes: Notes::new(states.budget()),
            states,
            board,
            way: Way::after(order, &Context::new()),
            walked: Context::new(),
            last: None,
            done: Context::new(),
            verified: false,
            spoiled: false,
            rewind: Rewind::new(),
            stability: Stability::default(),
            stable: Context::new(),
            sweep: None,
        };
        if let Err(error) = follower.resume() {
            follower.give_up(&error);
        }
        follower
    }

    fn resume(&mut self) -> Result<(), StateError> {
        let key = self.keys.progress();
        let kept = match self.states.get(&key)? {
            None => {
                // States without progress are left over from an incomplete write or removal.
                if !self.states.scan(self.keys.all(), None, 1)?.is_empty() {
                    self.states.remove_all(self.keys.all())?;
                }
                Kept::default()
            }
            Some(kept) => {
                Kept::decode(Reader::new(kept)).map_err(|_| StateError::Damaged { key })?
            }
        };
        self.states.remove_all(&self.keys.recents())?;
        if !self.states.scan(&self.keys.notes(), None, 1)?.is_empty() {
            self.states.remove_all(&self.keys.notes())?;
        }
        self.begin(kept);
        Ok(())
    }

    fn begin(&mut self, kept: Kept) {
        let Kept { walked, rewind, last, policies, counts } = kept;
        let found = Found { walked: walked.clone(), policies, counts, ..Found::default() };
        self.board.begin(found, self.removals);
        self.way = Way::after(self.order, &rewind);
        (self.walked, self.done, self.last) = (rewind, walked, last);
        self.recents = Recents::new(&self.states.budget());
        (self.boundaries, self.recall_from) = Default::default();
        self.notes = Notes::new(self.states.budget());
        (self.verified, self.rewind) = (false, Rewind::new());
        (self.stability, self.stable, self.sweep) = Default::default();
    }

    /// Drops all conflicts. They are derived, so they are found in the log again.
    pub(super) fn give_up(&mut self, error: &StateError) {
        let order = self.order;
        tracing::warn!(?order, %error, "the conflicts on disk cannot be used; searching the log from its beginning");
        self.begin_anew();
    }

    fn begin_anew(&mut self) {
        self.removals = self.states.removals();
        self.share = self.states.share();
        self.begin(Kept::default());
        self.spoiled = true;
    }

    /// Looks only for policies, which the index finds. In a region without others, no events are concurrent.
    fn pass_alone(&self, held: &Context) -> Result<Pass, PassError> {
        // There is only one origin, so a number of events is enough to describe a cut.
        let Some((origin, end)) = held.iter().next() else {
            self.board.publish(Some(0));
            return Ok(Pass::Done);
        };
        let mut walked = self.board.look(|found| found.walked.clone());
        let mut done = 0;
        while walked.events() < end.0 && done < PASS_EVENTS {
            let next = walked.events();
            let wanted = [Wanted::Category(Declaration::CATEGORY)];
            let candidate = self.view.store().next_candidate(next, &wanted)?;
            if candidate > next {
                walked.advance(origin, Seq(candidate.min(end.0)));
                done += SKIP_WORK;
                continue;
            }
            let bundles = Way::Regional.next(&*self.view, &walked)?;
            if bundles.is_empty() {
                return Ok(Pass::Done);
            }
            for slice in bundles {
                self.take_policies(slice.bundle());
                done += work(&slice);
                walked.advance(origin, slice.bundle().last());
            }
        }
        let next = walked.events();
        self.board.change(|found| found.walked = walked);
        self.board.publish(Some(next));
        Ok(if next < end.0 { Pass::More } else { Pass::Done })
    }

    fn take_policies(&self, bundle: &Bundle) {
        let requests = bundle.look();
        let events = requests.iter().flat_map(|request| &request.events);
        for event in events.filter(|event| category(event.stream) == Declaration::CATEGORY) {
            self.declare(&Dot { origin: bundle.origin().clone(), seq: event.seq }, bundle, event);
        }
    }

    /// Compares the log with the states on disk, once. If they belong to another log, the search begins
    /// again.
    ///
    /// Returns false while the node is still applying its log after a start, and has not reached the same
    /// place.
    fn verify(&mut self, held: &Context) -> Result<bool, PassError> {
        if self.verified {
            return Ok(true);
        }
        let same = held.covers(&self.done)
            && match &self.last {
                None => self.done.is_empty(),
                Some((dot, chain)) => {
                    let found = self.view.store().read_origin(&dot.origin, dot.seq, 1)?;
                    found.first().map(|slice| slice.bundle().chain()) == Some(*chain)
                }
            };
        if !same {
            if held.events() < self.done.events() {
                return Ok(false);
            }
            self.is_of_another_log()?;
        }
        self.verified = true;
        Ok(true)
    }

    fn is_of_another_log(&mut self) -> Result<(), StateError> {
        tracing::warn!(order = ?self.order, "the conflicts on disk belong to another log; searching this one from its beginning");
        self.begin(Kept::default());
        self.states.remove_all(self.keys.all())
    }

    /// Returns false if a purge has joined events on both sides of the walk, so that its cut names no position any more.
    fn is_next(&self, slice: &BundleSlice) -> bool {
        let next = self.walked.seq(slice.bundle().origin()).next();
        self.order == ReadOrder::Global
            || (slice.positions().start == self.walked.events() && slice.seqs().start == next)
    }

    /// Returns the row with the progress. All conflicts that were found must be on disk before it.
    fn progress(&mut self) -> Change {
        let rewind = self.rewind.from(&self.stable, &self.walked);
        let (policies, counts) =
            self.board.look(|found| (found.policies.clone(), found.counts.clone()));
        let kept =
            Kept { walked: self.walked.clone(), rewind, last: self.last.clone(), policies, counts };
        (self.keys.progress(), Some(kept.encode()))
    }

    /// Searches a bundle for conflicts. Events in `done` were searched already, and are only remembered.
    fn take(&mut self, slice: &BundleSlice, rows: &mut Vec<Row>) -> Result<(), PassError> {
        let bundle = slice.bundle();
        let start = self.walked.events();
        match self.order {
            ReadOrder::Regional => self.stability.pass(bundle, start),
            ReadOrder::Global => self.stability.pass_in_order(bundle, &self.walked),
        }
        let is_new = start >= self.done.events();
        let requests = bundle.look();
        for (stream, (nth, run)) in self.by_stream(bundle, &requests, start, is_new) {
            let position = start + nth;
            let context = &bundle.header().context;
            let stable = if planted::is(Bug::ConflictsForgetWhatIsHeldHere) {
                &self.walked
            } else {
                &self.stable
            };
            let (against, oldest) =
                self.recents.with(&*self.share, &self.keys, stream, stable, |recent| {
                    refine(recent, self.view.store(), stream, context)
                        .map(|()| (recent.feed(&run, position, context), recent.oldest()))
                })??;
            if is_new && !against.is_empty() {
                let before = self.walked.clone();
                let oldest = oldest.unwrap_or(position);
                let conflict = Conflict { stream: stream.into(), events: run, against };
                rows.push(Row { position, before, oldest, conflict });
            }
        }
        let before = self.walked.clone();
        self.find_breaches(bundle, &requests, &before)?;
        self.walked.advance(bundle.origin(), bundle.last());
        let last = Dot { origin: bundle.origin().clone(), seq: bundle.last() };
        self.last = Some((last, bundle.chain()));
        if self.rewind.pass(&before, &self.walked) {
            self.stable.clone_from(self.stability.cut());
        }
        Ok(())
    }

    /// Returns the events of a bundle that may be in conflicts: for each stream, the place of the first one
    /// in the bundle, and all of them.
    ///
    /// Takes in policies and resolutions on the way.
    fn by_stream<'a>(
        &self,
        bundle: &Bundle,
        requests: &[RequestRef<'a>],
        start: u64,
        is_new: bool,
    ) -> BTreeMap<&'a str, (u64, Run)> {
        let mut streams: BTreeMap<&str, (u64, Run)> = BTreeMap::new();
        let dot = |event: &EventRef<'_>| Dot { origin: bundle.origin().clone(), seq: event.seq };
        let nth = |event: &EventRef<'_>| event.seq.0 - bundle.first().0;
        let alike = |a: &EventRef<'_>, b: &EventRef<'_>| (a.stream, a.kind) == (b.stream, b.kind);
        for events in requests.iter().flat_map(|request| request.events.chunk_by(alike)) {
            let first = &events[0];
            // Votes of regions and records of retention are often concurrent. A user could not resolve such a conflict.
            if first.stream == members::STREAM
                || first.stream.starts_with(anabranch_core::retention::PREFIX)
            {
                continue;
            }
            if is_new && category(first.stream) == Declaration::CATEGORY {
                events.iter().for_each(|event| self.declare(&dot(event), bundle, event));
            }
            if first.kind == RESOLVED {
                for event in events.iter().filter(|_| is_new) {
                    self.resolve(dot(event), bundle, event, start + nth(event));
                }
                continue;
            }
            let last = events[events.len() - 1].seq;
            let all =
                Run { last, events: events.len() as u64, ..Run::of(&dot(first), bundle.stamp()) };
            match streams.get_mut(first.stream) {
                Some((_, run)) => run.extend(&all),
                None => drop(streams.insert(first.stream, (nth(first), all))),
            }
        }
        streams
    }

    fn declare(&self, dot: &Dot, bundle: &Bundle, event: &EventRef<'_>) {
        let taken = self.board.change(|found| {
            let Found { policies, .. } = found;
            policies.take(dot.clone(), bundle.stamp(), event.stream, event.kind, event.payload)
        });
        if let Err(reason) = taken {
            let stream = event.stream;
            tracing::warn!(%dot, stream, %reason, "ignored an event that is not a valid policy");
        }
    }

    fn resolve(&self, dot: Dot, bundle: &Bundle, event: &EventRef<'_>, position: u64) {
        let stamp = bundle.stamp();
        let stream = event.stream;
        match Resolution::from_json(event.payload) {
            Ok(resolution) => {
                let resolved = Resolved::new(dot, stamp, &bundle.header().context, resolution);
                let key = (stream.to_owned(), stamp, position);
                self.board.change(|found| found.resolved.insert(key, Arc::new(resolved)));
            }
            Err(reason) => {
                tracing::warn!(%dot, stream, %reason, "ignored an event that is not a valid resolution");
            }
        }
    }

    /// Shows new conflicts to readers.
    fn put_up(&self, mut rows: Vec<Row>) {
        let horizon = self.view.horizon();
        rows.retain(|row| !self.is_gone(row, &horizon));
        self.board.change(|found| {
            for row in rows {
                found.count(&row.conflict);
                let row = Arc::new(row);
                let key = (row.conflict.stream.to_string(), row.position);
                found.rows.insert(row.position, Arc::clone(&row));
                found.of_stream.insert(key, row);
            }
        });
        self.publish();
    }

    fn publish(&self) {
        let next = self.walked.events();
        // Until then, rows on disk lie beyond the position that would be published.
        if next < self.done.events() {
            return;
        }
        self.board.change(|found| found.walked.clone_from(&self.walked));
        self.board.publish(Some(next));
    }
}

impl<V: View> Handler for Follower<V> {
    fn name(&self) -> String {
        let order = match self.order {
            ReadOrder::Regional => "regional",
            ReadOrder::Global => "global",
        };
        format!("conflicts of shard {} in {order} order", self.shard)
    }
    fn asked(&self) -> BoxFuture<'static, ()> {
        Box::pin(Arc::clone(&self.board).asked())
    }
    fn is_watched(&self) -> bool {
        self.board.is_watched()
    }
    fn states(&self) -> Option<Arc<SharedStates>> {
        Some(Arc::clone(&self.states))
    }
    fn reach(&self) -> Reach {
        self.view.region(Reach::of)
    }
    fn pass(&mut self) -> Result<Pass, PassError> {
        if self.removals != self.states.removals() {
            self.begin_anew();
            if self.states.were_loaded_at(self.removals) {
                self.spoiled = false;
                self.board.take_reported();
                self.resume()?;
            }
        }
        if self.spoiled {
            self.states.remove_all(self.keys.all())?;
            self.spoiled = false;
        }
        if let Some(error) = self.board.take_reported() {
            return Err(error.into());
        }
        let (regions, held) = self.view.region(|region| {
            self.stability.hear(region);
            (region.membership().lives(), region.frontier().clone())
        });
        match regions {
            0 => {
                self.board.publish(None);
                return Ok(Pass::Done);
            }
            1 => return self.pass_alone(&held),
            _ => {}
        }
        check_life(&*self.view, &*self.states, self.keys.all())?;
        if !self.verify(&held)? {
            return Ok(Pass::Done);
        }
        let mut done = 0;
        while done < PASS_EVENTS {
            let bundles = self.way.next(&*self.view, &self.walked)?;
            if bundles.is_empty() {
                self.publish();
                return self.sweep();
            }
            let mut rows = Vec::new();
            for slice in &bundles {
                if !self.is_next(slice) {
                    self.begin_anew();
                    return Ok(Pass::More);
                }
                self.take(slice, &mut rows)?;
                done += work(slice);
            }
            self.put_up(rows);
            if self.recents.is_full()
                || self.notes.is_crowded()
                || self.board.look(|found| found.rows.len() >= FLUSH_ROWS)
            {
                self.flush()?;
            }
        }
        Ok(Pass::More)
    }

    fn flush(&mut self) -> Result<(), PassError> {
        if self.spoiled || !self.verified {
            return Ok(());
        }
        self.stable.clone_from(self.stability.cut());
        let from = self.rewind.from(&self.stable, &self.walked);
        let next = self.walked.events();
        let oldest = from.events();
        self.recents.tidy(&*self.share, &self.keys, &self.stable, next, oldest)?;
        self.notes.tidy(&*self.share, &self.keys, oldest)?;
        if next < self.done.events() {
            return Ok(());
        }
        self.write_breaches()?;
        let found = self.board.look(Found::clone);
        let rows = found.rows.values().flat_map(|row| {
            let bytes = row.encode();
            let of_stream = self.keys.of_stream(&row.conflict.stream, row.position);
            [(self.keys.row(row.position), Some(bytes.clone())), (of_stream, Some(bytes))]
        });
        let resolved = found.resolved.iter().map(|((stream, stamp, position), resolved)| {
            let mut bytes = Vec::new();
            resolved.encode(&mut bytes);
            (self.keys.resolved(stream, *stamp, *position), Some(Bytes::from(bytes)))
        });
        let mut changes: Vec<Change> = rows.chain(resolved).collect();
        changes.push(self.progress());
        // The progress comes last. After a crash before it, the same rows are found again, under the same
        // keys.
        changes.chunks(WRITE_ROWS * 2).try_for_each(|changes| self.share.write(changes))?;
        self.board.change(|board| {
            board.rows.retain(|position, _| !found.rows.contains_key(position));
            board.of_stream.retain(|key, _| !found.of_stream.contains_key(key));
            board.resolved.retain(|key, _| !found.resolved.contains_key(key));
        });
        Ok(())
    }

    fn recover(&mut self, error: StateError) -> Result<Pass, PassError> {
        if !self.spoiled {
            self.give_up(&error);
        }
        Err(error.into())
    }
}
