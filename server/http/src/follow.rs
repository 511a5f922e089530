//! Subscriptions as server-sent events. Names of users' streams and types stand only inside JSON, so they cannot
//! begin a line.

use std::convert::Infallible;
use std::time::Duration;

use anabranch_base::hex::to_hex;
use anabranch_core::{Cursor, Dot, Seq};
use anabranch_proto::v1;
use anabranch_proto::v1::read_request::From;
use anabranch_proto::v1::read_response::Frame;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::time::timeout;
use tonic::Status;

use crate::call::{Call, Parts};
use crate::{Answer, Failure, query, read, show};

pub(crate) const EVENT_STREAM: &str = "text/event-stream";
/// The second one keeps nginx from holding events back.
const HEADERS: [(&str, &str); 2] = [("content-type", EVENT_STREAM), ("x-accel-buffering", "no")];
/// Pause before a browser connects again, in milliseconds.
const RETRY: &str = "retry: 1000\n";
const HEARTBEAT_MS: u32 = 5_000;
/// Longest silence. Proxies close idle connections.
const SILENCE_MAX: Duration = Duration::from_secs(15);
const LAST_ID: &str = "Last-Event-ID";

pub(crate) async fn events(mut call: Call) -> Answer {
    let mut request = read::request(&mut call)?;
    request.follow = true;
    request.heartbeat_ms = call.query.number("heartbeat_ms", 100, 60_000)?.unwrap_or(HEARTBEAT_MS);
    // A browser connects again at the same address, so the header counts before the parameters.
    request.from = last_id(&call)?.map(From::Cursor).or(request.from);
    Ok(send(read::open(&mut call, request).await?, frame))
}

/// Returns the id of the last message that the caller has received.
pub(crate) fn last_id(call: &Call) -> Result<Option<Bytes>, Failure> {
    let id = call.header(LAST_ID)?.filter(|id| !id.is_empty());
    id.map(|id| query::hex(LAST_ID, &String::from_utf8_lossy(id))).transpose()
}

/// Sends each answer of a call as `write` makes it. An error is the last message.
pub(crate) fn send<T: Send + 'static>(
    answers: Parts<T>,
    write: fn(T) -> Result<String, Status>,
) -> Response {
    let texts = stream::unfold(Some(answers), move |answers| async move {
        let mut answers = answers?;
        let text = match timeout(SILENCE_MAX, answers.next()).await {
            Ok(answer) => answer?.and_then(write),
            Err(_) => Ok(":\n".to_owned()),
        };
        Some(match text {
            Ok(text) => (text, Some(answers)),
            Err(status) => (last_words(&status.into()), None),
        })
    });
    let texts = stream::iter([RETRY.to_owned()]).chain(texts);
    (HEADERS, Body::from_stream(texts.map(Ok::<_, Infallible>))).into_response()
}

/// Answers with an error after which a browser connects again.
pub(crate) fn failed(failure: Failure) -> Response {
    (HEADERS, format!("{RETRY}{}", last_words(&failure))).into_response()
}

fn last_words(failure: &Failure) -> String {
    format!("event: failure\n{}", data(&failure.body.to_string()))
}

/// Returns the end of a message. JSON has line breaks only between its tokens, where a space means the same.
pub(crate) fn data(json: &str) -> String {
    format!("data: {}\n\n", json.replace(['\r', '\n'], " "))
}

fn frame(response: v1::ReadResponse) -> Result<String, Status> {
    let gap = Some(&response.gap).filter(|stream| !stream.is_empty());
    let gap =
        gap.map(|stream| format!("event: gap\n{}", data(&json!({ "stream": stream }).to_string())));
    Ok(gap.unwrap_or_default() + &content(response)?)
}

fn content(response: v1::ReadResponse) -> Result<String, Status> {
    let (name, blocked_by) = match response.frame {
        Some(Frame::Batch(batch)) if !batch.events.is_empty() => {
            return messages(&batch.events, response.cursor);
        }
        Some(Frame::CaughtUp(_)) => ("caught_up", Vec::new()),
        Some(Frame::FellBehind(_)) => ("fell_behind", Vec::new()),
        Some(Frame::Heartbeat(beat)) => ("heartbeat", beat.blocked_by),
        Some(Frame::Batch(_)) | None => ("heartbeat", Vec::new()),
    };
    let facts =
        json!({ "blocked_by": blocked_by, "session_token": to_hex(&response.session_token) });
    Ok(format!("event: {name}\nid: {}\n{}", to_hex(&response.cursor), data(&facts.to_string())))
}

/// Gives each event a cursor of its own, because a connection can break after any of them. That is the cursor of the
/// batch, taken back in each origin to just before the next event of that origin.
fn messages(events: &[v1::RecordedEvent], end: Bytes) -> Result<String, Status> {
    let end = Cursor::decode(end).map_err(|error| Status::internal(error.to_string()))?;
    let mut cut = end.context.clone();
    let mut steps = Vec::with_capacity(events.len());
    for event in events.iter().rev() {
        let dot: Dot = event.dot.clone().unwrap_or_default().try_into()?;
        let passed = cut.seq(&dot.origin);
        cut = cut.without(&dot.origin);
        cut.advance(&dot.origin, Seq(dot.seq.0.saturating_sub(1)));
        steps.push((event, dot, passed));
    }
    let mut cursor = end.before_batch(cut);
    let mut messages = String::new();
    for (event, dot, passed) in steps.into_iter().rev() {
        cursor.give(&dot, passed);
        messages += &format!("id: {}\n{}", to_hex(&cursor.encode()), data(&show::event(event)));
    }
    Ok(messages)
}
