//! Everything that was found after the run: the history, and the contents of every region.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_client::wire::FingerprintResponse;
use anabranch_client::{Context, Dot, Event, EventId, Order, Origin, Place, Stamp};
use anabranch_core::ShardId;
use anabranch_core::event::category;
use anabranch_core::rights;
use anabranch_core::timer::target_of;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::content::{self, Mark};
use crate::op::History;
use crate::said::Said;
use crate::shape;
use crate::text;

/// Event as a region shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// Identity of the event.
    #[serde(with = "text")]
    pub dot: Dot,
    /// Id that the client gave to the event, or the id in its metadata; see [`shape::name`].
    #[serde(with = "text")]
    pub id: EventId,
    /// Stream of the event.
    pub stream: String,
    /// Type of the event.
    #[serde(default, rename = "type")]
    pub kind: String,
    /// Revision of the event in its stream, in the region that was read.
    pub revision: u64,
    /// Stamp of the event.
    #[serde(with = "text")]
    pub stamp: Stamp,
    /// Position of the event in the order that was read.
    pub place: u64,
    /// Facts about the event's append, or `None` if they are unreadable.
    #[serde(with = "text::option")]
    pub mark: Option<Mark>,
    /// True if the type and the payload are the ones that belong to this id and mark.
    pub intact: bool,
    /// True if the store has marked the event as one that changes rights by the rules of format 4. A new
    /// cluster takes a moment to reach that format.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_marked: bool,
    /// Message to the store itself, if the event is one that the store reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub says: Option<Said>,
}

impl From<Event> for Seen {
    fn from(event: Event) -> Self {
        let mark = event.metadata.get(content::MARK).and_then(|text| Mark::parse(text));
        let id = shape::name(event.id(), &event.metadata);
        let says = Said::of(id, &event);
        let is_marked =
            event.kind == rights::EVENT_TYPE && event.metadata.contains_key(rights::MARK);
        let intact = mark.is_some_and(|mark| {
            let content =
                event.kind == shape::kind(id) && event.payload == content::payload(id, mark.size);
            let mut metadata = shape::metadata(id, &mark);
            if is_marked {
                metadata.insert(rights::MARK.to_owned(), String::new());
            }
            (content || says.is_some()) && event.metadata == metadata
        });
        let place = match event.place {
            Place::Regional(place) | Place::Global(place) => place,
        };
        let placeholder = event.withheld();
        let Event { dot, stream, kind, revision, stamp, .. } = event;
        // Filters see the original type.
        let kind = placeholder.map_or(kind, |placeholder| placeholder.kind);
        Self { dot, id, stream, kind, revision, stamp, place, mark, intact, is_marked, says }
    }
}

/// All events of a region, in both orders.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegionRead {
    /// Origin that the region writes under in the first shard, if it is known.
    pub own: Option<Origin>,
    /// Events in regional order, one shard after the other. That order promises nothing between shards.
    pub regional: Vec<Seen>,
    /// Events in global order.
    pub global: Vec<Seen>,
}

impl RegionRead {
    /// Returns both orders, with their names.
    pub fn orders(&self) -> [(&'static str, &[Seen]); 2] {
        [("regional", &self.regional), ("global", &self.global)]
    }
    /// Returns the regional order of one shard.
    pub fn shard(&self, shard: ShardId) -> &[Seen] {
        let from = self.regional.partition_point(|seen| seen.dot.origin.shard < shard);
        let to = self.regional.partition_point(|seen| seen.dot.origin.shard <= shard);
        &self.regional[from..to]
    }
}

/// Contents of a node, as hashes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Print {
    /// Events that the node holds.
    #[serde(with = "text")]
    pub frontier: Context,
    /// Number of streams.
    pub streams: u64,
    /// Number of events.
    pub events: u64,
    /// Sum of the event hashes of each bucket. Every stream belongs to one bucket.
    #[serde(with = "text::list")]
    pub buckets: Vec<Bytes>,
    /// Chain hash of each origin at its last event.
    #[serde(with = "text::chains")]
    pub chains: BTreeMap<Origin, (u64, Bytes)>,
    /// Position up to which the global order is final.
    pub global_position: u64,
    /// Hash of the global order up to that position.
    #[serde(with = "text")]
    pub global_chain: Bytes,
}

impl TryFrom<FingerprintResponse> for Print {
    type Error = anyhow::Error;

    fn try_from(wire: FingerprintResponse) -> anyhow::Result<Self> {
        let mut chains = BTreeMap::new();
        for chain in wire.chains {
            let origin =
                chain.origin.ok_or_else(|| anyhow::anyhow!("a chain without an origin"))?;
            chains.insert(origin.try_into()?, (chain.seq, chain.chain));
        }
        let frontier = wire.frontier.ok_or_else(|| anyhow::anyhow!("no frontier"))?;
        Ok(Self {
            frontier: frontier.try_into()?,
            streams: wire.streams,
            events: wire.events,
            buckets: wire.buckets,
            chains,
            global_position: wire.global_position,
            global_chain: wire.global_chain,
        })
    }
}

/// Events that one subscriber received. The subscriber ran for the whole run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscribed {
    /// Name of the subscriber.
    pub name: String,
    /// Order that it reads in.
    #[serde(with = "text")]
    pub order: Order,
    /// Category that the subscriber follows, or `None` if it follows everything.
    pub category: Option<String>,
    /// True if the subscriber ran until it should have received everything. One that ended early may lack the
    /// newest events.
    pub complete: bool,
    /// Position and identity of each event, in the order of delivery. Regional positions differ between
    /// regions.
    #[serde(with = "text::deliveries")]
    pub events: Vec<(u64, Dot)>,
    /// Stamp of each of these events. It tells a lost event from a new one with its number.
    #[serde(default, with = "text::list")]
    pub stamps: Vec<Stamp>,
    /// Events that the subscriber received after it last saved its cursor and before it was killed. It
    /// received them again afterwards.
    #[serde(with = "text::deliveries")]
    pub forgotten: Vec<(u64, Dot)>,
    /// Events that a region must hold to continue at its last cursor.
    #[serde(default, with = "text")]
    pub needs: Context,
    /// First event of its last cursor that a region has called lost.
    #[serde(default, with = "text::option")]
    pub told_lost: Option<Dot>,
    /// Number of times that the subscriber took its cursor to another region.
    pub moves: u32,
    /// Errors that a subscription should never see.
    pub problems: Vec<String>,
}

impl Subscribed {
    /// Returns true if the subscriber should receive the events of this stream.
    pub fn wants(&self, stream: &str) -> bool {
        let Some(category) = &self.category else { return true };
        stream == category
            || stream.strip_prefix(category.as_str()).is_some_and(|rest| rest.starts_with('-'))
    }
}

/// Node that exited without being told to, or panicked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Death {
    /// Name of the node.
    pub node: String,
    /// Exit code or panic message of the node.
    pub why: String,
    /// Fault that was meant to stop the node, for example a failed fsync.
    pub excuse: Option<String>,
}

/// Recovery of the regions after the last fault was healed. All times count from that moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// Longest time that recovery may take.
    #[serde(with = "text")]
    pub within: Duration,
    /// Time of the first acknowledged append in each region that should recover, or `None` if there was none.
    #[serde(with = "text::durations")]
    pub served: BTreeMap<String, Option<Duration>>,
    /// Time when all nodes agreed, or `None` if they never did.
    #[serde(with = "text::option")]
    pub agreed: Option<Duration>,
    /// Differences that remained between the nodes.
    pub not_converged: Vec<String>,
}

/// Actions against the regions that change what the system promises. By default there are none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expectations {
    /// Regions that were lost for good. Events that only these regions held are gone. The other regions
    /// continue, and their global order waits.
    pub lost: BTreeSet<String>,
    /// Regions that lost every disk and started again under the same name.
    pub rebuilt: BTreeSet<String>,
    /// Regions that the others parked or sealed. Those that were not lost have returned, and the events that they
    /// wrote meanwhile have a late place in the global order.
    #[serde(default)]
    pub parked: BTreeSet<String>,
    /// Regions that left in good order. They count as lost, but all that they acknowledged must survive.
    #[serde(default)]
    pub left: BTreeSet<String>,
    /// True if the regions remember so few requests that they forget producers completely, including the
    /// newest epoch of a producer.
    pub forgets_producers: bool,
    /// Regions whose clocks were right for the whole run, if that is known.
    pub right_clocks: Option<RightClocks>,
}

/// Regions whose nodes had the right wall clock time from beginning to end.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RightClocks {
    /// Start of the run, in Unix milliseconds.
    pub began_unix_ms: u64,
    /// Names of the regions. The checks use them only if they are a majority of all regions.
    pub regions: BTreeSet<String>,
}

impl Expectations {
    /// Returns the regions that hold the global order back: those that are lost, but not parked.
    pub fn hold_back(&self) -> BTreeSet<String> {
        self.lost.difference(&self.parked).cloned().collect()
    }
    /// Returns the regions that forgot what they held.
    pub fn forgetful(&self) -> BTreeSet<&str> {
        self.lost.iter().chain(&self.rebuilt).map(String::as_str).collect()
    }
}

/// Status of the global order on one node, from a single answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blame {
    /// Number of events that the node holds.
    pub events: u64,
    /// Number of events that are final on the node.
    pub ordered: u64,
    /// Regions that the global order waits for, according to the node.
    pub blocked_by: BTreeSet<String>,
}

impl Blame {
    /// Returns true if the node blames the right regions while the regions `hold_back` hold the order back.
    ///
    /// A node whose events are not all final must name at least one region, and only such regions. A node
    /// whose events are all final must name none.
    pub fn is_just(&self, hold_back: &BTreeSet<String>) -> bool {
        if self.ordered >= self.events {
            self.blocked_by.is_empty()
        } else {
            !self.blocked_by.is_empty() && self.blocked_by.is_subset(hold_back)
        }
    }
}

/// Part of a region's events that was read separately.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// Region that was asked.
    pub region: String,
    /// Part that was asked for.
    pub part: Part,
    /// Order that was read in.
    #[serde(with = "text")]
    pub order: Order,
    /// True if the read went from the end to the start.
    pub backwards: bool,
    /// Types that were asked for. Empty for all types.
    #[serde(default)]
    pub types: Vec<String>,
    /// Position at which the read began, and its limit. `None` for the whole part.
    #[serde(default)]
    pub page: Option<(u64, usize)>,
    /// Events in the answer.
    #[serde(with = "text::list")]
    pub shown: Vec<Dot>,
    /// Positions of these events, if they were recorded.
    #[serde(default)]
    pub places: Vec<u64>,
}

/// Part of a region's events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// Events of all streams.
    All,
    /// Events of this stream.
    Stream(String),
    /// Events of all streams in this category.
    Category(String),
    /// Events of all streams whose names begin with this text.
    Prefix(String),
}

impl Part {
    /// Returns true if this part includes the events of `stream`.
    pub fn holds(&self, stream: &str, dot: &Dot, order: Order) -> bool {
        match self {
            Self::All => true,
            // Each shard has the store's own streams. In regional order, a read of one shows that of the first shard.
            // A timer is only in the shard of its event.
            Self::Stream(name) if target_of(name).starts_with('$') && order == Order::Regional => {
                stream == name && dot.origin.shard == ShardId(0)
            }
            Self::Stream(name) => stream == name,
            Self::Category(name) => category(stream) == name,
            Self::Prefix(start) => stream.starts_with(start.as_str()),
        }
    }
}

/// Aggregates of one category, as a node serves them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    /// Name of the node.
    pub node: String,
    /// Region of the node.
    pub region: String,
    /// Category of the aggregates.
    pub category: String,
    /// All aggregates of the category, or `None` if the node knows no definition.
    pub aggregates: Option<Vec<ServedAggregate>>,
}

/// Aggregate, as a node serves it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedAggregate {
    /// Stream of the aggregate.
    pub stream: String,
    /// Version of the definition.
    pub version: u32,
    /// Fields, as JSON with sorted keys.
    pub value: String,
}

/// Conflicts that a node lists in one order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// Name of the node.
    pub node: String,
    /// Region of the node.
    pub region: String,
    /// Order of the list.
    #[serde(with = "text")]
    pub order: Order,
    /// All conflicts within streams.
    pub conflicts: Vec<ListedConflict>,
    /// All breaches: the first event of a conditional append, against a concurrent event that matches.
    #[serde(default)]
    pub breaches: Vec<ListedConflict>,
}

/// Conflict, as a node lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedConflict {
    /// Id of the conflict.
    pub id: String,
    /// Position of the first event.
    pub position: u64,
    /// Stream of the conflict.
    pub stream: String,
    /// Events that came second.
    pub events: ListedRun,
    /// Events that came first.
    pub against: Vec<ListedRun>,
}

/// All events that one origin wrote to one stream, between two numbers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedRun {
    /// First event.
    #[serde(with = "text")]
    pub first: Dot,
    /// Number of the last event.
    pub last: u64,
    /// Number of events.
    pub events: u64,
}

/// Everything that the checks read.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Evidence {
    /// Requests and answers of the clients.
    pub history: History,
    /// Contents of each region at the end. Regions that were lost for good are absent.
    pub regions: BTreeMap<String, RegionRead>,
    /// Parts of the regions that were read separately.
    pub selections: Vec<Selection>,
    /// Aggregates that the nodes serve at the end.
    pub served: Vec<Served>,
    /// Conflicts that the nodes list at the end.
    pub listed: Vec<Listed>,
    /// Contents of the regions that were lost later, if anyone read them before.
    pub before_loss: BTreeMap<String, RegionRead>,
    /// Hashes of the contents of each node at the end.
    pub prints: BTreeMap<String, Print>,
    /// Status of the global order on each node at the end, with the regions that it waits for.
    pub blames: BTreeMap<String, Blame>,
    /// Events that the subscribers received.
    pub subscribed: Vec<Subscribed>,
    /// Nodes that exited without being told to, or panicked.
    pub deaths: Vec<Death>,
    /// Recovery of the regions.
    pub recovery: Option<Recovery>,
    /// Actions that change what the system promises.
    pub expectations: Expectations,
}
