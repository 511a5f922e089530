//! The proof that all regions hold the same events. `anabranch verify` makes the same comparison.

use std::collections::BTreeMap;

use anabranch_core::compare::{Agreement, Difference, Held, compare, differing_streams};
use anabranch_proto::convert;
use anabranch_proto::v1::{FingerprintRequest, StatusRequest};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tonic::Status;

use super::{Answer, Data, Json, of_region};
use crate::hex::to_hex;

/// Compares all regions that answer, once.
pub(super) async fn proof(data: Data) -> Answer {
    let status = data.cluster().status(StatusRequest { shard: 0 }).await?.into_inner();
    let names: Vec<_> = status.regions.into_iter().map(|region| region.region).collect();
    let mut held = Vec::new();
    let mut regions = Vec::new();
    for (name, looked) in names.iter().zip(look(&data, &names, &[]).await) {
        match looked {
            Ok(looked) => {
                regions.push(fingerprint(&looked));
                held.push(looked);
            }
            Err(error) => regions.push(json!({ "region": name, "error": error.message() })),
        }
    }
    let result = match compare(&held) {
        _ if held.len() < 2 => json!({ "outcome": "alone" }),
        Ok(agreement) => agreed(&agreement),
        Err(difference) => differ(&data, &names, &difference).await,
    };
    Ok(Json(json!({ "regions": regions, "result": result })))
}

/// Returns what each region holds, with details for the streams of `buckets`.
async fn look(data: &Data, names: &[String], buckets: &[u32]) -> Vec<Result<Held, Status>> {
    let look = |name: String| async move {
        let request = FingerprintRequest { shard: 0, buckets: buckets.to_vec() };
        let answer = data.cluster().fingerprint(of_region(&name, request)?).await?.into_inner();
        let request = of_region(&name, StatusRequest { shard: 0 })?;
        let status = data.cluster().status(request).await?.into_inner();
        let unreadable = |error: convert::ConvertError| Status::internal(error.to_string());
        convert::held("console", answer, status).map_err(unreadable)
    };
    join_all(names.iter().cloned().map(look)).await
}

/// Returns one hash over all buckets for people to compare, beside the numbers.
fn fingerprint(held: &Held) -> Value {
    let mut hasher = blake3::Hasher::new();
    for bucket in &held.buckets {
        hasher.update(bucket);
    }
    json!({
        "region": held.region,
        "events": held.events,
        "streams": held.streams,
        "hash": to_hex(&hasher.finalize().as_bytes()[..8]),
    })
}

fn agreed(agreement: &Agreement) -> Value {
    match agreement {
        Agreement::Full { events, streams } => {
            json!({ "outcome": "equal", "events": events, "streams": streams })
        }
        Agreement::Partial { global, chains } => {
            json!({ "outcome": "partial", "global": global, "chains": chains })
        }
    }
}

async fn differ(data: &Data, names: &[String], difference: &Difference) -> Value {
    let streams = match difference {
        Difference::Buckets { buckets, .. } => {
            let held: Vec<_> = look(data, names, buckets).await.into_iter().flatten().collect();
            differing_streams(&held)
        }
        _ => BTreeMap::new(),
    };
    json!({
        "outcome": "different",
        "difference": difference.to_string(),
        "streams": streams.keys().take(20).collect::<Vec<_>>(),
    })
}
