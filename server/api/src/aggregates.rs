//! The service `anabranch.v1.Aggregates`.

mod reading;

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::aggregate::{
    Action, Definition, EVENT_TYPE, Kind, OPERATIONS, Operation, Operations,
};
use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::declared::Declare;
use anabranch_core::event::category;
use anabranch_core::json::Json;
use anabranch_core::limits::SESSION_WAIT_DEFAULT;
use anabranch_core::rights;
use anabranch_core::{Context, SessionToken};
use anabranch_engine::gateway::read::covering;
use anabranch_engine::gateway::{Pass, Shards, seen_in};
use anabranch_engine::shard::{Shard, ShardState};
use anabranch_proto::convert::{self, Problem, invalid, refusal_status};
use anabranch_proto::v1;
use anabranch_proto::v1::aggregates_server::Aggregates as Service;
use anabranch_views::aggregates::{AggregateError, Aggregates, Shown};
use anabranch_views::read::Target;
use bytes::Bytes;
use futures_util::stream;
use futures_util::stream::BoxStream;
use tokio::time::Instant;
use tonic::{Code, Extensions, Request, Response, Status};

use super::Api;
use super::conditions::Conditions;
use super::declare::declaring;
use super::elsewhere::Via;
use super::page::page_size;
use super::read::{session_token, token_of};
use super::refusal::{of_aggregate, write_lost};
use super::rules::in_each;
use reading::{Reading, wire};

/// Number of aggregates that are read at once.
const READ_AT_ONCE: usize = 200;
/// Largest number of aggregates that are looked at for one page.
const LOOKED_AT_MAX: usize = 10_000;
/// Number of bytes of values after which a page ends. One aggregate always fits. Many clients take messages
/// of 4 MiB.
const PAGE_BYTES: usize = 1024 * 1024;
/// Pause between two looks of a watch. Faster changes come as one.
const WATCH_EVERY: Duration = Duration::from_millis(20);

#[tonic::async_trait]
impl Service for Api {
    type WatchStream = BoxStream<'static, Result<v1::Aggregate, Status>>;

    async fn define(
        &self,
        request: Request<v1::DefineRequest>,
    ) -> Result<Response<v1::DefineResponse>, Status> {
        let message = request.get_ref();
        let json = serde_json::from_slice(&message.definition)
            .map_err(|error| invalid("definition", &format!("is not valid JSON: {error}"), 0, 0))?;
        let definition = Definition::from_json(&json)
            .map_err(|error| invalid("definition", &error.to_string(), 0, 0))?;
        self.check(&request, &Verb::Declare.on(Streams::Category(definition.category.clone())))?;
        if let Some(feature) = definition.needs() {
            self.require(feature, "definition").await?;
        }
        self.check_residency_of(&definition)?;
        self.finish_defining(&request, &definition).await?;
        in_each(self.shards_of_rules(), |shard| self.define_in(shard, &request, &definition)).await
    }

    async fn definitions(
        &self,
        request: Request<v1::DefinitionsRequest>,
    ) -> Result<Response<v1::DefinitionsResponse>, Status> {
        let pass = self.pass(request.extensions());
        let via = Via::of(request.extensions());
        let wanted = request.into_inner().category;
        let shards = self.gateway.shards();
        let mut position = 0;
        // Each definition, with the number of shards that serve it.
        let mut all: Vec<(v1::DefinitionStatus, u16)> = Vec::new();
        for shard in shards.iter() {
            position += shard.state().region(|region| region.position());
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
                if shard.state().region(|region| via.is_excluded(region.residency(), name)) {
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
        Ok(Response::new(v1::DefinitionsResponse { definitions, position }))
    }

    async fn prepare(
        &self,
        request: Request<v1::PrepareRequest>,
    ) -> Result<Response<v1::PrepareResponse>, Status> {
        let (_, extensions, message) = request.into_parts();
        let event = self.operations_event(&extensions, message).await?;
        Ok(Response::new(v1::PrepareResponse { event: Some(event) }))
    }

    async fn operate(
        &self,
        request: Request<v1::OperateRequest>,
    ) -> Result<Response<v1::AppendResponse>, Status> {
        let (metadata, extensions, message) = request.into_parts();
        let operations = message.operations.ok_or_else(|| Problem::Missing.of("operations"))?;
        let session_token = [&*operations.session_token, &*operations.observed].concat().into();
        let mut event = self.operations_event(&extensions, operations).await?;
        event.id = message.id;
        let append = v1::AppendRequest {
            events: vec![event],
            regions: message.regions,
            regions_deadline_ms: message.regions_deadline_ms,
            own_rights_only: message.own_rights_only,
            session_token,
            ..v1::AppendRequest::default()
        };
        self.handle_append(Request::from_parts(metadata, extensions, append)).await
    }

    async fn get(
        &self,
        request: Request<v1::GetAggregateRequest>,
    ) -> Result<Response<v1::Aggregate>, Status> {
        let pass = self.pass(request.extensions());
        let reading = self.reading(&pass, request)?;
        let answer = reading.get().await?;
        pass.account.check()?;
        Ok(Response::new(answer))
    }

    async fn watch(
        &self,
        request: Request<v1::GetAggregateRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let pass = self.pass(request.extensions());
        let reading = self.reading(&pass, request)?;
        let quotas = pass.subscription().map_err(refusal_status)?;
        let api = self.clone();
        let moved = reading.shard.aggregates().moved();
        let open = Some((reading, moved, None::<v1::Aggregate>));
        let watch = stream::unfold(open, move |open| {
            let api = api.clone();
            async move {
                let (reading, mut moved, told) = open?;
                loop {
                    moved.borrow_and_update();
                    let now = tokio::select! {
                        biased;
                        status = api.clone().over() => return Some((Err(status), None)),
                        now = reading.get_with_room() => now,
                    };
                    let same = |told: &v1::Aggregate, now: &v1::Aggregate| {
                        told.value == now.value
                            && told.events == now.events
                            && told.version == now.version
                    };
                    match api.gateway.check_not_sealed().map_err(refusal_status).and(now) {
                        Ok(now) if told.as_ref().is_some_and(|told| same(told, &now)) => {}
                        Ok(now) => {
                            let told = Some(now.clone());
                            return Some((Ok(now), Some((reading, moved, told))));
                        }
                        Err(status) => return Some((Err(status), None)),
                    }
                    tokio::select! {
                        biased;
                        _ = api.clone().over() => {}
                        changed = moved.changed() => {
                            changed.ok()?;
                            tokio::time::sleep(WATCH_EVERY).await;
                        }
                    }
                }
            }
        });
        Ok(Response::new(self.while_allowed(pass, quotas, watch)))
    }

    async fn query(
        &self,
        request: Request<v1::QueryRequest>,
    ) -> Result<Response<v1::QueryResponse>, Status> {
        let pass = self.pass(request.extensions());
        let account = &pass.account;
        let via = Via::of(request.extensions());
        let request = request.into_inner();
        pass.check_some(&Verb::Read.on(Streams::Category(request.category.clone())))
            .map_err(refusal_status)?;
        let shards = self.gateway.shards();
        let limit = page_size(request.limit)?;
        let session = session_token(request.session_token)?.context;
        let deadline = Instant::now() + self.session_wait(request.deadline_ms);
        let definition = shards
            .first()
            .aggregates()
            .newest(&request.category, deadline)
            .await
            .map_err(refused)?;
        let definition = definition.ok_or_else(|| no_definition(&request.category))?;
        let conditions = Conditions::read(&request.conditions, &definition)?;
        let mut response = v1::QueryResponse::default();
        let mut after = Some(request.after).filter(|after| !after.is_empty());
        // Unlike `after`, this may name a stream that the caller must not learn of.
        let mut passed = after.clone();
        let mut looked_at = 0;
        let mut bytes = 0;
        let mut turn = None;
        loop {
            let page = next_of_all(shards, &request.category, passed, &session, deadline).await?;
            let full = page.len() == READ_AT_ONCE;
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
                    return Ok(Response::new(response));
                }
                allowed?;
                after = Some(shown.stream.clone());
                if conditions.hold(&shown.value) {
                    let aggregate = wire(shown);
                    bytes += aggregate.value.len();
                    response.aggregates.push(aggregate);
                }
            }
            if !full {
                response.session_token = token(&session, shards, &request.category).await;
                account.check()?;
                return Ok(Response::new(response));
            }
            // A caller who may read little passes over many pages, and takes turns for that.
            drop(turn);
            turn = Some(account.step().await?);
        }
    }
}

impl Api {
    /// Gives the first shard's definition to the shards that an earlier change did not reach. No shard may skip a version.
    async fn finish_defining(
        &self,
        request: &Request<v1::DefineRequest>,
        next: &Definition,
    ) -> Result<(), Status> {
        let mut first = None;
        for shard in self.shards_of_rules() {
            let (known, _) =
                self.known_definition(shard, request.get_ref(), &next.category).await?;
            if let Some(first) = first.get_or_insert_with(|| known.clone())
                && first.version < next.version
                && known.is_none_or(|known| known.version < first.version)
            {
                self.define_in(shard, request, first).await?;
            }
        }
        Ok(())
    }

    /// Returns the definition in a shard, once it holds what the caller has seen, and also what that is.
    async fn known_definition(
        &self,
        shard: &Shard,
        asked: &v1::DefineRequest,
        category: &str,
    ) -> Result<(Option<Arc<Definition>>, Context), Status> {
        let seen =
            self.await_session(shard, asked.session_token.clone(), asked.deadline_ms).await?;
        Ok((shard.aggregates().newest(category, soon()).await.map_err(refused)?, seen))
    }

    async fn define_in(
        &self,
        shard: &Shard,
        request: &Request<v1::DefineRequest>,
        definition: &Definition,
    ) -> Result<v1::DefineResponse, Status> {
        let mut response = v1::DefineResponse {
            category: definition.category.clone(),
            version: definition.version,
            ..v1::DefineResponse::default()
        };
        let (known, seen) =
            self.known_definition(shard, request.get_ref(), &definition.category).await?;
        if let Some(known) = known {
            if *known == *definition {
                let target = Target::Stream(Definition::stream_of(&known.category));
                return Ok(v1::DefineResponse {
                    repeated: true,
                    session_token: token_of(shard, target, seen).await,
                    ..response
                });
            }
            check_version(&known, definition)?;
        }
        let session_token = request.get_ref().session_token.clone();
        let append = v1::AppendRequest { session_token, ..declaring(shard, definition) };
        let appended = self.append_rule(shard, request, append).await?;
        (response.dot, response.session_token) = (appended.first, appended.session_token);
        Ok(response)
    }

    fn reading(
        &self,
        pass: &Pass,
        request: Request<v1::GetAggregateRequest>,
    ) -> Result<Reading, Status> {
        let via = Via::of(request.extensions());
        let request = request.into_inner();
        let stream = self.name("stream", request.stream)?;
        pass.check_on(Verb::Read, &stream).map_err(refusal_status)?;
        let account = Arc::clone(&pass.account);
        let shard = self.gateway.shards().of_stream(&stream).clone();
        let seen = session_token(request.session_token)?.context;
        let session = seen_in(&seen, &shard).map_err(write_lost)?;
        let within = self.session_wait(request.deadline_ms);
        Ok(Reading {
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

    /// Makes the event that carries operations, after a check against the definition.
    async fn operations_event(
        &self,
        extensions: &Extensions,
        request: v1::PrepareRequest,
    ) -> Result<v1::NewEvent, Status> {
        let pass = self.pass(extensions);
        let via = Via::of(extensions);
        let stream = self.name("stream", request.stream)?;
        pass.check_on(Verb::Append, &stream).map_err(refusal_status)?;
        let shard = self.gateway.shards().of_stream(&stream);
        let aggregates = shard.aggregates();
        let deadline = Instant::now() + self.session_wait(request.deadline_ms);
        let mut known = session(request.session_token, shard)?;
        let observed = if request.observed.is_empty() {
            None
        } else {
            Some(session(request.observed, shard)?)
        };
        observed.iter().for_each(|observed| known.merge(observed));
        aggregates.await_context(&known, deadline).await.map_err(refused)?;
        let name = category(&stream);
        let definition = aggregates.newest(name, deadline).await.map_err(refused)?;
        let definition = definition.ok_or_else(|| no_definition(name))?;
        let count = request.operations.len();
        if count == 0 || count > OPERATIONS {
            let problem = format!("has {count} operations instead of 1 to {OPERATIONS}");
            return Err(invalid("operations", &problem, OPERATIONS as u64, count as u64));
        }
        let mut operations = Vec::with_capacity(count);
        for (nth, text) in request.operations.iter().enumerate() {
            let field = format!("operations[{nth}]");
            let wrong = |problem: &str| invalid(&field, problem, 0, 0);
            let mut json: Json = serde_json::from_str(text)
                .map_err(|error| wrong(&format!("is not valid JSON: {error}")))?;
            let placed = place_in_list(aggregates, &definition, &stream, &via, &mut json).await;
            placed.map_err(|status| {
                if status.code() == Code::InvalidArgument {
                    wrong(status.message())
                } else {
                    status
                }
            })?;
            let operation = Operation::from_json(&json).map_err(|problem| wrong(&problem))?;
            let operation = as_right(operation, &definition).map_err(|problem| wrong(&problem))?;
            operation.check(&definition).map_err(|error| wrong(&error.to_string()))?;
            operations.push(operation);
        }
        let of_rights = operations.iter().filter(|operation| operation.action.is_about_rights());
        let r#type = match of_rights.count() {
            0 => EVENT_TYPE.to_owned(),
            rights if rights == operations.len() => rights::EVENT_TYPE.to_owned(),
            _ => {
                let problem = "change a bounded counter and other fields; send these by themselves";
                return Err(invalid("operations", problem, 0, 0));
            }
        };
        let payload = Operations { operations, observed }.to_json();
        Ok(v1::NewEvent { stream, r#type, payload: payload.into(), ..v1::NewEvent::default() })
    }
}

/// Turns an increment of a bounded counter into earning or spending rights.
fn as_right(operation: Operation, definition: &Definition) -> Result<Operation, String> {
    let bounded = definition.fields.get(&operation.field) == Some(&Kind::BoundedCounter);
    let action = match operation.action {
        Action::Increment(by) if bounded => match by.as_i64() {
            None | Some(i64::MIN) => {
                return Err(format!("a bounded counter takes whole numbers below 2^63, not {by}"));
            }
            Some(by @ ..0) => Action::Spend(by.unsigned_abs()),
            Some(by) => Action::Earn(by.unsigned_abs()),
        },
        other => other,
    };
    Ok(Operation { action, ..operation })
}

/// Replaces the place in a list that an operation gives as a number by the elements that are there now.
async fn place_in_list(
    aggregates: &Aggregates<ShardState>,
    definition: &Definition,
    stream: &str,
    via: &Via,
    operation: &mut Json,
) -> Result<(), Status> {
    let wrong = |problem: &str| invalid("operations", problem, 0, 0);
    let Json::Object(fields) = operation else { return Ok(()) };
    let does = fields.get("do").and_then(Json::as_str).map(str::to_owned);
    let inserts = does.as_deref() == Some("insert");
    let at = fields.remove("at");
    let placed = fields.contains_key("after") || fields.contains_key("before");
    if at.is_none() && (!inserts || placed) {
        return Ok(());
    }
    let name = fields.get("field").and_then(Json::as_str).unwrap_or_default().to_owned();
    if !definition.fields.contains_key(&name) {
        // Faults are found where operations are checked.
        return Ok(());
    }
    let shown = aggregates.get(stream, &Context::new(), soon()).await.map_err(refused)?;
    via.check(&shown)?;
    let value = shown.value.get(&name).cloned().unwrap_or_default();
    let value = match fields.get("key").and_then(Json::as_str) {
        Some(key) => value.get(key).cloned().unwrap_or(Json::Array(Vec::new())),
        None => value,
    };
    let Some(list) = value.as_array() else { return Ok(()) };
    let id = |at: usize| list.get(at).and_then(|element| element.get("id")).cloned();
    let at = match &at {
        None => list.len(),
        Some(at) => {
            let at = at.as_u64().and_then(|at| usize::try_from(at).ok());
            let last = if inserts { list.len() } else { list.len().saturating_sub(1) };
            let range = format!("at is not a place in the list, which has {}", list.len());
            at.filter(|at| *at <= last && (inserts || !list.is_empty()))
                .ok_or_else(|| wrong(&range))?
        }
    };
    match does.as_deref() {
        Some("insert") => {
            let after = at.checked_sub(1).and_then(id);
            let before = id(at);
            after.and_then(|id| fields.insert("after".into(), id));
            before.and_then(|id| fields.insert("before".into(), id));
        }
        Some("delete") => {
            if let Some(id) = id(at) {
                fields.insert("element".into(), id);
            }
        }
        _ => return Err(wrong("at is for insert and delete")),
    }
    Ok(())
}

/// Refuses a changed definition that does not have a higher version.
fn check_version(known: &Definition, wanted: &Definition) -> Result<(), Status> {
    let next = known.version.saturating_add(1);
    if wanted.version >= next {
        return Ok(());
    }
    let changed = known.fields.keys().filter_map(|name| {
        let old = known.type_of(name)?;
        match wanted.type_of(name) {
            Some(new) if new != old => Some(format!("fields.{name} was {old} and would be {new}")),
            Some(_) => None,
            None => Some(format!("fields.{name} would be gone")),
        }
    });
    let changed: Vec<_> = changed.collect();
    let what =
        if changed.is_empty() { "it says something else".into() } else { changed.join(", ") };
    let problem = format!(
        "is {}, and version {} of {} is there: {what}. A change needs version {next}; its aggregates are \
         built anew from the events",
        wanted.version, known.version, known.category
    );
    let limit = known.version.into();
    let actual = wanted.version.into();
    let code = Code::FailedPrecondition;
    let field = "definition.version";
    Err(convert::invalid_as(code, field, &problem, limit, actual))
}

fn no_definition(category: &str) -> Status {
    let category = category.to_owned();
    refused(AggregateError::NoDefinition { category })
}

fn soon() -> Instant {
    Instant::now() + SESSION_WAIT_DEFAULT
}

fn session(token: Bytes, shard: &Shard) -> Result<Context, Status> {
    seen_in(&session_token(token)?.context, shard).map_err(write_lost)
}

/// Returns a token of all events that the aggregates of a category may have shown.
async fn token(session: &Context, shards: &Shards, category: &str) -> Bytes {
    let mut context = session.clone();
    for shard in shards.iter() {
        let shown = shard.aggregates().seen();
        let definitions = Target::Stream(Definition::stream_of(category));
        let targets = vec![Target::Category(category.to_owned()), definitions];
        context.merge(&covering(shard, targets).await.meet(&shown));
    }
    SessionToken { context }.encode()
}

/// Returns the next [`READ_AT_ONCE`] aggregates of a category, by the names of their streams.
async fn next_of_all(
    shards: &Shards,
    category: &str,
    after: Option<String>,
    session: &Context,
    deadline: Instant,
) -> Result<Vec<Shown>, Status> {
    let mut all = Vec::new();
    for shard in shards.iter() {
        let session = seen_in(session, shard).map_err(write_lost)?;
        let page =
            shard.aggregates().page(category, after.clone(), READ_AT_ONCE, &session, deadline);
        all.extend(page.await.map_err(refused)?);
    }
    all.sort_by(|one, other| one.stream.cmp(&other.stream));
    all.truncate(READ_AT_ONCE);
    Ok(all)
}

fn refused(error: AggregateError) -> Status {
    of_aggregate(error, Duration::ZERO)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn definition(version: u32, fields: serde_json::Value) -> Definition {
        Definition::from_json(&json!({ "category": "c", "version": version, "fields": fields }))
            .unwrap()
    }

    #[test]
    fn a_change_needs_a_higher_version_and_says_what_changes() {
        let known = definition(2, json!({ "n": "pn-counter", "m": "max" }));
        assert!(check_version(&known, &definition(3, json!({ "n": "g-counter" }))).is_ok());
        let status =
            check_version(&known, &definition(2, json!({ "n": "g-counter" }))).unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition);
        let text = status.message();
        assert!(
            text.contains("fields.m would be gone, fields.n was pn-counter and would be g-counter"),
            "{text}"
        );
        assert!(text.contains("needs version 3"), "{text}");
    }
}
