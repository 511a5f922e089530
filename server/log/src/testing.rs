//! Random histories and a simple model of them, for tests.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::bundle::BundleHeader;
use anabranch_core::command::PlacedBundle;
use anabranch_core::event::{Event, Labels, Request};
use anabranch_core::stamp::EPOCH_UNIX_MS;
use anabranch_core::{
    Bundle, Chain, Command, Context, Digest, Incarnation, Origin, RegionName, Seq, ShardId, Stamp,
};
use bytes::Bytes;

/// SplitMix64: a small generator with a seed, with the same numbers on every machine.
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % end
    }
}

pub(crate) fn origin(region: &str) -> Origin {
    let region = RegionName::new(region).unwrap();
    Origin { region, incarnation: Incarnation(7), shard: ShardId(0) }
}

/// One entry of a log.
#[derive(Clone)]
pub(crate) enum Entry {
    /// An entry of Raft itself.
    Blank,
    Accepted(Arc<Command>),
    /// A command in the log that has no effect.
    Refused(Arc<Command>),
}

/// Facts that the model knows about an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) position: u64,
    pub(crate) entry: u64,
    pub(crate) stream: String,
    pub(crate) revision: u64,
    pub(crate) origin: Origin,
    pub(crate) seq: Seq,
    pub(crate) stamp: Stamp,
    pub(crate) payload: Bytes,
}

/// A random but possible log, and everything in it.
pub(crate) struct History {
    rng: Rng,
    /// Entry `n` is at `n - 1`.
    pub(crate) entries: Vec<Entry>,
    pub(crate) known: Vec<Known>,
    pub(crate) bundles: Vec<(u64, Bundle)>,
    held: Context,
    chains: BTreeMap<Origin, (Chain, Stamp)>,
    revisions: BTreeMap<String, u64>,
    last: Stamp,
    /// Source of names, in place of the few usual ones.
    pub(crate) names: Option<Names>,
    /// Source of the tags of the event at a position.
    pub(crate) tags: fn(u64) -> Vec<String>,
    /// Most events in a bundle.
    pub(crate) events_max: u64,
    /// Division of a bundle's events into requests.
    pub(crate) requests: fn(Vec<Event>) -> Vec<Request>,
    /// Source of the only holder of an event, if it is resident.
    pub(crate) holder: fn(Seq) -> Option<&'static str>,
}

/// Returns the stream and the type of the event at a position.
pub(crate) type Names = fn(u64) -> (String, String);

pub(crate) const REGIONS: [&str; 3] = ["asia", "eu", "us"];
const HOME: usize = 1;

impl History {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: Rng(seed),
            entries: Vec::new(),
            known: Vec::new(),
            bundles: Vec::new(),
            held: Context::new(),
            chains: BTreeMap::new(),
            revisions: BTreeMap::new(),
            last: Stamp::from_unix_ms(EPOCH_UNIX_MS + 1_000_000),
            names: None,
            tags: |_| Vec::new(),
            events_max: 5,
            requests: |events| vec![Request { producer: None, events }],
            holder: |_| None,
        }
    }

    pub(crate) fn with_entries(seed: u64, count: usize) -> Self {
        let mut history = Self::new(seed);
        (0..count).for_each(|_| history.step());
        history
    }

    /// Returns the stream names in use.
    pub(crate) fn streams() -> Vec<String> {
        let of =
            |category: &str| (0..5).map(move |n| format!("{category}-{n}")).collect::<Vec<_>>();
        [of("cart"), of("order"), vec!["plain".into(), "cart".into()]].concat()
    }

    /// Adds one entry.
    pub(crate) fn step(&mut self) {
        let entry = match self.rng.below(20) {
            0 => Entry::Blank,
            1 | 2 => self.refused(),
            3 | 4 => {
                self.last = Stamp(self.last.0 + 1 + self.rng.below(9 << 22));
                Entry::Accepted(Arc::new(Command::Close { stamp: self.last }))
            }
            5..9 => {
                let count = self.rng.below(4);
                self.import(count)
            }
            _ => {
                let position = self.known.len() as u64;
                let placed = self.bundle(HOME);
                Entry::Accepted(Arc::new(Command::Local { position, placed }))
            }
        };
        self.entries.push(entry);
    }

    fn import(&mut self, bundles: u64) -> Entry {
        let position = self.known.len() as u64;
        let mut placed = Vec::new();
        for _ in 0..bundles {
            let region = if self.rng.below(2) == 0 { 0 } else { 2 };
            placed.push(self.bundle(region));
        }
        Entry::Accepted(Arc::new(Command::Import { position, bundles: placed, digests: vec![] }))
    }

    /// Creates a command that was proposed on another view of the log, and has no effect. It may be a
    /// repeated old command. It may also skip a position, have a stamp that is too low, or name events that
    /// are not there.
    fn refused(&mut self) -> Entry {
        let old: Vec<Arc<Command>> = self
            .entries
            .iter()
            .filter_map(|entry| match entry {
                Entry::Accepted(command) if command.position().is_some() => Some(command.clone()),
                _ => None,
            })
            .collect();
        if old.is_empty() {
            return Entry::Blank;
        }
        let kind = self.rng.below(7);
        if kind >= 5 {
            return self.refused_import(kind == 5);
        }
        let mut header = self.header(HOME, 1);
        let mut position = self.known.len() as u64;
        match kind {
            0 => return Entry::Refused(old[self.rng.below(old.len() as u64) as usize].clone()),
            1 => position += 1,
            2 => header.prev = Chain([9; 16]),
            3 => header.stamp = self.last,
            _ => header.context.advance(&origin("us"), Seq(1 << 40)),
        }
        let bundle = Bundle::build(header, &[self.request(1)]);
        let placed = PlacedBundle { bundle, revisions: vec![0] };
        Entry::Refused(Arc::new(Command::Local { position, placed }))
    }

    /// Creates an import whose context is not held, or whose digest covers events that are not held.
    fn refused_import(&mut self, beyond_context: bool) -> Entry {
        let us = origin("us");
        let mut header = self.header(2, 1);
        let stamp = header.stamp;
        let mut ahead = Context::new();
        ahead.advance(&us, header.first.next());
        if beyond_context {
            header.context.advance(&origin("asia"), Seq(1 << 40));
            ahead = Context::new();
        }
        let bundle = Bundle::build(header, &[self.request(1)]);
        let bundles = vec![PlacedBundle { bundle, revisions: vec![0] }];
        let digests = vec![Digest { origin: us, stamp, frontier: ahead, proof: None }];
        let position = self.known.len() as u64;
        Entry::Refused(Arc::new(Command::Import { position, bundles, digests }))
    }

    fn header(&mut self, region: usize, events: u32) -> BundleHeader {
        let origin = origin(REGIONS[region]);
        let (prev, own) = self.chains.get(&origin).copied().unwrap_or((Chain::START, self.last));
        let step = 1 + self.rng.below(20 << 22);
        let stamp = if region == HOME { self.last.0 } else { own.0 } + step;
        BundleHeader {
            first: self.held.seq(&origin).next(),
            events,
            stamp: Stamp(stamp),
            context: self.held.without(&origin),
            prev,
            origin,
        }
    }

    fn request(&mut self, events: u32) -> Request {
        let streams = Self::streams();
        let mut event = || {
            let stream = streams[self.rng.below(streams.len() as u64) as usize].clone();
            Event {
                stream,
                id: None,
                kind: ["Added", "Removed"][self.rng.below(2) as usize].into(),
                metadata: BTreeMap::new(),
                payload: Bytes::from(vec![b'x'; self.rng.below(60) as usize]),
            }
        };
        Request { producer: None, events: (0..events).map(|_| event()).collect() }
    }

    fn bundle(&mut self, region: usize) -> PlacedBundle {
        let events = 1 + self.rng.below(self.events_max) as u32;
        let header = self.header(region, events);
        let mut request = self.request(events);
        if let Some(names) = self.names {
            for (position, event) in (self.known.len() as u64..).zip(&mut request.events) {
                (event.stream, event.kind) = names(position);
                let tags = (self.tags)(position).into_iter();
                event.metadata.extend(tags.map(|tag| (format!("$tag:{tag}"), String::new())));
            }
        }
        let mut labels = Labels::default();
        for seq in (0..events).map(|nth| header.first.plus(nth.into())) {
            if let Some(holder) = (self.holder)(seq) {
                labels.add(seq, origin(holder).region.into());
            }
        }
        let bundle = Bundle::build_labelled(header, &(self.requests)(request.events), &labels)
            .withheld_for(&origin(REGIONS[HOME]).region);
        let entry = self.entries.len() as u64 + 1;
        let mut revisions = Vec::new();
        for event in bundle.events() {
            let next = self.revisions.entry(event.stream.to_string()).or_default();
            self.known.push(Known {
                position: self.known.len() as u64,
                entry,
                stream: event.stream.to_string(),
                revision: *next,
                origin: bundle.origin().clone(),
                seq: event.seq,
                stamp: bundle.stamp(),
                payload: event.payload.clone(),
            });
            revisions.push(*next);
            *next += 1;
        }
        self.held.advance(bundle.origin(), bundle.last());
        self.chains.insert(bundle.origin().clone(), (bundle.chain(), bundle.stamp()));
        self.last = self.last.max(bundle.stamp());
        self.bundles.push((entry, bundle.clone()));
        PlacedBundle { bundle, revisions }
    }
}
