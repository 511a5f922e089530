//! Continuing without lost events.

use anabranch_base::hex::to_hex;
use anabranch_proto::v1;
use serde_json::{Value, json};

use crate::body::{self, Field};
use crate::call::Call;
use crate::{Answer, show};

pub(crate) async fn give_up(mut call: Call) -> Answer {
    let mut body = body::read(&call.body)?.object(&["cursor", "missing"])?;
    let request = v1::GiveUpRequest {
        session_token: call.session_token.clone(),
        cursor: body.or_default("cursor", Field::bytes)?,
        missing: body.or_default("missing", Field::flag)?,
    };
    let rest = call
        .ask("/anabranch.v1.Events/GiveUp", async |gateway, _| {
            gateway.reads().give_up(request).await
        })
        .await?;
    let mut answer = json!({
        "session_token": to_hex(&rest.session_token),
        "lost": Value::from_iter(rest.lost.iter().map(show::lost)),
    });
    if !rest.cursor.is_empty() {
        answer["cursor"] = to_hex(&rest.cursor).into();
    }
    Ok(show::json(&answer))
}
