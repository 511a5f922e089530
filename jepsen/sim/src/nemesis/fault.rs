//! Faults that can happen.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::cluster::{NodeAt, region_name};
use crate::world::Conditions;

/// Kind of fault. Swarms are drawn from these kinds, and the coverage counts them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)] // See `name` for what they mean.
pub enum Kind {
    Kill,
    PowerLoss,
    RegionPowerLoss,
    TotalPowerLoss,
    Drain,
    FailedSync,
    FullDisk,
    SlowDisk,
    LostCheckpoints,
    RottenBit,
    Pause,
    NodeCut,
    OneWayNodeCut,
    RegionCut,
    OneWayRegionCut,
    LongCut,
    PacketLoss,
    Duplication,
    Reordering,
    Delay,
    ClockJump,
    ClockDrift,
    ClockSkew,
    Membership,
    EmptyNode,
    Overload,
    LostRegion,
    RebuiltRegion,
    RestoredRegion,
    LeaderPause,
    LeaderCut,
    LostDisk,
    ParkedRegion,
    JoinedRegion,
    SealedRegion,
    StandbyRegion,
    LeftRegion,
    RenewedRegion,
    HostileRegion,
}

impl Kind {
    /// Kinds that the faults of a seed are drawn from. The runs of all seeds, including those of the corpus,
    /// depend on this list and its order. So new kinds are added to scenes instead.
    pub const SWARM: [Self; 29] = [
        Self::Kill,
        Self::PowerLoss,
        Self::RegionPowerLoss,
        Self::TotalPowerLoss,
        Self::Drain,
        Self::FailedSync,
        Self::FullDisk,
        Self::SlowDisk,
        Self::LostCheckpoints,
        Self::RottenBit,
        Self::Pause,
        Self::NodeCut,
        Self::OneWayNodeCut,
        Self::RegionCut,
        Self::OneWayRegionCut,
        Self::LongCut,
        Self::PacketLoss,
        Self::Duplication,
        Self::Reordering,
        Self::Delay,
        Self::ClockJump,
        Self::ClockDrift,
        Self::ClockSkew,
        Self::Membership,
        Self::EmptyNode,
        Self::Overload,
        Self::LostRegion,
        Self::RebuiltRegion,
        Self::RestoredRegion,
    ];

    /// Kinds that only scenes use.
    const SCENES: [Self; 10] = [
        Self::LeaderPause,
        Self::LeaderCut,
        Self::LostDisk,
        Self::ParkedRegion,
        Self::JoinedRegion,
        Self::SealedRegion,
        Self::StandbyRegion,
        Self::LeftRegion,
        Self::RenewedRegion,
        Self::HostileRegion,
    ];

    /// Returns all kinds.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::SWARM.into_iter().chain(Self::SCENES)
    }

    /// Returns the name as an argument, for example `power-loss`.
    pub fn slug(self) -> String {
        let mut slug = String::new();
        for letter in format!("{self:?}").chars() {
            if letter.is_uppercase() && !slug.is_empty() {
                slug.push('-');
            }
            slug.push(letter.to_ascii_lowercase());
        }
        slug
    }
    /// Returns the name for people.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "process killed",
            Self::PowerLoss => "power loss of a node, torn writes",
            Self::RegionPowerLoss => "power loss of a region",
            Self::TotalPowerLoss => "restart of everything at once",
            Self::Drain => "orderly restart",
            Self::FailedSync => "failed fsync",
            Self::FullDisk => "full disk",
            Self::SlowDisk => "slow disk",
            Self::LostCheckpoints => "checkpoints lost",
            Self::RottenBit => "flipped bit in a cold segment",
            Self::Pause => "node paused",
            Self::NodeCut => "node cut off",
            Self::OneWayNodeCut => "node cut off, one way",
            Self::RegionCut => "regions cut apart",
            Self::OneWayRegionCut => "regions cut apart, one way",
            Self::LongCut => "region cut off for long",
            Self::PacketLoss => "packet loss between regions",
            Self::Duplication => "packets duplicated between regions",
            Self::Reordering => "packets reordered between regions",
            Self::Delay => "delay",
            Self::ClockJump => "clock jump",
            Self::ClockDrift => "clock drift",
            Self::ClockSkew => "clocks of a region skewed",
            Self::Membership => "membership changed under load",
            Self::EmptyNode => "node with an empty disk joins",
            Self::Overload => "overload",
            Self::LostRegion => "region lost for good",
            Self::RebuiltRegion => "region rebuilt under its name",
            Self::RestoredRegion => "region restored from an old copy",
            Self::LeaderPause => "leader paused",
            Self::LeaderCut => "leader cut off",
            Self::LostDisk => "disk lost, node back under its old id",
            Self::ParkedRegion => "region parked by the others",
            Self::JoinedRegion => "region joins",
            Self::SealedRegion => "region sealed by the others",
            Self::StandbyRegion => "region put on standby",
            Self::LeftRegion => "region leaves",
            Self::RenewedRegion => "region renewed under its name",
            Self::HostileRegion => "region lies to the others",
        }
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(slug: &str) -> Result<Self, String> {
        let known = || Self::all().map(Self::slug).collect::<Vec<_>>().join(", ");
        let found = Self::all().find(|kind| kind.slug() == slug);
        found.ok_or_else(|| format!("'{slug}' is not a kind of fault; choose one of {}", known()))
    }
}

/// Action of a fault.
#[derive(Debug, Clone, PartialEq)]
pub enum What {
    /// Kills processes. With `power`, data that was not synced is lost or torn. The processes start again at
    /// the end of the fault.
    Down {
        /// Kind that the fault counts as.
        kind: Kind,
        /// Nodes that are killed.
        nodes: Vec<NodeAt>,
        /// True if the power fails too.
        power: bool,
    },
    /// Stops the node in an orderly way, and starts it again at the end.
    Drain(NodeAt),
    /// Makes the next sync of the node's disk fail, and all later ones.
    FailedSync(NodeAt),
    /// Limits the free space on the node's disk to this many bytes.
    FullDisk(NodeAt, u64),
    /// Makes each sync of the node's disk take up to twice this time.
    SlowDisk(NodeAt, Duration),
    /// Kills the node and deletes its checkpoints.
    LostCheckpoints(NodeAt),
    /// Flips a bit of a sealed segment for good. The node repairs it, or is replaced.
    RottenBit(NodeAt, u64),
    /// Stops all traffic into and out of the node.
    Pause(NodeAt),
    /// Stops all traffic from the first to the second node of each pair.
    Cut {
        /// Kind that the fault counts as.
        kind: Kind,
        /// Pairs of nodes, each with a direction.
        pairs: Vec<(NodeAt, NodeAt)>,
    },
    /// Makes the network between two regions lose, duplicate, reorder or delay packets.
    Weather {
        /// Kind that the fault counts as.
        kind: Kind,
        /// Numbers of the two regions.
        regions: (usize, usize),
        /// Conditions for the packets.
        conditions: Conditions,
    },
    /// Sets a longer delay between two regions, or within one.
    Delay(usize, usize, Duration),
    /// Moves the wall clocks of nodes by some milliseconds. They are set right at the end.
    Jump {
        /// Kind that the fault counts as.
        kind: Kind,
        /// Nodes whose clocks jump.
        nodes: Vec<NodeAt>,
        /// Size of the jump in milliseconds.
        by_ms: i64,
    },
    /// Makes a wall clock run faster by this many millionths.
    Drift(NodeAt, i64),
    /// Removes a node from its Raft group. The node comes back at the end.
    Membership(NodeAt),
    /// Replaces a node by the region's spare node, which has an empty disk.
    EmptyNode(NodeAt),
    /// Makes clients send ten times as many operations.
    Overload,
    /// Makes the region forge events and digests of others, and claim what it does not hold.
    HostileRegion(usize),
    /// Destroys all nodes of the region for good.
    LostRegion(usize),
    /// Deletes the disks of all nodes of the region. The nodes then start again with empty disks, or the first one from
    /// the backup.
    RebuiltRegion(usize),
    /// Resets the disks of all nodes of the region to an earlier state.
    RestoredRegion(usize),
    /// Pauses the node that is the region's leader at that moment, or cuts it off from the other nodes.
    Leader {
        /// Kind that the fault counts as. It also tells which of the two is done.
        kind: Kind,
        /// Number of the region.
        region: usize,
    },
    /// Deletes a node's disk. The node comes back under its old id, and heals. In one case of three, the region's
    /// spare node replaces it meanwhile.
    LostDisk(NodeAt),
    /// Makes an operator in one region ask for a change of another one, until it is made. At the end, a parked
    /// region returns unless it is lost, and one on standby is promoted.
    Operator {
        /// Kind of the change.
        kind: Kind,
        /// Number of the region that is changed.
        region: usize,
        /// Number of the region where the operator asks.
        by: usize,
    },
}

impl What {
    /// Returns the kind that the action counts as.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Down { kind, .. }
            | Self::Cut { kind, .. }
            | Self::Weather { kind, .. }
            | Self::Leader { kind, .. }
            | Self::Jump { kind, .. } => *kind,
            Self::Drain(_) => Kind::Drain,
            Self::FailedSync(_) => Kind::FailedSync,
            Self::FullDisk(..) => Kind::FullDisk,
            Self::SlowDisk(..) => Kind::SlowDisk,
            Self::LostCheckpoints(_) => Kind::LostCheckpoints,
            Self::RottenBit(..) => Kind::RottenBit,
            Self::Pause(_) => Kind::Pause,
            Self::Delay(..) => Kind::Delay,
            Self::Drift(..) => Kind::ClockDrift,
            Self::Membership(_) => Kind::Membership,
            Self::EmptyNode(_) => Kind::EmptyNode,
            Self::Overload => Kind::Overload,
            Self::HostileRegion(_) => Kind::HostileRegion,
            Self::LostRegion(_) => Kind::LostRegion,
            Self::RebuiltRegion(_) => Kind::RebuiltRegion,
            Self::RestoredRegion(_) => Kind::RestoredRegion,
            Self::LostDisk(_) => Kind::LostDisk,
            Self::Operator { kind, .. } => *kind,
        }
    }

    /// Returns the region that the others continue without after this fault, if there is one.
    pub fn gives_up(&self) -> Option<usize> {
        match self {
            Self::LostRegion(region)
            | Self::RebuiltRegion(region)
            | Self::Operator { kind: Kind::SealedRegion | Kind::LeftRegion, region, .. }
            | Self::RestoredRegion(region) => Some(*region),
            _ => None,
        }
    }

    /// Returns the nodes that the timeline marks. Returns none for faults of links or clients.
    pub fn nodes(&self) -> Vec<NodeAt> {
        match self {
            Self::Down { nodes, .. } | Self::Jump { nodes, .. } => nodes.clone(),
            Self::Drain(at)
            | Self::FailedSync(at)
            | Self::FullDisk(at, _)
            | Self::SlowDisk(at, _)
            | Self::LostCheckpoints(at)
            | Self::RottenBit(at, _)
            | Self::Pause(at)
            | Self::Drift(at, _)
            | Self::Membership(at)
            | Self::LostDisk(at)
            | Self::EmptyNode(at) => vec![*at],
            Self::Cut { .. }
            | Self::Weather { .. }
            | Self::Delay(..)
            | Self::Overload
            | Self::HostileRegion(_)
            | Self::LostRegion(_)
            | Self::RebuiltRegion(_)
            | Self::RestoredRegion(_)
            | Self::Operator { .. }
            | Self::Leader { .. } => Vec::new(),
        }
    }
}

/// Fault with its beginning and end.
#[derive(Debug, Clone, PartialEq)]
pub struct Fault {
    /// Time when the fault begins, since the run began.
    pub at: Duration,
    /// Time when the fault ends.
    pub until: Duration,
    /// Action of the fault.
    pub what: What,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} for {:.1} s", self.what, (self.until - self.at).as_secs_f64())
    }
}

fn list(nodes: &[NodeAt]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind().name();
        match self {
            Self::Down { nodes, .. } => write!(f, "{kind}: {}", list(nodes)),
            Self::Drain(at)
            | Self::FailedSync(at)
            | Self::LostCheckpoints(at)
            | Self::RottenBit(at, _)
            | Self::Pause(at)
            | Self::Membership(at)
            | Self::LostDisk(at)
            | Self::EmptyNode(at) => write!(f, "{kind}: {at}"),
            Self::FullDisk(at, room) => write!(f, "{kind}: {at}, {room} bytes left"),
            Self::SlowDisk(at, pace) => write!(f, "{kind}: {at}, {pace:?} for each sync"),
            Self::Cut { pairs, .. } => {
                let pairs: Vec<String> =
                    pairs.iter().map(|(from, to)| format!("{from}>{to}")).collect();
                write!(f, "{kind}: {}", pairs.join(" "))
            }
            Self::Weather { regions: (one, other), conditions, .. } => {
                let one = region_name(*one);
                let other = region_name(*other);
                let Conditions { loss, duplicate, reorder, jitter } = conditions;
                write!(
                    f,
                    "{kind}: {one} and {other}, loss {loss:.2}, duplicates {duplicate:.2}, "
                )?;
                write!(f, "reordering {reorder:.2}, jitter {jitter:?}")
            }
            Self::Delay(one, other, way) => {
                write!(f, "{kind}: {} and {}, {way:?}", region_name(*one), region_name(*other))
            }
            Self::Jump { nodes, by_ms, .. } => write!(f, "{kind}: {}, {by_ms} ms", list(nodes)),
            Self::Drift(at, ppm) => write!(f, "{kind}: {at}, {ppm} millionths"),
            Self::Overload => write!(f, "{kind}"),
            Self::LostRegion(region)
            | Self::RebuiltRegion(region)
            | Self::RestoredRegion(region)
            | Self::HostileRegion(region)
            | Self::Leader { region, .. } => {
                write!(f, "{kind}: {}", region_name(*region))
            }
            Self::Operator { region, by, .. } => {
                write!(f, "{kind}: {}, asked in {}", region_name(*region), region_name(*by))
            }
        }
    }
}
