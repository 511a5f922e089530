//! One region: its log and applied state, its leader, and a plain record of what it delivered.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::aggregate::State;
use anabranch_core::class::Change;
use anabranch_core::import::Importer;
use anabranch_core::order::{Merge, OrderHash};
use anabranch_core::region::{Listing, REMEMBERED_BYTES, Receipt, Region};
use anabranch_core::sequencer::{Sequencer, Submission, Ticket, Ticketed};
use anabranch_core::{Bundle, Chain, Command, Context, Dot, Origin, RegionName, Stamp};
use bytes::Bytes;

use crate::heads::{Heads, assert_listed_alike};

pub const DRIFT_MAX: Duration = Duration::from_millis(500);

pub struct Site {
    pub origin: Origin,
    pub region: Region,
    pub log: Vec<Bytes>,
    /// Position at the last restart.
    restarted: u64,
    heads: Heads,
    /// Heads that are being stored.
    storing: Option<Listing>,
    /// Bytes that it may use to remember requests.
    remembered: usize,
    /// Difference between its wall clock and the true time.
    pub skew_ms: i64,
    /// Latest time that its wall clock has shown.
    pub latest_wall_ms: u64,
    pub leader: Leader,
    /// Commands that a lost leader had on their way, and that never got into the log.
    pub stale: Vec<Bytes>,
    pub record: Record,
    pub merge: Merge<()>,
    pub hash: OrderHash,
}

/// Contents of a log, kept in the plainest way, to check the laws against.
#[derive(Default)]
pub struct Record {
    pub bundles: BTreeMap<Origin, Vec<Bundle>>,
    pub held: Context,
    pub stream_events: BTreeMap<String, u64>,
    /// Events of each stream, in the order of this region.
    pub streams: BTreeMap<String, Vec<Dot>>,
    /// Payload of the event at each position.
    pub payloads: Vec<Bytes>,
    /// Requests in the log by producer (id, epoch, sequence), with the payload of their first
    /// event.
    pub requests: BTreeMap<([u8; 16], u32, u64), Bytes>,
    pub epochs: BTreeMap<[u8; 16], u32>,
    pub ids: BTreeMap<[u8; 16], Bytes>,
    pub watermark: Stamp,
    /// Events that views may have forgotten, because every writer knows them.
    pub forgotten: Context,
    /// Events that a majority of the members has truly held, counting the members of that time.
    pub safe: Context,
    /// Newest home that is held, and newest end of a home.
    pub homes: Epochs,
    /// Aggregates with a bounded counter, by stream.
    pub stocks: BTreeMap<String, State>,
    pub marks: Vec<(u64, Chain)>,
}

/// Epochs of the homes of the one category that gets homes.
#[derive(Default, Clone, Copy)]
pub struct Epochs {
    declared: u32,
    ended: u32,
}

impl Epochs {
    pub fn take(&mut self, stream: &str, kind: &str, payload: &[u8]) {
        match Change::read(stream, kind, payload) {
            Ok(Change::Declared { epoch, .. }) => self.declared = self.declared.max(epoch),
            Ok(Change::Ended { epoch, .. }) => self.ended = self.ended.max(epoch),
            Ok(Change::Released { .. }) | Err(_) => {}
        }
    }
    pub fn is_homed(self) -> bool {
        self.declared > self.ended
    }
}

/// State of a leader, for one term of leadership.
pub struct Leader {
    pub sequencer: Sequencer,
    pub importer: Importer,
    pub on_their_way: VecDeque<OnItsWay>,
    /// Commands that are applied, but the sequencer was not told yet.
    pub untold: VecDeque<Ticket>,
}

pub struct OnItsWay {
    pub ticket: Ticket,
    pub bytes: Bytes,
    pub promised: Vec<Promised>,
}

/// Submission that is answered with `receipt` once its command is accepted.
pub struct Promised {
    pub submission: Submission,
    pub receipt: Arc<Receipt>,
    /// False for a retry that joined an earlier attempt. Its expectations held earlier.
    pub fresh: bool,
}

impl Leader {
    fn of(region: &Region) -> Self {
        Self {
            sequencer: Sequencer::new(region, DRIFT_MAX).expect("the log has its genesis"),
            importer: Importer::new(DRIFT_MAX),
            on_their_way: VecDeque::new(),
            untold: VecDeque::new(),
        }
    }

    pub fn propose(&mut self, ticketed: Ticketed, promised: Vec<Promised>) {
        let Ticketed { ticket, command, encoded } = ticketed;
        assert_eq!(encoded, command.encode());
        self.on_their_way.push_back(OnItsWay { ticket, bytes: encoded, promised });
    }

    pub fn tell_all(&mut self) {
        while let Some(ticket) = self.untold.pop_front() {
            self.sequencer.applied(ticket);
        }
    }
}

impl Site {
    pub fn new(origin: Origin, members: Vec<RegionName>) -> Self {
        let genesis =
            Command::Genesis { origin: origin.clone(), members, shards: 1, secret: None }.encode();
        let region = replay(std::slice::from_ref(&genesis), REMEMBERED_BYTES);
        Self {
            leader: Leader::of(&region),
            origin,
            region,
            log: vec![genesis],
            heads: Heads::default(),
            storing: None,
            restarted: 0,
            remembered: REMEMBERED_BYTES,
            skew_ms: 0,
            latest_wall_ms: 0,
            stale: Vec::new(),
            record: Record::default(),
            merge: Merge::after(Context::new()),
            hash: OrderHash::default(),
        }
    }

    pub fn remember_at_most(&mut self, bytes: usize) {
        self.remembered = bytes;
        self.region.remember_at_most(bytes);
    }

    /// Keeps tables of two heads, and stores them some commands late. One region keeps all in memory.
    pub fn store_heads(&mut self) {
        if self.origin.region.as_str() != "us" && self.log.len().is_multiple_of(3) {
            self.region.limit_head_table(100);
            if let Some(earlier) = self.storing.replace(self.region.listing()) {
                self.heads.store(&earlier, &mut self.region);
            }
        }
    }

    pub fn wall_ms(&mut self, true_ms: u64) -> u64 {
        let wall = true_ms.checked_add_signed(self.skew_ms).expect("a time after 1970");
        self.latest_wall_ms = self.latest_wall_ms.max(wall);
        wall
    }

    /// Starts a new leader. Commands that the old one had on their way are lost.
    pub fn change_leader(&mut self) {
        self.stale = self.leader.on_their_way.drain(..).map(|way| way.bytes).collect();
        self.leader = Leader::of(&self.region);
    }

    /// Restarts from a checkpoint, and checks that the log from its beginning gives the same state.
    pub fn restart(&mut self) {
        let bytes = self.region.encode_checkpoint();
        let mut restored =
            Region::decode_checkpoint(bytes.clone()).expect("a checkpoint of our own");
        restored.remember_at_most(self.remembered);
        self.storing = None;
        self.heads.store(&self.region.listing(), &mut restored);
        assert!(restored == self.region, "a checkpoint gives the state back");
        assert_eq!(restored.encode_checkpoint(), bytes, "equal states, equal bytes");
        let replayed = replay(&self.log, self.remembered);
        assert!(replayed == self.region, "the state is a function of the log");
        assert_listed_alike(&replayed, &self.region, self.restarted);
        self.restarted = restored.position();
        self.region = restored;
    }
}

fn replay(log: &[Bytes], remembered: usize) -> Region {
    let mut region = Region::new();
    region.remember_at_most(remembered);
    for bytes in log {
        region.apply(&Command::decode(bytes.clone()).expect("a command of our own"));
    }
    region
}
