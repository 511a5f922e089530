//! Consumer groups, as this region knows them.

use anabranch_proto::v1::workers_client::WorkersClient;
use anabranch_proto::v1::{
    DescribeGroupRequest, GroupSummary, KafkaGroup, ListGroupsRequest, ListKafkaGroupsRequest,
    ListWorkersRequest, ParkedEvent, Worker, WorkerKind,
};
use serde_json::{Value, json};

use super::events::dot;
use super::{Answer, Asked, Data, Json};

/// Number of groups, or of parked events, on a page.
const PAGE: u32 = 100;

/// Returns a page of our groups and one of Kafka's. If a Kafka group is named, its page has only that one, in detail.
pub(super) async fn list(data: Data, asked: Asked) -> Answer {
    let request =
        ListGroupsRequest { after: asked.text("after"), limit: PAGE, ..Default::default() };
    let groups = data.groups().list(request).await?.into_inner().groups;
    let next = groups.get(PAGE as usize - 1).map(|last| last.group.clone());
    let request = ListKafkaGroupsRequest {
        after: asked.text("kafkaAfter"),
        limit: PAGE,
        group: asked.text("kafka"),
    };
    let kafka = data.groups().list_kafka(request).await?.into_inner().groups;
    // Without a leader, the page still shows what this node knows.
    let workers = WorkersClient::new(data.services).list(ListWorkersRequest::default()).await;
    let workers = workers.map(|listed| listed.into_inner().workers).unwrap_or_default();
    Ok(Json(json!({
        "workers": workers.iter().map(of_worker).collect::<Value>(),
        "groups": groups.into_iter().map(shown).collect::<Value>(),
        "next": next,
        "kafka": kafka.iter().map(of_kafka).collect::<Value>(),
        "kafkaNext": kafka.get(PAGE as usize - 1).map(|last| &last.group),
    })))
}

fn of_worker(worker: &Worker) -> Value {
    let problem = worker.problem.as_ref();
    json!({
        "name": worker.name,
        "projection": worker.kind() == WorkerKind::Projection,
        "events": worker.lag_events,
        "ms": worker.lag_ms,
        "parked": worker.parked,
        "silentMs": worker.silent_ms,
        "problem": problem.map(|one| json!({ "reason": one.reason, "stream": one.stream, "type": one.r#type })),
    })
}

fn of_kafka(group: &KafkaGroup) -> Value {
    let partitions = group.partitions.iter();
    let partitions =
        partitions.map(|one| json!([one.topic, one.partition, one.committed, one.end, one.lag]));
    let members = group.members.iter().map(|one| json!([one.client, one.host, one.instance]));
    json!({
        "name": group.group,
        "home": group.home,
        "state": group.state,
        "size": group.member_count,
        "events": group.lag_events,
        "ms": group.lag_ms,
        "partial": group.lag_is_partial,
        "partitions": partitions.collect::<Value>(),
        "members": members.collect::<Value>(),
    })
}

/// Returns the lag of one group, and its first parked and failing events.
pub(super) async fn one(data: Data, asked: Asked) -> Answer {
    let request = DescribeGroupRequest {
        group: asked.text("group"),
        parked_limit: PAGE,
        ..Default::default()
    };
    let answer = data.groups().describe(request).await?.into_inner();
    Ok(Json(json!({
        "group": answer.summary.map(shown),
        "events": answer.lag_events,
        "bytes": answer.lag_bytes,
        "ms": answer.lag_ms,
        "partial": answer.lag_is_partial,
        "parked": answer.parked.iter().map(failed).collect::<Value>(),
        "failing": answer.failing.iter().map(failed).collect::<Value>(),
    })))
}

fn failed(event: &ParkedEvent) -> Value {
    json!({
        "dot": event.dot.as_ref().map(dot),
        "stream": event.stream,
        "type": event.r#type,
        "reason": event.reason,
        "attempts": event.attempts,
        "ms": event.unix_ms,
    })
}

fn shown(GroupSummary { group, settings, home, parked, .. }: GroupSummary) -> Value {
    let is_regional = settings.is_some_and(|settings| settings.regional);
    json!({ "name": group, "home": home, "regional": is_regional, "parked": parked })
}
