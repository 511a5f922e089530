//! Schemas of categories: the payloads that each type of event may have, the changes that are compatible, and
//! upcasters for old events. Nothing here reads a log or a file.
//!
//! A type only changes in compatible ways. Any other change is a new type, and an upcaster leads from the old type
//! to it. So events need no version, and only the newest schema of a category matters.
//!
//! Source: docs/model/schemas.md; docs/adr/0022-schemas.md.
#![deny(missing_docs)]

mod descriptors;
mod json;
mod numbers;
mod patch;
mod protobuf;
#[cfg(test)]
mod tests;
mod upcast;

use std::collections::BTreeMap;
use std::fmt::Display;

use anabranch_core::json::Json;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use serde::Deserialize;

use json::{Comparison, JsonSchema};
pub use upcast::Upcasters;

/// Beginning of the name of the stream that holds a category's schemas. The category follows.
pub const STREAM_PREFIX: &str = "$schema-";
/// Type of the events in such a stream.
pub const EVENT_TYPE: &str = "SchemaSet";

/// Largest schema of a category, in bytes.
const BYTES_MAX: usize = 256 * 1024;

/// Rule that a payload or a schema breaks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("breaks the rule `{rule:.80}` at {path:/<1.200}: {detail:.300}")]
pub struct Broken {
    /// Name of the rule, such as a keyword of JSON Schema.
    pub rule: String,
    /// Place in the payload or in the schema, such as `/items/0/amount`. Empty for the whole.
    pub path: String,
    /// The problem in words.
    pub detail: String,
}

impl Broken {
    fn new(rule: impl Display, detail: impl Display) -> Self {
        Self { rule: rule.to_string(), path: String::new(), detail: detail.to_string() }
    }

    /// Puts a step before the path.
    fn within(self, step: impl Display) -> Self {
        Self { path: format!("/{step}{}", self.path), ..self }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    #[serde(default)]
    compatibility: Compatibility,
    types: Option<BTreeMap<String, Json>>,
    #[serde(default)]
    descriptors: String,
    #[serde(default)]
    upcasters: Upcasters,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Compatibility {
    /// New readers can read old events.
    #[default]
    Backward,
    /// Old readers can read new events.
    Forward,
    Full,
    None,
}

/// Payloads that one type allows.
enum Shape {
    Json(JsonSchema),
    Protobuf(MessageDescriptor),
}

impl Shape {
    fn parse(given: &Json, pool: &DescriptorPool, parts: &mut usize) -> Result<Self, Broken> {
        let Some(name) = given.as_str() else {
            return JsonSchema::parse(given, parts).map(Self::Json);
        };
        let missing = || Broken::new("descriptors", format!("they have no message {name}"));
        pool.get_message_by_name(name).map(Self::Protobuf).ok_or_else(missing)
    }

    fn reads(&self, written: &Self, comparison: &mut Comparison) -> Result<(), Broken> {
        match (self, written) {
            (Self::Json(reader), Self::Json(writer)) => reader.reads(writer, comparison),
            (Self::Protobuf(reader), Self::Protobuf(writer)) => protobuf::reads(reader, writer),
            _ => Err(Broken::new("format", "it changes between JSON and protobuf")),
        }
    }
}

/// Schema of one category.
pub struct Schema {
    compatibility: Compatibility,
    /// Types that may be appended. `None` if appends are not checked.
    types: Option<BTreeMap<String, Shape>>,
    upcasters: Upcasters,
}

impl Schema {
    /// Reads the payload of an event that sets a schema.
    pub fn parse(text: &[u8]) -> Result<Self, Broken> {
        if text.len() > BYTES_MAX {
            return Err(Broken::new(
                "size",
                format!("it has {} bytes, at most {BYTES_MAX} are allowed", text.len()),
            ));
        }
        let Document { compatibility, types, descriptors, upcasters } =
            serde_json::from_slice(text).map_err(|error| Broken::new("syntax", error))?;
        upcasters.check().map_err(|broken| broken.within("upcasters"))?;
        let pool =
            descriptors::pool(&descriptors).map_err(|broken| broken.within("descriptors"))?;
        let mut parts = 0;
        let parse = |(kind, given)| {
            let shape = Shape::parse(&given, &pool, &mut parts);
            let shape = shape.map_err(|broken| broken.within(&kind).within("types"))?;
            Ok((kind, shape))
        };
        let types = types.map(|types| types.into_iter().map(parse).collect()).transpose()?;
        Ok(Self { compatibility, types, upcasters })
    }

    /// Checks an event that is to be appended.
    pub fn check(&self, kind: &str, payload: &[u8]) -> Result<(), Broken> {
        let Some(types) = &self.types else { return Ok(()) };
        match types.get(kind) {
            Some(Shape::Json(schema)) => schema.check(payload),
            Some(Shape::Protobuf(message)) => protobuf::check(message, payload),
            None => Err(Broken::new("types", format!("the schema has no type {kind}"))),
        }
    }

    /// Checks that this schema may follow `old`, by its own rule of compatibility.
    pub fn follows(&self, old: &Self) -> Result<(), Broken> {
        use Compatibility::{Backward, Forward, Full};
        if matches!(self.compatibility, Backward | Full) {
            self.reads(old)
                .map_err(|broken| Broken { rule: format!("backward/{}", broken.rule), ..broken })?;
        }
        if matches!(self.compatibility, Forward | Full) {
            old.reads(self)
                .map_err(|broken| Broken { rule: format!("forward/{}", broken.rule), ..broken })?;
        }
        Ok(())
    }

    /// Checks that readers with this schema can read all events that `writer` knows.
    fn reads(&self, writer: &Self) -> Result<(), Broken> {
        let Some(known) = &self.types else { return Ok(()) };
        let mut comparison = Comparison::default();
        let written = writer.types.iter().flatten().map(|(kind, shape)| (kind, Some(shape)));
        for (kind, shape) in written.chain(writer.upcasters.kinds().map(|kind| (kind, None))) {
            let result = match (known.get(kind), shape) {
                (Some(reader), Some(written)) => reader.reads(written, &mut comparison),
                _ if self
                    .upcasters
                    .newest(kind)
                    .is_some_and(|newest| known.contains_key(newest)) =>
                {
                    Ok(())
                }
                _ => Err(Broken::new(
                    "types",
                    "readers have neither this type nor an upcaster for it",
                )),
            };
            result.map_err(|broken| broken.within(kind).within("types"))?;
        }
        Ok(())
    }

    /// Returns the newest type and payload for an old event. Returns `None` if the type has no upcaster, or if a
    /// patch does not fit the payload.
    pub fn upcast(&self, kind: &str, payload: &[u8]) -> Option<(&str, Vec<u8>)> {
        self.upcasters.apply(kind, payload)
    }
}
