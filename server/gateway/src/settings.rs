//! Settings of the gateway, and of the interface that is served over it.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_base::env::{Dialled, Secured};
use anabranch_core::{Limits, limits};
use anabranch_gossip::{Callers, LiveTls};
use anabranch_views::read::Tuning;

/// Limits on requests, and on the memory and work that callers can cause on this node.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Access control; `None` lets every caller do everything.
    pub access: Option<super::AccessSettings>,
    /// Addresses that clients are told.
    pub advertised: super::Advertised,
    /// This node and the first members, with their addresses in the configuration.
    pub nodes: BTreeMap<u64, anabranch_raft::Node>,
    /// Limits on one append.
    pub limits: Limits,
    /// Number of bytes that all callers together may make this node hold. One caller may take a quarter.
    pub held_bytes_max: usize,
    /// Time for an append whose caller sets no deadline.
    pub append_within: Duration,
    /// Time for a change of the members whose caller sets no deadline.
    pub membership_within: Duration,
    /// True to let every caller of the interface change the members. Otherwise that takes a certificate of
    /// the region, at the Raft port.
    pub membership_on_api: bool,
    /// True if KurrentDB's clients get positions below 2^53, also in an installation that release 0.2 or 0.1 has founded.
    pub kurrentdb_short_positions: bool,
    /// Longest time for connecting to the leader.
    pub connect_within: Duration,
    /// Largest number of open connections.
    pub connections_max: usize,
    /// Largest number of open calls on one connection.
    pub streams_per_connection: u32,
    /// Longest time that a caller may ask to wait for its session.
    pub session_wait_max: Duration,
    /// Sizes of the frames that readers get.
    pub reading: Tuning,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            access: None,
            advertised: super::Advertised::default(),
            nodes: BTreeMap::new(),
            limits: Limits::DEFAULT,
            held_bytes_max: 256 * 1024 * 1024,
            append_within: Duration::from_secs(10),
            membership_within: Duration::from_secs(60),
            membership_on_api: false,
            kurrentdb_short_positions: false,
            connect_within: Duration::from_secs(2),
            connections_max: 4096,
            streams_per_connection: 1024,
            session_wait_max: limits::SESSION_WAIT_MAX,
            reading: Tuning::DEFAULT,
        }
    }
}

/// TLS of the public interface.
#[derive(Debug, Clone)]
pub struct Tls {
    /// Certificates of this node.
    pub certificates: LiveTls,
    /// Callers that are accepted.
    pub callers: Callers,
    /// False if every caller is accepted, with or without TLS.
    pub is_required: bool,
}

impl Tls {
    pub(crate) fn of_callers(&self) -> Secured {
        let ours = self.certificates.clone();
        if self.is_required { Secured::Always(ours, self.callers) } else { Secured::Offered(ours) }
    }

    pub(crate) fn to_leaders(&self) -> Dialled {
        let ours = self.certificates.clone();
        if self.is_required { Dialled::Tls(ours) } else { Dialled::TlsOrPlain(ours) }
    }
}
