//! Conflicts with their events, and the decision of a person.

use anabranch_core::Stamp;
use anabranch_proto::v1::read_request::{From, Target};
use anabranch_proto::v1::{
    Conflict, Direction, EventRun, ListConflictsRequest, ReadRequest, RecordedEvent, ResolveRequest,
};
use axum::body::Bytes;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};

use super::events::{dot, event, run, standing};
use super::sent::{self, SentDot};
use super::{Answer, Asked, Data, Json};
use crate::hex::to_hex;

/// Number of conflicts on a page.
const PAGE: u32 = 20;
/// Largest number of events of a stream that are read to find those of a conflict.
const EVENTS_READ: u64 = 200;
/// Number of events of each region that are shown.
const EVENTS_SHOWN: usize = 3;

/// Returns a page of conflicts, oldest first.
pub(super) async fn list(data: Data, asked: Asked) -> Answer {
    let request = ListConflictsRequest {
        stream: asked.text("stream"),
        after: asked.bytes("after")?,
        open_only: asked.is("show", "open"),
        with_breaches: true,
        limit: PAGE,
        ..Default::default()
    };
    let answer = data.conflicts().list(request).await?.into_inner();
    let conflicts = join_all(answer.conflicts.iter().map(|conflict| shown(&data, conflict))).await;
    Ok(Json(json!({
        "conflicts": conflicts,
        "next": answer.more.then(|| to_hex(&answer.cursor)),
        "observed": to_hex(&answer.session_token),
    })))
}

/// Returns runs of one stream with their first events.
async fn sides(data: &Data, stream: &str, runs: Vec<&EventRun>) -> Vec<Value> {
    let first = runs.iter().map(|run| run.first_stamp).min().unwrap_or_default();
    let request = ReadRequest {
        target: Some(Target::Stream(stream.to_owned())),
        from: Some(From::UnixMs(Stamp(first).unix_ms())),
        direction: Direction::Forwards as i32,
        max_events: EVENTS_READ,
        payloads_required: Some(false),
        ..Default::default()
    };
    // Without the events, the page still says which ones they are.
    let read = data.read(request).await.unwrap_or_default();
    let sides = runs.into_iter().map(|side| {
        let events = read.iter().filter(|event| belongs(event, side)).take(EVENTS_SHOWN);
        json!({ "run": run(side), "events": events.map(event).collect::<Vec<_>>() })
    });
    sides.collect()
}

async fn shown(data: &Data, conflict: &Conflict) -> Value {
    let Conflict { stream, breaching_stream, events, against, .. } = conflict;
    let sides = if breaching_stream.is_empty() {
        sides(data, stream, against.iter().chain(events).collect()).await
    } else {
        let append = sides(data, stream, events.iter().collect()).await;
        [append, sides(data, breaching_stream, against.iter().collect()).await].concat()
    };
    json!({
        "id": to_hex(&conflict.id),
        "stream": stream,
        "breaching_stream": breaching_stream,
        "sides": sides,
        "policy": conflict.policy,
        "standing": standing(conflict.standing()),
        "winner": conflict.winner.as_ref().map(dot),
        "resolved_by": conflict.resolved_by.as_ref().map(dot),
    })
}

fn belongs(event: &RecordedEvent, run: &EventRun) -> bool {
    let dot = event.dot.as_ref();
    dot.is_some_and(|dot| dot.origin == run.origin && (run.first..=run.last).contains(&dot.seq))
}

/// Decision that one event counts.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Decision {
    stream: String,
    winner: SentDot,
    /// Everything that the person had seen, from the list of conflicts.
    #[serde(deserialize_with = "sent::hex")]
    observed: Bytes,
    /// Random id, so that a repeated request decides only once.
    #[serde(deserialize_with = "sent::hex")]
    id: Bytes,
}

/// Records which event counts, for all regions.
pub(super) async fn resolve(data: Data, body: Bytes) -> Answer {
    let Decision { stream, winner, observed, id } = sent::read(&body)?;
    let request =
        ResolveRequest { stream, winner: Some(winner.into()), observed, id, ..Default::default() };
    let answer = data.conflicts().resolve(request).await?.into_inner();
    Ok(Json(json!({ "resolved_by": answer.first.as_ref().map(dot) })))
}
