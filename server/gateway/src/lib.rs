//! The gateway: the one way into a node, which all protocols share.
//!
//! A protocol reads its callers' messages, asks the gateway and writes answers in its own words. It need
//! not know which node leads, which shard a stream is in, or which region is its home.
//!
//! The calls are grouped by what users do: [`Appends`], [`Reads`], [`Groups`], [`Aggregates`], [`Conflicts`], [`Admin`] and
//! [`Backups`]. A user's call takes a [`Call`] and a message of `anabranch.v1`, because nodes and regions pass calls on in that form.
//! [`Access`] and [`entry`] have the checks that come before any of them. [`Gateway`] itself has what all groups share: the parts
//! of the node, sessions, and the routes to leaders and other regions.
//!
//! A [`Refusal`] means that nothing was written. An append that may have been written is never called
//! refused ([`AppendError`]).

mod access;
mod admin;
mod advertised;
mod aggregates;
pub mod appends;
mod call;
mod conflicts;
mod counted;
pub mod elsewhere;
pub mod entry;
mod foreign;
pub mod forward;
pub mod groups;
mod health;
pub mod kurrentdb;
mod neighbours;
mod page;
pub mod reads;
pub mod refusal;
pub mod regions;
pub mod route;
mod sessions;
mod settings;
mod shards;
pub mod topics;
pub mod wire;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

pub use access::{Access, AccessSettings, Credentials, Pass, Taken, Usage, check_password};
pub use admin::Admin;
pub use admin::backup::Backups;
pub use advertised::{Addresses, Advertised};
pub use aggregates::Aggregates;
use anabranch_base::admission::{Admission, Caller};
use anabranch_base::env::{Clock, Connection, Kept, Listener, Net, Secured, Seeds, connections};
use anabranch_base::traces::Traces;
use anabranch_core::limits::SESSION_WAIT_DEFAULT;
use anabranch_core::opaque::{Opaque, WeakOpaque};
use anabranch_core::refusal::Inactive;
use anabranch_core::{Refusal, Region, ShardId};
use anabranch_gossip::Gossip;
use anabranch_raft::Identity;
use anabranch_shard::Shard;
use anabranch_views::schemas::Schemas;
pub use appends::Appends;
pub use appends::admit::{Append, Appended, SpareAppend, in_some_shards, with_margin};
pub use appends::attempt::Attempt;
pub use appends::carry::AnswerCall;
use appends::carry::Tally;
pub use appends::failure::{AppendError, Doubt, Failed};
pub use appends::two_phases::{Decided, Decision, Prepare};
pub use call::Call;
pub use conflicts::Conflicts;
pub use counted::{Counted, outcome_of};
use futures_util::stream::BoxStream;
pub use groups::dispatch::ClaimError;
pub use groups::savepoints::SavedFor;
pub use groups::{Groups, is_repeat};
pub use neighbours::{Leader, Neighbour};
pub use reads::Reads;
pub use reads::salvage::{Salvaged, salvage};
use route::Leaders;
pub use settings::{Settings, Tls};
pub use shards::{NoShard, Shards, seen_in};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Parts that a gateway is made of.
pub struct Parts {
    /// Names of this node and its region.
    pub identity: Arc<Identity>,
    /// The shards of the region, all of which this node holds.
    pub shards: BTreeMap<ShardId, Shard>,
    /// The node's gossip, once it runs.
    pub gossip: watch::Receiver<Option<Gossip>>,
    /// Connections to the other nodes of the region.
    pub net: Arc<dyn Net>,
    /// Clock by which the age of things is told.
    pub clock: Arc<dyn Clock>,
    /// Source of salts for passwords.
    pub seeds: Arc<dyn Seeds>,
    /// TLS towards callers and towards the region's leader.
    pub tls: Option<Tls>,
    /// Limits and bounds.
    pub settings: Settings,
    /// Source of spans for sampled calls.
    pub traces: Traces,
}

/// The gateway of a node. Clones share everything.
#[derive(Clone)]
pub struct Gateway {
    inner: Opaque<Inner>,
}

struct Inner {
    identity: Arc<Identity>,
    shards: Shards,
    gossip: watch::Receiver<Option<Gossip>>,
    clock: Arc<dyn Clock>,
    tls: Option<Tls>,
    settings: Settings,
    traces: Traces,
    seeds: Arc<dyn Seeds>,
    door: access::Door,
    leaders: Leaders,
    admission: Admission,
    carried: Tally,
    dispatches: BTreeMap<ShardId, parking_lot::Mutex<groups::dispatch::Dispatches>>,
    coordinator: Arc<topics::Coordinator>,
    topics: OnceLock<Weak<topics::Topics>>,
    schemas: Schemas,
    compared: sessions::Compared,
    reports: parking_lot::Mutex<groups::reports::Reports>,
    /// True until the node has written what its restore has left to it.
    is_restoring: watch::Sender<bool>,
    stopping: CancellationToken,
    /// True while this node serves no history: it has left its region, or withholds its log.
    is_out_of_service: watch::Sender<bool>,
}

/// Reasons why this node ends calls that have no end of their own.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Over {
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Stopping,
    /// The node has left its region, or withholds its log.
    #[error(transparent)]
    OutOfService(Refusal),
}

impl Gateway {
    /// Puts a gateway together.
    ///
    /// # Panics
    /// If `shards` is empty.
    pub fn new(parts: Parts) -> Self {
        let Parts { identity, shards, gossip, net, clock, seeds, tls, settings, traces } = parts;
        let inner = Inner {
            leaders: Leaders::new(net, tls.as_ref(), settings.connect_within),
            admission: Admission::new(settings.held_bytes_max),
            seeds,
            door: Default::default(),
            carried: Tally::default(),
            dispatches: shards.keys().map(|shard| (*shard, Default::default())).collect(),
            coordinator: Arc::default(),
            topics: OnceLock::new(),
            schemas: Schemas::default(),
            compared: Default::default(),
            reports: Default::default(),
            is_restoring: watch::Sender::new(false),
            stopping: CancellationToken::new(),
            is_out_of_service: watch::Sender::new(false),
            identity,
            shards: Shards::new(shards),
            gossip,
            clock,
            tls,
            settings,
            traces,
        };
        Self { inner: Opaque::new(inner) }
    }

    /// Returns the calls that append events.
    pub fn appends(&self) -> Appends {
        Appends { gateway: self.clone() }
    }
    /// Returns the calls that read events.
    pub fn reads(&self) -> Reads {
        Reads { gateway: self.clone() }
    }
    /// Returns the calls that work with consumer groups.
    pub fn groups(&self) -> Groups {
        Groups { gateway: self.clone() }
    }
    /// Returns the calls that work with aggregates.
    pub fn aggregates(&self) -> Aggregates {
        Aggregates { gateway: self.clone() }
    }
    /// Returns the calls that list and resolve conflicts.
    pub fn conflicts(&self) -> Conflicts {
        Conflicts { gateway: self.clone() }
    }
    /// Returns the calls that change settings, or ask for the status.
    pub fn admin(&self) -> Admin {
        Admin { gateway: self.clone() }
    }
    /// Returns the calls that find out who calls, and what the caller may do.
    pub fn access(&self) -> Access {
        Access { gateway: self.clone() }
    }
    /// Returns the calls that copy the log.
    pub fn backups(&self) -> Backups {
        Backups { gateway: self.clone() }
    }

    /// Names of this node and its region.
    pub fn identity(&self) -> &Identity {
        &self.inner.identity
    }
    /// The shards of the region.
    pub(crate) fn shards(&self) -> &Shards {
        &self.inner.shards
    }
    /// The shard that holds users, roles and topics, and the originals of the rules.
    pub(crate) fn first_shard(&self) -> &Shard {
        self.shards().first()
    }
    /// Looks at the applied state of that shard.
    pub(crate) fn region<T>(&self, look: impl FnOnce(&Region) -> T) -> T {
        self.first_shard().region(look)
    }
    /// Limits and bounds.
    pub fn settings(&self) -> &Settings {
        &self.inner.settings
    }
    /// Returns the source of spans for sampled calls.
    pub fn traces(&self) -> &Traces {
        &self.inner.traces
    }
    /// TLS towards callers; `None` if they come without.
    pub fn tls(&self) -> Option<&Tls> {
        self.inner.tls.as_ref()
    }
    /// Accounts of what callers make this node hold.
    pub fn admission(&self) -> &Admission {
        &self.inner.admission
    }
    /// Clock by which the age of things is told.
    pub fn clock(&self) -> &dyn Clock {
        &*self.inner.clock
    }
    /// Returns the source of random numbers.
    pub fn seeds(&self) -> &dyn Seeds {
        &*self.inner.seeds
    }
    /// The node's gossip, if it runs.
    pub fn gossip(&self) -> Option<Gossip> {
        self.inner.gossip.borrow().clone()
    }
    /// Appends that were carried to and from other regions.
    pub fn carried(&self) -> &Tally {
        &self.inner.carried
    }

    /// Returns the coordinator of Kafka's groups and transactions.
    pub fn coordinator(&self) -> &Arc<topics::Coordinator> {
        &self.inner.coordinator
    }

    /// Returns the connections of clients to a listener: counted, limited, and secured if the settings say so.
    pub fn connections(
        &self,
        listener: Box<dyn Listener>,
        whose: &'static str,
    ) -> BoxStream<'static, io::Result<Connection>> {
        self.secured_connections(listener, whose, Tls::of_callers)
    }

    /// Does the same with the listener's own way to use TLS.
    pub fn secured_connections(
        &self,
        listener: Box<dyn Listener>,
        whose: &'static str,
        secure: fn(&Tls) -> Secured,
    ) -> BoxStream<'static, io::Result<Connection>> {
        let gateway = self.clone();
        let admit = move |from: SocketAddr| {
            let account = gateway.admission().account(Caller::Address(from.ip()));
            account
                .connection()
                .map(|held| Box::new((held, gateway.access().connected(from))) as Kept)
        };
        let secured = self.tls().map_or(Secured::No, secure);
        secured.apply(connections(listener, whose, self.settings().connections_max, admit))
    }

    /// Returns how long to wait for what a caller has seen, if the caller asks for so much.
    pub fn session_wait(&self, asked: Option<Duration>) -> Duration {
        asked.unwrap_or(SESSION_WAIT_DEFAULT).min(self.settings().session_wait_max)
    }

    /// Refuses calls while this node has left its region, or withholds its log.
    ///
    /// # Errors
    /// [`Refusal::NotMember`], or the reason why a member withholds its history.
    pub fn check_member(&self) -> Result<(), Refusal> {
        // A node serves from the moment at which it says that it is ready.
        if *self.inner.is_out_of_service.borrow() {
            self.update_service();
        }
        if *self.inner.is_out_of_service.borrow() { Err(self.why_out_of_service()) } else { Ok(()) }
    }
    /// Refuses a caller who wants the present state, if this region is sealed. It shows lost events, and gets no new ones.
    ///
    /// # Errors
    /// [`Refusal::Inactive`].
    pub fn check_not_sealed(&self) -> Result<(), Refusal> {
        let why = Inactive::Sealed;
        let is_sealed = |shard: &Shard| shard.region(|one| one.inactive()) == Some(why);
        if self.shards().iter().any(is_sealed) {
            return Err(Refusal::Inactive { region: self.identity().region().clone(), why });
        }
        Ok(())
    }
    /// Waits until calls that have no end of their own must end, and returns why.
    pub async fn over(self) -> Over {
        let mut is_out = self.inner.is_out_of_service.subscribe();
        tokio::select! {
            biased;
            () = self.inner.stopping.cancelled() => Over::Stopping,
            _ = is_out.wait_for(|is_out| *is_out) => Over::OutOfService(self.why_out_of_service()),
        }
    }
    /// Returns whether the gateway takes no more from other regions.
    fn is_stopping(&self) -> bool {
        self.inner.stopping.is_cancelled()
    }
    /// Ends calls that have no end of their own, and takes no more from other regions.
    pub fn stop(&self) {
        self.inner.stopping.cancel();
    }
    /// Notes whether this node is out of service.
    pub fn update_service(&self) {
        let is_out = |shard: &Shard| shard.raft().has_left() || shard.why_withheld().is_some();
        let now = self.shards().iter().any(is_out);
        self.inner.is_out_of_service.send_if_modified(|known| std::mem::replace(known, now) != now);
    }

    /// Returns a handle that does not keep the gateway.
    pub fn downgrade(&self) -> WeakGateway {
        WeakGateway(Opaque::downgrade(&self.inner))
    }

    fn why_out_of_service(&self) -> Refusal {
        if self.shards().iter().any(|shard| shard.raft().has_left()) {
            return Refusal::NotMember { node: self.identity().node().0 };
        }
        let why = self.shards().iter().find_map(Shard::why_withheld);
        Refusal::no_leader(
            why.unwrap_or("this node was behind its region a moment ago; call again"),
        )
    }
}

/// A handle of a gateway that does not keep it.
#[derive(Clone)]
pub struct WeakGateway(WeakOpaque<Inner>);

impl WeakGateway {
    /// Returns the gateway, as long as it is there.
    pub fn upgrade(&self) -> Option<Gateway> {
        self.0.upgrade().map(|inner| Gateway { inner })
    }
}
