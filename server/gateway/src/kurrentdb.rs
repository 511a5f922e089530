//! Streams, with the rules of KurrentDB (docs/migrate/kurrentdb.md, ADR 0031). Three ideas carry them:
//!
//! - An append is answered once this node holds it, also if another region wrote it. These clients have no session
//!   token, and expect to read what they wrote ([`mod@write`]).
//! - A position names the log that it counts in. Another region finds the same place in its own log ([`position`]).
//! - Settings and deletions are records of retention, in one append with the event that clients see ([`settings`]).

mod error;
pub mod link;
mod marker;
mod position;
mod reads;
pub mod settings;
mod subscriptions;
mod write;

use std::sync::Arc;

use anabranch_core::Context;
use anabranch_core::planted::{self, Bug};
use anabranch_shard::ShardState;
pub use anabranch_views::read::{Filter as Coarse, names};
pub use error::{exception, plain, refused};
pub use marker::DELETES;
pub use position::{GlobalMarks, Log, Mark, Place, Side};
pub use reads::Overdue;
pub use subscriptions::{Version, updates_of};
use tokio::time::Instant;
use tonic::Status;
pub use write::{Fault, State, Violation, Written};

use crate::{Call, Gateway};

/// The streams of a node, as KurrentDB's clients use them. Clones share everything.
#[derive(Clone)]
pub struct Streams {
    gateway: Gateway,
    outlines: Arc<link::Outlines>,
}

impl Streams {
    /// Returns the streams, unless the region has several shards. `$all` is one log.
    pub fn of(gateway: &Gateway) -> Option<Self> {
        (gateway.shards().count() == 1)
            .then(|| Self { gateway: gateway.clone(), outlines: Arc::default() })
    }

    fn state(&self) -> &Arc<ShardState> {
        self.gateway.first_shard().state()
    }

    /// Returns the time at which a call that begins now must be answered.
    fn deadline(&self, call: &Call) -> Instant {
        Instant::now()
            + crate::with_margin(call.within.unwrap_or(self.gateway.settings().append_within))
    }

    /// Waits until this node holds what a caller has written.
    async fn await_written(&self, written: &Context, deadline: Instant) -> Result<(), Status> {
        if planted::is(Bug::KurrentDbAnswersEarly) {
            return Ok(());
        }
        self.state().await_context(written, deadline).await.map_err(|_| {
            Status::deadline_exceeded(
                "it was written, but has not reached this node yet; repeat the call",
            )
        })
    }
}
