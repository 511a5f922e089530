//! Streams, categories and their events.

use std::time::Duration;

use anabranch_base::utc::parse_date_ms;
use anabranch_core::Stamp;
use anabranch_core::happened::TIME_KEY;
use anabranch_core::residency::WITHHELD;
use anabranch_gateway::reads::reading::withheld_type;
use anabranch_proto::convert::event_id;
use anabranch_proto::v1::read_request::{All, End, From, Target};
use anabranch_proto::v1::read_response::Frame;
use anabranch_proto::v1::{
    Concurrency, ConflictStanding, Direction, Dot, EventRun, Filter, ListStreamsRequest, Order,
    ReadRequest, RecordedEvent, StatusRequest,
};
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::Status;

use super::{Answer, Asked, Data, Json, WITHIN};
use crate::hex::to_hex;

/// Number of events on a page.
const PAGE: usize = 50;
/// Time for finding a page. Times of events have no index.
const SEARCH_WITHIN: Duration = Duration::from_secs(30);
/// Longest payload that a page shows, in bytes.
const PAYLOAD_SHOWN: usize = 8 * 1024;

/// Returns a page of streams or categories.
pub(super) async fn streams(data: Data, asked: Asked) -> Answer {
    let request = ListStreamsRequest {
        prefix: asked.text("prefix"),
        after: asked.text("after"),
        categories: asked.is("kind", "categories"),
        ..Default::default()
    };
    let answer = data.events().list_streams(request).await?.into_inner();
    let streams = answer.streams.into_iter().filter(|listed| is_shown(&asked, &listed.name)).map(
        |listed| json!({ "name": listed.name, "events": listed.events, "streams": listed.streams }),
    );
    Ok(Json(json!({ "streams": streams.collect::<Vec<_>>(), "next": answer.next })))
}

/// Returns false for the store's own streams, unless they are asked for or named.
fn is_shown(asked: &Asked, stream: &str) -> bool {
    !stream.starts_with('$')
        || asked.is("system", "shown")
        || ["stream", "category", "prefix"].iter().any(|name| asked.text(name).starts_with('$'))
}

/// Returns a page of events, newest first. `before` is the position to continue from.
pub(super) async fn events(data: Data, asked: Asked) -> Answer {
    let target = match (asked.text("stream"), asked.text("category")) {
        (stream, _) if !stream.is_empty() => Target::Stream(stream),
        (_, category) if !category.is_empty() => Target::Category(category),
        _ => Target::All(All {}),
    };
    let is_global = asked.is("order", "global");
    // Regional positions count within one shard.
    let has_pages = is_global
        || matches!(target, Target::Stream(_))
        || data.cluster().status(StatusRequest { shard: 0 }).await?.into_inner().shards == 1;
    let from = asked.number("before")?.map_or(From::End(End {}), From::Position);
    let request = ReadRequest {
        target: Some(target),
        order: if is_global { Order::Global } else { Order::Regional } as i32,
        direction: Direction::Backwards as i32,
        payloads_required: Some(false),
        from: Some(from),
        filter: Some(Filter {
            types: Vec::from_iter(Some(asked.text("type")).filter(|name| !name.is_empty())),
            start_unix_ms: asked.number("since")?,
            end_unix_ms: asked.number("until")?,
            ..Default::default()
        }),
        with_conflicts: true,
        ..Default::default()
    };
    let is_wanted = |event: &RecordedEvent| is_shown(&asked, &event.stream);
    // One more tells if there are older ones.
    let mut found = data.search(request, &is_wanted, PAGE + 1, SEARCH_WITHIN).await?;
    let older = if found.len() > PAGE { found.pop() } else { None };
    let position = |event: &RecordedEvent| event.global_position.unwrap_or(event.position);
    Ok(Json(json!({
        "events": found.iter().map(event).collect::<Vec<_>>(),
        "older": older.as_ref().filter(|_| has_pages).map(position),
    })))
}

impl Data {
    /// Returns the events of a read that ends by itself.
    pub(super) async fn read(&self, request: ReadRequest) -> Result<Vec<RecordedEvent>, Status> {
        self.search(request, &|_| true, usize::MAX, WITHIN).await
    }

    /// Returns the first `most` events of a read that pass a test.
    async fn search(
        &self,
        request: ReadRequest,
        is_wanted: &(dyn Fn(&RecordedEvent) -> bool + Sync),
        most: usize,
        within: Duration,
    ) -> Result<Vec<RecordedEvent>, Status> {
        let reading = async {
            let mut frames = self.events().read(request).await?.into_inner();
            let mut events = Vec::new();
            while events.len() < most
                && let Some(response) = frames.message().await?
            {
                if let Some(Frame::Batch(batch)) = response.frame {
                    events.extend(batch.events.into_iter().filter(is_wanted));
                    events.truncate(most);
                }
            }
            Ok(events)
        };
        let late = |_| Status::deadline_exceeded(format!("no answer in {within:?}"));
        timeout(within, reading).await.map_err(late)?
    }
}

/// Returns an event as the pages show it.
pub(super) fn event(event: &RecordedEvent) -> Value {
    let shown = &event.payload[..event.payload.len().min(PAYLOAD_SHOWN)];
    let text = match str::from_utf8(shown) {
        Ok(text) => Some(text),
        // The cut may be in the middle of a character.
        Err(error) if shown.len() < event.payload.len() && error.error_len().is_none() => {
            str::from_utf8(&shown[..error.valid_up_to()]).ok()
        }
        Err(_) => None,
    };
    let original = withheld_type(event);
    json!({
        "dot": event.dot.as_ref().map(dot),
        "id": event_id("id", &event.id).ok().flatten().map(|id| id.to_string()),
        "stream": event.stream,
        "type": original.as_ref().unwrap_or(&event.r#type),
        "holders": original.as_ref().and(event.metadata.get(WITHHELD)),
        "metadata": event.metadata,
        "payload": text,
        "bytes": event.payload.len(),
        "at": event.unix_ms,
        "happened": event.metadata.get(TIME_KEY).and_then(|time| parse_date_ms(time)),
        "revision": event.revision,
        "position": event.global_position.unwrap_or(event.position),
        "concurrent": event.concurrency.as_ref().map(concurrency),
    })
}

fn concurrency(concurrency: &Concurrency) -> Value {
    json!({
        "standing": standing(concurrency.standing()),
        "with": concurrency.with.iter().map(run).collect::<Vec<_>>(),
    })
}

pub(super) fn standing(standing: ConflictStanding) -> &'static str {
    match standing {
        ConflictStanding::Unspecified | ConflictStanding::Kept => "kept",
        ConflictStanding::Won => "won",
        ConflictStanding::Lost => "lost",
        ConflictStanding::Open => "open",
    }
}

/// Returns the identity of an event. The pages send it back to name the event.
pub(super) fn dot(dot: &Dot) -> Value {
    let origin = dot.origin.clone().unwrap_or_default();
    json!({
        "region": origin.region,
        "incarnation": to_hex(&origin.incarnation),
        "shard": origin.shard,
        "seq": dot.seq,
    })
}

pub(super) fn run(run: &EventRun) -> Value {
    json!({
        "region": run.origin.as_ref().map_or("", |origin| origin.region.as_str()),
        "first": run.first,
        "last": run.last,
        "events": run.events,
        "at": Stamp(run.first_stamp).unix_ms(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_payload_is_cut_between_characters_and_bytes_are_not_text() {
        let shown = |payload: Vec<u8>| {
            event(&RecordedEvent { payload: payload.into(), ..Default::default() })
        };
        let long = "é".repeat(PAYLOAD_SHOWN);
        let cut = shown(format!("x{long}").into_bytes());
        assert_eq!(cut["bytes"], 2 * PAYLOAD_SHOWN + 1);
        assert_eq!(cut["payload"].as_str().unwrap().len(), PAYLOAD_SHOWN - 1);
        assert_eq!(shown(vec![0xff, 0xfe])["payload"], Value::Null);
        assert_eq!(shown(Vec::new())["payload"], "");
    }
}
