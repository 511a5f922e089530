//! Defining, changing and reading aggregates.

mod conditions;
mod defaults;
mod defining;
mod feed;
mod inserted;
mod operating;
mod reading;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::aggregate::{Definition, SELECTED_MAX, Selection};
use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::declared::Declare;
use anabranch_core::event::category;
use anabranch_core::limits::SESSION_WAIT_DEFAULT;
use anabranch_core::{Context, SessionToken};
use anabranch_proto::convert::{beyond, invalid, refusal_status};
use anabranch_proto::v1;
use anabranch_shard::Shard;
use anabranch_views::aggregates::{AggregateError, Page, Parts};
use anabranch_views::read::Target;
use bytes::Bytes;
pub(crate) use defaults::check_losers_chosen;
use futures_util::stream::BoxStream;
pub(crate) use inserted::Insertions;
use reading::{Reading, wire};
use tokio::time::Instant;
use tonic::Status;

use self::conditions::Conditions;
use self::watch::Watch;
use super::page::page_size;
use super::refusal::{of_aggregate, write_lost};
use crate::admin::rules::in_each;
use crate::reads::reading::covering;
use crate::{Call, Gateway, Shards, seen_in};

/// Number of aggregates that are read at once.
const READ_AT_ONCE: usize = 200;
/// Largest number of aggregates that are looked at for one page.
const LOOKED_AT_MAX: usize = 10_000;
/// Number of bytes of values after which a page ends. One aggregate always fits. Many clients take messages
/// of 4 MiB.
const PAGE_BYTES: usize = 1024 * 1024;
/// Shortest time between two looks of a watch. Faster changes come as one.
const WATCH_EVERY: Duration = Duration::from_millis(20);

/// Aggregates and their definitions.
#[derive(Clone)]
pub struct Aggregates {
    pub(crate) gateway: Gateway,
}

impl Aggregates {
    /// Declares the aggregates of a category.
    #[anabranch_base::boxed]
    pub async fn define(
        &self,
        call: Call,
        request: v1::DefineRequest,
    ) -> Result<v1::DefineResponse, Status> {
        let message = &request;
        let sent = defining::read(&message.definition)?;
        call.check(&Verb::Declare.on(Streams::Category(sent.definition.category.clone())))?;
        let first = self.gateway.first_shard();
        self.gateway
            .await_session(first, message.session_token.clone(), message.deadline_ms)
            .await?;
        let definition = sent.with_defaults(first).await?;
        self.gateway.admin().check_residency_of(&definition)?;
        self.finish_defining(&call, &request, &definition).await?;
        if !message.force {
            self.check_statements(&request, &definition).await?;
            self.check_agreed(&request, &definition).await?;
            self.check_nothing_dropped(&call, &request, &definition).await?;
            self.check_merge_kept(&request, &definition).await?;
        }
        in_each(self.gateway.admin().shards_of_rules(), |shard| {
            self.define_in(shard, &call, &request, &definition)
        })
        .await
    }

    /// Lists the definitions, with their progress.
    #[anabranch_base::boxed]
    pub async fn definitions(
        &self,
        call: Call,
        request: v1::DefinitionsRequest,
    ) -> Result<v1::DefinitionsResponse, Status> {
        let pass = Arc::clone(&call.pass);
        let via = call.via.clone();
        let wanted = request.category;
        let shards = self.gateway.shards();
        let mut position = 0;
        // Each definition, with the number of shards that serve it.
        let mut all: Vec<(v1::DefinitionStatus, u16)> = Vec::new();
        for shard in shards.iter() {
            position += shard.region(|region| region.position());
            shard.aggregates().catch_up().await;
            let of = shard.clone();
            for mut status in
                anabranch_base::env::blocking(move || of.aggregates().definitions()).await
            {
                let streams = Streams::Category(status.definition.category.clone());
                if !pass.sees(&streams)
                    || (!wanted.is_empty() && wanted != status.definition.category)
                {
                    continue;
                }
                let name = &status.definition.category;
                // A bad event tells something about its payload.
                if shard.region(|region| via.is_excluded(region.residency(), name)) {
                    let settled = status.settled.iter_mut().map(|settled| &mut settled.tally);
                    for tally in settled.chain([&mut status.tally]) {
                        tally.bad = 0;
                        tally.last_bad = "bad events are shown only in the holders".to_owned();
                    }
                }
                let reads_all = pass.may(&Verb::Read.on(streams));
                let note = |last: &mut String, event: String| {
                    if reads_all && !event.is_empty() {
                        *last = event;
                    }
                };
                let definition = Bytes::from(status.definition.to_json().to_string());
                let at = all
                    .iter()
                    .position(|(known, _)| known.definition == definition)
                    .unwrap_or_else(|| {
                        all.push((v1::DefinitionStatus { definition, ..Default::default() }, 0));
                        all.len() - 1
                    });
                let (sum, serving) = &mut all[at];
                *serving += u16::from(status.serving);
                sum.serving = *serving == shards.count();
                sum.position += status.position;
                sum.events += status.tally.events;
                sum.bad_events += status.tally.bad;
                sum.skipped_operations += status.tally.skipped;
                sum.dropped_statements.extend(status.dropped);
                sum.dropped_statements.sort();
                sum.dropped_statements.dedup();
                note(&mut sum.last_bad_event, status.tally.last_bad);
                if let Some(settled) = status.settled {
                    let sum = sum.settled.get_or_insert_default();
                    sum.position += settled.position;
                    sum.events += settled.tally.events;
                    sum.bad_events += settled.tally.bad;
                    note(&mut sum.last_bad_event, settled.tally.last_bad);
                }
            }
        }
        let definitions = all.into_iter().map(|(sum, _)| sum).collect();
        Ok(v1::DefinitionsResponse { definitions, position })
    }

    /// Returns the event that would carry some operations.
    #[anabranch_base::boxed]
    pub async fn prepare(
        &self,
        call: Call,
        request: v1::PrepareRequest,
    ) -> Result<v1::PrepareResponse, Status> {
        let event = self.prepare_event(&call, &request).await?.event;
        Ok(v1::PrepareResponse { event: Some(event) })
    }

    /// Reads one aggregate.
    #[anabranch_base::boxed]
    pub async fn get(
        &self,
        call: Call,
        request: v1::GetAggregateRequest,
    ) -> Result<v1::Aggregate, Status> {
        let pass = Arc::clone(&call.pass);
        let reading = self.reading(call, request).await?;
        let answer = reading.get().await?;
        pass.account.check()?;
        Ok(answer)
    }

    /// Reads one aggregate, and again after each change.
    #[anabranch_base::boxed]
    pub async fn watch(
        &self,
        call: Call,
        request: v1::GetAggregateRequest,
    ) -> Result<BoxStream<'static, Result<v1::Aggregate, Status>>, Status> {
        let pass = Arc::clone(&call.pass);
        let reading = self.reading(call, request).await?;
        let quotas = pass.subscription().map_err(refusal_status)?;
        let watch = Watch::of(self.gateway.clone(), reading).answers();
        Ok(self.gateway.while_allowed(pass, quotas, watch))
    }

    /// Returns a page of the aggregates that meet some conditions.
    #[anabranch_base::boxed]
    pub async fn query(
        &self,
        call: Call,
        request: v1::QueryRequest,
    ) -> Result<v1::QueryResponse, Status> {
        let pass = Arc::clone(&call.pass);
        let account = &pass.account;
        let via = call.via.clone();
        pass.check_some(&Verb::Read.on(Streams::Category(request.category.clone())))
            .map_err(refusal_status)?;
        let shards = self.gateway.shards();
        let limit = page_size(request.limit)?;
        let session = self.gateway.seen(request.session_token).await?;
        let deadline = Instant::now() + self.gateway.session_wait_ms(request.deadline_ms);
        let definition = newest(shards.first(), &request.category).await?;
        let definition = definition.ok_or_else(|| no_definition(&request.category))?;
        let conditions = Conditions::read(&request.conditions, &definition)?;
        let shown = selection(&definition, &request.select, request.top)?;
        let parts = Arc::new(Parts { shown, tested: conditions.selection() });
        for shard in shards.iter() {
            let session = seen_in(&session, shard).map_err(write_lost)?;
            let served = shard.aggregates().await_served(&request.category, &session, deadline);
            served.await.map_err(refused)?;
        }
        let mut response = v1::QueryResponse::default();
        let mut after = Some(request.after).filter(|after| !after.is_empty());
        // Unlike `after`, this may name a stream that the caller must not learn of.
        let mut passed = after.clone();
        let mut looked_at = 0;
        let mut bytes = 0;
        loop {
            // Only a few pages of one caller are in memory at a time, and none while its answers wait to be read.
            let _turn = account.step().await?;
            let deadline = deadline.max(soon());
            let Page { aggregates: page, is_last } =
                next_of_all(shards, &request.category, passed, &parts, &session, deadline).await?;
            passed = page.last().map(|last| last.stream.clone());
            for shown in page.into_iter().filter(|shown| pass.may_on(Verb::Read, &shown.stream)) {
                looked_at += 1;
                let allowed = via.check(&shown);
                // The page ends before an aggregate that is refused. The next page has the refusal.
                let enough = response.aggregates.len() == limit
                    || looked_at > LOOKED_AT_MAX
                    || bytes >= PAGE_BYTES
                    || (allowed.is_err() && !response.aggregates.is_empty());
                if enough {
                    response.next = after.unwrap_or_default();
                    response.session_token = token(&session, shards, &request.category).await;
                    account.check()?;
                    return Ok(response);
                }
                allowed?;
                after = Some(shown.stream.clone());
                if shown.exists && conditions.hold(&shown.tested) {
                    let aggregate = wire(shown);
                    bytes += aggregate.value.len();
                    response.aggregates.push(aggregate);
                }
            }
            if is_last {
                response.session_token = token(&session, shards, &request.category).await;
                account.check()?;
                return Ok(response);
            }
        }
    }

    async fn reading(
        &self,
        call: Call,
        request: v1::GetAggregateRequest,
    ) -> Result<Reading, Status> {
        let Call { pass, via, .. } = call;
        let stream = self.gateway.name("stream", request.stream)?;
        pass.check_on(Verb::Read, &stream).map_err(refusal_status)?;
        let account = Arc::clone(&pass.account);
        let shard = self.gateway.shards().of_stream(&stream).clone();
        let seen = self.gateway.seen(request.session_token).await?;
        let session = seen_in(&seen, &shard).map_err(write_lost)?;
        let within = self.gateway.session_wait_ms(request.deadline_ms);
        let mut parts = Parts::default();
        if !request.select.is_empty() || request.top > 0 {
            let (aggregates, deadline) = (shard.aggregates(), Instant::now() + within);
            aggregates.await_context(&session, deadline).await.map_err(refused)?;
            let newest = newest(&shard, category(&stream)).await?;
            let newest = newest.ok_or_else(|| no_definition(category(&stream)))?;
            parts.shown = selection(&newest, &request.select, request.top)?;
        }
        Ok(Reading {
            parts: parts.into(),
            account,
            shard,
            stream,
            seen,
            session,
            within,
            is_final: request.r#final,
            via,
        })
    }
}

/// Returns the newest definition of a category that a shard holds.
pub(crate) async fn newest(
    shard: &Shard,
    category: &str,
) -> Result<Option<Arc<Definition>>, Status> {
    shard.aggregates().newest(category).await.map_err(|error| refused(error.into()))
}

fn no_definition(category: &str) -> Status {
    let category = category.to_owned();
    refused(AggregateError::NoDefinition { category })
}

fn soon() -> Instant {
    Instant::now() + SESSION_WAIT_DEFAULT
}

/// Returns a token of all events that the aggregates of a category may have shown.
async fn token(session: &Context, shards: &Shards, category: &str) -> Bytes {
    let mut context = session.clone();
    for shard in shards.iter() {
        let shown = shard.aggregates().seen();
        let definitions = Target::Stream(Definition::stream_of(category));
        let targets = vec![Target::Category(category.to_owned()), definitions];
        let covered = covering(shard, targets).await;
        context.merge(&covered.meet(&shown));
        context.add_stamps(covered.last_stamps());
    }
    SessionToken { context }.encode()
}

/// Returns the next aggregates of a category in all shards, by the names of their streams.
async fn next_of_all(
    shards: &Shards,
    category: &str,
    after: Option<String>,
    parts: &Arc<Parts>,
    session: &Context,
    deadline: Instant,
) -> Result<Page, Status> {
    let mut all = Vec::new();
    // Name behind which a shard may have aggregates that were not read.
    let mut end: Option<String> = None;
    for shard in shards.iter() {
        let session = seen_in(session, shard).map_err(write_lost)?;
        let range = (after.clone(), READ_AT_ONCE);
        let page = shard.aggregates().page(category, range, Arc::clone(parts), &session, deadline);
        let Page { aggregates, is_last } = page.await.map_err(refused)?;
        let last = aggregates.last().filter(|_| !is_last).map(|last| last.stream.clone());
        end = end.into_iter().chain(last).min();
        all.extend(aggregates);
    }
    all.retain(|shown| end.as_ref().is_none_or(|end| shown.stream <= *end));
    all.sort_by(|one, other| one.stream.cmp(&other.stream));
    Ok(Page { aggregates: all, is_last: end.is_none() })
}

/// Reads the parts of an aggregate that a request names.
fn selection(definition: &Definition, select: &[String], top: u32) -> Result<Selection, Status> {
    if select.len() > SELECTED_MAX {
        let problem = format!("has {} parts, at most {SELECTED_MAX} are allowed", select.len());
        return Err(beyond("select", &problem, SELECTED_MAX as u64, select.len() as u64));
    }
    let mut selection = Selection::default();
    for (nth, (field, path)) in
        select.iter().map(|part| Selection::split(definition, part)).enumerate()
    {
        let wrong = |problem: String| invalid(&format!("select[{nth}]"), &problem);
        selection.add(definition, field, &path).map_err(wrong)?;
    }
    selection.with_top(definition, top as usize).map_err(|problem| invalid("top", &problem))
}

fn refused(error: AggregateError) -> Status {
    of_aggregate(error, Duration::ZERO)
}
