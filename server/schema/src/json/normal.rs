//! One spelling for schemas that mean the same, so that they can be compared.

use serde_json::{Map, Value, json};

/// Keywords that allow and forbid nothing.
const NOTES: [&str; 14] = [
    "$schema",
    "$id",
    "$comment",
    "$defs",
    "definitions",
    "title",
    "description",
    "default",
    "examples",
    "deprecated",
    "readOnly",
    "writeOnly",
    "$anchor",
    "discriminator",
];

/// Returns a schema without notes, in the words of draft 2020-12. Its references must be filled in.
pub(super) fn normal(schema: &Value, draft: &str) -> Value {
    let given = match schema {
        Value::Object(given) => given,
        Value::Array(all) => return all.iter().map(|one| normal(one, draft)).collect(),
        plain => return plain.clone(),
    };
    // Drafts 6 and 7 ignore the neighbours of a reference.
    let is_reference = draft.contains("draft-0") && given.contains_key("$ref");
    let has_prefix_items = !draft.contains("draft-0") && !draft.contains("2019-09");
    let mut all = Map::new();
    for (key, value) in given.iter().filter(|(key, _)| !is_reference || *key == "$ref") {
        let (key, value) = match key.as_str() {
            key if NOTES.contains(&key) || key.starts_with("x-") => continue,
            "const" if !given.contains_key("enum") => ("enum", json!([value])),
            "uniqueItems" if *value == false => continue,
            "prefixItems" if !has_prefix_items => continue,
            "items" if value.is_array() => ("prefixItems", normal(value, draft)),
            "additionalItems" if schema["items"].is_array() => ("items", normal(value, draft)),
            "additionalItems" => continue,
            key @ ("properties" | "patternProperties" | "dependencies" | "dependentSchemas") => {
                let named = value.as_object().into_iter().flatten();
                (key, named.map(|(name, one)| (name, normal(one, draft))).collect())
            }
            key @ ("$ref"
            | "allOf"
            | "anyOf"
            | "oneOf"
            | "not"
            | "if"
            | "then"
            | "else"
            | "items"
            | "prefixItems"
            | "contains"
            | "additionalProperties"
            | "propertyNames"
            | "unevaluatedItems"
            | "unevaluatedProperties") => (key, normal(value, draft)),
            key => (key, value.clone()),
        };
        all.insert(key.to_owned(), value);
    }
    Value::Object(all)
}
