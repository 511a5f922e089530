//! Faults and their times. They are drawn from a seed before the run.

mod changes;
mod plan;

use std::fmt;
use std::time::Duration;

pub use changes::{Change, Procedure, changes};
pub use plan::{Shape, plan};

/// Kind of fault, as reports count it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)] // See `name` for what they mean.
pub enum Kind {
    Kill,
    Pause,
    PowerOff,
    Wipe,
    FullDisk,
    NodeCut,
    OneWayNodeCut,
    NodeDelay,
    RegionCut,
    OneWayRegionCut,
    RegionDelay,
    ClockJump,
    ClockStep,
    ClockSkew,
    HostileRegion,
    HostileClient,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 16] = [
        Self::Kill,
        Self::Pause,
        Self::PowerOff,
        Self::Wipe,
        Self::FullDisk,
        Self::NodeCut,
        Self::OneWayNodeCut,
        Self::NodeDelay,
        Self::RegionCut,
        Self::OneWayRegionCut,
        Self::RegionDelay,
        Self::ClockJump,
        Self::ClockStep,
        Self::ClockSkew,
        Self::HostileRegion,
        Self::HostileClient,
    ];

    /// Returns the name for reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "nodes killed with SIGKILL",
            Self::Pause => "nodes paused with SIGSTOP",
            Self::PowerOff => "whole regions killed",
            Self::Wipe => "data folders wiped, nodes replaced",
            Self::FullDisk => "disks filled",
            Self::NodeCut => "nodes cut off in their region",
            Self::OneWayNodeCut => "nodes cut off in their region, one way",
            Self::NodeDelay => "delays between nodes of a region",
            Self::RegionCut => "regions cut apart",
            Self::OneWayRegionCut => "regions cut apart, one way",
            Self::RegionDelay => "delays between regions",
            Self::ClockJump => "clocks that jumped by an hour",
            Self::ClockStep => "clocks that jumped by up to 2 s",
            Self::ClockSkew => "clocks of a whole region skewed",
            Self::HostileRegion => "regions that lied to the others",
            Self::HostileClient => "nodes attacked by a client",
        }
    }
}

/// Node of a region that a fault hits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    /// Node that is the leader at the time of the fault.
    Leader,
    /// Node with this number.
    Node(usize),
}

/// Packets of a node that are lost within its region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// All packets to and from the node.
    Both,
    /// Packets to the node. It can send, but receives nothing.
    To,
    /// Packets from the node. It receives, but cannot send.
    From,
}

/// Way in which a disk is filled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Filling {
    /// Bytes that are free at first.
    pub left: u64,
    /// True if these bytes are taken soon after, and also all space that the node frees in the meantime. The
    /// node frees its reserve first.
    pub greedy: bool,
    /// True if the node is killed halfway, so that it must start on the full disk.
    pub restart: bool,
}

/// Action of a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum What {
    /// Kills a node, and starts it again at the end.
    Kill {
        /// Region of the node.
        region: usize,
        /// Node that is killed.
        victim: Victim,
    },
    /// Pauses a node, and resumes it at the end.
    Pause {
        /// Region of the node.
        region: usize,
        /// Node that is paused.
        victim: Victim,
    },
    /// Kills all nodes of a region at once, and starts them again at the end.
    PowerOff {
        /// Region that is killed.
        region: usize,
    },
    /// Restarts all nodes of a region as liars, and restarts them again at the end.
    Hostile {
        /// Region that lies.
        region: usize,
    },
    /// Lets a client attack the ports of a node until the end.
    Attack {
        /// Region of the node.
        region: usize,
        /// Node that is attacked.
        victim: Victim,
    },
    /// Kills a node and deletes its data folder. At the end, it starts again.
    Wipe {
        /// Region of the node.
        region: usize,
        /// Node that is wiped.
        victim: Victim,
        /// True if the node comes back under its old id, and must heal by itself. Otherwise a new id replaces it.
        returns: bool,
    },
    /// Fills a node's disk until the end.
    FullDisk {
        /// Region of the node.
        region: usize,
        /// Node whose disk is filled. If that disk cannot be filled, the next node whose disk can.
        victim: Victim,
        /// Way in which the disk is filled.
        filling: Filling,
    },
    /// Stops the traffic between a node and some others of its region until the end.
    NodeCut {
        /// Region of the node.
        region: usize,
        /// Node that is cut off.
        victim: Victim,
        /// Number of other nodes that it is cut off from. They are the next ones after it.
        others: usize,
        /// Packets that are lost.
        loss: Loss,
    },
    /// Delays packets between the nodes of a region until the end.
    NodeDelay {
        /// Number of the region.
        region: usize,
        /// Additional one-way delay.
        by: Duration,
    },
    /// Cuts the sessions from the first to the second region of each pair until the end.
    Cut {
        /// Pairs of regions. The first region opens the session, the second accepts it.
        links: Vec<(usize, usize)>,
    },
    /// Delays packets between two regions until the end.
    Delay {
        /// Numbers of the two regions.
        between: (usize, usize),
        /// Additional one-way delay.
        by: Duration,
    },
    /// Moves a node's wall clock. The clock is set right at the end.
    Jump {
        /// Region of the node.
        region: usize,
        /// Node whose clock is moved.
        victim: Victim,
        /// Size of the jump, in milliseconds.
        by_ms: i64,
    },
    /// Moves the wall clocks of all nodes of a region. They are set right at the end.
    Skew {
        /// Number of the region.
        region: usize,
        /// Size of the jump, in milliseconds.
        by_ms: i64,
    },
}

/// Time line of faults. Faults of one line happen one after the other. Faults of different lines may happen
/// at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Line {
    /// Nodes of this region.
    Region(usize),
    /// Links between regions.
    Links,
    /// Clocks of all nodes.
    Clocks,
}

/// Smallest jump that counts as [`Kind::ClockJump`].
const HOUR_MS: u64 = 3_600_000;

impl What {
    /// Returns the kind that the fault counts as.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Kill { .. } => Kind::Kill,
            Self::Pause { .. } => Kind::Pause,
            Self::PowerOff { .. } => Kind::PowerOff,
            Self::Hostile { .. } => Kind::HostileRegion,
            Self::Attack { .. } => Kind::HostileClient,
            Self::Wipe { .. } => Kind::Wipe,
            Self::FullDisk { .. } => Kind::FullDisk,
            Self::NodeCut { loss: Loss::Both, .. } => Kind::NodeCut,
            Self::NodeCut { .. } => Kind::OneWayNodeCut,
            Self::NodeDelay { .. } => Kind::NodeDelay,
            Self::Cut { links } if links.len() == 1 => Kind::OneWayRegionCut,
            Self::Cut { .. } => Kind::RegionCut,
            Self::Delay { .. } => Kind::RegionDelay,
            Self::Jump { by_ms, .. } if by_ms.unsigned_abs() >= HOUR_MS => Kind::ClockJump,
            Self::Jump { .. } => Kind::ClockStep,
            Self::Skew { .. } => Kind::ClockSkew,
        }
    }
    /// Returns the time line of the fault.
    pub fn line(&self) -> Line {
        match self {
            Self::Kill { region, .. }
            | Self::Pause { region, .. }
            | Self::PowerOff { region }
            | Self::Hostile { region }
            | Self::Attack { region, .. }
            | Self::Wipe { region, .. }
            | Self::FullDisk { region, .. }
            | Self::NodeCut { region, .. }
            | Self::NodeDelay { region, .. } => Line::Region(*region),
            Self::Cut { .. } | Self::Delay { .. } => Line::Links,
            Self::Jump { .. } | Self::Skew { .. } => Line::Clocks,
        }
    }
}

/// Fault with its beginning and its length.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Earliest time when the fault begins, since the beginning of the plan. It begins later if the previous
    /// fault on its line has not ended yet.
    pub at: Duration,
    /// Length of the fault.
    pub lasts: Duration,
    /// Action of the fault.
    pub what: What,
}

impl Fault {
    /// Returns the time when the fault ends.
    pub fn end(&self) -> Duration {
        self.at + self.lasts
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {:.1?} for {:.1?}: {}", self.at, self.lasts, self.what)
    }
}

impl fmt::Display for Victim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => f.write_str("the leader"),
            Self::Node(node) => write!(f, "node {}", node + 1),
        }
    }
}

impl fmt::Display for Filling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let greedy =
            if self.greedy { ", later also these and all space that becomes free" } else { "" };
        let restart = if self.restart { ", with a restart on the full disk" } else { "" };
        write!(f, "except for {} bytes{greedy}{restart}", self.left)
    }
}

impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill { region, victim } => write!(f, "kill {victim} of region {region}"),
            Self::Pause { region, victim } => write!(f, "pause {victim} of region {region}"),
            Self::PowerOff { region } => write!(f, "kill all nodes of region {region}"),
            Self::Hostile { region } => write!(f, "let region {region} lie to the others"),
            Self::Attack { region, victim } => {
                write!(f, "let a client attack {victim} of region {region}")
            }
            Self::Wipe { region, victim, returns } => {
                let returns = if *returns { ", and start it again without its data" } else { "" };
                write!(f, "wipe {victim} of region {region}{returns}")
            }
            Self::FullDisk { region, victim, filling } => {
                write!(f, "fill the disk of {victim} of region {region} {filling}")
            }
            Self::NodeCut { region, victim, others, loss } => {
                let off = format!("cut {victim} of region {region} off from {others} others");
                match loss {
                    Loss::Both => f.write_str(&off),
                    Loss::To => write!(f, "{off}, only for packets to it"),
                    Loss::From => write!(f, "{off}, only for packets from it"),
                }
            }
            Self::NodeDelay { region, by } => {
                write!(f, "delay packets within region {region} by {by:.0?}")
            }
            Self::Cut { links } => write!(f, "cut the sessions between regions {links:?}"),
            Self::Delay { between: (one, other), by } => {
                write!(f, "delay packets between regions {one} and {other} by {by:.0?}")
            }
            Self::Jump { region, victim, by_ms } => {
                write!(f, "set the clock of {victim} of region {region} wrong by {by_ms} ms")
            }
            Self::Skew { region, by_ms } => {
                write!(f, "set all clocks of region {region} wrong by {by_ms} ms")
            }
        }
    }
}
