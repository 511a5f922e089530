//! Subjects in the metadata of KurrentDB's clients, which is one JSON object.

use std::collections::BTreeMap;

use anabranch_core::subject::{FORGOTTEN, SUBJECT};
use serde_json::value::RawValue;

use super::event::{LINK, METADATA};

fn fields(metadata: &BTreeMap<String, String>) -> Option<BTreeMap<String, &RawValue>> {
    // Most metadata has no subject, and need not be parsed. JSON may escape any letter of the key.
    let text =
        metadata.get(METADATA).filter(|text| text.contains(SUBJECT) || text.contains("\\u00"))?;
    serde_json::from_str(text.trim_start_matches('\u{feff}')).ok()
}

/// Copies `$subject` from the client's metadata into ours, so that the gateway checks it and encrypts the payload.
///
/// A link has no payload to protect, and often repeats the metadata of its event.
pub fn lift(kind: &str, metadata: &mut BTreeMap<String, String>) {
    let Some(value) = fields(metadata).and_then(|mut all| all.remove(SUBJECT)) else { return };
    let subject: Option<String> =
        serde_json::from_str(value.get()).unwrap_or_else(|_| Some(value.get().to_owned()));
    if let Some(subject) = subject.filter(|_| kind != LINK) {
        metadata.entry(SUBJECT.to_owned()).or_insert(subject);
    }
}

/// Replaces `$subject` by `$forgotten` in the client's metadata.
pub(super) fn mark_forgotten(metadata: &mut BTreeMap<String, String>) {
    let Some(mut all) = fields(metadata) else { return };
    let Some(subject) = all.remove(SUBJECT) else { return };
    all.insert(FORGOTTEN.to_owned(), subject);
    let text = serde_json::to_string(&all).expect("it was JSON");
    metadata.insert(METADATA.to_owned(), text);
}
