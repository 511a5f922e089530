//! Reads one aggregate, with the session token that belongs to it.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::Account;
use anabranch_core::aggregate::Definition;
use anabranch_core::declared::Declare;
use anabranch_core::event::category;
use anabranch_core::json::Json;
use anabranch_core::{Context, SessionToken};
use anabranch_proto::v1;
use anabranch_shard::Shard;
use anabranch_views::aggregates::{AggregateError, Parts, Shown};
use anabranch_views::read::{Target, revisions};
use tokio::time::Instant;
use tonic::Status;

use super::refused;
use crate::elsewhere::Via;
use crate::reads::reading::covering;

/// Number of times that an aggregate is read again because new events of its stream have arrived.
const TOKEN_TRIES: u32 = 8;

/// A read of one aggregate, once or repeatedly.
pub(super) struct Reading {
    pub(super) account: Arc<Account>,
    pub(super) shard: Shard,
    pub(super) stream: String,
    pub(super) parts: Arc<Parts>,
    /// All that the caller has seen, and the part of it that is in the shard.
    pub(super) seen: Context,
    pub(super) session: Context,
    pub(super) within: Duration,
    pub(super) is_final: bool,
    pub(super) via: Via,
}

impl Reading {
    /// Reads like [`get`](Self::get), once the caller has taken enough of the earlier answers.
    pub(super) async fn get_with_room(&self) -> Result<v1::Aggregate, Status> {
        self.account.room().await?;
        self.get().await
    }

    pub(super) async fn get(&self) -> Result<v1::Aggregate, Status> {
        let deadline = Instant::now() + self.within;
        if self.is_final { self.get_final(deadline).await } else { self.get_now(deadline).await }
    }

    async fn get_now(&self, deadline: Instant) -> Result<v1::Aggregate, Status> {
        let aggregates = self.shard.aggregates();
        let mut tries = TOKEN_TRIES;
        loop {
            let shown = aggregates
                .get_parts(&self.stream, Arc::clone(&self.parts), &self.session, deadline)
                .await;
            let mut wire = self.shown(shown)?;
            // A token with more of the stream than is shown would let its holder take back what it has
            // not seen.
            let definitions = Target::Stream(Definition::stream_of(category(&self.stream)));
            let targets = vec![Target::Stream(self.stream.clone()), definitions];
            let mut seen = covering(&self.shard, targets).await;
            let events = self.shard.region(|region| revisions(region, &self.stream));
            tries -= 1;
            if events == wire.events || tries == 0 {
                seen.merge(&self.seen);
                wire.session_token = SessionToken { context: seen }.encode();
                return Ok(wire);
            }
        }
    }

    async fn get_final(&self, deadline: Instant) -> Result<v1::Aggregate, Status> {
        let cut = self.shard.state().order().cut;
        let aggregates = self.shard.aggregates();
        let shown = aggregates
            .get_at(&self.stream, Arc::clone(&self.parts), &cut, deadline, &self.account)
            .await;
        let mut wire = self.shown(shown)?;
        wire.cut = Some((&cut).into());
        wire.session_token = SessionToken { context: cut }.encode();
        Ok(wire)
    }

    fn shown(&self, found: Result<Shown, AggregateError>) -> Result<v1::Aggregate, Status> {
        let shown = found.map_err(refused)?;
        self.via.check(&shown)?;
        Ok(wire(shown))
    }
}

pub(super) fn wire(shown: Shown) -> v1::Aggregate {
    v1::Aggregate {
        stream: shown.stream,
        version: shown.version,
        value: Json::Object(shown.value).to_string().into(),
        events: shown.events,
        bad_events: shown.bad,
        absent: !shown.exists,
        ordered: shown.ordered.map(|ordered| v1::OrderedCounts {
            settled_events: ordered.settled_events,
            settled_bad_events: ordered.settled_bad,
            tentative_events: ordered.tentative_events,
            tentative_bad_events: ordered.tentative_bad,
        }),
        ..v1::Aggregate::default()
    }
}
