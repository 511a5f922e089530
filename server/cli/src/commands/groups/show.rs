//! Words of `anabranch groups list` and `describe`.

use anabranch_client::wire::{DescribeGroupResponse, GroupSummary, KafkaGroup, ParkedEvent};
use anabranch_client::{Dot, Group};
use anabranch_proto::convert::required;
use anyhow::Result;
use serde_json::{Value, json};

use crate::commands::connect::explain;
use crate::commands::print::{clean, harmless, utc};

pub fn dot_of(parked: &ParkedEvent) -> Result<Dot> {
    Ok(required("dot", parked.dot.clone())?.try_into()?)
}

/// Returns a group with all its parked events.
pub async fn described(group: &Group) -> Result<DescribeGroupResponse> {
    let mut all = group.describe(None).await.map_err(explain)?;
    while let Some(last) = all.parked.last() {
        let more = group.describe(Some(&dot_of(last)?)).await?.parked;
        if more.is_empty() {
            break;
        }
        all.parked.extend(more);
    }
    Ok(all)
}

pub fn list(groups: &[GroupSummary], of_kafka: &[KafkaGroup], is_json: bool) -> String {
    if groups.is_empty() && of_kafka.is_empty() && !is_json {
        return "there are no groups yet; see anabranch groups create --help".to_owned();
    }
    let line =
        |group| if is_json { harmless(&as_json(group).to_string()) } else { headline(group) };
    let of_kafka = of_kafka.iter().map(|group| super::kafka::lines(group, is_json));
    groups.iter().map(line).chain(of_kafka).collect::<Vec<_>>().join("\n")
}

pub fn one(group: DescribeGroupResponse, is_json: bool) -> Result<String> {
    let DescribeGroupResponse {
        summary,
        lag_events,
        lag_bytes,
        lag_ms,
        lag_is_partial,
        parked,
        failing,
        ..
    } = group;
    let summary = required("summary", summary)?;
    if is_json {
        let mut json = as_json(&summary);
        json["lag"] = json!({ "events": lag_events, "bytes": lag_bytes, "ms": lag_ms, "partial": lag_is_partial });
        json["parked_events"] = parked.iter().map(parked_as_json).collect::<Result<_>>()?;
        json["failing_events"] = failing.iter().map(parked_as_json).collect::<Result<_>>()?;
        return Ok(harmless(&json.to_string()));
    }
    let at_least = if lag_is_partial { "at least " } else { "" };
    let seconds = lag_ms / 1000;
    let mut text = format!(
        "{}\nlag: {at_least}{lag_events} events, {lag_bytes} bytes, {seconds} s",
        headline(&summary)
    );
    for (state, one) in
        parked.iter().map(|one| ("parked", one)).chain(failing.iter().map(|one| ("failed", one)))
    {
        let ParkedEvent { stream, r#type: kind, reason, attempts, .. } = one;
        let due = match one.delay_ms {
            0 => String::new(),
            delay_ms => format!(", delayed until {}", utc(one.unix_ms + u64::from(delay_ms))),
        };
        let line = format!(
            "{}  {stream}  {kind}  {state} at {} in attempt {attempts}{due}: {reason}",
            dot_of(one)?,
            utc(one.unix_ms)
        );
        text += &format!("\n{}", clean(&line));
    }
    Ok(text)
}

fn headline(GroupSummary { group, settings, home, parked, paused, gap }: &GroupSummary) -> String {
    let settings = settings.clone().unwrap_or_default();
    let filter = settings.filter.unwrap_or_default();
    let parts = [
        ("category", settings.category),
        ("types", filter.types.join(" ")),
        ("prefixes", filter.stream_prefixes.join(" ")),
    ];
    let parts: String = parts
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(part, value)| format!("{part} {value}, "))
        .collect();
    let scope = if settings.regional { "regional, " } else { "" };
    let paused = if *paused { ", paused" } else { "" };
    let gap = if gap.is_empty() {
        String::new()
    } else {
        format!("; retention has deleted unhandled events of {gap}")
    };
    clean(&format!("{group}: {parts}{scope}home {home}, {parked} parked{paused}{gap}"))
}

pub fn as_json(
    GroupSummary { group, settings, home, parked, paused, gap }: &GroupSummary,
) -> Value {
    let settings = settings.clone().unwrap_or_default();
    let filter = settings.filter.unwrap_or_default();
    json!({
        "group": group,
        "home": home,
        "regional": settings.regional,
        "category": settings.category,
        "types": filter.types,
        "prefixes": filter.stream_prefixes,
        "timeout_ms": settings.timeout_ms,
        "attempts": settings.attempts,
        "parked": parked,
        "paused": paused,
        "gap": Some(gap).filter(|stream| !stream.is_empty()),
    })
}

fn parked_as_json(one: &ParkedEvent) -> Result<Value> {
    Ok(json!({
        "dot": dot_of(one)?.to_string(),
        "stream": one.stream,
        "type": one.r#type,
        "reason": one.reason,
        "attempts": one.attempts,
        "unix_ms": one.unix_ms,
        "delay_ms": one.delay_ms,
    }))
}
