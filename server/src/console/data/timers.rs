//! The timers that wait.

use anabranch_proto::v1::ListTimersRequest;
use anabranch_proto::v1::timers_client::TimersClient;
use serde_json::{Value, json};

use super::{Answer, Asked, Data, Json};

/// Returns a page of the timers that the visitor may see.
pub(super) async fn list(data: Data, asked: Asked) -> Answer {
    let (stream, after) = (asked.text("stream"), asked.text("after"));
    let request = ListTimersRequest { stream, after, ..Default::default() };
    let listed = TimersClient::new(data.services).list(request).await?.into_inner();
    let timers = listed.timers.iter().map(|timer| {
        json!({ "stream": timer.stream, "id": timer.id, "type": timer.r#type, "due": timer.due_unix_ms })
    });
    Ok(Json(json!({ "timers": Value::from_iter(timers), "next": listed.next })))
}
