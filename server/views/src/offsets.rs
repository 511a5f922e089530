//! Dense numbers for the events of a category, the same in every region.
//!
//! A category has [`PARTITIONS`] partitions, and a hash puts each stream into one. The *offset* of an event is the number of
//! events of its partition that come before it in the global order. This view keeps the regional position for each offset:
//! the newest ones in memory, the others on disk in *runs*.
//!
//! A declaration before the first event gives a category another number of partitions. At most [`PARTITIONS`] of them get events.
//!
//! Purged events keep their offsets: a gap in the log tells how many of them each partition had.

mod pending;
mod run;
mod sweep;

pub use run::Run;
pub(crate) use sweep::swept_in;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::event::{category, part_of};
use anabranch_core::kafka::kind::{is_topic_stream, read_declaration};
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Context, kafka};
use anabranch_log::derived::states::{CHANGES_MAX, Change, StateError, States};
use anabranch_log::index::Direction;
use anabranch_log::store::{BundleSlice, StoreError};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use tokio::sync::{Notify, watch};

use super::follow::{self, Handler, PASS_EVENTS, Pass, PassError, check_life, work};
use super::read::{Bells, Order, View};
use super::states::{Reach, SharedStates};
use run::{RUN, row_key};

/// Number of partitions of a category that declares none. Another number would change all offsets.
pub const PARTITIONS: usize = 8;
/// Numbers of categories and of events in memory at which they are written.
const RECENT_CATEGORIES: usize = 1000;
const RECENT_EVENTS: usize = 64 * RUN;
const _: () = assert!(RECENT_CATEGORIES * (PARTITIONS + 1) + RECENT_EVENTS / RUN < CHANGES_MAX);

/// Beginning of all keys, and the bytes that follow it. The progress sorts first, so it is removed first.
const PREFIX: &[u8] = b"offsets";
const PROGRESS: u8 = 0;
const ENDS: u8 = 1;
const RUNS: u8 = 2;
const SWEPT: u8 = 3;
/// Name of the progress. A node that finds none under this name counts again.
const FORMAT: &str = "3";

/// Offset that the next event of each partition gets.
pub type Ends = [u64; PARTITIONS];

/// The view cannot answer now, because it is being built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotBuilt;

/// Offsets of all categories of a shard.
pub struct Offsets {
    states: Arc<SharedStates>,
    recent: RwLock<Recent>,
    /// Global position up to which events have their offsets.
    walked: watch::Sender<u64>,
    /// Wakes the follower when a reader begins to watch `walked`.
    asked: Notify,
    grown: parking_lot::Mutex<Bells>,
    /// A key that a reader could not read.
    damaged: parking_lot::Mutex<Option<StateError>>,
    pending: parking_lot::Mutex<pending::Pending>,
}

/// Positions that are not on disk yet.
#[derive(Default)]
struct Recent {
    /// Value of [`SharedStates::removals`] for which the disk continues into these. `None` until the follower has looked.
    removals: Option<u64>,
    categories: BTreeMap<String, Topic>,
    events: usize,
    /// Events that have their offsets, here or on disk.
    counted: Context,
}

/// Newest positions of a category.
struct Topic {
    /// Number of partitions, once the first event or a declaration has decided it.
    partitions: Option<u32>,
    runs: [Run; PARTITIONS],
}

/// Returns the partition of a stream. The events that created a topic come before its declaration, and do not depend on it.
fn partition_of(stream: &str, partitions: Option<u32>) -> usize {
    let declared = partitions.filter(|_| !is_topic_stream(stream));
    part_of(stream, declared.unwrap_or(u32::MAX).min(PARTITIONS as u32) as u16).into()
}

impl Offsets {
    /// Returns the view and its task. The caller must run the task; it ends after `stop`.
    pub fn open<V: View>(
        view: Arc<V>,
        states: Arc<SharedStates>,
        stop: watch::Receiver<bool>,
    ) -> (Arc<Self>, impl Future<Output = ()>) {
        let applied = view.applied();
        let follower = Follower::new(view, states);
        (Arc::clone(&follower.offsets), follow::run(follower, applied, stop))
    }

    /// Returns a watch on the global position up to which events have their offsets.
    pub fn walked(&self) -> watch::Receiver<u64> {
        self.asked.notify_one();
        self.walked.subscribe()
    }

    /// Returns a watch that changes when events of a category have got their offsets.
    pub fn grown(&self, category: &str) -> watch::Receiver<()> {
        self.grown.lock().listen(category)
    }

    /// Returns the ends of a category's partitions. May wait for the disk, like the other questions.
    pub fn ends(&self, category: &str) -> Result<Ends, NotBuilt> {
        self.look(|recent| Ok(self.counts(recent, category)?.0))
    }

    /// Returns true if all these events have their offsets.
    pub fn has_counted(&self, events: &Context) -> bool {
        self.recent.read().counted.covers(events)
    }

    /// Returns the positions of the events from an offset on: some, but not all. The run has no offsets only at the end.
    pub fn positions(
        &self,
        category: &str,
        partition: usize,
        offset: u64,
    ) -> Result<Run, NotBuilt> {
        self.look(|recent| {
            if let Some(run) =
                recent.categories.get(category).and_then(|topic| topic.runs[partition].from(offset))
            {
                return Ok(run);
            }
            let prefix = runs_key(category, partition);
            let found = self.states.scan(&prefix, Some(&row_key(&prefix, offset)), 1)?;
            let Some((key, value)) = found.into_iter().next() else {
                return Ok(Run::empty_at(offset));
            };
            Run::decode(value)
                .ok()
                .and_then(|run| run.from(offset))
                .ok_or(StateError::Damaged { key })
        })
    }

    /// Returns categories that have events: all, or at least `limit`.
    pub fn categories(&self, limit: usize) -> Result<Vec<String>, NotBuilt> {
        self.look(|recent| {
            let prefix = key(ENDS, "");
            let stored = self.states.scan(&prefix, None, limit)?.into_iter();
            let stored =
                stored.map(|(key, _)| String::from_utf8_lossy(&key[prefix.len()..]).into_owned());
            Ok(stored.chain(recent.categories.keys().cloned()).collect())
        })
    }

    fn look<T>(&self, look: impl FnOnce(&Recent) -> Result<T, StateError>) -> Result<T, NotBuilt> {
        let recent = self.recent.read();
        let found = look(&recent);
        if recent.removals != Some(self.states.removals()) {
            return Err(NotBuilt);
        }
        found.map_err(|error| {
            *self.damaged.lock() = Some(error);
            NotBuilt
        })
    }

    /// Returns the newest positions of a category, unless it cannot be a topic.
    fn topic<'a>(
        &self,
        recent: &'a mut Recent,
        name: &str,
    ) -> Result<Option<&'a mut Topic>, StateError> {
        if !recent.categories.contains_key(name) && kafka::has_topic(name) {
            let (ends, partitions) = self.counts(recent, name)?;
            recent
                .categories
                .insert(name.to_owned(), Topic { partitions, runs: ends.map(Run::empty_at) });
        }
        Ok(recent.categories.get_mut(name))
    }

    /// Returns the ends of a category, and its number of partitions if that is decided.
    fn counts(&self, recent: &Recent, category: &str) -> Result<(Ends, Option<u32>), StateError> {
        if let Some(topic) = recent.categories.get(category) {
            return Ok((topic.runs.each_ref().map(|run| run.end), topic.partitions));
        }
        let key = key(ENDS, category);
        let Some(stored) = self.states.get(&key)? else { return Ok(Default::default()) };
        let stored = numbers(stored).unwrap_or_default();
        let (ends, rest) = stored.split_first_chunk().ok_or(StateError::Damaged { key })?;
        Ok((*ends, rest.first().map(|partitions| *partitions as u32)))
    }
}

fn key(kind: u8, category: &str) -> Vec<u8> {
    [PREFIX, &[kind], category.as_bytes()].concat()
}

fn runs_key(category: &str, partition: usize) -> Vec<u8> {
    [key(RUNS, category), vec![0, partition as u8]].concat()
}

fn encode(numbers: impl IntoIterator<Item = u64>) -> Option<Bytes> {
    let mut out = Vec::new();
    numbers.into_iter().for_each(|number| out.put_varint(number));
    Some(out.into())
}

fn numbers(bytes: Bytes) -> Result<Vec<u64>, DecodeError> {
    let mut reader = Reader::new(bytes);
    std::iter::from_fn(|| (!reader.is_empty()).then(|| reader.varint("number"))).collect()
}

/// Position and stamp of an event. They tell one log from another.
type Witness = (u64, u64);

struct Follower<V> {
    view: Arc<V>,
    offsets: Arc<Offsets>,
    /// Takes all writes. It refuses them once another view has removed the rows that they rest on.
    share: Arc<dyn States>,
    order: Order,
    /// Last event that was counted, unless it is on disk already.
    last: Option<Witness>,
    /// Categories whose consumers are not woken yet.
    grown: BTreeSet<String>,
    sweep: Option<sweep::Sweep>,
}

impl<V: View> Follower<V> {
    fn new(view: Arc<V>, states: Arc<SharedStates>) -> Self {
        let share = states.share();
        let offsets = Arc::new(Offsets {
            states,
            recent: RwLock::default(),
            walked: watch::Sender::new(0),
            asked: Notify::new(),
            grown: Default::default(),
            damaged: Default::default(),
            pending: Default::default(),
        });
        Self {
            view,
            offsets,
            share,
            order: Order::after(Context::new()),
            last: None,
            grown: BTreeSet::new(),
            sweep: None,
        }
    }

    /// Continues from the disk. Returns false if the log is not applied that far yet.
    fn resume(&mut self, removals: u64) -> Result<bool, PassError> {
        self.share = self.offsets.states.share();
        check_life(&*self.view, &*self.offsets.states, PREFIX)?;
        let key = key(PROGRESS, FORMAT);
        let decode = |mut reader: Reader| {
            Ok::<_, DecodeError>((
                reader.varint("position")?,
                reader.varint("stamp")?,
                Context::decode(&mut reader)?,
            ))
        };
        let stored =
            self.offsets.states.get(&key)?.and_then(|bytes| decode(Reader::new(bytes)).ok());
        let mut counted = Context::new();
        if let Some((position, stamp, cut)) = stored {
            if self.view.region(|region| region.position()) <= position {
                return Ok(false);
            }
            if self.slice_at(position, 1)?.is_some_and(|slice| slice.bundle().stamp().0 == stamp) {
                counted = cut;
            }
        }
        if counted.is_empty() {
            self.offsets.states.remove_all(PREFIX)?;
        }
        self.order = Order::after(counted.clone());
        self.last = None;
        self.sweep = None;
        self.offsets.walked.send_replace(counted.events());
        *self.offsets.recent.write() =
            Recent { removals: Some(removals), counted, ..Recent::default() };
        Ok(true)
    }

    fn slice_at(&self, position: u64, events: usize) -> Result<Option<BundleSlice>, StoreError> {
        Ok(self
            .view
            .store()
            .read_positions(position, Direction::Forward, events, 1)?
            .into_iter()
            .next())
    }

    /// Counts the events of a gap by its tally.
    fn count_gap(&mut self, slice: &BundleSlice) -> Result<(), PassError> {
        let gap = slice.bundle();
        let offsets = Arc::clone(&self.offsets);
        let mut recent = offsets.recent.write();
        if recent.counted.seq(gap.origin()).next() != gap.first() {
            // A purge has overtaken this view, and a tally cannot be divided. So all is counted again.
            *recent = Recent::default();
            drop(recent);
            offsets.states.remove_all(PREFIX)?;
            return self.resume(offsets.states.removals()).map(drop);
        }
        for (name, counts) in gap.tally().iter().filter(|_| !planted::is(Bug::GapTallyIgnored)) {
            let Some(topic) = offsets.topic(&mut recent, name)? else { continue };
            let partitions = *topic.partitions.get_or_insert(PARTITIONS as u32);
            let counts = counts.by_part(partitions.min(PARTITIONS as u32));
            topic.runs.iter_mut().zip(counts).for_each(|(run, events)| run.end += events);
            self.grown.insert(name.to_owned());
        }
        recent.counted.advance(gap.origin(), gap.last());
        self.last = Some((slice.source.position, gap.stamp().0));
        if recent.categories.len() >= RECENT_CATEGORIES {
            self.write(&mut recent)?;
        }
        Ok(())
    }

    /// Counts the events of the next bundle. Returns the work, or `None` if no bundle is final.
    fn count_bundle(&mut self) -> Result<Option<u64>, PassError> {
        let Some(next) = self.order.next(self.view.store(), &self.view.finality())? else {
            return Ok(None);
        };
        let work = work(&next.bundle.item);
        if next.bundle.item.bundle().is_gap() {
            self.count_gap(&next.bundle.item)?;
            return Ok(Some(work));
        }
        let slice = if planted::is(Bug::KafkaOffsetsByRegion) {
            self.slice_at(next.position, usize::MAX)?
        } else {
            None
        };
        let slice = slice.unwrap_or(next.bundle.item);
        let requests = slice.bundle().look();
        let events = requests
            .iter()
            .flat_map(|request| &request.events)
            .filter(|event| slice.seqs().contains(&event.seq));
        let offsets = Arc::clone(&self.offsets);
        let mut recent = offsets.recent.write();
        let mut noted = None;
        for (event, position) in events
            .zip(slice.positions())
            .filter(|(event, _)| event.seq >= next.first || planted::is(Bug::KafkaOffsetsByRegion))
        {
            let declared = read_declaration(event.stream, event.payload);
            let name = declared.map_or_else(|| category(event.stream), |(name, _)| name);
            match (offsets.topic(&mut recent, name)?, declared) {
                (Some(topic), Some((_, count))) => {
                    topic.partitions = topic.partitions.or(Some(count))
                }
                (Some(Topic { partitions, runs }), None) => {
                    if partitions.is_none() && !is_topic_stream(event.stream) {
                        *partitions = Some(PARTITIONS as u32);
                    }
                    runs[partition_of(event.stream, *partitions)].push(position);
                    recent.events += 1;
                    if noted.replace(name) != Some(name) && !self.grown.contains(name) {
                        self.grown.insert(name.to_owned());
                    }
                }
                (None, _) => {}
            }
            self.last = Some((position, slice.bundle().stamp().0));
            if recent.categories.len() >= RECENT_CATEGORIES || recent.events >= RECENT_EVENTS {
                recent.counted.advance(&next.origin, event.seq);
                self.write(&mut recent)?;
            }
        }
        recent.counted.advance(&next.origin, next.bundle.last);
        Ok(Some(work))
    }

    /// Writes rows. If they are too many for one write, the last one must be the progress.
    fn store(&self, changes: &[Change]) -> Result<(), StateError> {
        if changes.len() > CHANGES_MAX {
            // After a crash in between, the events are counted again.
            self.share.write(&[(key(PROGRESS, FORMAT), None)])?;
        }
        changes.chunks(CHANGES_MAX).try_for_each(|changes| self.share.write(changes))
    }

    fn write(&mut self, recent: &mut Recent) -> Result<(), StateError> {
        let Some((position, stamp)) = self.last.take() else { return Ok(()) };
        let mut progress = Vec::new();
        progress.put_varint(position);
        progress.put_varint(stamp);
        recent.counted.encode(&mut progress);
        let mut changes = Vec::new();
        for (category, Topic { partitions, runs }) in &recent.categories {
            let counts = runs.iter().map(|run| run.end).chain(partitions.map(u64::from));
            changes.push((key(ENDS, category), encode(counts)));
            for (partition, run) in runs.iter().enumerate() {
                changes.extend(run.rows(&runs_key(category, partition)));
            }
        }
        changes.push((key(PROGRESS, FORMAT), Some(progress.into())));
        self.store(&changes)?;
        recent.categories.clear();
        recent.events = 0;
        Ok(())
    }
}

impl<V: View> Handler for Follower<V> {
    fn name(&self) -> String {
        "offsets of Kafka's topics".to_owned()
    }

    fn asked(&self) -> BoxFuture<'static, ()> {
        let offsets = Arc::clone(&self.offsets);
        Box::pin(async move { offsets.asked.notified().await })
    }

    fn states(&self) -> Option<Arc<SharedStates>> {
        Some(Arc::clone(&self.offsets.states))
    }

    fn reach(&self) -> Reach {
        self.view.region(Reach::of)
    }

    fn pass(&mut self) -> Result<Pass, PassError> {
        if let Some(error) = self.offsets.damaged.lock().take() {
            return Err(error.into());
        }
        let removals = self.offsets.states.removals();
        if self.offsets.recent.read().removals != Some(removals) && !self.resume(removals)? {
            return Ok(Pass::Done);
        }
        check_life(&*self.view, &*self.offsets.states, PREFIX)?;
        let mut done = 0;
        while done < PASS_EVENTS
            && let Some(work) = self.count_bundle()?
        {
            done += work;
        }
        let walked = self.order.position();
        self.offsets.walked.send_if_modified(|known| std::mem::replace(known, walked) != walked);
        let mut bells = self.offsets.grown.lock();
        bells.begin_round();
        std::mem::take(&mut self.grown).iter().for_each(|category| bells.ring(category));
        drop(bells);
        if done < PASS_EVENTS { self.sweep() } else { Ok(Pass::More) }
    }

    fn flush(&mut self) -> Result<(), PassError> {
        let offsets = Arc::clone(&self.offsets);
        Ok(self.write(&mut offsets.recent.write())?)
    }

    fn recover(&mut self, error: StateError) -> Result<Pass, PassError> {
        *self.offsets.recent.write() = Recent::default();
        self.last = None;
        if self.offsets.states.remove_all(PREFIX).is_err() {
            self.offsets.states.remove_all(&[])?;
        }
        Err(error.into())
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::Dot;
    use anabranch_core::retention::DELETED;
    use anabranch_log::derived::states::MemoryStates;

    use super::*;
    use crate::read::testing::{Rng, Site, event, global, play, settle, world};

    fn follower(site: &Arc<Site>, states: &Arc<SharedStates>) -> Follower<Site> {
        Follower::new(Arc::clone(site), Arc::clone(states))
    }

    fn empty() -> Arc<SharedStates> {
        Arc::new(SharedStates::over(Arc::new(MemoryStates::new())))
    }

    /// Catches up, and compares all partitions of a category with the global order.
    fn check(follower: &mut Follower<Site>, name: &str) {
        while follower.pass().unwrap() == Pass::More {}
        let known = follower.view.known();
        let order = global(&follower.view);
        for (partition, end) in follower.offsets.ends(name).unwrap().into_iter().enumerate() {
            let mut found: Vec<&Dot> = Vec::new();
            while (found.len() as u64) < end {
                let positions =
                    follower.offsets.positions(name, partition, found.len() as u64).unwrap().events;
                assert!(!positions.is_empty(), "{name} has a hole at {}", found.len());
                found.extend(
                    positions.into_iter().map(|(_, position)| &known[position as usize].dot),
                );
            }
            let wanted = order.iter().filter(|one| {
                category(&one.stream) == name && usize::from(part_of(&one.stream, 8)) == partition
            });
            assert!(wanted.map(|one| &one.dot).eq(found), "partition {partition} of {name}");
            assert_eq!(follower.offsets.positions(name, partition, end), Ok(Run::empty_at(end)));
        }
    }

    #[test]
    fn offsets_follow_the_global_order_in_every_region_and_over_a_restart() {
        let sites = world(1, 200);
        let states = sites.iter().map(|_| empty()).collect::<Vec<_>>();
        for round in 0..3 {
            for (site, states) in sites.iter().zip(&states) {
                let mut follower = follower(site, states);
                check(&mut follower, "cart");
                // The second round ends like a crash.
                if round != 1 {
                    follower.flush().unwrap();
                }
                check(&mut follower, "plain");
            }
            for site in sites.iter().rev() {
                site.append(
                    10_000 * (round + 1),
                    vec![vec![event("cart-1", "Added", 1), event("plain", "Added", 1)]],
                );
            }
            settle(&sites, 10_000 * (round + 1) + 1);
        }
    }

    /// Catches up, and returns each partition of a category as one run.
    fn runs(follower: &mut Follower<Site>, name: &str) -> Vec<Run> {
        while follower.pass().unwrap() == Pass::More {}
        let whole = |(partition, end)| {
            let mut all = Run::empty_at(0);
            while all.end < end {
                let run = follower.offsets.positions(name, partition, all.end).unwrap();
                assert!(run.end > all.end);
                all.end = run.end;
                all.events.extend(run.events);
            }
            all
        };
        follower.offsets.ends(name).unwrap().into_iter().enumerate().map(whole).collect()
    }

    #[test]
    fn a_purge_changes_no_offset_and_frees_the_rows_of_its_events() {
        for partitions in 1..=9 {
            let mut rng = Rng(partitions.into());
            let sites = world(0, 0);
            let site = &sites[0];
            site.append(2_000, vec![vec![kafka::kind::declaration("cart", partitions)]]);
            let [states, stale] = [empty(), empty()];
            let mut running = follower(site, &states);
            let mut overtaken = follower(site, &stale);
            let mut ms = 3_000;
            for round in 0..4 {
                ms = play(&sites, &mut rng, ms, 30);
                for one in [&mut running, &mut overtaken].into_iter().take(2 - round / 2) {
                    runs(one, "cart");
                    one.flush().unwrap();
                }
            }
            let streams = ["plain", "order-1", "order-2", "cart-1", "cart-2"];
            let markers = streams.map(|stream| event(stream, DELETED, 0));
            site.append(ms, vec![markers[..4 + partitions as usize % 2].to_vec()]);
            play(&sites, &mut rng, ms, 30);
            let mut wanted = runs(&mut running, "cart");
            let rows = || states.scan(&key(RUNS, "plain"), None, 99).unwrap().len();
            assert!(rows() > 2);

            site.purge_keeping(&site.frontier(), |_, _| false);
            let is_purged = |position| running.slice_at(position, 1).unwrap().unwrap().is_gap();
            wanted
                .iter_mut()
                .for_each(|run| run.events.retain(|(_, position)| !is_purged(*position)));
            assert!(wanted.iter().any(|run| run.end > run.events.len() as u64));
            for mut one in [running, follower(site, &empty()), overtaken] {
                assert_eq!(runs(&mut one, "cart"), wanted, "{partitions} partitions");
            }
            assert!(rows() <= 2);
        }
    }

    #[test]
    fn offsets_of_another_node_are_used_once_this_one_has_their_events() {
        let [ahead, behind] = [(); 2].map(|()| world(1, 200));
        let write = |sites: &[Arc<Site>]| {
            sites[0].append(10_000, vec![vec![event("cart-1", "Added", 1)]]);
            settle(sites, 10_001);
        };
        write(&ahead);
        let (given, taken) = (empty(), empty());
        let mut giver = follower(&ahead[0], &given);
        check(&mut giver, "cart");
        giver.flush().unwrap();
        let mut taker = follower(&behind[0], &taken);
        check(&mut taker, "cart");
        crate::states::testing::hand_copy(&given, &giver.reach(), &taken);
        while follow::pass(&mut taker, true).unwrap() == Pass::More {}
        assert_eq!(taker.offsets.ends("cart"), Err(NotBuilt));
        write(&behind);
        assert_eq!(follow::pass(&mut taker, true).unwrap(), Pass::More);
        assert!(taker.resume(taken.removals()).unwrap());
        assert_eq!(taker.order.position(), giver.order.position());
        check(&mut taker, "cart");
    }

    #[test]
    fn a_pass_that_is_overtaken_by_a_removal_writes_no_row() {
        let states = empty();
        let mut follower = follower(&world(1, 200)[0], &states);
        check(&mut follower, "cart");
        states.share().remove_all(&[]).unwrap();
        let mut copy = states.copy();
        let reach = follower.reach();
        assert!(follower.flush().is_err());
        let sent = std::iter::from_fn(|| copy.next(|| reach.clone())).flatten();
        assert!(sent.count() < 50);
        check(&mut follower, "cart");
    }

    #[test]
    fn a_write_in_the_middle_of_a_bundle_is_continued() {
        let site = Site::new("eu", &["eu"], 1024);
        let pair = |nth| [event(&format!("c{nth}"), "Added", 0), event("cart-1", "Added", 0)];
        site.append(1_000, vec![(0..RECENT_CATEGORIES + RUN).flat_map(pair).collect()]);
        settle(std::slice::from_ref(&site), 2_000);
        let states = empty();
        check(&mut follower(&site, &states), "cart");
        let mut restarted = follower(&site, &states);
        assert!(restarted.resume(0).unwrap());
        assert!((1..site.frontier().events()).contains(&restarted.order.position()));
        check(&mut restarted, "cart");
    }

    #[test]
    fn offsets_that_are_lost_damaged_or_of_another_log_are_counted_again() {
        let site = &world(2, 200)[0];
        let states = empty();
        let mut other = follower(&world(3, 50)[1], &states);
        check(&mut other, "cart");
        other.flush().unwrap();
        let mut follower = follower(site, &states);
        check(&mut follower, "cart");

        follower.flush().unwrap();
        states.remove_all(&[]).unwrap();
        assert_eq!(follower.offsets.ends("cart"), Err(NotBuilt));
        check(&mut follower, "cart");

        follower.flush().unwrap();
        states.write(&[(key(ENDS, "cart"), encode([1]))]).unwrap();
        assert_eq!(follower.offsets.ends("cart"), Err(NotBuilt));
        let Err(PassError::States(damage)) = follower.pass() else {
            panic!("the damage is not noticed")
        };
        follower.recover(damage).unwrap_err();
        check(&mut follower, "cart");
    }
}
