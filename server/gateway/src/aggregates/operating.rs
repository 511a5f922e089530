//! Makes the event that carries operations, and gives a retry its first result.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::aggregate::{
    Action, Definition, EVENT_TYPE, Kind, OPERATIONS, Operation, Operations, State, VALUE_BYTES,
};
use anabranch_core::atlas::access::Verb;
use anabranch_core::event::{ProducerTag, category};
use anabranch_core::json::{Json, Unfit, vet};
use anabranch_core::region::Region;
use anabranch_core::{Context, EventId, ProducerId, RegionName, rights};
use anabranch_proto::convert::{Problem, beyond, invalid, refusal_status};
use anabranch_proto::v1;
use anabranch_shard::Shard;
use bytes::Bytes;
use futures_util::TryFutureExt;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::{newest, no_definition, refused};
use crate::refusal::write_lost;
use crate::sessions::session_token;
use crate::{Aggregates, Call, seen_in};

/// Member of a payload with the hash of the operations as they were sent. It is there if the same request could
/// give another payload later, because a list or the set of regions has changed.
const ASKED: &str = "asked";

/// Most JSON tokens of an operation without its value.
const TOKENS_BESIDE_VALUE: usize = 64;

/// Event that carries operations.
pub(super) struct Prepared {
    pub(super) event: v1::NewEvent,
    /// True if the event depends on the present state.
    is_placed: bool,
}

impl Aggregates {
    /// Serves operations that share their connection's log-in, and have no gRPC call of their own.
    pub async fn operate_shared(
        &self,
        call: Call,
        message: v1::OperateRequest,
    ) -> Result<v1::AppendResponse, Status> {
        // The event is made from this node's definitions.
        self.gateway.check_history().await?;
        self.operate(call, message).await
    }

    /// Changes an aggregate.
    pub async fn operate(
        &self,
        call: Call,
        message: v1::OperateRequest,
    ) -> Result<v1::AppendResponse, Status> {
        let appends = self.gateway.appends();
        let sent = message.operations.ok_or_else(|| Problem::Missing.of("operations"))?;
        let options = v1::AppendRequest {
            producer: message.producer,
            regions: message.regions,
            regions_deadline_ms: message.regions_deadline_ms,
            own_rights_only: message.own_rights_only,
            session_token: [&*sent.session_token, &*sent.observed].concat().into(),
            session_deadline_ms: sent.deadline_ms,
            first_sent_ms_ago: message.first_sent_ms_ago,
            done: message.done,
            expectations: message.expectations,
            ..v1::AppendRequest::default()
        };
        let append = |event: v1::NewEvent| {
            let events = vec![v1::NewEvent { id: message.id.clone(), ..event }];
            let append = v1::AppendRequest { events, ..options.clone() };
            appends.append(call.clone(), append).err_into::<Status>()
        };
        // The leader may know of a first attempt that this node has not applied yet.
        let (outcome, lag) = match self.prepare_event(&call, &sent).await {
            Ok(Prepared { event, is_placed: false }) => return append(event).await,
            Ok(Prepared { event, .. }) => {
                (append(event).await, self.gateway.session_wait_ms(sent.deadline_ms))
            }
            Err(status) => (Err(status), Duration::ZERO),
        };
        let id = message.id[..].try_into().ok().map(EventId);
        let producer = options.producer.as_ref().and_then(|producer| {
            let id = ProducerId(producer.id[..].try_into().ok()?);
            Some(ProducerTag { id, epoch: producer.epoch, sequence: producer.sequence })
        });
        if outcome.as_ref().is_err_and(|status| status.code() == Code::InvalidArgument)
            && (id.is_some() || producer.is_some())
            && let Some(first) = self.first_attempt(&sent, id, producer, lag).await
        {
            return append(first).await;
        }
        outcome
    }

    /// Returns the event that an earlier attempt of the same request has written.
    async fn first_attempt(
        &self,
        sent: &v1::PrepareRequest,
        id: Option<EventId>,
        producer: Option<ProducerTag>,
        within: Duration,
    ) -> Option<v1::NewEvent> {
        let state = Arc::clone(self.gateway.shards().of_stream(&sent.stream).state());
        let receipt = || {
            state.region(|region| {
                let by_id = || region.receipt_of_event(&sent.stream, id?);
                producer.and_then(|producer| region.receipt_of(producer)).or_else(by_id)
            })
        };
        let mut applied = state.applied();
        let waiting = async { while receipt().is_none() && applied.changed().await.is_ok() {} };
        let _ = timeout(within, waiting).await;
        let receipt = receipt()?;
        let read = move || {
            state
                .store()
                .read_origin(&receipt.origin, receipt.first, 1)
                .ok()
                .zip(Some(receipt.first))
        };
        let (slices, seq) = anabranch_base::env::blocking(read).await?;
        let requests = slices.first()?.bundle().look();
        let event =
            requests.iter().flat_map(|request| &request.events).find(|one| one.seq == seq)?;
        let payload = Json::from_slice(event.payload).ok()?;
        (payload.get(ASKED)?.as_str()? == hash_of(sent)).then(|| v1::NewEvent {
            stream: sent.stream.clone(),
            r#type: event.kind.to_owned(),
            payload: Bytes::copy_from_slice(event.payload),
            ..v1::NewEvent::default()
        })
    }

    /// Makes the event that carries operations, after a check against the definition.
    pub(super) async fn prepare_event(
        &self,
        call: &Call,
        request: &v1::PrepareRequest,
    ) -> Result<Prepared, Status> {
        let pass = &call.pass;
        let stream = self.gateway.name("stream", request.stream.clone())?;
        pass.check_on(Verb::Append, &stream).map_err(refusal_status)?;
        let shard = self.gateway.shards().of_stream(&stream);
        let aggregates = shard.aggregates();
        let deadline = Instant::now() + self.gateway.session_wait_ms(request.deadline_ms);
        self.gateway.seen(request.session_token.clone()).await?;
        let mut known = session(&request.session_token, shard)?;
        let observed = (!request.observed.is_empty()).then(|| session(&request.observed, shard));
        let observed = observed.transpose()?;
        observed.iter().for_each(|observed| known.merge(observed));
        aggregates.await_context(&known, deadline).await.map_err(refused)?;
        let name = category(&stream);
        let definition = newest(shard, name).await?.ok_or_else(|| no_definition(name))?;
        let mut sent = parse(&request.operations)?;
        let former_names = Vec::from_iter(sent.iter_mut().map(|json| rename(json, &definition)));
        let mut is_placed = sent.iter().any(|json| does(json) == "spread");
        if sent.iter().any(|json| needs_list(json, &definition)) {
            let sent_so = Arc::new(sent);
            let place =
                move |served: &Definition, state: &State| place_all(&sent_so, served, state);
            let within = (deadline, &*pass.account);
            let placed =
                aggregates.with_lists(&stream, &definition, observed.as_ref(), within, place);
            let (placed, residence) = placed.await.map_err(refused)?;
            call.via.check_residence(&stream, &residence)?;
            (sent, is_placed) = (placed?, true);
        }
        let holders = || shard.region(|region| holders_of_rights(region, &stream));
        let mut operations = Vec::with_capacity(sent.len());
        for (nth, (json, former)) in sent.into_iter().zip(former_names).enumerate() {
            for one in read(json, &definition, holders).map_err(|problem| wrong(nth, &problem))? {
                // A retry of an attempt from before the rename must give the same event.
                operations.push(Operation { field: former.clone().unwrap_or(one.field), ..one });
            }
        }
        check_count(operations.len())?;
        let is_of_rights = operations.iter().any(|one| one.action.is_about_rights());
        let r#type = if is_of_rights { rights::EVENT_TYPE } else { EVENT_TYPE }.to_owned();
        let mut payload = Operations { operations, observed }.to_members();
        payload.extend(is_placed.then(|| (ASKED.into(), hash_of(request).into())));
        let payload = Json::Object(payload).to_string().into();
        let event = v1::NewEvent { stream, r#type, payload, ..v1::NewEvent::default() };
        Ok(Prepared { event, is_placed })
    }
}

fn session(token: &Bytes, shard: &Shard) -> Result<Context, Status> {
    seen_in(&session_token(token.clone())?.context, shard).map_err(write_lost)
}

/// Returns a hash of a request, which does not depend on how its JSON is laid out.
fn hash_of(request: &v1::PrepareRequest) -> String {
    let operations: Json = parse(&request.operations).unwrap_or_default().into_iter().collect();
    let mut hasher = blake3::Hasher::new();
    hasher.update(operations.to_string().as_bytes()).update(&request.observed);
    hasher.finalize().to_hex()[..32].to_owned()
}

fn wrong(nth: usize, problem: &str) -> Status {
    invalid(&format!("operations[{nth}]"), problem)
}

fn check_count(count: usize) -> Result<(), Status> {
    if (1..=OPERATIONS).contains(&count) {
        return Ok(());
    }
    let problem = format!("has {count} operations instead of 1 to {OPERATIONS}");
    Err(beyond("operations", &problem, OPERATIONS as u64, count as u64))
}

fn parse(operations: &[String]) -> Result<Vec<Json>, Status> {
    check_count(operations.len())?;
    let parse = |(nth, text): (usize, &String)| {
        vet(text.as_bytes(), VALUE_BYTES + TOKENS_BESIDE_VALUE, 1).map_err(
            |unfit| match unfit {
                Unfit::TooLarge { bytes, .. } => wrong(
                    nth,
                    &format!("has {bytes} bytes, and its value may have at most {VALUE_BYTES}"),
                ),
                unfit => wrong(nth, &unfit.to_string()),
            },
        )?;
        serde_json::from_str(text)
            .map_err(|error| wrong(nth, &format!("is not valid JSON: {error}")))
    };
    operations.iter().enumerate().map(parse).collect()
}

/// Gives an operation the present name of its field. Returns the former name, if it had one.
fn rename(operation: &mut Json, definition: &Definition) -> Option<String> {
    let Json::Object(members) = operation else { return None };
    let field = members.get("field")?.as_str()?;
    let former = (!definition.fields.contains_key(field)).then(|| field.to_owned())?;
    let present = definition.renamed(&former).next()?.clone();
    members.insert("field".into(), present.into());
    Some(former)
}

fn does(operation: &Json) -> &str {
    operation.get("do").and_then(Json::as_str).unwrap_or_default()
}

/// Returns true if the operation names a place that only the list itself can tell.
fn needs_list(operation: &Json, definition: &Definition) -> bool {
    let kind = operation.get("field").and_then(|field| definition.fields.get(field.as_str()?));
    let needs_place = matches!(does(operation), "insert" | "move" | "update");
    kind.is_some_and(Kind::is_list) && (needs_place || operation.get("at").is_some())
}

fn place_all(sent: &[Json], definition: &Definition, state: &State) -> Result<Vec<Json>, Status> {
    let mut placed = sent.to_vec();
    for (nth, operation) in placed.iter_mut().enumerate() {
        state.place(definition, operation).map_err(|problem| wrong(nth, &problem))?;
    }
    Ok(placed)
}

/// Returns the regions that can spend the rights of a stream's counters.
fn holders_of_rights(region: &Region, stream: &str) -> Vec<RegionName> {
    let has_home = region.homes().of(stream).is_some();
    let writes = |member: &&RegionName| !has_home && !region.membership().is_standby(member);
    region.members().iter().filter(writes).cloned().collect()
}

/// Reads and checks one operation. A `spread` gives several.
fn read(
    mut json: Json,
    definition: &Definition,
    holders: impl Fn() -> Vec<RegionName>,
) -> Result<Vec<Operation>, String> {
    let spreads = does(&json) == "spread";
    if let Json::Object(members) = &mut json {
        // An index for a field that is not a list: the check of the field has the better message.
        members.remove("at");
        members.extend(spreads.then(|| ("do".into(), "earn".into())));
    }
    let operation = as_right(Operation::from_json(&json)?, definition)?;
    operation.check(definition).map_err(|error| error.to_string())?;
    let mut operations = vec![operation.clone()];
    if let (Action::Earn(total), true) = (&operation.action, spreads) {
        let holders = holders();
        let amount = total.checked_div(holders.len() as u64).unwrap_or_default();
        // The writing region keeps the rest. Its pass to itself changes nothing.
        let pass = |to| Operation { action: Action::Pass { amount, to }, ..operation.clone() };
        operations.extend(holders.into_iter().map(pass));
    }
    Ok(operations)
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
