//! Words of `anabranch groups` for the groups of Kafka's clients.

use anabranch_client::wire::{GroupSummary, KafkaGroup, kafka_group};
use anabranch_core::kafka::group::SHOWN_PREFIX;
use serde_json::{Value, json};

use super::show;
use crate::commands::print::{clean, harmless};

/// Returns a line for the group, and one for each partition and member that the node has named.
pub fn lines(group: &KafkaGroup, is_json: bool) -> String {
    if is_json {
        return harmless(&as_json(group).to_string());
    }
    let KafkaGroup { group: name, home, state, member_count, lag_events, .. } = group;
    let at_least = if group.lag_is_partial { "at least " } else { "" };
    let seconds = group.lag_ms / 1000;
    let mut lines = vec![format!(
        "{SHOWN_PREFIX}{name}: home {home}, {state}, {member_count} members, lag: {at_least}{lag_events} events, {seconds} s"
    )];
    for kafka_group::Partition { topic, partition, committed, end, lag } in &group.partitions {
        lines.push(format!("{topic}/{partition}  committed {committed}  end {end}  lag {lag}"));
    }
    for kafka_group::Member { client, host, instance } in &group.members {
        lines.push(format!("member {client} at {host}  {instance}"));
    }
    lines.iter().map(|line| clean(line.trim_end())).collect::<Vec<_>>().join("\n")
}

/// Keeps the fields of our own groups, for programs that read every line of a list.
fn as_json(group: &KafkaGroup) -> Value {
    let mut json = show::as_json(&GroupSummary {
        group: format!("{SHOWN_PREFIX}{}", group.group),
        home: group.home.clone(),
        ..GroupSummary::default()
    });
    let partitions = group.partitions.iter().map(|one| {
        json!({ "topic": one.topic, "partition": one.partition, "committed": one.committed, "end": one.end, "lag": one.lag })
    });
    let members = group
        .members
        .iter()
        .map(|one| json!({ "client": one.client, "host": one.host, "instance": one.instance }));
    json["lag"] =
        json!({ "events": group.lag_events, "ms": group.lag_ms, "partial": group.lag_is_partial });
    json["kafka"] = json!({
        "state": group.state,
        "member_count": group.member_count,
        "members": members.collect::<Value>(),
        "partitions": partitions.collect::<Value>(),
    });
    json
}
