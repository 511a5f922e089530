//! The residency rules.

use anabranch_proto::v1::ListResidencyRequest;
use anabranch_proto::v1::residency_client::ResidencyClient;
use serde_json::{Value, json};

use super::{Answer, Data, Json};

/// Returns the rules that the visitor may see.
pub(super) async fn rules(data: Data) -> Answer {
    let listed = ResidencyClient::new(data.services).list(ListResidencyRequest::default()).await?;
    let rules = listed.get_ref().rules.iter().map(|rule| {
        json!({ "category": rule.category, "regions": rule.regions, "waits_for": rule.waits_for })
    });
    Ok(Json(json!({ "rules": Value::from_iter(rules) })))
}
