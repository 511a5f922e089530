//! The event that sets or removes a residency rule.

use serde::Deserialize;
use serde_json::json;

use crate::event::{Event, Holders};
use crate::id::RegionName;
use crate::refusal::Invalid;

/// Beginning of the names of the streams with rules. The category follows.
pub const PREFIX: &str = "$residency-";
/// Type of the event that sets a rule.
pub const SET: &str = "ResidencySet";
/// Type of the event that removes a rule.
pub const REMOVED: &str = "ResidencyRemoved";

/// Returns the stream with the rules of a category.
pub fn stream_of(category: &str) -> String {
    [PREFIX, category].concat()
}

/// A residency rule, or its removal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// A category, or a pattern that ends in `*`.
    pub category: String,
    /// Regions that hold the payloads. `None` removes the rule.
    pub holders: Option<Holders>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Payload {
    regions: Vec<String>,
}

impl Rule {
    /// Returns the rule by which `regions` hold a category.
    ///
    /// # Errors
    /// [`Invalid`] names the argument that is wrong.
    pub fn set(category: &str, regions: &[String]) -> Result<Self, Invalid> {
        let wrong = |problem: String| Invalid::new("regions", problem, 0, 0);
        let names: Result<Vec<_>, _> = regions.iter().map(|name| RegionName::new(name)).collect();
        let names = names.map_err(|error| wrong(error.to_string()))?;
        let holders = Holders::new(names).map_err(|error| wrong(error.to_string()))?;
        Ok(Self { holders: Some(holders), ..Self::removed(category)? })
    }

    /// Returns the removal of a category's rule.
    ///
    /// # Errors
    /// [`Invalid`] if the name cannot have a rule.
    pub fn removed(category: &str) -> Result<Self, Invalid> {
        let problem = if category.is_empty() {
            "is empty"
        } else if category.starts_with('$') {
            "begins with '$', but every region needs the store's own streams"
        } else if category.contains('-') {
            &format!(
                "has a '-', so no stream belongs to it. For a Kafka topic, use {}. For any other stream, use the \
                 part before the first '-'",
                category.replace('-', "~")
            )
        } else if category.strip_suffix('*').unwrap_or(category).contains('*') {
            "may have a '*' only at its end"
        } else {
            return Ok(Self { category: category.to_owned(), holders: None });
        };
        Err(Invalid::new("category", problem, 0, 0))
    }

    /// Returns the event that records it.
    pub fn event(&self) -> Event {
        let (kind, payload) = match &self.holders {
            Some(holders) => (SET, json!({ "regions": Vec::from_iter(holders.names()) })),
            None => (REMOVED, json!({})),
        };
        Event::bare(stream_of(&self.category), kind, payload.to_string().into())
    }

    /// Reads an event.
    ///
    /// # Errors
    /// [`Invalid`] if the event changes no rule. That is so in every region.
    pub fn read(stream: &str, kind: &str, payload: &[u8]) -> Result<Self, Invalid> {
        let wrong = |problem: String| Invalid::new("events", problem, 0, 0);
        match (stream.strip_prefix(PREFIX), kind) {
            (Some(category), SET) => match serde_json::from_slice(payload) {
                Ok(Payload { regions }) => Self::set(category, &regions),
                Err(error) => {
                    Err(wrong(format!("has a bad residency rule: {:.200}", error.to_string())))
                }
            },
            (Some(category), REMOVED) => Self::removed(category),
            _ => Err(wrong(format!("a residency rule is {SET} or {REMOVED} in {PREFIX}CATEGORY"))),
        }
    }
}
