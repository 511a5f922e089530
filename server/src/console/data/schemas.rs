//! The schema of a category.

use anabranch_core::Dot;
use anabranch_proto::v1::ReadRequest;
use anabranch_proto::v1::read_request::Target;
use serde_json::json;

use super::{Answer, Asked, Data, Json};

/// Returns the schema that applies, as text. That need not be the one that arrived last.
pub(super) async fn current(data: Data, asked: Asked) -> Answer {
    let target = Some(Target::Stream(format!("$schema-{}", asked.text("category"))));
    let all = data.read(ReadRequest { target, ..Default::default() }).await?;
    let newest = all
        .iter()
        .max_by_key(|one| (one.stamp, one.dot.clone().and_then(|dot| Dot::try_from(dot).ok())));
    Ok(Json(json!({ "schema": newest.map(|one| String::from_utf8_lossy(&one.payload)) })))
}
