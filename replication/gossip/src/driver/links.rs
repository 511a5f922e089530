//! State of the links. The tasks of a shard share it, and status pages show it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anabranch_core::{Context, Digest, Format, NodeId, Origin, RegionName, Seq};
use tokio::sync::Notify;

use super::now;
use crate::config::GossipConfig;
use crate::frame::{Hello, Report};
use crate::plan::{Assignment, Plan};

/// Way on which a region's own events reach this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkState {
    /// This node does not lead the shard, so it pulls nothing.
    Idle,
    /// The events come from the region itself.
    Direct,
    /// The events come through a neighbour.
    Relayed {
        /// Neighbour that relays them.
        via: RegionName,
    },
    /// The region is out of reach, and nothing new of it has arrived since, not even through a
    /// neighbour.
    Down {
        /// Error of the last attempt. Empty before the first attempt has failed.
        last_error: String,
    },
}

/// State of the link to one peer region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkStatus {
    /// Name of the region.
    pub region: RegionName,
    /// Way on which the region's own events reach this node.
    pub state: LinkState,
    /// True while there is a session with the region.
    pub connected: bool,
    /// Time since the region was last heard, directly or through a neighbour. If it was never heard,
    /// time since pulling began.
    pub silent: Duration,
    /// Node of the region that the session is with.
    pub node: Option<NodeId>,
    /// Address of that node.
    pub address: Option<SocketAddr>,
    /// Log that the region ran in its last session.
    pub life: Option<Origin>,
    /// Format of that log.
    pub format: Format,
    /// Events that the region last said it holds.
    pub holds: Context,
    /// Newest digest of the region, heard directly or from a neighbour.
    pub digest: Option<Digest>,
    /// Round trip to the node.
    pub rtt: Option<Duration>,
    /// Estimated difference of the wall clocks in milliseconds. Positive if the region's clock is ahead
    /// of this node's clock.
    pub clock_offset_ms: Option<i64>,
    /// Bytes of UDP payload received from the region on sessions that this node opened.
    pub bytes_in: u64,
    /// Bundles received from the region and taken by the importer.
    pub bundles_in: u64,
    /// Blocks received from the region.
    pub blocks_in: u64,
    /// Number of sessions opened so far.
    pub sessions: u64,
}

#[derive(Debug, Default)]
struct Info {
    connected: bool,
    changed_at: Option<Instant>,
    /// Time at which the region last said something new, or said anything on its own session.
    heard_at: Option<Instant>,
    last_error: String,
    node: Option<NodeId>,
    address: Option<SocketAddr>,
    life: Option<Origin>,
    format: Format,
    digest: Option<Digest>,
    rtt: Option<Duration>,
    clock_offset_ms: Option<i64>,
    bytes_before: u64,
    bytes_session: u64,
    bundles_in: u64,
    blocks_in: u64,
    sessions: u64,
}

#[derive(Debug)]
struct State {
    pulling: bool,
    plan: Plan,
    assignment: Assignment,
    infos: BTreeMap<RegionName, Info>,
}

/// Measurements of a session.
pub(super) struct Measured {
    pub(super) rtt: Duration,
    pub(super) bytes: u64,
    pub(super) local_unix_ms: u64,
}

/// Shared state of the links of one shard. The lock is held briefly, never across an await.
#[derive(Debug)]
pub(super) struct Board {
    state: Mutex<State>,
    relay_after: Duration,
    hold: Duration,
    /// Signal that something happened that may change the assignment.
    pub(super) stirred: Notify,
}

impl Board {
    pub(super) fn new(config: &GossipConfig) -> Self {
        let peers: Vec<_> = config.peers.iter().map(|peer| peer.region.clone()).collect();
        let relay_after = config.tuning.relay_after;
        let hold = config.tuning.hold;
        let state = State {
            pulling: false,
            plan: Plan::new(now(), peers.clone(), relay_after, hold),
            assignment: Assignment::new(),
            infos: peers.iter().map(|peer| (peer.clone(), Info::default())).collect(),
        };
        Self { state: Mutex::new(state), relay_after, hold, stirred: Notify::new() }
    }

    /// Marks all links as down, because pulling starts or stops. Keeps the counters and the last
    /// digests.
    pub(super) fn reset(&self, pulling: bool) {
        let mut state = self.lock();
        state.pulling = pulling;
        state.plan = Plan::new(now(), state.infos.keys().cloned(), self.relay_after, self.hold);
        state.assignment.clear();
        for info in state.infos.values_mut() {
            info.end(String::new());
        }
    }

    /// Begins the link to a region. It is down until a session is open.
    pub(super) fn add(&self, region: &RegionName) {
        let mut state = self.lock();
        state.plan.add(now(), region.clone());
        state.infos.entry(region.clone()).or_default().end(String::new());
    }

    pub(super) fn assign(
        &self,
        own: Option<Origin>,
        next: impl Fn(&Origin) -> Seq,
        may_take: impl Fn(&Origin, &RegionName) -> bool,
    ) -> Assignment {
        let mut state = self.lock();
        state.plan.own(own);
        state.assignment = state.plan.assign(now(), next, may_take);
        state.assignment.clone()
    }

    pub(super) fn up(&self, region: &RegionName, hello: &Hello, address: SocketAddr) {
        self.with(region, |plan, info| {
            plan.up(now(), region, hello.origin.clone());
            // The region may have begun anew, with lower stamps.
            info.digest.take_if(|known| hello.origin.as_ref() != Some(&known.origin));
            info.life.clone_from(&hello.origin);
            info.format = Format::BASE;
            info.connected = true;
            info.changed_at = Some(now());
            info.heard_at = Some(now());
            info.node = Some(hello.node);
            info.address = Some(address);
            info.sessions += 1;
        });
        self.stirred.notify_one();
    }

    pub(super) fn format(&self, region: &RegionName, format: Format) {
        self.with(region, |_, info| info.format = format);
    }

    pub(super) fn down(&self, region: &RegionName, error: String) {
        self.with(region, |plan, info| {
            plan.down(now(), region);
            info.end(error);
        });
        self.stirred.notify_one();
    }

    pub(super) fn report(&self, via: &RegionName, report: &Report, measured: &Measured) {
        let mut state = self.lock();
        for digest in &report.digests {
            state.plan.digest(now(), via, digest);
            if let Some(info) = state.infos.get_mut(&digest.origin.region) {
                info.hear(digest);
            }
        }
        if let Some(info) = state.infos.get_mut(via) {
            info.measure(report.clock_unix_ms, measured);
        }
        drop(state);
        self.stirred.notify_one();
    }

    pub(super) fn arrived(&self, via: &RegionName, origin: &Origin, bundles: u64) {
        self.with(via, |plan, info| {
            plan.arrived(now(), origin);
            info.bundles_in += bundles;
        });
    }

    pub(super) fn held(&self, origin: &Origin) {
        self.lock().plan.held(now(), origin);
        self.stirred.notify_one();
    }

    pub(super) fn block_arrived(&self, via: &RegionName) {
        self.with(via, |_, info| info.blocks_in += 1);
    }

    pub(super) fn statuses(&self) -> Vec<LinkStatus> {
        let state = self.lock();
        state.infos.iter().map(|(region, info)| state.status(region, info)).collect()
    }

    fn with(&self, region: &RegionName, change: impl FnOnce(&mut Plan, &mut Info)) {
        let state = &mut *self.lock();
        if let Some(info) = state.infos.get_mut(region) {
            change(&mut state.plan, info);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic under this lock is a bug and ends the process")
    }
}

impl State {
    fn status(&self, region: &RegionName, info: &Info) -> LinkStatus {
        let holds = self.plan.holds(region).map(|(holds, _)| holds.clone()).unwrap_or_default();
        LinkStatus {
            region: region.clone(),
            state: self.link_state(region, info),
            connected: info.connected,
            silent: now() - info.heard_at.or(info.changed_at).unwrap_or_else(now),
            node: info.node,
            address: info.address,
            life: info.life.clone(),
            format: info.format,
            holds,
            digest: info.digest.clone(),
            rtt: info.rtt,
            clock_offset_ms: info.clock_offset_ms,
            bytes_in: info.bytes_before + info.bytes_session,
            bundles_in: info.bundles_in,
            blocks_in: info.blocks_in,
            sessions: info.sessions,
        }
    }

    fn link_state(&self, region: &RegionName, info: &Info) -> LinkState {
        if !self.pulling {
            return LinkState::Idle;
        }
        let is_life = |origin: &Origin| !info.connected || info.life.as_ref() == Some(origin);
        let own = self
            .assignment
            .iter()
            .filter(|(origin, _)| origin.region == *region && is_life(origin));
        let relay = own.map(|(_, via)| via).find(|via| *via != region);
        // A neighbour can also be chosen for a region that no one hears any more, because it holds older
        // events.
        match relay {
            Some(via) if info.connected || info.is_heard_of() => {
                LinkState::Relayed { via: via.clone() }
            }
            None if info.connected => LinkState::Direct,
            _ => LinkState::Down { last_error: info.last_error.clone() },
        }
    }
}

impl Info {
    fn end(&mut self, error: String) {
        if self.connected || self.changed_at.is_none() {
            self.changed_at = Some(now());
        }
        self.connected = false;
        self.last_error = error;
        self.bytes_before += std::mem::take(&mut self.bytes_session);
        (self.node, self.rtt, self.clock_offset_ms) = (None, None, None);
    }

    /// Returns true if something new of the region has arrived since it went out of reach.
    fn is_heard_of(&self) -> bool {
        self.heard_at > self.changed_at
    }

    fn hear(&mut self, digest: &Digest) {
        // Neighbours may still relay the last digest of an earlier log.
        if self.connected && self.life.as_ref() != Some(&digest.origin) {
            return;
        }
        if self.digest.as_ref().is_none_or(|known| known.stamp < digest.stamp) {
            self.heard_at = Some(now());
        }
        if self.digest.as_ref().is_none_or(|known| known.stamp <= digest.stamp) {
            self.digest = Some(digest.clone());
        }
    }

    /// Notes what a session measured. Smooths the clock offset, because a round trip rarely takes the
    /// same time in both directions.
    fn measure(&mut self, remote_unix_ms: u64, measured: &Measured) {
        self.heard_at = Some(now());
        self.rtt = Some(measured.rtt);
        self.bytes_session = measured.bytes;
        let one_way = (measured.rtt / 2).as_millis() as i64;
        let raw = remote_unix_ms as i64 + one_way - measured.local_unix_ms as i64;
        self.clock_offset_ms = Some(match self.clock_offset_ms {
            Some(before) => before + (raw - before) / 4,
            None => raw,
        });
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::{ShardId, Stamp};

    use super::*;
    use crate::config::{PeerRegion, Tuning};
    use crate::frame::WIRE_VERSION;
    use crate::session::testing::origin;

    fn name(region: &str) -> RegionName {
        RegionName::new(region).unwrap()
    }

    /// Returns the board of `us` with open sessions to asia and eu.
    fn board() -> Board {
        let peer = |region| PeerRegion { region: name(region), addresses: Vec::new() };
        let config = GossipConfig {
            cluster: "test".into(),
            region: name("us"),
            node: NodeId(1),
            peers: ["asia", "eu"].map(peer).into(),
            seed: [0; 32],
            reset_key: [0; 32],
            tuning: Tuning { relay_after: Duration::ZERO, ..Tuning::DEFAULT },
        };
        let board = Board::new(&config);
        board.reset(true);
        for region in ["asia", "eu"] {
            let hello = Hello {
                version: WIRE_VERSION,
                cluster: "test".into(),
                region: name(region),
                node: NodeId(1),
                shard: ShardId(0),
                origin: Some(origin(region)),
            };
            board.up(&name(region), &hello, SocketAddr::from(([127, 0, 0, 1], 9)));
        }
        board
    }

    #[test]
    fn a_region_that_no_one_hears_is_down_though_a_neighbour_holds_its_events() {
        let board = board();
        // Both hold the five events of eu.
        let word = |of: &str, stamp| {
            let frontier = [(origin("eu"), Seq(5))].into_iter().collect();
            Digest { origin: origin(of), stamp: Stamp(stamp), frontier, proof: None }
        };
        let say = |via: &str, digests: Vec<Digest>| {
            let measured = Measured { rtt: Duration::ZERO, bytes: 0, local_unix_ms: 0 };
            board.report(
                &name(via),
                &Report { clock_unix_ms: 0, digests, heads: vec![] },
                &measured,
            );
        };
        let eu = || {
            board.assign(Some(origin("us")), |_| Seq(6), |_, _| true);
            board.statuses().into_iter().find(|link| link.region == name("eu")).unwrap().state
        };
        say("eu", vec![word("eu", 1)]);
        say("asia", vec![word("asia", 1), word("eu", 1)]);
        assert_eq!(eu(), LinkState::Direct);
        board.down(&name("eu"), "timed out".into());
        say("asia", vec![word("asia", 2), word("eu", 1)]);
        assert_eq!(eu(), LinkState::Down { last_error: "timed out".into() });
        say("asia", vec![word("asia", 2), word("eu", 2)]);
        assert_eq!(eu(), LinkState::Relayed { via: name("asia") }, "asia hears it");
    }
}
