//! Aggregates with every digit of their numbers.

use anabranch_core::json::{Json, Map};

use super::Aggregate;
use crate::error::ReadError;

/// Aggregate whose numbers are not rounded to 64 bits.
#[derive(Debug, Clone, PartialEq)]
pub struct ExactAggregate {
    /// Exact value of every field of the definition.
    pub value: Map,
    /// The same aggregate with rounded numbers, and all its other details.
    pub rounded: Aggregate,
}

impl ExactAggregate {
    /// Returns the plain form, unless that changes a number.
    pub(super) fn plain(self, exact_call: &'static str) -> Result<Aggregate, ReadError> {
        self.value
            .values()
            .try_for_each(|value| check_fits(&self.rounded.stream, value, exact_call))?;
        Ok(self.rounded)
    }
}

/// Refuses a value with a number that a double would round.
pub(super) fn check_fits(
    stream: &str,
    value: &Json,
    exact_call: &'static str,
) -> Result<(), ReadError> {
    value.first_long_number().map_or(Ok(()), |number| {
        Err(ReadError::LongNumber {
            stream: stream.to_owned(),
            number: number.to_owned(),
            exact_call,
        })
    })
}

pub(super) fn rounded(fields: &Map) -> serde_json::Map<String, serde_json::Value> {
    fields.iter().map(|(name, value)| (name.clone(), Json::rounded(value))).collect()
}
