//! Ids for lines without one, and hashes that do not depend on how a file was saved.
//!
//! The ids are stored, and are all that is left of a deleted event. No release may change them.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_client::EventId;
use anabranch_core::json::{Json, compact};
use anabranch_core::query::is_condition;
use anabranch_proto::convert::TRACEPARENT;
use serde_json::value::RawValue;

use super::send::label;
use super::{half, own};
use crate::history::{Entry, without_zero_fraction};

/// Hash of an event without its id.
pub type Content = [u8; 16];

/// Place from which the id of an event without a time repeats its [`Content`]. This mark tells an imported event from an
/// equal one of an application.
const MARK: usize = 10;

/// Ids that an event gets in the different lines of a file.
pub struct Ids {
    hasher: blake3::Hasher,
    unix_ms: u64,
    mark: Option<Content>,
}

impl Ids {
    pub fn of(entry: &Entry) -> Self {
        if !entry.lacks_time && !entry.lacks_region {
            return Self::written(entry, &entry.payload, entry.unix_ms);
        }
        let content = content_today(entry.clone());
        let mut hasher = blake3::Hasher::new_derive_key("anabranch import event by value");
        hasher.update(&content);
        Self { hasher, unix_ms: entry.unix_ms, mark: entry.lacks_time.then_some(content) }
    }

    /// Returns the ids that the event may have got from a file that another tool saved, or from an earlier release.
    pub fn former(entry: &Entry) -> Vec<Self> {
        if entry.lacks_time || entry.lacks_region {
            return vec![Self::of(entry)];
        }
        let tight = serde_json::from_slice::<&RawValue>(&entry.payload).map(compact);
        let sorted = Json::from_slice(&entry.payload).map(|json| json.to_string());
        let plain = sorted
            .is_ok()
            .then(|| by_value(&entry.payload))
            .and_then(|json| String::from_utf8(json).ok());
        let others =
            tight.into_iter().chain(sorted).chain(plain).flat_map(|json| [as_python(&json), json]);
        let payloads =
            BTreeSet::from_iter(others.map(String::into_bytes).chain([entry.payload.to_vec()]));
        // Releases before 0.3 left the milliseconds out.
        let times = BTreeSet::from([entry.unix_ms, entry.unix_ms / 1_000 * 1_000]);
        payloads
            .iter()
            .flat_map(|payload| times.iter().map(|time| Self::written(entry, payload, *time)))
            .collect()
    }

    fn written(entry: &Entry, payload: &[u8], unix_ms: u64) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("anabranch import event");
        let texts = [&entry.region, &entry.stream, &entry.kind].map(|text| text.as_bytes());
        let metadata = entry.metadata.iter().flat_map(|(key, value)| [key, value]);
        for part in texts.into_iter().chain([payload]).chain(metadata.map(String::as_bytes)) {
            hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
        }
        let is_exported = entry.source.is_some();
        // Exported lines are found by their ids alone, so they keep those of release 0.2.
        Self {
            hasher,
            unix_ms: if is_exported { unix_ms / 1_000 * 1_000 } else { unix_ms },
            mark: None,
        }
    }

    pub fn at(&self, line: u64) -> EventId {
        let mut hasher = self.hasher.clone();
        hasher.update(&line.to_le_bytes()).update(&(self.unix_ms / 1_000).to_le_bytes());
        if let ms @ 1.. = self.unix_ms % 1_000 {
            hasher.update(&ms.to_le_bytes());
        }
        let mut id = half(&hasher.finalize());
        if let Some(content) = self.mark {
            id[MARK..].copy_from_slice(&content[MARK..]);
        }
        EventId(id)
    }
}

/// Returns true if the id of a line depends on the spelling of its data.
pub fn depends_on_spelling(entry: &Entry) -> bool {
    entry.id.is_none() && entry.source.is_none() && !entry.lacks_time && !entry.lacks_region
}

/// Returns true if a stored event was imported from a line without time and id.
pub fn is_marked(id: EventId, content: &Content) -> bool {
    id.0[MARK..] == content[MARK..]
}

/// Rewrites compact JSON as Python does by default: with spaces, and in ASCII.
fn as_python(json: &str) -> String {
    let mut out = String::new();
    let mut is_in_text = false;
    let mut letters = json.chars();
    while let Some(letter) = letters.next() {
        is_in_text ^= letter == '"';
        match letter {
            '\\' => out.extend([letter].into_iter().chain(letters.next())),
            ',' | ':' if !is_in_text => out.extend([letter, ' ']),
            ..='~' => out.push(letter),
            _ => out.extend(
                letter.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")),
            ),
        }
    }
    out
}

/// Returns one form for all payloads with the same JSON value.
fn by_value(payload: &[u8]) -> Vec<u8> {
    let Ok(mut json) = Json::from_slice(payload) else { return payload.to_vec() };
    // A tool that converts CSV to JSON turns the cell into a string.
    let inner = json.as_str().and_then(|text| Json::from_slice(text.as_bytes()).ok());
    if let Some(inner @ (Json::Object(_) | Json::Array(_))) = inner {
        json = inner;
    }
    let mut open = vec![&mut json];
    while let Some(value) = open.pop() {
        if let Some(number) = value.as_number() {
            *value = Json::from(&number);
        } else if let Json::Escaped { text: Some(text), .. } = value {
            *value = Json::Text(std::mem::take(text));
        }
        match value {
            Json::Array(all) => open.extend(all),
            Json::Object(all) => open.extend(all.values_mut()),
            _ => {}
        }
    }
    json.to_string().into_bytes()
}

/// Hashes the type and payload of an event, to compare it with another one that has its id.
pub fn meaning(kind: &str, payload: &[u8]) -> blake3::Hash {
    super::content(kind, &by_value(&super::links::without_revision(kind, payload)))
}

/// Hashes a line as this release stores it.
pub fn content_today(mut entry: Entry) -> Content {
    own::carry(&mut entry);
    label(&mut entry);
    content(&entry.stream, &entry.kind, &entry.payload, &entry.metadata)
}

/// Hashes a line as release 0.1 has stored it, with other keys for its time and region.
pub fn content_in_first_release(entry: &Entry) -> Content {
    let mut metadata = entry.metadata.clone();
    metadata.insert("time".to_owned(), (entry.unix_ms / 1_000).to_string());
    metadata.insert("region".to_owned(), entry.region.clone());
    content(&entry.stream, &entry.kind, &entry.payload, &metadata)
}

/// Hashes an event, without the metadata that a node may add.
pub fn content(
    stream: &str,
    kind: &str,
    payload: &[u8],
    metadata: &BTreeMap<String, String>,
) -> Content {
    let pairs = metadata
        .iter()
        .map(|(key, value)| [key.as_str(), without_zero_fraction(value)])
        .filter(|[key, value]| *key != TRACEPARENT && !is_condition(key, value));
    let payload = &by_value(payload)[..];
    let mut hasher = blake3::Hasher::new();
    for part in
        [stream, kind].into_iter().chain(pairs.flatten()).map(str::as_bytes).chain([payload])
    {
        hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
    }
    half(&hasher.finalize())
}
