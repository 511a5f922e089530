//! Pages of events, and of the names of streams.

use std::time::Duration;

use anabranch_base::hex::to_hex;
use anabranch_core::{Cursor, ReadOrder};
use anabranch_gateway::reads::Frames;
use anabranch_proto::v1::query::Within;
use anabranch_proto::v1::read_request::{All, End, From, Start, Target};
use anabranch_proto::v1::read_response::Frame;
use anabranch_proto::v1::{self, Direction, Order};
use futures_util::TryStreamExt;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use crate::call::Call;
use crate::{Answer, Failure, condition, show};

/// Size at which a page takes no further events.
const PAGE_BYTES: usize = 4 * 1024 * 1024;

/// Takes the parameters that pages and subscriptions share.
pub(crate) fn request(call: &mut Call) -> Result<v1::ReadRequest, Failure> {
    let query = &mut call.query;
    let places = [
        query.choice("from", &[("start", From::Start(Start {})), ("end", From::End(End {}))])?,
        query.number("revision", 0, u64::MAX)?.map(From::Revision),
        query.number("position", 0, u64::MAX)?.map(From::Position),
        query.bytes("cursor")?.map(From::Cursor),
    ];
    if places.iter().flatten().count() > 1 {
        return Err(Failure::invalid(
            "from",
            "give only one of from, revision, position and cursor",
        ));
    }
    let order =
        query.choice("order", &[("regional", Order::Regional), ("global", Order::Global)])?;
    let items = condition::items(query)?;
    let within = match call.name.clone() {
        name if call.kind == "category" => Some(Within::Category(name)),
        name if call.kind == "stream" => Some(Within::Stream(name)),
        _ => None,
    };
    Ok(v1::ReadRequest {
        target: Some(match within {
            within if !items.is_empty() => Target::Query(v1::Query { items, within }),
            Some(Within::Category(name)) => Target::Category(name),
            Some(Within::Stream(name)) => Target::Stream(name),
            None => Target::All(All {}),
        }),
        from: places.into_iter().flatten().next(),
        order: order.unwrap_or_default().into(),
        filter: Some(v1::Filter {
            types: query.all("type"),
            stream_prefixes: query.all("stream_prefix"),
            start_unix_ms: query.time("since")?,
            end_unix_ms: query.time("before")?,
        }),
        upcast: query.flag("upcast")?,
        payloads_required: query
            .choice("payloads_required", &[("true", true), ("false", false)])?,
        with_conflicts: query.flag("conflicts")?,
        session_deadline_ms: query.wait_ms()?,
        session_token: call.session_token.clone(),
        ..Default::default()
    })
}

pub(crate) async fn open(call: &mut Call, request: v1::ReadRequest) -> Result<Frames, Failure> {
    call.open("/anabranch.v1.Events/Read", async |gateway, call| {
        gateway.reads().events(call, request).await
    })
    .await
}

pub(crate) async fn page(mut call: Call) -> Answer {
    let mut request = request(&mut call)?;
    let directions = [("forwards", Direction::Forwards), ("backwards", Direction::Backwards)];
    request.set_direction(call.query.choice("direction", &directions)?.unwrap_or_default());
    request.with_cursor = call.query.flag("with_cursor")?;
    request.max_events = call.query.limit()?.into();
    let poll = Duration::from_millis(call.query.number("poll_ms", 0, 30_000)?.unwrap_or(0));
    if !poll.is_zero() && request.direction() == Direction::Backwards {
        return Err(Failure::invalid("poll_ms", "is only for forward reads"));
    }
    request.follow = !poll.is_zero();
    let poll_until = Instant::now() + poll;
    let mut frames = open(&mut call, request.clone()).await?;

    // A read whose cursor covers nothing has no frame.
    let order =
        if request.order() == Order::Global { ReadOrder::Global } else { ReadOrder::Regional };
    let mut cursor = Cursor::start(order).encode();
    let mut token = call.session_token.clone();
    let mut events = Vec::new();
    let mut held = call.pass.account.count(0);
    let mut is_full = false;
    let mut gap = String::new();
    let mut is_caught_up = false;
    // Once a poll has caught up, it only waits for its first events.
    while !is_full && (!is_caught_up || events.is_empty()) {
        let frame = if is_caught_up {
            timeout_at(poll_until, frames.try_next()).await.unwrap_or(Ok(None))
        } else {
            frames.try_next().await
        };
        let Some(frame) = frame.transpose() else { break };
        let response = match frame.map_err(Failure::from) {
            // The events before a withheld one are a page. The next page has the refusal.
            Err(failure) if failure.body["error"] == "withheld" && !events.is_empty() => {
                is_full = true;
                break;
            }
            frame => frame?,
        };
        token = response.session_token;
        gap = gap.max(response.gap);
        if !response.cursor.is_empty() {
            cursor = response.cursor;
        }
        is_caught_up |= request.follow && matches!(response.frame, Some(Frame::CaughtUp(_)));
        if let Some(Frame::Batch(batch)) = response.frame {
            events.extend(batch.events.iter().map(show::event));
            held.set(events.iter().map(String::len).sum());
        }
        // Pages that wait for memory while they hold some would block each other.
        let is_short_of_memory = !events.is_empty() && !call.pass.account.has_plenty();
        is_full = is_short_of_memory
            || held.bytes() >= PAGE_BYTES
            || events.len() as u64 >= request.max_events;
    }
    let mut rest = json!({ "more": is_full, "session_token": to_hex(&token) });
    if !gap.is_empty() {
        rest["gap"] = gap.into();
    }
    if request.direction() != Direction::Backwards || request.with_cursor {
        rest["cursor"] = to_hex(&cursor).into();
    }
    Ok(show::with_list(&rest, "events", &events))
}

pub(crate) async fn names(mut call: Call) -> Answer {
    let request = v1::ListStreamsRequest {
        prefix: call.query.text("prefix")?.unwrap_or_default(),
        after: call.query.text("after")?.unwrap_or_default(),
        limit: call.query.limit()?,
        categories: false,
        deadline_ms: call.query.wait_ms()?,
        session_token: call.session_token.clone(),
    };
    let page = call
        .ask("/anabranch.v1.Events/ListStreams", async |gateway, call| {
            gateway.reads().list_streams(call, request).await
        })
        .await?;
    let streams: Value =
        page.streams.iter().map(|one| json!({ "name": one.name, "events": one.events })).collect();
    Ok(show::json(&json!({ "streams": streams, "next": page.next })))
}
