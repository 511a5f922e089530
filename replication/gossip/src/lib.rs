//! Gossip between regions: carries bundles of events and digests from region to region.
//!
//! A shard leader *pulls*. It opens a QUIC session to a node of every other region. It says which
//! origins it wants, and for each the first number that it is missing. The other side sends bundles in
//! the order of their origin, as it applies them. Resuming, flow control and exactly-once delivery all
//! rest on one thing: the number that was asked for.
//!
//! Reading order:
//!
//! 1. [`traits`]: interfaces between gossip and the node
//! 2. [`frame`], [`block`] and [`pack`]: the bytes on the wire
//! 3. [`session`]: both ends of a session, as machines without I/O
//! 4. [`plan`]: the choice of the region through which each origin is pulled
//! 5. [`question`]: questions that regions ask each other beside history
//! 6. [`driver`]: quinn, tasks, reconnecting
//! 7. [`tls`] and [`dev_ca`]: certificates
//! 8. [`shaped`]: a UDP socket with delays and cuts, for demonstrations and tests

pub mod block;
pub mod config;
pub mod dev_ca;
pub mod driver;
pub mod frame;
pub mod pack;
pub mod plan;
pub mod question;
#[cfg(test)]
mod recorded;
mod resolver;
pub mod session;
pub mod shaped;
pub mod tls;
pub mod traits;

pub use config::{Compression, GossipConfig, PeerRegion, ReadOn, Tuning};
pub use dev_ca::{DevCa, IssuedCert};
pub use driver::ask::AskError;
pub use driver::links::{LinkState, LinkStatus};
pub use driver::{Environment, Gossip, StartError};
pub use question::Refusal;
pub use resolver::SystemResolver;
pub use shaped::{Cut, LinkRules, ShapedUdp};
pub use tls::{
    Callers, Certified, LiveTls, TlsError, TlsIdentity, certified_region, region_server_name,
};
pub use traits::{
    Answer, BoxFuture, ClockAnswer, ClockTrust, NotReady, OfferError, Resolve, Served, Sink,
    Source, SourceError, WallClock,
};
