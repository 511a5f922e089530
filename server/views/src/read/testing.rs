//! Regions in memory for tests: real logs, stores and applied states, without Raft or network.
//!
//! Every event that a region got is also written down in a plain list. Tests compare reads with this list.

mod purge;

pub use purge::deleting_world;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anabranch_core::atlas::members::Change;
use anabranch_core::context::TermStart;
use anabranch_core::event::Event;
use anabranch_core::order::{Finality, Mark};
use anabranch_core::query::tag_key;
use anabranch_core::region::{Outcome, Region};
use anabranch_core::residency::{Rule, SaltSeed};
use anabranch_core::sequencer::{Sequencer, Submission, Ticketed};
use anabranch_core::stamp::EPOCH_UNIX_MS;
use anabranch_core::{
    Bundle, Command, Context, Dot, Incarnation, Origin, RegionName, Request, ShardId, Stamp,
};
use anabranch_log::disk::{Disk, MemoryDisk};
use anabranch_log::store::{Store, StoreOptions};
use anabranch_log::{Log, LogOptions, Record, RecordKind, Writer};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::global::Order;
use super::listen::Listeners;
use super::view::View;

/// SplitMix64: a small generator that gives the same numbers everywhere.
pub struct Rng(pub u64);

impl Rng {
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % end
    }
    pub fn pick<'a, T>(&mut self, of: &'a [T]) -> &'a T {
        &of[self.below(of.len() as u64) as usize]
    }
}

/// An event as the plain list has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Known {
    pub dot: Dot,
    pub stream: String,
    pub kind: String,
    pub tags: Vec<String>,
    pub stamp: Stamp,
    pub position: u64,
    pub revision: u64,
}

/// The applied state of a region, as a shard keeps it.
pub struct State {
    region: RwLock<Region>,
    store: Store,
    applied: watch::Sender<u64>,
}

impl State {
    pub fn region<T>(&self, look: impl FnOnce(&Region) -> T) -> T {
        look(&self.region.read())
    }
    pub fn store(&self) -> &Store {
        &self.store
    }
    fn apply(&self, index: u64, command: &Arc<Command>) {
        let mut region = self.region.write();
        let mut alike = Vec::new();
        assert_eq!(region.apply_noting(command, &mut alike), Outcome::Accepted);
        self.store.applied(index, command);
        crate::twins::pair(&mut region, &self.store, command, &alike).unwrap();
        drop(region);
        self.applied.send_replace(index);
    }
}

/// One region with one node.
pub struct Site {
    pub state: State,
    pub disk: MemoryDisk,
    /// Number of times that a view has asked for the store.
    pub store_uses: AtomicU64,
    pub term_starts: Mutex<Vec<TermStart>>,
    inner: Mutex<Inner>,
    marks: Mutex<Vec<Mark>>,
    final_cut: Mutex<Context>,
    horizon: Mutex<Context>,
    listeners: Listeners,
    mark_every: u64,
}

struct Inner {
    log: Log,
    writer: Writer,
    sequencer: Option<Sequencer>,
    order: Order,
    index: u64,
    known: Vec<Known>,
}

const LOG_ID: [u8; 16] = [5; 16];

pub fn origin(region: &str) -> Origin {
    let region = RegionName::new(region).unwrap();
    Origin { region, incarnation: Incarnation(7), shard: ShardId(0) }
}

pub fn event(stream: &str, kind: &str, bytes: usize) -> Event {
    let payload = Bytes::from(vec![b'x'; bytes]);
    let stream = stream.to_owned();
    let kind = kind.to_owned();
    Event { stream, id: None, kind, metadata: Default::default(), payload }
}

pub fn tagged(mut event: Event, tags: &[&str]) -> Event {
    event.metadata.extend(tags.iter().map(|tag| (tag_key(tag), String::new())));
    event
}

impl Site {
    /// Creates one of the regions `members`, whose log holds the genesis. Segments, caches and marks are
    /// small.
    pub fn new(region: &str, members: &[&str], mark_every: u64) -> Arc<Self> {
        Self::of(origin(region), members, mark_every)
    }

    pub(super) fn of(origin: Origin, members: &[&str], mark_every: u64) -> Arc<Self> {
        let memory = MemoryDisk::new(1);
        let disk: Arc<dyn Disk> = Arc::new(memory.clone());
        let options = LogOptions {
            segment_bytes: 4096,
            cache_bytes: 1024,
            reserve_bytes: 0,
            ..LogOptions::new(LOG_ID)
        };
        let (log, writer, _) = Log::open(Arc::clone(&disk), Path::new("log"), options).unwrap();
        let options = StoreOptions { command_cache_bytes: 4096, ..StoreOptions::new(LOG_ID) };
        let (store, _) =
            Store::open(disk, Path::new("index"), log.clone(), &options, None).unwrap();
        let state =
            State { region: RwLock::new(Region::new()), store, applied: watch::Sender::new(0) };
        let order = Order::after(Context::new());
        let inner = Inner { log, writer, sequencer: None, order, index: 0, known: Vec::new() };
        let site = Self {
            state,
            disk: memory,
            store_uses: AtomicU64::new(0),
            term_starts: Mutex::default(),
            inner: Mutex::new(inner),
            marks: Mutex::default(),
            final_cut: Mutex::default(),
            horizon: Mutex::default(),
            listeners: Listeners::default(),
            mark_every,
        };
        let mut members: Vec<_> = members.iter().map(|m| RegionName::new(m).unwrap()).collect();
        members.sort();
        site.commit(Command::Genesis { origin, members, shards: 1, secret: None });
        let sequencer = site.state.region(|r| Sequencer::new(r, Duration::from_secs(3600)));
        site.inner.lock().sequencer = sequencer;
        Arc::new(site)
    }

    fn commit(&self, command: Command) {
        let mut inner = self.inner.lock();
        inner.index += 1;
        let index = inner.index;
        let kind = RecordKind::Command;
        let payload = command.encode();
        let record = Record { index, term: 1, leader: 1, kind, payload };
        inner.log.append(vec![record], Box::new(|done| done.unwrap()));
        while inner.writer.step() {}
        let mut position = command.position().unwrap_or_default();
        for placed in command.bundles() {
            for (event, revision) in placed.bundle.events().iter().zip(&placed.revisions) {
                inner.known.push(Known {
                    dot: Dot { origin: placed.bundle.origin().clone(), seq: event.seq },
                    stream: event.stream.to_string(),
                    kind: event.kind.to_string(),
                    tags: event.tags().map(str::to_owned).collect(),
                    stamp: placed.bundle.stamp(),
                    position,
                    revision: *revision,
                });
                position += 1;
            }
        }
        let command = Arc::new(command);
        self.state.apply(index, &command);
        self.listeners.wake([&*command].into_iter(), self.finality());
        self.state.store().seal_applied().unwrap();
        self.follow(&mut inner.order);
    }

    /// Follows the global order, as a node does in the background. Makes a mark every `mark_every` events.
    fn follow(&self, order: &mut Order) {
        let finality = self.finality();
        let mut marks = self.marks.lock();
        while let Some(next) = order.next(self.state.store(), &finality).unwrap() {
            let before = next.position;
            let position = order.position();
            if before / self.mark_every < position / self.mark_every {
                let cut = order.cut().clone();
                let stamp = next.bundle.stamp;
                marks.push(Mark { position, cut, stamp, chain: next.bundle.chain });
            }
        }
        self.final_cut.lock().clone_from(order.cut());
    }

    fn ticketed(&self, make: impl FnOnce(&mut Sequencer, &Region) -> Option<Ticketed>) {
        let made = {
            let mut inner = self.inner.lock();
            let sequencer = inner.sequencer.as_mut().unwrap();
            self.state.region(|region| make(sequencer, region))
        };
        if let Some(Ticketed { ticket, command, .. }) = made {
            self.commit(command);
            self.inner.lock().sequencer.as_mut().unwrap().applied(ticket);
        }
    }

    pub fn remember_at_most(&self, bytes: usize) {
        self.state.region.write().remember_at_most(bytes);
    }
    pub fn finalize(&self) {
        self.commit(Command::Finalize { format: anabranch_core::Format::NEWEST });
    }
    /// Sets the residency rule of a category, or removes it if `holders` is empty.
    pub fn keep_in(&self, ms: u64, category: &str, holders: &str) {
        self.inner.lock().sequencer.as_mut().unwrap().set_salt_seed(SaltSeed([1; 32]));
        let rule = Rule { category: category.to_owned(), holders: holders.parse().ok() };
        self.append(ms, vec![vec![rule.event()]]);
    }
    pub fn append(&self, ms: u64, requests: Vec<Vec<Event>>) {
        let requests = requests.into_iter().map(|events| Request { producer: None, events });
        self.append_requests(ms, requests.collect());
    }
    pub fn append_requests(&self, ms: u64, requests: Vec<Request>) {
        let submission = |request| Submission::from(request);
        let submissions = requests.into_iter().map(submission).collect();
        self.ticketed(|sequencer, region| {
            sequencer.sequence(EPOCH_UNIX_MS + ms, region, submissions).unwrap().0
        });
    }
    pub fn close(&self, ms: u64) {
        self.ticketed(|sequencer, _| Some(sequencer.close(EPOCH_UNIX_MS + ms).unwrap()));
    }

    /// Opens a ballot for a change of the members.
    pub fn call_vote(&self, ms: u64, wish: Change) {
        self.ticketed(|sequencer, region| {
            sequencer.call_vote(EPOCH_UNIX_MS + ms, region, Some(wish)).unwrap()
        });
    }
    /// Writes the vote that is due, if there is one.
    pub fn vote(&self, ms: u64) {
        self.ticketed(|sequencer, region| sequencer.vote(EPOCH_UNIX_MS + ms, region).unwrap());
    }

    /// Imports up to `bundles` bundles that this region lacks, and the digest of `from`.
    pub fn import(&self, from: &Site, bundles: usize) {
        let own = self.state.region(|region| region.origin().cloned().unwrap());
        let mut frontier = self.frontier();
        let mut taken: Vec<Bundle> = Vec::new();
        let theirs = from.frontier();
        loop {
            let before = taken.len();
            for (origin, held) in theirs.iter().filter(|(origin, _)| **origin != own) {
                let next = frontier.seq(origin).next();
                if next > held || taken.len() >= bundles {
                    continue;
                }
                let slices = from.state.store().read_origin(origin, next, 1).unwrap();
                let bundle = slices[0].bundle().withheld_for(&own.region);
                if frontier.covers(&bundle.header().context) {
                    frontier.advance(origin, bundle.last());
                    taken.push(bundle);
                }
            }
            if taken.len() == before {
                break;
            }
        }
        let digest = from.state.region(|region| region.digest().unwrap());
        let covered = digest.seq() <= frontier.seq(&digest.origin);
        let digests = covered.then_some(digest).into_iter().collect();
        self.ticketed(|sequencer, region| Some(sequencer.import(region, taken, digests)));
    }

    /// Returns the events that are stubs in the log.
    pub fn stubs(&self) -> BTreeSet<Dot> {
        let mut stubs = BTreeSet::new();
        for placed in commands(&self.inner.lock().log).iter().flat_map(Command::bundles) {
            let events = placed.bundle.events().into_iter().filter(|event| event.is_stub());
            stubs.extend(
                events.map(|event| Dot { origin: placed.bundle.origin().clone(), seq: event.seq }),
            );
        }
        stubs
    }

    /// Returns the commands that a start would find if the power failed now.
    pub fn after_power_loss(&self, seed: u64) -> Vec<Command> {
        let disk = self.disk.fork(seed);
        disk.crash();
        let options = LogOptions { reserve_bytes: 0, ..LogOptions::new(LOG_ID) };
        commands(&Log::open(Arc::new(disk), Path::new("log"), options).unwrap().0)
    }

    /// Damages every segment of the log. A second call repairs them.
    pub fn flip_log(&self) {
        let folder = Path::new("log");
        for path in self.disk.list(folder).unwrap().iter().map(|name| folder.join(name)) {
            let bytes = self.disk.content(&path).map_or(0, |content| content.len() as u64);
            (0..bytes / 100).for_each(|nth| self.disk.flip_bit(&path, nth * 800));
        }
    }
    pub fn frontier(&self) -> Context {
        self.state.region(|region| region.frontier().clone())
    }
    pub fn known(&self) -> Vec<Known> {
        self.inner.lock().known.clone()
    }
}

fn commands(log: &Log) -> Vec<Command> {
    let records = log.read(log.range(), usize::MAX).unwrap();
    records.into_iter().map(|record| Command::decode(record.payload).unwrap()).collect()
}

impl View for Site {
    type Applied = u64;

    fn region<T>(&self, look: impl FnOnce(&Region) -> T) -> T {
        self.state.region(look)
    }
    fn store(&self) -> &Store {
        self.store_uses.fetch_add(1, Ordering::Relaxed);
        self.state.store()
    }
    fn last_writer(&self) -> Option<Origin> {
        None
    }
    fn term_starts(&self, _: &Origin) -> Vec<TermStart> {
        self.term_starts.lock().clone()
    }
    fn applied(&self) -> watch::Receiver<u64> {
        self.state.applied.subscribe()
    }
    fn finality(&self) -> Arc<Finality> {
        Arc::new(self.state.region(Finality::of))
    }
    fn final_position(&self) -> u64 {
        self.final_cut.lock().events()
    }
    fn seek_global(&self, position: u64) -> Option<Mark> {
        self.marks.lock().iter().rev().find(|mark| mark.position <= position).cloned()
    }
    fn final_cut(&self) -> Context {
        self.final_cut.lock().clone()
    }
    fn horizon(&self) -> Context {
        self.horizon.lock().clone()
    }
    fn listeners(&self) -> &Listeners {
        &self.listeners
    }
}

pub const REGIONS: [&str; 3] = ["asia", "eu", "us"];
pub(crate) const STREAMS: [&str; 5] = ["cart-1", "cart-2", "order-1", "order-2", "plain"];
pub(crate) const KINDS: [&str; 2] = ["Added", "Removed"];

/// Returns three regions after a random history. Each holds all events, and all are final.
pub fn world(seed: u64, steps: u64) -> Vec<Arc<Site>> {
    world_of(ShardId(0), seed, steps)
}

/// Does the same for any shard.
pub fn world_of(shard: ShardId, seed: u64, steps: u64) -> Vec<Arc<Site>> {
    let mut rng = Rng(seed);
    let sites: Vec<_> = REGIONS
        .iter()
        .map(|region| Site::of(Origin { shard, ..origin(region) }, &REGIONS, 1 + rng.below(20)))
        .collect();
    play(&sites, &mut rng, 1_000, steps);
    sites
}

/// Adds a random history from `ms` on to three regions, and settles it. Returns a time after its end.
pub fn play(sites: &[Arc<Site>], rng: &mut Rng, mut ms: u64, steps: u64) -> u64 {
    for _ in 0..steps {
        ms += rng.below(3);
        let at = rng.below(3) as usize;
        match rng.below(10) {
            0 => sites[at].close(ms),
            1..5 => {
                let from = (at + 1 + rng.below(2) as usize) % 3;
                sites[at].import(&sites[from], 1 + rng.below(6) as usize);
            }
            _ => {
                let requests = 1 + rng.below(3);
                let requests = (0..requests).map(|_| events(rng)).collect();
                sites[at].append(ms, requests);
            }
        }
    }
    settle(sites, ms + 10);
    ms + 20
}

fn events(rng: &mut Rng) -> Vec<Event> {
    let count = 1 + rng.below(4);
    (0..count)
        .map(|_| {
            let (stream, kind) = (rng.pick(&STREAMS), rng.pick(&KINDS));
            let bytes = rng.below(40) as usize;
            let tags: &[&str] = [&[][..], &["a"], &["b"], &["a", "b"], &["c"]][bytes / 8];
            // A tag takes the room of eight bytes.
            tagged(event(stream, kind, bytes - 8 * tags.len()), tags)
        })
        .collect()
}

/// Lets every region import everything from all others. All events are final afterwards.
pub fn settle(sites: &[Arc<Site>], ms: u64) {
    for round in 0..3 {
        sites.iter().for_each(|site| site.close(ms + round));
        for to in sites {
            for from in sites.iter().filter(|from| !Arc::ptr_eq(from, to)) {
                to.import(from, usize::MAX);
            }
        }
    }
}

/// Returns the events in global order, sorted by its definition.
pub fn global(site: &Site) -> Vec<Known> {
    let mut known = site.known();
    known.sort_by_key(|known| (known.stamp, known.dot.clone()));
    known
}
