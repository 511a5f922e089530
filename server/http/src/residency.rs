//! Residency rules.

use anabranch_base::hex::to_hex;
use anabranch_proto::v1;
use serde_json::{Value, json};

use crate::body::{self, Field};
use crate::call::Call;
use crate::{Answer, show};

const REGIONS_MAX: usize = 128;

pub(crate) async fn set(mut call: Call) -> Answer {
    let mut body = body::read(&call.body)?.object(&["regions", "keep_existing"])?;
    let request = v1::SetResidencyRequest {
        category: call.name.clone(),
        regions: body.required("regions")?.list(REGIONS_MAX, Field::text)?,
        keep_existing: body.or_default("keep_existing", Field::flag)?,
        session_token: call.session_token.clone(),
    };
    changed(
        call.ask("/anabranch.v1.Residency/Set", async |gateway, call| {
            gateway.admin().set_residency(call, request).await
        })
        .await?,
    )
}

pub(crate) async fn remove(mut call: Call) -> Answer {
    let request = v1::RemoveResidencyRequest {
        category: call.name.clone(),
        session_token: call.session_token.clone(),
    };
    changed(
        call.ask("/anabranch.v1.Residency/Remove", async |gateway, call| {
            gateway.admin().remove_residency(call, request).await
        })
        .await?,
    )
}

fn changed(changed: v1::ResidencyChanged) -> Answer {
    Ok(show::json(&json!({ "session_token": to_hex(&changed.session_token) })))
}

pub(crate) async fn list(mut call: Call) -> Answer {
    let request = v1::ListResidencyRequest { session_token: call.session_token.clone() };
    let listed = call
        .ask("/anabranch.v1.Residency/List", async |gateway, call| {
            gateway.admin().list_residency(call, request).await
        })
        .await?;
    let rules = listed.rules.iter().map(|rule| {
        json!({ "category": rule.category, "regions": rule.regions, "waits_for": rule.waits_for })
    });
    Ok(show::json(&json!({ "rules": Value::from_iter(rules) })))
}
