//! Subjects in the metadata of KurrentDB's clients, which is one JSON object.

use std::collections::BTreeMap;

use anabranch_core::subject::{FORGOTTEN, SUBJECT};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

use super::event::{LINK, METADATA, METADATA_BASE64};

/// Returns the fields of the client's metadata, if it is a JSON object that may have `key`.
pub(super) fn fields<'a>(
    metadata: &'a BTreeMap<String, String>,
    key: &str,
) -> Option<BTreeMap<String, &'a RawValue>> {
    // Most metadata lacks the key, and need not be parsed. JSON may escape any letter of the key.
    let text =
        metadata.get(METADATA).filter(|text| text.contains(key) || text.contains("\\u00"))?;
    serde_json::from_str(text.trim_start_matches('\u{feff}')).ok()
}

/// Returns true if the client's metadata has `key` anywhere in its bytes. The key begins with `$`.
pub(super) fn names(metadata: &BTreeMap<String, String>, key: &str) -> bool {
    // Without its zeroes, the key is also found in UTF-16.
    let has_key = |text: &str| {
        text.contains(['$', '\\']) && text.replace('\0', "").replace("\\u0024", "$").contains(key)
    };
    let binary = metadata.get(METADATA_BASE64).and_then(|text| STANDARD.decode(text).ok());
    metadata.get(METADATA).is_some_and(|text| has_key(text))
        || binary.is_some_and(|bytes| has_key(&String::from_utf8_lossy(&bytes)))
}

/// Refuses metadata that names `$subject`, but cannot be read. Its payload would stay without encryption.
pub fn check(kind: &str, metadata: &BTreeMap<String, String>) -> Result<(), &'static str> {
    subject_in(kind, metadata).map(drop)
}

/// Copies `$subject` from the client's metadata into ours, so that the gateway checks it and encrypts the payload.
/// Refuses what [`check`] refuses.
pub fn lift(kind: &str, metadata: &mut BTreeMap<String, String>) -> Result<(), &'static str> {
    if let Some(subject) = subject_in(kind, metadata)? {
        metadata.entry(SUBJECT.to_owned()).or_insert(subject);
    }
    Ok(())
}

fn subject_in(
    kind: &str,
    metadata: &BTreeMap<String, String>,
) -> Result<Option<String>, &'static str> {
    // A link has no payload to protect, and often repeats the metadata of its event.
    if kind == LINK {
        return Ok(None);
    }
    if let Some(all) = fields(metadata, SUBJECT) {
        let Some(value) = all.get(SUBJECT) else { return Ok(None) };
        return Ok(
            serde_json::from_str(value.get()).unwrap_or_else(|_| Some(value.get().to_owned()))
        );
    }
    if names(metadata, SUBJECT) {
        return Err("the metadata names $subject, but is not a JSON object in UTF-8");
    }
    Ok(None)
}

/// Replaces `$subject` by `$forgotten` in the client's metadata.
pub(super) fn mark_forgotten(metadata: &mut BTreeMap<String, String>) {
    let Some(mut all) = fields(metadata, SUBJECT) else { return };
    let Some(subject) = all.remove(SUBJECT) else { return };
    all.insert(FORGOTTEN.to_owned(), subject);
    let text = serde_json::to_string(&all).expect("it was JSON");
    metadata.insert(METADATA.to_owned(), text);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::metadata_of;

    #[test]
    fn a_subject_that_cannot_be_read_is_refused() {
        let is_taken = |bytes: &[u8]| check("E", &metadata_of(String::new(), bytes)).is_ok();
        let good = br#"{"$subject":"42"}"#;
        assert!(is_taken(good) && is_taken(b"\xff no subject") && is_taken(b"{NaN}"));
        assert!(!is_taken(br#"{"$subject":"42","x":NaN}"#));
        assert!(!is_taken(b"{\"$subject\":\"42\",\"n\":\"Zo\xeb\"}"));
        assert!(!is_taken(br#"{"\u0024subject":"42","x":NaN}"#));
        assert!(!is_taken(good.map(|byte| [byte, 0]).as_flattened()));
    }
}
