//! Conflicts as text and as JSON.

use anabranch_client::{ConflictStanding, FoundConflict, Run};
use serde_json::{Value, json};

use crate::commands::print::{clean, harmless, utc};
use anabranch_server::hex::to_hex;

/// Returns the standing as a word.
pub fn standing(standing: ConflictStanding) -> &'static str {
    match standing {
        ConflictStanding::Kept => "kept",
        ConflictStanding::Won => "won",
        ConflictStanding::Lost => "lost",
        ConflictStanding::Open => "open",
    }
}

/// Describes a conflict in one line: stream, events, what they conflict with, and which event counts.
pub fn as_text(conflict: &FoundConflict) -> String {
    let FoundConflict { position, stream, events, policy, .. } = conflict;
    let against = Vec::from_iter(conflict.against.iter().map(run)).join(" and ");
    let outcome = match (&conflict.winner, conflict.standing) {
        (Some(winner), _) => format!("{winner} counts"),
        (None, ConflictStanding::Kept) => "all count".to_owned(),
        (None, standing_of) => standing(standing_of).to_owned(),
    };
    let relation = if conflict.is_breach() {
        let resolved = if conflict.resolved_by.is_some() { ": resolved" } else { "" };
        format!("has a condition that {against} breaches{resolved}")
    } else {
        format!("against {against}  {policy}: {outcome}")
    };
    let time = utc(events.first_stamp.unix_ms());
    clean(&format!("{position:>8}  {time}  {stream}  {} {relation}", run(events)))
}

/// Returns the name of a single event, or the first and last event of several.
fn run(run: &Run) -> String {
    match run.events {
        1 => run.oldest().to_string(),
        events => format!("{}..{} ({events} events)", run.oldest(), run.last),
    }
}

/// Returns all details as one line of JSON.
pub fn as_json(conflict: &FoundConflict) -> String {
    let json = json!({
        "id": conflict.id.to_string(),
        "stream": conflict.stream,
        "events": run_json(&conflict.events),
        "against": conflict.against.iter().map(run_json).collect::<Vec<_>>(),
        "pairs": conflict.pairs,
        "position": conflict.position,
        "breach": conflict.is_breach(),
        "policy": conflict.policy,
        "standing": standing(conflict.standing),
        "winner": conflict.winner.as_ref().map(ToString::to_string),
        "resolved_by": conflict.resolved_by.as_ref().map(ToString::to_string),
        "cursor": to_hex(&conflict.cursor.encode()),
    });
    harmless(&json.to_string())
}

/// Returns consecutive events of one region as JSON.
pub fn run_json(run: &Run) -> Value {
    json!({
        "origin": run.origin.to_string(),
        "region": run.origin.region.as_str(),
        "first": run.first.0,
        "last": run.last.0,
        "events": run.events,
    })
}
