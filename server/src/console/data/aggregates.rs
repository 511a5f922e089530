//! Aggregates: the definitions, and one aggregate as each region has it.

use anabranch_proto::v1::{Aggregate, DefinitionsRequest, GetAggregateRequest, StatusRequest};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tonic::Status;

use super::{Answer, Asked, Data, Json, of_region};

/// Returns the definitions that this node knows.
pub(super) async fn definitions(data: Data) -> Answer {
    let answer = data.aggregates().definitions(DefinitionsRequest::default()).await?.into_inner();
    let position = answer.position;
    let definitions = answer.definitions.iter().filter_map(|known| {
        let definition: Value = serde_json::from_slice(&known.definition).ok()?;
        Some(json!({
            "category": definition["category"],
            "version": definition["version"],
            "fields": definition["fields"],
            "serving": known.serving,
            "behind": position.saturating_sub(known.position),
            "bad_events": known.bad_events,
            "last_bad_event": known.last_bad_event,
            "skipped_operations": known.skipped_operations,
        }))
    });
    Ok(Json(json!({ "definitions": definitions.collect::<Vec<_>>() })))
}

/// Returns the aggregate of one stream, asked in each region.
pub(super) async fn in_each_region(data: Data, asked: Asked) -> Answer {
    let status = data.cluster().status(StatusRequest { shard: 0 }).await?.into_inner();
    let stream = asked.text("stream");
    let ask = |region: String| {
        let request = GetAggregateRequest { stream: stream.clone(), ..Default::default() };
        let data = &data;
        async move {
            let answer = get(data, &region, request).await;
            let answer =
                answer.map_or_else(|status| json!({ "error": status.message() }), |a| shown(&a));
            json!({ "region": region, "answer": answer })
        }
    };
    let regions = status.regions.into_iter().map(|region| ask(region.region));
    Ok(Json(json!({ "stream": stream, "regions": join_all(regions).await })))
}

async fn get(data: &Data, region: &str, request: GetAggregateRequest) -> Result<Aggregate, Status> {
    let request = of_region(region, request)?;
    data.aggregates().get(request).await.map(tonic::Response::into_inner)
}

fn shown(aggregate: &Aggregate) -> Value {
    json!({
        "stream": aggregate.stream,
        "version": aggregate.version,
        "value": serde_json::from_slice::<Value>(&aggregate.value).unwrap_or_default(),
        // Browsers round the numbers in `value`, so the pages read this.
        "value_text": String::from_utf8_lossy(&aggregate.value),
        "events": aggregate.events,
        "bad_events": aggregate.bad_events,
    })
}
