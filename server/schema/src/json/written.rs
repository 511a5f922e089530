//! Facts about the values that writers may send.

use serde_json::Value;

use super::DIGITS;

/// Set of JSON's types, one bit each.
pub(super) type Types = u8;
pub(super) const OBJECT: Types = 1;
pub(super) const ARRAY: Types = 2;
pub(super) const STRING: Types = 4;
const INTEGER: Types = 8;
pub(super) const NUMBER: Types = INTEGER | 16;
const BOOLEAN: Types = 32;
const NULL: Types = 64;
pub(super) const ANY: Types = 127;

/// Values that meet several schemas at once.
#[derive(Clone)]
pub(super) struct Written<'a> {
    /// Schemas that all values meet, with those of their `allOf` and `$ref`.
    pub(super) parts: Vec<&'a Value>,
    /// Branches of each `anyOf` and `oneOf` that has not been split.
    pub(super) choices: Vec<&'a [Value]>,
    pub(super) types: Types,
}

impl<'a> Written<'a> {
    pub(super) fn of(schemas: impl IntoIterator<Item = &'a Value>) -> Self {
        let anything = Self { parts: Vec::new(), choices: Vec::new(), types: ANY };
        schemas.into_iter().fold(anything, Self::and)
    }

    pub(super) fn and(mut self, schema: &'a Value) -> Self {
        if *schema == false {
            self.types = 0;
        }
        self.types &= schema.get("type").map_or(ANY, named_types);
        self.types &= schema
            .get("enum")
            .map_or(ANY, |all| listed(all).iter().fold(0, |types, one| types | type_of(one)));
        self.parts.push(schema);
        self.choices
            .extend(["anyOf", "oneOf"].into_iter().filter_map(|key| schema.get(key)).map(listed));
        listed(&schema["allOf"]).iter().chain(schema.get("$ref")).fold(self, Self::and)
    }

    /// Returns the values that a keyword has in the parts.
    pub(super) fn values(&self, key: &str) -> impl Iterator<Item = &'a Value> {
        self.parts.iter().filter_map(move |part| part.get(key))
    }

    /// Returns the names of the properties that each object has.
    pub(super) fn required(&self) -> impl Iterator<Item = &'a str> {
        self.values("required").flat_map(listed).filter_map(Value::as_str)
    }
}

/// Returns the types that a value of the keyword `type` allows.
pub(super) fn named_types(names: &Value) -> Types {
    let named = |name: &Value| match name.as_str().unwrap_or_default() {
        "object" => OBJECT,
        "array" => ARRAY,
        "string" => STRING,
        "integer" => INTEGER,
        "number" => NUMBER,
        "boolean" => BOOLEAN,
        _ => NULL,
    };
    listed(names).iter().fold(0, |types, name| types | named(name))
}

fn type_of(value: &Value) -> Types {
    match value {
        Value::Object(_) => OBJECT,
        Value::Array(_) => ARRAY,
        Value::String(text) if text.starts_with(DIGITS) => STRING | NUMBER,
        Value::String(_) => STRING,
        Value::Number(number) if number.is_f64() => NUMBER,
        Value::Number(_) => INTEGER,
        Value::Bool(_) => BOOLEAN,
        Value::Null => NULL,
    }
}

/// Returns the values of a keyword that has none, one or a list.
pub(super) fn listed(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(all) => all,
        one => std::slice::from_ref(one),
    }
}
