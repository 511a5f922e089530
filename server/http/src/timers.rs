//! Timers: the members of an append that schedule or cancel, and the list.

use std::collections::BTreeMap;

use anabranch_base::utc::utc;
use anabranch_core::timer::{AFTER_KEY, AT_KEY, CANCEL_KEY, ID_KEY, TYPE_KEY};
use anabranch_proto::v1;
use serde_json::{Value, json};

use crate::body::Field;
use crate::call::Call;
use crate::query::{NO_TIME, time};
use crate::{Answer, Failure, show};

/// Turns an event into the request to schedule it.
pub(crate) fn schedule(event: &mut v1::NewEvent, field: Field<'_>) -> Result<(), Failure> {
    let unclear = field.wrong("needs either at or after_ms");
    let mut timer = field.object(&["id", "at", "after_ms"])?;
    let at = timer.optional("at", |at| {
        let wrong = at.wrong(NO_TIME);
        at.text().ok().and_then(|text| time(&text)).ok_or(wrong)
    })?;
    let (key, ms) = match (at, timer.optional("after_ms", Field::number)?) {
        (Some(at), None) => (AT_KEY, at),
        (None, Some(after)) => (AFTER_KEY, after),
        _ => return Err(unclear),
    };
    let id = timer.required("id")?.text()?;
    let kind = std::mem::take(&mut event.r#type);
    event.metadata.extend(pairs([(ID_KEY, id), (TYPE_KEY, kind), (key, ms.to_string())]));
    Ok(())
}

/// Reads the id of a timer, and returns the request to cancel it.
pub(crate) fn cancel(id: Field<'_>) -> Result<v1::NewEvent, Failure> {
    let metadata = pairs([(ID_KEY, id.text()?), (CANCEL_KEY, String::new())]);
    Ok(v1::NewEvent { metadata, ..Default::default() })
}

fn pairs<const N: usize>(pairs: [(&str, String); N]) -> BTreeMap<String, String> {
    pairs.map(|(key, value)| (key.to_owned(), value)).into()
}

pub(crate) async fn list(mut call: Call) -> Answer {
    let request = v1::ListTimersRequest {
        stream: call.query.text("stream")?.unwrap_or_default(),
        after: call.query.text("after")?.unwrap_or_default(),
        limit: call.query.limit()?,
        session_token: call.session_token.clone(),
    };
    let listed = call
        .ask("/anabranch.v1.Timers/List", async |gateway, call| {
            gateway.reads().timers(call, request).await
        })
        .await?;
    let timers = listed.timers.iter().map(|timer| {
        let due = utc(timer.due_unix_ms);
        json!({ "stream": timer.stream, "id": timer.id, "type": timer.r#type, "due": due })
    });
    Ok(show::json(&json!({ "timers": Value::from_iter(timers), "next": listed.next })))
}
