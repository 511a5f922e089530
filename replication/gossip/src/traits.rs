//! Interfaces between gossip and the node.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::signing::SignedHead;
use anabranch_core::{Bundle, Digest, Format, Origin, RegionName, Seq, ShardId};
use bytes::Bytes;
use tokio::sync::watch;

use crate::config::PeerRegion;

/// Boxed future. Traits whose methods return it can be used as trait objects.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Function that returns the wall time in Unix milliseconds.
pub type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Reason why events could not be read from the local log.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The range is damaged and not repaired yet, or the disk failed.
    #[error("read events of {origin} from {from}")]
    Read {
        /// Origin of the events.
        origin: Origin,
        /// First number asked for.
        from: Seq,
        /// Error of the log.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The node is shutting down.
    #[error("the log is closed")]
    Closed,
}

/// Trust of a node in its own wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockTrust {
    /// Other nodes or the node's own log have confirmed the clock, and it has kept pace since.
    Proven,
    /// Nothing confirms the clock, and nothing contradicts it.
    Unproven,
    /// Other nodes contradict the clock, or it has jumped and no one has checked it since.
    Doubted,
}

/// Events and digests that this region has for others. Every node serves them from its applied state,
/// leader or follower.
pub trait Source: Send + Sync + 'static {
    /// Returns the origin of this log.
    ///
    /// Returns `None` until the log has its first command, and again once the region has removed this
    /// node. Sessions that others have opened end then.
    fn origin(&self) -> Option<Origin>;

    /// Returns the format of this log. Only logs that have reached it get bundles.
    fn format(&self) -> Format {
        Format::BASE
    }

    /// Returns the newest known digest of every origin, for relaying. The region's own digest comes
    /// first.
    fn digests(&self) -> Vec<Digest>;

    /// Returns the signed ends of the other regions' histories. They reach at least as far as the digests that were
    /// returned before.
    fn heads(&self) -> Vec<SignedHead> {
        Vec::new()
    }

    /// Reads bundles of `origin`, oldest first. Gossip withholds the resident payloads that the asker may not hold.
    ///
    /// Shape: without gaps. The first bundle holds `from`. Up to `max_bytes` of encoded bundles, but at
    /// least one bundle if there is any. Empty if there is none yet. May block on the disk.
    /// # Errors
    /// [`SourceError`]. Gossip then closes the session that the read was for; the other region opens a
    /// new one later.
    fn read_origin(
        &self,
        origin: &Origin,
        from: Seq,
        max_bytes: usize,
    ) -> Result<Vec<Bundle>, SourceError>;

    /// Returns the first event of `origin` that the region `asker` must not be given yet, if there is one.
    /// The events before it are served.
    fn withheld(&self, asker: &RegionName, origin: &Origin) -> Option<Seq> {
        let _ = (asker, origin);
        None
    }

    /// Returns the regions that were invited after the installation was born. They are peers too. Addresses
    /// in the configuration come before these.
    fn invited(&self) -> Vec<PeerRegion> {
        Vec::new()
    }

    /// Returns true if a region is gone for good. It is not pulled from, and pulls nothing once it knows.
    fn is_sealed(&self, region: &RegionName) -> bool {
        let _ = region;
        false
    }

    /// Returns how far this node trusts its own wall clock, which shows `unix_ms` now. A node does not
    /// tell others a time that it doubts.
    fn clock_trust(&self, unix_ms: u64) -> ClockTrust;

    /// Returns the time that this node has counted apart from its wall clock, for [`Sink::hear_counted_time`].
    fn counted_time(&self) -> Option<Bytes> {
        None
    }

    /// Returns a receiver that changes whenever the node has applied something.
    fn changed(&self) -> watch::Receiver<u64>;
}

/// Refusal to answer: the node is starting or stopping. It has begun nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not ready to answer")]
pub struct NotReady;

/// Answers to the questions of other regions. They ask any node, leader or follower.
pub trait Answer: Send + Sync + 'static {
    /// Answers a `question` of region `from`, which is the region that the asking node's certificate
    /// names.
    ///
    /// The answer must come `within` this time; no one waits for a later one. Neither question nor
    /// answer may be longer than [`Tuning::question_bytes`].
    ///
    /// Gossip drops the future when the time has passed or the session ends. The asking region then does
    /// not know whether anything was done.
    /// # Errors
    /// [`NotReady`], only if nothing was begun.
    ///
    /// [`Tuning::question_bytes`]: crate::Tuning::question_bytes
    fn answer<'a>(
        &'a self,
        from: &'a RegionName,
        shard: ShardId,
        question: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<Bytes, NotReady>>;
}

/// Services of a node for other regions, for one shard.
#[derive(Clone)]
pub struct Served {
    /// Events of the shard.
    pub source: Arc<dyn Source>,
    /// Answers to questions. Without it, questions are refused as [`NotReady`].
    pub answer: Option<Arc<dyn Answer>>,
}

/// Reason why the importer did not take bundles.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OfferError {
    /// This node no longer leads the shard. Pulling stops until the node says otherwise.
    #[error("this node is not the leader of the shard")]
    NotLeader,
    /// The importer cannot apply these events now, or ever: a fork, a clock too far ahead, or an
    /// incarnation that is not a member. Gossip stops pulling this origin for a while and then asks for
    /// it again. Other origins are not affected.
    #[error("{origin} is held back: {reason}")]
    Held {
        /// Origin of the events.
        origin: Origin,
        /// Explanation for people.
        reason: String,
    },
}

/// Time of a node of another region, from its own answer.
///
/// Shape: when the answer arrived, that clock showed between `unix_ms` and `unix_ms` plus `round_trip`,
/// if it runs as fast as ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockAnswer {
    /// Wall clock of the node when it answered, in Unix milliseconds.
    pub unix_ms: u64,
    /// Time from the question to the answer.
    pub round_trip: Duration,
    /// True if anything besides the clock itself confirms it.
    pub proven: bool,
}

/// Destination of pulled events: the importer of the shard leader.
pub trait Sink: Send + Sync + 'static {
    /// Returns the number of the first event of `origin` that the importer has neither applied nor
    /// queued. The number falls if the importer drops queued events.
    fn next_wanted(&self, origin: &Origin) -> Seq;

    /// Returns true if events of `origin` may be pulled through the region `via` now.
    fn may_take(&self, origin: &Origin, via: &RegionName) -> bool {
        let _ = (origin, via);
        true
    }

    /// Takes bundles of one origin. They start at [`next_wanted`](Self::next_wanted) and have no gaps,
    /// and their chain hashes are checked.
    ///
    /// Waits while the queue is full. This back-pressure reaches the remote region through QUIC flow
    /// control.
    ///
    /// If the future is dropped half-way, the bundles may or may not be queued. Gossip calls
    /// `next_wanted` before it offers anything of that origin again.
    /// # Errors
    /// [`OfferError`]: the importer took none of the bundles, or only the first ones. `next_wanted`
    /// tells which.
    fn offer(
        &self,
        via: &RegionName,
        bundles: Vec<Bundle>,
    ) -> BoxFuture<'_, Result<(), OfferError>>;

    /// Takes a digest, also one of this log that comes back. Never waits. The newest digest of a region wins.
    ///
    /// Returns false if the digest is not believed, or says nothing new. Gossip then does not act on it.
    fn offer_digest(&self, via: &RegionName, digest: Digest) -> bool;

    /// Takes the end of a history that the region `via` holds. Never waits.
    fn offer_head(&self, via: &RegionName, head: &SignedHead) {
        let _ = (via, head);
    }

    /// Takes the time that a node of region `via` answered. Never waits.
    fn hear_clock(&self, via: &RegionName, answer: ClockAnswer);

    /// Takes the [`Source::counted_time`] of a node of region `via`. Never waits.
    fn hear_counted_time(&self, via: &RegionName, told: &Bytes, round_trip: Duration) {
        let _ = (via, told, round_trip);
    }
}

/// Resolver of `host:port` addresses. A trait, because a simulation has names of its own.
pub trait Resolve: Send + Sync + 'static {
    /// Returns the addresses of `host:port`, in the order in which to try them.
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>>;
}
