//! JSON Patch (RFC 6902) that changes no number and no text.
//!
//! json-patch works on values that round numbers. So it gets each plain value *wrapped*: as a string with its JSON text.

use anabranch_core::json::Json;
use json_patch::PatchOperation;
use serde::Deserialize;
use serde_json::Value;

#[derive(Default, Deserialize)]
#[serde(try_from = "Vec<Json>")]
pub(crate) struct Patch {
    /// Operations, with wrapped values.
    pub(crate) operations: Vec<PatchOperation>,
    /// True for each operation that is left out if the payload lacks the member to move or to remove.
    optional: Vec<bool>,
    /// Size of the patch as serde_json writes it.
    pub(crate) bytes: usize,
}

impl TryFrom<Vec<Json>> for Patch {
    type Error = serde_json::Error;

    fn try_from(given: Vec<Json>) -> serde_json::Result<Self> {
        let mut operations: Vec<PatchOperation> =
            serde_json::from_value(given.iter().map(Json::rounded).collect())?;
        let bytes = serde_json::to_string(&operations)?.len();
        for (operation, given) in operations.iter_mut().zip(&given) {
            let value = wrapped(&given["value"]);
            match operation {
                PatchOperation::Add(add) => add.value = value,
                PatchOperation::Replace(replace) => replace.value = value,
                PatchOperation::Test(test) => test.value = value,
                _ => {}
            }
        }
        // Rounding must not hide a value of any length from the limit.
        let exact: usize = given.iter().map(|one| number_bytes(&one["value"])).sum();
        let optional = given.iter().map(|one| one["optional"] == Json::Bool(true)).collect();
        Ok(Self { operations, optional, bytes: bytes.max(exact) })
    }
}

impl Patch {
    /// Returns the patched payload, or `None` if the patch does not fit it.
    pub(crate) fn apply(&self, payload: &[u8]) -> Option<Vec<u8>> {
        let mut value = wrapped(&Json::from_slice(payload).ok()?);
        for (operation, is_optional) in self.operations.iter().zip(&self.optional) {
            let taken = match operation {
                PatchOperation::Move(moved) => Some(&moved.from),
                PatchOperation::Remove(removed) => Some(&removed.path),
                _ => None,
            };
            if *is_optional && taken.is_some_and(|path| value.pointer(path.as_str()).is_none()) {
                continue;
            }
            if let PatchOperation::Test(test) = operation {
                if unwrapped(value.pointer(test.path.as_str())?) != unwrapped(&test.value) {
                    return None;
                }
            } else {
                json_patch::patch(&mut value, std::slice::from_ref(operation)).ok()?;
            }
        }
        Some(unwrapped(&value).to_string().into_bytes())
    }
}

fn number_bytes(json: &Json) -> usize {
    match json {
        Json::Number(written) => written.len(),
        Json::Array(all) => all.iter().map(number_bytes).sum(),
        Json::Object(all) => all.values().map(number_bytes).sum(),
        Json::CutName { value, .. } => number_bytes(value),
        _ => 0,
    }
}

fn wrapped(json: &Json) -> Value {
    match json {
        Json::Array(all) => all.iter().map(wrapped).collect(),
        Json::Object(all) => all.iter().map(|(name, one)| (name, wrapped(one))).collect(),
        plain => plain.to_string().into(),
    }
}

fn unwrapped(value: &Value) -> Json {
    match value {
        Value::Array(all) => all.iter().map(unwrapped).collect(),
        Value::Object(all) => Json::object(all.iter().map(|(name, one)| (name, unwrapped(one)))),
        plain => match plain.as_str().and_then(|text| text.parse().ok()).expect("it was wrapped") {
            // Only a member with a cut name is wrapped as an object.
            Json::Object(member) => member.into_values().next().unwrap_or_default(),
            json => json,
        },
    }
}
