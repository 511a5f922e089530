//! The follower of the aggregates: goes through the log and gives every event to the aggregate of its stream.

mod catch_up;
mod kept;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::aggregate::{Catalog, Definition};
use anabranch_core::codec::Reader;
use anabranch_core::declared::Declare;
use anabranch_core::event::category;
use anabranch_core::retention::{self, Record, Scope};
use anabranch_core::{Chain, Context, ShardId};
use anabranch_log::derived::states::{StateError, States};
use anabranch_log::index::{Direction, Wanted};
use anabranch_log::store::{BundleSlice, StoreError};
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::categories::{Categories, Category};
use super::definitions::rebuilds;
use super::projection::Projection;
use super::seen::{Seen, seen};
use super::walk::{Walk, Walked, earliest};
use crate::board::Board;
use crate::budget::Budget;
use crate::follow::{Handler, PASS_EVENTS, Pass, PassError, SKIP_WORK, check_life, work};
use crate::read::View;
use crate::stability::Stability;
use crate::states::Reach;
use catch_up::CatchingUp;
use kept::Kept;

/// Events and bytes in one read.
const READ_EVENTS: usize = 512;
const READ_BYTES: usize = 1024 * 1024;
/// Time after a recovery in which the next one is followed by a pause. Without the pause, a disk that keeps
/// failing would make the follower fold the log over and over.
const RECOVERED_LATELY: Duration = Duration::from_secs(10);

/// Follows the log of one shard.
pub(super) struct Follower<V> {
    view: Arc<V>,
    shard: ShardId,
    states: Arc<dyn States>,
    budget: Budget,
    board: Arc<Board<Categories>>,
    catalog: Catalog,
    /// Position before which every event was looked at.
    next: u64,
    /// Chain hash of the bundle before `next`, as of the last flush. After a start, it is compared with the
    /// log first.
    last: Option<Chain>,
    /// True once the log was found to be the one that the states on disk were folded from.
    verified: bool,
    stability: Stability,
    /// Walk through the global order for the served aggregates that have ordered fields.
    walk: Option<Walk>,
    /// Definitions whose aggregates have not reached `next` yet, or not all that is final.
    catching_up: BTreeMap<String, CatchingUp>,
    recovered_at: Option<Instant>,
}

impl<V: View> Follower<V> {
    /// Continues from the states on disk, or begins with the first event.
    pub(super) fn open(
        view: Arc<V>,
        shard: ShardId,
        states: Arc<dyn States>,
        budget: Budget,
        board: Arc<Board<Categories>>,
    ) -> Self {
        let mut follower = Self {
            view,
            shard,
            states,
            budget,
            board,
            catalog: Catalog::default(),
            next: 0,
            last: None,
            verified: false,
            stability: Stability::default(),
            walk: None,
            catching_up: BTreeMap::new(),
            recovered_at: None,
        };
        if let Err(error) = follower.resume() {
            follower.give_up(&error);
        }
        follower
    }

    fn resume(&mut self) -> Result<(), StateError> {
        let shard = self.shard;
        let kept = self.states.get(&kept::key(shard))?;
        let Kept { next, last, catalog, served } = match kept.map(Reader::new).map(kept::decode) {
            None => Kept::default(),
            Some(Ok(kept)) => kept,
            Some(Err(error)) => {
                tracing::warn!(%shard, %error, "cannot decode the progress of aggregates; searching the log for definitions from its beginning");
                Kept::default()
            }
        };
        (self.next, self.last) = (next, last);
        for definition in &served {
            self.put_up(definition)?;
        }
        for definition in catalog.iter() {
            self.put_up(definition)?;
        }
        self.catalog = catalog;
        self.catalog.iter().for_each(|definition| self.show_dropped(&definition.category));
        Ok(())
    }

    fn show_dropped(&self, name: &str) {
        let dropped = self.catalog.dropped(name);
        self.board.change(|all| all.get_mut(name).map(|category| category.dropped = dropped));
    }

    /// Begins to build the aggregates of a definition. The older ones are served until the new ones are
    /// ready.
    fn put_up(&mut self, definition: &Arc<Definition>) -> Result<(), StateError> {
        let name = definition.category.clone();
        let (serving, building) = self.board.of(&name);
        let is_it = |known: &Option<Arc<Projection>>| {
            known.as_ref().is_some_and(|known| known.definition() == definition)
        };
        // The same definition, declared again, keeps its projection: two of them would overwrite each other's
        // states.
        if is_it(&building) {
            return Ok(());
        }
        if is_it(&serving) {
            self.catching_up.remove(&name);
            let dropped =
                self.board.change(|categories| categories.get_mut(&name)?.building.take());
            return dropped.map_or(Ok(()), |dropped| dropped.forget());
        }
        let states = Arc::clone(&self.states);
        let projection =
            Projection::open(self.shard, Arc::clone(definition), states, &self.budget)?;
        let projection = Arc::new(projection);
        let complete = projection.settled().is_none_or(|settled| settled.is_complete());
        let ready = projection.next() >= self.next && complete;
        if ready {
            // The new projection may be behind the others in the global order, so the walk begins again.
            self.walk = None;
        }
        let replaced = self.board.change(|categories| {
            let category = categories.entry(name.clone()).or_insert_with(Category::default);
            // A projection that was still being built is replaced.
            let built = category.building.take();
            let served = if ready {
                category.serving.replace(projection)
            } else {
                category.building = Some(projection);
                None
            };
            [built, served]
        });
        if ready {
            drop(self.catching_up.remove(&name))
        } else {
            drop(self.catching_up.insert(name, CatchingUp::default()))
        }
        replaced.into_iter().flatten().try_for_each(|replaced| replaced.forget())
    }

    /// Gives final events to the served aggregates that have ordered fields.
    fn settle(&mut self) -> Result<Pass, PassError> {
        let mut serving = self.board.serving();
        serving.retain(|_, projection| projection.settled().is_some());
        let Some(begin) = earliest(serving.values().filter_map(|of| of.settled())) else {
            self.walk = None;
            return Ok(Pass::Done);
        };
        let walk = self.walk.get_or_insert_with(|| Walk::after(begin));
        let Walked { pass, news } = walk.pass(&*self.view, &serving)?;
        if news {
            self.board.wake();
        }
        Ok(pass)
    }

    /// Gives the events before `end` to the aggregates that are served, as far as one pass gets.
    fn look_at(&mut self, end: u64) -> Result<(), PassError> {
        let mut serving = self.board.serving();
        let mut done = 0;
        while self.next < end && done < PASS_EVENTS {
            // Most events belong to no aggregate. The index knows that without reading them.
            let candidate = self.next_candidate(&serving)?;
            if candidate > self.next {
                self.next = candidate.min(end);
                done += SKIP_WORK;
                continue;
            }
            let slices = self.read(self.next)?;
            for slice in &slices {
                self.take_in(slice, end, &mut serving)?;
                done += work(slice);
            }
            if slices.is_empty() {
                break;
            }
        }
        self.publish();
        Ok(())
    }

    /// Returns the position of the next event that may belong to a served aggregate or declare a new one.
    fn next_candidate(
        &self,
        serving: &BTreeMap<String, Arc<Projection>>,
    ) -> Result<u64, StoreError> {
        let served = serving.keys().map(|name| Wanted::Category(name));
        let mut wanted: Vec<_> = served.chain([Wanted::Category(Definition::CATEGORY)]).collect();
        wanted.extend((!serving.is_empty()).then_some(Wanted::Category(retention::CATEGORY)));
        self.view.store().next_candidate(self.next, &wanted)
    }

    #[cfg(test)]
    pub(super) fn take_next(&mut self, end: u64) {
        self.look_at(end).unwrap();
    }

    /// Compares the log with the states on disk, once. If they belong to another log, all aggregates are
    /// built again.
    fn verify(&mut self) -> Result<(), PassError> {
        if self.verified {
            return Ok(());
        }
        if self.bundle_before()? != self.last {
            tracing::warn!(shard = %self.shard, "the aggregates on disk belong to another log; folding them from this one");
            self.begin_anew();
            self.states.remove_all(&[])?;
        }
        self.verified = true;
        Ok(())
    }

    /// Returns the chain hash of the last bundle that was looked at.
    fn bundle_before(&self) -> Result<Option<Chain>, StoreError> {
        let Some(before) = self.next.checked_sub(1) else { return Ok(None) };
        let slices = self.view.store().read_positions(before, Direction::Forward, 1, 1)?;
        Ok(slices.first().map(|slice| slice.bundle().chain()))
    }

    fn read(&self, from: u64) -> Result<Vec<BundleSlice>, StoreError> {
        self.view.store().read_positions(from, Direction::Forward, READ_EVENTS, READ_BYTES)
    }

    fn take_in(
        &mut self,
        slice: &BundleSlice,
        end: u64,
        serving: &mut BTreeMap<String, Arc<Projection>>,
    ) -> Result<(), PassError> {
        let positions = slice.positions();
        self.stability.pass(slice.bundle(), positions.start);
        let wanted = |name: &str| {
            [Definition::CATEGORY, retention::CATEGORY].contains(&name)
                || serving.contains_key(name)
        };
        let mut wanted: Vec<Seen> = seen(slice, wanted).collect();
        let declares = |seen: &Seen| category(&seen.event.stream) == Definition::CATEGORY;
        if wanted.iter().any(declares) {
            // The new definition may be served at once. It then needs the events that follow in this slice.
            wanted = seen(slice, |_| true).collect();
        }
        if !wanted.is_empty() {
            let stable = self.stability.cut().clone();
            for seen in wanted.iter().filter(|seen| seen.position < end) {
                self.next = seen.position;
                if declares(seen) {
                    self.declare(seen)?;
                    *serving = self.board.serving();
                } else if let Some(projection) = serving.get(category(&seen.event.stream)) {
                    projection.take(&*self.view, seen, &stable)?;
                } else {
                    self.drop_expired(seen)?;
                }
            }
        }
        self.next = positions.end.min(end);
        Ok(())
    }

    /// Removes the values of the streams that a record of retention deletes. No later event or read may ever come to do that.
    fn drop_expired(&self, Seen { event, .. }: &Seen) -> Result<(), PassError> {
        let Ok(Record::Deleted { cuts, .. }) =
            Record::read(&event.stream, &event.kind, &event.payload)
        else {
            return Ok(());
        };
        for (scope, _) in &cuts {
            let Scope::Stream(stream) = scope else { continue };
            let (serving, building) = self.board.of(scope.category());
            for projection in [serving, building].into_iter().flatten() {
                projection.leave_out_deleted(&*self.view, stream)?;
            }
        }
        Ok(())
    }

    fn declare(&mut self, seen: &Seen) -> Result<(), PassError> {
        let event = &seen.event;
        let taken = self.catalog.take(
            seen.dot.clone(),
            seen.input().stamp,
            &event.stream,
            &event.kind,
            &event.payload,
        );
        match taken {
            Ok(Some(definition)) => {
                let category = &definition.category;
                let version = definition.version;
                tracing::info!(shard = %self.shard, category, version, "building aggregates for a new definition");
                if rebuilds(seen) {
                    // The caches may have the lost events. Without them, the fold fails until the store has their gap.
                    self.view.store().empty_caches();
                    self.board.take(category).iter().try_for_each(|old| old.forget())?;
                }
                self.put_up(&definition)?;
                self.show_dropped(category);
            }
            Ok(None) => {
                let dot = &seen.dot;
                let stream = &*event.stream;
                tracing::info!(%dot, stream, "ignored a definition: another one has a higher version");
            }
            Err(reason) => {
                let dot = &seen.dot;
                let stream = &*event.stream;
                tracing::warn!(%dot, stream, %reason, "ignored an event that is not a valid definition");
            }
        }
        Ok(())
    }

    fn publish(&self) {
        // The served aggregates have seen every event before `next`, even if none was theirs.
        self.board.serving().values().for_each(|projection| projection.passed(self.next));
        if !self.board.publish(Some(self.next)) {
            // Readers look again: more of the old events may have become final.
            self.board.wake();
        }
    }

    fn begin_anew(&mut self) {
        // A reader may still hold one of them.
        self.board.clear().iter().for_each(|projection| projection.give_up());
        self.board.take_reported();
        (self.next, self.last, self.catalog) = Default::default();
        (self.stability, self.verified, self.walk) = Default::default();
        self.catching_up.clear();
    }

    /// Drops all aggregates, in memory and on disk. They are derived, so they are folded from the log again, unless those
    /// of another node have replaced them.
    pub(super) fn give_up(&mut self, error: &StateError) {
        self.begin_anew();
        if *error == StateError::Loading {
            return;
        }
        let shard = self.shard;
        let mut renewed = self.states.remove_all(&[]);
        if renewed.is_ok() && self.resume().is_err() {
            self.begin_anew();
            renewed = self.states.remove_all(&[]);
        }
        match renewed {
            Ok(()) if self.next > 0 => {}
            Ok(()) => {
                tracing::warn!(%shard, %error, "the aggregates on disk cannot be used; folding them from the log again");
            }
            Err(StateError::Loading) => {}
            Err(error) => {
                tracing::error!(%shard, %error, "cannot remove the old aggregates from disk; retrying");
            }
        }
    }
}

impl<V: View> Handler for Follower<V> {
    fn name(&self) -> String {
        format!("aggregates of shard {}", self.shard)
    }
    fn asked(&self) -> BoxFuture<'static, ()> {
        Box::pin(Arc::clone(&self.board).asked())
    }
    fn is_watched(&self) -> bool {
        self.board.is_watched()
    }
    fn reach(&self) -> Reach {
        self.view.region(Reach::of)
    }
    fn pass(&mut self) -> Result<Pass, PassError> {
        if let Some(error) = self.board.take_reported() {
            return Err(error.into());
        }
        check_life(&*self.view, &*self.states, &kept::key(self.shard))?;
        let held = self.view.region(|region| {
            self.stability.hear(region);
            region.position()
        });
        if held < self.next {
            // After a start, the node first applies its log again up to this place.
            return Ok(Pass::Done);
        }
        self.verify()?;
        self.look_at(held)?;
        let mut pass = if self.next < held { Pass::More } else { Pass::Done };
        for name in self.catching_up.keys().cloned().collect::<Vec<_>>() {
            if self.catch_up(&name)? == Pass::More {
                pass = Pass::More;
            }
        }
        if self.settle()? == Pass::More {
            pass = Pass::More;
        }
        Ok(pass)
    }

    fn flush(&mut self) -> Result<(), PassError> {
        let none = Context::new();
        let stable = self.stability.cut().clone();
        for projection in self.board.serving().values() {
            projection.flush(&stable)?;
        }
        for name in self.catching_up.keys() {
            if let Some(projection) = self.board.building(name) {
                projection.flush(&none)?;
            }
        }
        if self.verified {
            self.last = self.bundle_before()?;
        }
        // These definitions are served until the newer ones are built, also after a start.
        let serving = self.board.serving();
        let served =
            serving.values().filter(|of| self.board.building(&of.definition().category).is_some());
        let served: Vec<_> = served.map(|of| of.definition()).collect();
        let bytes = kept::encode(self.next, self.last.as_ref(), &self.catalog, &served);
        Ok(self.states.write(&[(kept::key(self.shard), Some(bytes))])?)
    }

    fn recover(&mut self, error: StateError) -> Result<Pass, PassError> {
        self.give_up(&error);
        if error == StateError::Loading {
            return Ok(Pass::Done);
        }
        let before = self.recovered_at.replace(Instant::now());
        let lately = before.is_some_and(|before| before.elapsed() < RECOVERED_LATELY);
        if lately { Err(error.into()) } else { Ok(Pass::More) }
    }
}
