//! `Aggregates.Changes`: pages of the changed aggregates of a category, from all shards.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::feed::FeedCursor;
use anabranch_core::{Context, Refusal};
use anabranch_proto::convert::{beyond, invalid, refusal_status};
use anabranch_proto::v1;
use anabranch_views::aggregates::{AggregateError, causes};
use anabranch_views::pace::Pace;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::select_all;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::reading::wire;
use super::{PAGE_BYTES, WATCH_EVERY, refused, soon};
use crate::elsewhere::Via;
use crate::page::page_size;
use crate::reads::reading::covering;
use crate::refusal::write_lost;
use crate::{Aggregates, Call, seen_in};

/// Longest wait for a change.
const WAIT_MS_MAX: u32 = 30_000;

impl Aggregates {
    /// Returns the aggregates that have changed after a cursor.
    pub async fn changes(
        &self,
        call: Call,
        request: v1::ChangesRequest,
    ) -> Result<v1::ChangesResponse, Status> {
        let mut pass = Arc::clone(&call.pass);
        let via = call.via.clone();
        // A copy of some streams would go wrong when the permissions change.
        let streams = Streams::Category(request.category.clone());
        pass.check(&Verb::Read.on(streams)).map_err(refusal_status)?;
        let limit = page_size(request.limit)?;
        let until = Instant::now() + wait(request.wait_ms)?;
        let mut deadline = Instant::now() + self.gateway.session_wait_ms(request.deadline_ms);
        let shards = self.gateway.shards();
        let rebuilds = self.rebuilds(&request.category).await?;
        let resumed = self.resumed(&request, deadline).await?;
        let resumed = resumed.filter(|cursor| cursor.given.covers(&rebuilds));
        let reset = resumed.is_none();
        let start = || FeedCursor::start(&request.category, shards.count().into());
        let mut cursor = resumed.unwrap_or_else(start);
        let includes_session = self.includes(&cursor, request.session_token, deadline).await?;
        let mut moved = Vec::from_iter(shards.iter().map(|shard| shard.aggregates().moved()));
        let mut pace = Pace::new(WATCH_EVERY);
        loop {
            moved.iter_mut().for_each(|moved| moved.mark_unchanged());
            self.gateway.check_not_sealed().map_err(refusal_status)?;
            let account = Arc::clone(&pass.account);
            let turn = account.step().await?;
            let page = self.next_page(&mut cursor, limit, &via, deadline).await?;
            drop(turn);
            account.check()?;
            if self.rebuilds(&request.category).await? != rebuilds {
                return Err(Status::unavailable("the aggregates are computed again; call again"));
            }
            if self.gateway.access().renew(&mut pass).map_err(refusal_status)? {
                return Err(Status::unavailable(
                    "the permissions of the user have changed; call again",
                ));
            }
            let page = v1::ChangesResponse { reset, includes_session, ..page };
            if reset || !page.caught_up || !page.aggregates.is_empty() || Instant::now() >= until {
                return Ok(page);
            }
            let any_moved = select_all(moved.iter_mut().map(|moved| moved.changed().boxed()));
            tokio::select! {
                biased;
                status = self.gateway.clone().ended() => return Err(status),
                () = sleep_until(until) => return Ok(page),
                (changed, ..) = any_moved => changed.map_err(|_| refused(AggregateError::Closed))?,
            }
            pace.turn().await;
            deadline = soon();
        }
    }

    /// Returns the declarations that a cursor must have passed, or its copy begins again.
    async fn rebuilds(&self, category: &str) -> Result<Context, Status> {
        let rebuilds = self.gateway.first_shard().aggregates().rebuilds(category).await;
        rebuilds.map_err(|error| refused(error.into()))
    }

    /// Returns the cursor of a request once this node holds its events. Returns `None` if there is none, or if they are lost.
    async fn resumed(
        &self,
        request: &v1::ChangesRequest,
        deadline: Instant,
    ) -> Result<Option<FeedCursor>, Status> {
        if request.cursor.is_empty() {
            return Ok(None);
        }
        let wrong = |problem: &str| invalid("cursor", problem);
        let cursor = FeedCursor::decode(request.cursor.clone());
        let cursor = cursor.map_err(|error| wrong(&error.to_string()))?;
        let shards = self.gateway.shards();
        if cursor.category != request.category {
            return Err(wrong(&format!("belongs to the category {:.128}", cursor.category)));
        } else if cursor.shards.len() != usize::from(shards.count()) {
            return Err(wrong("belongs to an installation with another number of shards"));
        }
        self.gateway.check_installation("cursor", &cursor.given).await.map_err(refusal_status)?;
        let mut waited = Ok(());
        for shard in shards.iter() {
            let Ok(given) = seen_in(&cursor.given, shard) else { return Ok(None) };
            waited = waited.and(shard.aggregates().await_context(&given, deadline).await);
        }
        // After a rollback, other events may have the numbers that the cursor names.
        match self.gateway.check_session(&cursor.given).await {
            Ok(()) => waited.map(|()| Some(cursor)).map_err(refused),
            Err(Refusal::WriteLost(_)) => Ok(None),
            Err(refusal) => Err(refusal_status(refusal)),
        }
    }

    /// Returns true if a copy at the cursor has the events of a session token.
    async fn includes(
        &self,
        cursor: &FeedCursor,
        token: Bytes,
        deadline: Instant,
    ) -> Result<bool, Status> {
        let session = self.gateway.seen(token).await?;
        for (shard, place) in self.gateway.shards().iter().zip(&cursor.shards) {
            let asked = (place.clone(), seen_in(&session, shard).map_err(write_lost)?);
            let has_reported = shard.aggregates().has_reported(&cursor.category, asked, deadline);
            if !has_reported.await.map_err(refused)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the changes after the cursor, and moves it past them.
    async fn next_page(
        &self,
        cursor: &mut FeedCursor,
        limit: usize,
        via: &Via,
        deadline: Instant,
    ) -> Result<v1::ChangesResponse, Status> {
        let FeedCursor { category, given, shards: places } = &mut *cursor;
        let mut response = v1::ChangesResponse { caught_up: true, ..Default::default() };
        let share = PAGE_BYTES / places.len();
        for (shard, place) in self.gateway.shards().iter().zip(places) {
            // Other events that only this region holds stay out, so that its loss costs no more than it must.
            let held = covering(shard, causes(category)).await;
            given.merge(&held);
            let asked = (std::mem::take(place), held);
            let changes = shard.aggregates().changes(category, asked, limit, deadline.max(soon()));
            let (page, planned) = changes.await.map_err(refused)?;
            *place = planned;
            if !page.aggregates.is_empty() {
                given.merge(&covering(shard, causes(category)).await);
            }
            let mut left = page.aggregates.into_iter();
            let mut bytes = 0;
            while bytes < share
                && let Some(shown) = left.next()
            {
                via.check(&shown)?;
                place.pass(&shown.stream);
                let aggregate = wire(shown);
                bytes += aggregate.stream.len() + aggregate.value.len();
                response.aggregates.push(aggregate);
            }
            response.caught_up &= page.is_last && left.len() == 0 && place.end_round();
        }
        Ok(v1::ChangesResponse { cursor: cursor.encode(), ..response })
    }
}

fn wait(ms: u32) -> Result<Duration, Status> {
    if ms > WAIT_MS_MAX {
        let problem = format!("is {ms}, at most {WAIT_MS_MAX} are allowed");
        return Err(beyond("wait_ms", &problem, WAIT_MS_MAX.into(), ms.into()));
    }
    Ok(Duration::from_millis(ms.into()))
}
