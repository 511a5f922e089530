//! Client library for Anabranch, an event store that several regions write at the same time.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use anabranch_client::{Client, Expect, event};
//!
//! let client = Client::builder()
//!     .region("eu", ["http://127.0.0.1:7101", "http://127.0.0.1:7111"])
//!     .fallback_region("us", ["http://127.0.0.1:7201"])
//!     .build()?;
//! let added = client
//!     .append("cart-42", event("ItemAdded").payload(r#"{"sku":"tea"}"#))
//!     .expect(Expect::NoStream)
//!     .await?;
//! println!("revision {:?}", added.revision_of("cart-42"));
//! # Ok(()) }
//! ```
//!
//! The client takes care of:
//!
//! - **Retries that cannot write twice.** Every append carries a producer id, an epoch and a sequence (see
//!   [`Producer`]). The client repeats the same request until it has an answer or reaches the deadline.
//! - **Honest errors.** [`AppendError`] separates *refused* (nothing was written) from *unknown* (it may have
//!   been written). A refusal that follows an unanswered attempt is reported as unknown.
//! - **Failover** to the leader, between nodes, and between regions where you allow it.
//! - **Sessions** ([`Session`]): reads wait until they include everything that this client has written and
//!   seen.
//! - **Exact cursors** ([`Subscription::cursor`]): each event has one, and you can resume there in any
//!   region.
//! - **Aggregates** ([`AggregateRef`], [`Field`], [`Query`]): states that the nodes compute from streams.
//! - **Conflicts** ([`Conflicts`], [`Policy`]): events that regions wrote at the same time, and which of them
//!   counts.
//! - **Homes** ([`Classes`]): categories that only one region writes, so that conditions hold everywhere.
//! - **Dynamic consistency boundaries** ([`EventQuery`], [`Condition`]): rules over several streams, by tags.
//! - **Data residency** ([`ResidencyRule`], [`Placeholder`]): payloads that stay in some regions.
//! - **Back-pressure**: all queues are bounded. If too many appends are in progress, the next `await` waits,
//!   or is refused ([`Append::fail_fast`]).
//!
//! Start with the programs in `examples/`.
#![deny(missing_docs)]

pub mod access;
mod aggregates;
mod append;
mod base;
mod breaker;
mod builder;
mod call;
mod classes;
mod client;
mod conflicts;
mod connect;
mod digits;
mod error;
mod event;
mod failure;
mod feed;
mod give_up;
mod groups;
mod health;
mod lane;
mod learned;
mod login;
mod nodes;
mod plain;
mod producer;
mod progress;
mod projection;
mod query;
mod read;
mod residency;
mod retention;
mod retry;
mod session;
mod setting;
mod state_cache;
mod streams;
mod subscribe;
pub mod testing;
mod timers;
mod tls;
mod transactions;
mod typed;
mod update;
mod watchdog;
mod workers;

pub use aggregates::field::{self, Element, Field};
pub use aggregates::{
    Aggregate, AggregateRef, Aggregates, Change, ChangePage, Changes, Comparison, DefineError,
    Defined, DefinitionReport, DefinitionStatus, ExactAggregate, Operate, Operation, OrderedCounts,
    OrderedField, OrderedValue, Page, Query, Settled,
};
pub use anabranch_core::conflict::{ConflictId, Policy, Run, Standing as ConflictStanding};
pub use anabranch_core::cursor::Cursor;
pub use anabranch_core::event::{Holders, ProducerTag};
pub use anabranch_core::groups::{GroupRefused, Why as GroupRefusal};
pub use anabranch_core::refusal::{
    ConditionFailed, Inactive, Invalid, Refusal, TimerState, Unconfirmed, Withheld, WriteLost,
    WrongRevision,
};
pub use anabranch_core::retention::{RetentionPolicy, Rule, Scope};
pub use anabranch_core::shard::shard_of;
pub use anabranch_core::{Context, Dot, EventId, Origin, ProducerId, ReadOrder as Order, Stamp};
pub use anabranch_proto::convert::Expected as Expect;
/// Wire messages, which some calls return unchanged.
pub use anabranch_proto::v1 as wire;
pub use append::{Append, Appended, Regions, RetryKey};
pub use builder::{BuildError, Builder};
pub use classes::{
    Classes, HandOver, HandedOver, Home, HomeChanged, HomeEnded, HomeError, HomedCategory, Homes,
};
pub use client::Client;
pub use conflicts::{
    Concurrency, ConflictFeed, ConflictNews, ConflictPage, Conflicts, Counted, DeclaredPolicy,
    FoundConflict, PoliciesKnown, PolicySet, SetPolicyError,
};
#[doc(hidden)]
pub use connect::connect_endpoint;
pub use error::{AppendError, Doubt, Malformed, ReadError};
pub use event::{AppendPart, Event, IntoEvents, NewEvent, Place, Source, event};
pub use give_up::{GiveUp, GivenUp};
pub use groups::{Consume, CreateGroup, Delivery, Group, Member, Outcome, Passed, UpdateGroup};
#[doc(hidden)]
pub use health::status_of_leader;
pub use login::{Channel, Login};
pub use producer::Producer;
pub use projection::{
    AggregateModel, AggregateProjection, OnError, Projection, ProjectionError, ProjectionStatus,
    ReadModel,
};
pub use query::{Condition, EventQuery};
pub use read::{Events, Filter, From, Read};
pub use residency::{Placeholder, ResidencyError, ResidencyRule, SetResidency};
pub use retention::Purged;
pub use session::{BadToken, Session};
pub use state_cache::StateCache;
pub use streams::{ListedStream, StreamPage, Streams};
pub use subscribe::{Message, Subscribe, Subscription};
pub use timers::{cancel_timer, cancel_timer_if_waiting, cancel_timers};
#[doc(hidden)]
pub use tls::system_roots;
/// Status codes of refusals.
pub use tonic::Code;
pub use update::{Update, UpdateError};
#[doc(hidden)]
pub use workers::Reporter;
