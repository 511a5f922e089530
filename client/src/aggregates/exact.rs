//! Aggregates with every digit of their numbers.

use anabranch_core::json::{Json, Map};

use super::Aggregate;

/// Aggregate whose numbers are not rounded to 64 bits.
#[derive(Debug, Clone, PartialEq)]
pub struct ExactAggregate {
    /// Exact value of every field of the definition.
    pub value: Map,
    /// The same aggregate with rounded numbers, and all its other details.
    pub rounded: Aggregate,
}

pub(super) fn rounded(fields: &Map) -> serde_json::Map<String, serde_json::Value> {
    fields.iter().map(|(name, value)| (name.clone(), Json::rounded(value))).collect()
}
