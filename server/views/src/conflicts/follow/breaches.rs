//! Gives the search for breaches its log and its memory, and keeps what it finds.

use std::collections::BTreeMap;
use std::ops::Range;

use anabranch_core::conflict::{Boundaries, Breach, Note, Party, Walk};
use anabranch_core::query::StoredCondition;
use anabranch_core::{Bundle, Context, Dot, Origin, RequestRef, Seq};
use anabranch_log::derived::states::{Change, StateError};
use anabranch_log::store::{PlacedEvent, StoreError};

use super::super::Place;
use super::super::breaches::{BreachRow, read};
use super::{FLUSH_ROWS, Follower};
use crate::follow::PassError;
use crate::read::{Target, View, first_stored};

impl<V: View> Follower<V> {
    /// Finds the breaches whose later event is in the next bundle.
    pub(super) fn find_breaches(
        &mut self,
        bundle: &Bundle,
        requests: &[RequestRef<'_>],
        before: &Context,
    ) -> Result<(), PassError> {
        if before.events() < self.done.events() {
            self.recall_breaches(bundle, before.events())?;
        }
        let mut boundaries = std::mem::take(&mut self.boundaries);
        let mut walk = AtBundle { follower: self, positions: BTreeMap::new() };
        let fed = boundaries.feed(bundle, requests, before, &mut walk);
        self.boundaries = boundaries;
        if let Err(PassError::Store(_)) = fed {
            // A part of the bundle is taken in, so the next pass begins as after a start.
            self.resume()?;
        }
        fed
    }

    /// Tells the walk the stored breaches of a bundle that it passes again. `start` is the position of the bundle.
    fn recall_breaches(&mut self, bundle: &Bundle, start: u64) -> Result<(), PassError> {
        let last = start + bundle.last().0 - bundle.first().0;
        let mut after = Place::before(start);
        while self.recall_from <= last {
            let next = read(&*self.states, &self.keys, None, after, 1)?.pop();
            self.recall_from = next.as_ref().map_or(u64::MAX, |row| row.place().position);
            let Some(row) = next.filter(|_| self.recall_from <= last) else { break };
            let mut walk = AtBundle { follower: self, positions: BTreeMap::new() };
            Boundaries::recall(&row.breach, &mut walk)?;
            after = row.place();
        }
        Ok(())
    }

    /// Moves the breaches from memory to disk.
    pub(super) fn write_breaches(&self) -> Result<(), StateError> {
        let change = |row: &BreachRow| {
            let bytes = row.encode();
            row.keys(&self.keys).map(|key| (key, Some(bytes.clone())))
        };
        let changes: Vec<Change> =
            self.board.look(|found| found.breaches.values().flat_map(change).collect());
        if !changes.is_empty() {
            self.share.write(&changes)?;
            self.board.change(|found| found.breaches.clear());
        }
        Ok(())
    }

    /// Returns true if a breach is not listed any more, because its append is purged.
    pub(super) fn is_breach_gone(&self, breach: &Breach) -> bool {
        let Party { stream, dot, .. } = &breach.append;
        self.view.horizon().covers_dot(dot)
            && self
                .view
                .region(|region| region.retention().deleted().has(stream, &dot.origin, dot.seq))
    }
}

/// A follower while it passes one bundle.
struct AtBundle<'a, V> {
    follower: &'a mut Follower<V>,
    /// Regional positions that were looked up. Most searches of a bundle have the same range.
    positions: BTreeMap<Dot, u64>,
}

impl<V: View> AtBundle<'_, V> {
    fn position(&mut self, origin: &Origin, seq: Seq) -> Result<Option<u64>, StoreError> {
        let dot = Dot { origin: origin.clone(), seq };
        if let Some(known) = self.positions.get(&dot) {
            return Ok(Some(*known));
        }
        let slices = self.follower.view.store().read_origin(origin, seq, 1)?;
        let position =
            slices.first().map(|slice| slice.source.position + seq.0 - slice.bundle().first().0);
        self.positions.extend(position.map(|position| (dot, position)));
        Ok(position)
    }
}

impl<V: View> Walk for AtBundle<'_, V> {
    type Error = PassError;

    fn note(&mut self, key: u128) -> Result<Option<Note>, PassError> {
        let Follower { notes, states, keys, .. } = &*self.follower;
        Ok(notes.note(&**states, keys, key)?)
    }

    fn keep(&mut self, key: u128, note: Note) -> Result<(), PassError> {
        let Follower { notes, share, keys, walked, .. } = &mut *self.follower;
        Ok(notes.keep(&**share, keys, key, walked.events(), note)?)
    }

    fn search(
        &mut self,
        condition: &StoredCondition,
        origin: &Origin,
        seqs: Range<Seq>,
    ) -> Result<Option<Party>, PassError> {
        let first = self.position(origin, seqs.start)?;
        let last = self.position(origin, Seq(seqs.end.0 - 1))?;
        let Some((first, last)) = first.zip(last) else { return Ok(None) };
        let target = Target::from(condition.within.clone());
        let mut counts =
            |one: &PlacedEvent| one.origin() == origin && condition.matches(&one.event);
        let store = self.follower.view.store();
        let found = first_stored(store, &target, &condition.query, first..last + 1, &mut counts)?;
        Ok(found.map(|one| Party {
            stream: one.event.stream.to_string(),
            dot: one.dot(),
            stamp: one.stamp(),
        }))
    }

    fn found(&mut self, breach: Breach) -> Result<(), PassError> {
        let follower = &*self.follower;
        if follower.walked.events() < follower.done.events() || follower.is_breach_gone(&breach) {
            return Ok(());
        }
        let mut before = follower.walked.clone();
        // The earlier of the two events is in the cut already.
        for Dot { origin, seq } in [&breach.append.dot, &breach.by.dot] {
            before.advance(origin, Seq(seq.0 - 1));
        }
        let row = BreachRow { before, breach };
        let unwritten = follower.board.change(|found| {
            found.count(&row.breach.conflict());
            found.breaches.insert(row.place(), row);
            found.breaches.len()
        });
        // One event can breach any number of appends, so this cannot wait for the end of the bundle.
        if unwritten >= FLUSH_ROWS {
            follower.write_breaches()?;
        }
        Ok(())
    }
}
