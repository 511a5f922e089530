//! Aggregates as text and as JSON.

use anabranch_client::Aggregate;
use anabranch_client::field::ExactAggregate;
use anabranch_core::json::Json;
use indicatif::HumanCount;
use serde_json::{Map, Value, json};

use crate::commands::print::{clean, harmless, with_member};

/// Returns all details as one line of JSON.
pub fn as_json(ExactAggregate { value, rounded: aggregate }: &ExactAggregate) -> String {
    let mut json = json!({
        "stream": aggregate.stream,
        "version": aggregate.version,
        "events": aggregate.events,
        "bad_events": aggregate.bad_events,
    });
    if let Some(ordered) = &aggregate.ordered {
        json["ordered"] = json!({
            "settled_events": ordered.settled_events,
            "settled_bad_events": ordered.settled_bad_events,
            "tentative_events": ordered.tentative_events,
            "tentative_bad_events": ordered.tentative_bad_events,
        });
    }
    if let Some(cut) = &aggregate.cut {
        let seqs = cut.iter().map(|(origin, seq)| (origin.to_string(), seq.0.into()));
        json["cut"] = Value::Object(seqs.collect::<Map<_, _>>());
    }
    harmless(&with_member(&json, "value", Json::Object(value.clone()).to_string()))
}

/// Returns the stream and its state in one line.
pub fn as_line(ExactAggregate { value, rounded: aggregate }: &ExactAggregate) -> String {
    let fields = value.iter().map(|(name, value)| (name.clone(), plain(value)));
    let value = Json::object(fields);
    let remark = if aggregate.bad_events > 0 { "  has bad events" } else { "" };
    clean(&format!("{}  {value}{remark}", aggregate.stream))
}

/// Returns a line about the stream, and one line per field.
pub fn as_text(ExactAggregate { value, rounded: aggregate }: &ExactAggregate) -> String {
    let Aggregate { stream, version, .. } = aggregate;
    let all = events(aggregate.events, aggregate.bad_events);
    let mut text = clean(&format!("{stream}  version {version}, {all}"));
    if let Some(ordered) = &aggregate.ordered {
        let settled = events(ordered.settled_events, ordered.settled_bad_events);
        let tentative = events(ordered.tentative_events, ordered.tentative_bad_events);
        text += &format!("\n  final: {settled}; tentative: {tentative}");
    }
    let width = value.keys().map(String::len).max().unwrap_or_default();
    for (name, value) in value {
        text += &format!("\n  {}", clean(&format!("{name:width$}  {}", plain(value))));
    }
    text
}

/// Describes the number of events, and how many of them are bad.
pub fn events(events: u64, bad: u64) -> String {
    let noun = if events == 1 { "event" } else { "events" };
    let bad = match bad {
        0 => String::new(),
        bad => format!(", {} of them bad", HumanCount(bad)),
    };
    format!("{} {noun}{bad}", HumanCount(events))
}

/// Removes the ids of list elements, which are not useful for people.
fn plain(value: &Json) -> Json {
    match value {
        Json::Array(members) => {
            let values = members.iter().map(|member| match member.as_object() {
                Some(element) if element.len() == 2 && element.contains_key("id") => {
                    element.get("value").cloned()
                }
                _ => None,
            });
            values.collect::<Option<Vec<_>>>().map_or_else(|| value.clone(), Json::Array)
        }
        Json::Object(entries) => {
            let entries = entries.iter().map(|(key, value)| (key.clone(), plain(value)));
            Json::Object(entries.collect())
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_shows_names_and_values_without_control_characters() {
        let value = json!({
            "by": { "ada": 5, "todos": [{ "id": "1@a.0", "value": "milk" }] },
            "n": 7,
            "tags": ["a\u{202e}b"],
            "todo": [{ "id": "1@a.0", "value": "tea" }, { "id": "2@a.0", "value": [1] }],
        });
        let rounded = Aggregate {
            stream: "stock-1".into(),
            version: 2,
            value: value.as_object().unwrap().clone(),
            events: 1_200,
            bad_events: 1,
            ordered: None,
            session_token: Default::default(),
            cut: None,
        };
        let exact = serde_json::from_str(&value.to_string()).unwrap();
        let aggregate = ExactAggregate { value: exact, rounded };
        let text = as_text(&aggregate);
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines[0], "stock-1  version 2, 1,200 events, 1 of them bad");
        assert_eq!(lines[1], r#"  by    {"ada":5,"todos":["milk"]}"#);
        assert_eq!(lines[2], "  n     7");
        assert_eq!(lines[3], r#"  tags  ["a\u{202e}b"]"#);
        assert_eq!(lines[4], r#"  todo  ["tea",[1]]"#);
        let json: Value = serde_json::from_str(&as_json(&aggregate)).unwrap();
        assert_eq!((&json["value"], &json["bad_events"]), (&value, &1.into()));
        assert!(json.get("cut").is_none());
    }
}
