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
    let mut regions: Vec<Result<Vec<Held>, Status>> =
        names.iter().map(|_| Ok(Vec::new())).collect();
    for shard in 0..status.shards {
        for (region, looked) in regions.iter_mut().zip(look(&data, &names, shard, &[]).await) {
            match (&mut *region, looked) {
                (Ok(shards), Ok(looked)) => shards.push(looked),
                (_, Err(error)) => *region = Err(error),
                (Err(_), Ok(_)) => {}
            }
        }
    }
    let mut agreement: Option<Agreement> = None;
    let mut different = None;
    for shard in 0..status.shards {
        let held: Vec<_> =
            regions.iter().flatten().map(|shards| shards[shard as usize].clone()).collect();
        match compare(&held) {
            _ if held.len() < 2 => {}
            Ok(also) => agreement = Some(agreement.into_iter().fold(also, Agreement::and)),
            Err(difference) => different = Some(differ(&data, &names, shard, &difference).await),
        }
    }
    let result = different
        .or(agreement.as_ref().map(agreed))
        .unwrap_or_else(|| json!({ "outcome": "alone" }));
    let shown = |(name, looked): (&String, &Result<Vec<Held>, Status>)| match looked {
        Ok(shards) => fingerprint(name, shards),
        Err(error) => json!({ "region": name, "error": error.message() }),
    };
    Ok(Json(
        json!({ "regions": Value::from_iter(names.iter().zip(&regions).map(shown)), "result": result }),
    ))
}

/// Returns what each region holds, with details for the streams of `buckets`.
async fn look(
    data: &Data,
    names: &[String],
    shard: u32,
    buckets: &[u32],
) -> Vec<Result<Held, Status>> {
    let look = |name: String| async move {
        let request = FingerprintRequest { shard, buckets: buckets.to_vec() };
        let answer = data.cluster().fingerprint(of_region(&name, request)?).await?.into_inner();
        let request = of_region(&name, StatusRequest { shard })?;
        let status = data.cluster().status(request).await?.into_inner();
        let unreadable = |error: convert::ConvertError| Status::internal(error.to_string());
        convert::held("console", answer, status).map_err(unreadable)
    };
    join_all(names.iter().cloned().map(look)).await
}

/// Returns one hash over all buckets for people to compare, beside the numbers.
fn fingerprint(region: &str, shards: &[Held]) -> Value {
    let mut hasher = blake3::Hasher::new();
    for bucket in shards.iter().flat_map(|held| &held.buckets) {
        hasher.update(bucket);
    }
    json!({
        "region": region,
        "events": shards.iter().map(|held| held.events).sum::<u64>(),
        "streams": shards.iter().map(|held| held.streams).sum::<u64>(),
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

async fn differ(data: &Data, names: &[String], shard: u32, difference: &Difference) -> Value {
    let streams = match difference {
        Difference::Buckets { buckets, .. } => {
            let held: Vec<_> =
                look(data, names, shard, buckets).await.into_iter().flatten().collect();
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
