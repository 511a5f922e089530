//! Operations on aggregates, as JSON that the nodes check.

use std::fmt;

use anabranch_core::json::{self, Number};
use serde_json::{Map, Value as Json};

use super::list::{Destination, ElementRef};

/// Operation on a field of an aggregate. The nodes check that the field supports it.
#[derive(Debug, Clone, PartialEq)]
pub struct Operation(json::Map);

impl Operation {
    /// Returns an operation in the JSON form of `docs/model/aggregates.md`, without a check.
    pub fn from_json(json: Map<String, Json>) -> Self {
        Self(json.into_iter().map(|(name, value)| (name, value.into())).collect())
    }
    /// Does the same as [`from_json`](Self::from_json), and keeps every digit of the numbers.
    pub fn from_exact(json: json::Map) -> Self {
        Self(json)
    }

    /// Counters: adds `by`, which may be negative. A region can only take from a bounded counter what it
    /// has rights for, or else gets [`Refusal::RightsShort`](crate::Refusal::RightsShort).
    pub fn increment(field: impl Into<String>, by: i64) -> Self {
        Self::new(field, "increment").with("by", by)
    }
    /// Counters that are not bounded: adds a number that may have a fraction, such as `"4.99".parse()?`.
    pub fn increment_exact(field: impl Into<String>, by: &Number) -> Self {
        Self::new(field, "increment").with_exact("by", by.into())
    }
    /// Bounded counters: transfers `amount` of this region's rights to the region `to`.
    pub fn pass(field: impl Into<String>, amount: u64, to: impl Into<String>) -> Self {
        Self::new(field, "pass").with("by", amount).with("to", to.into())
    }
    /// Bounded counters: adds `amount`, and divides these rights evenly among the regions.
    pub fn spread(field: impl Into<String>, amount: u64) -> Self {
        Self::new(field, "spread").with("by", amount)
    }
    /// Registers: replaces all values that the writer has seen with `value`.
    pub fn set(field: impl Into<String>, value: impl Into<Json>) -> Self {
        Self::new(field, "set").with("value", value)
    }
    /// Applies a JSON Merge Patch to a document. A member with the value null removes its key.
    pub fn merge(field: impl Into<String>, patch: impl Into<Json>) -> Self {
        Self::new(field, "merge").with("value", patch)
    }
    /// `max` and `min`: replaces the value with `value` if that is larger (`max`) or smaller (`min`).
    pub fn offer(field: impl Into<String>, value: impl Into<Json>) -> Self {
        Self::new(field, "offer").with("value", value)
    }
    /// Sets: adds a member.
    pub fn add(field: impl Into<String>, value: impl Into<Json>) -> Self {
        Self::new(field, "add").with("value", value)
    }
    /// `or-set`: removes a member.
    pub fn remove(field: impl Into<String>, value: impl Into<Json>) -> Self {
        Self::new(field, "remove").with("value", value)
    }
    /// Flags: raises the flag.
    pub fn enable(field: impl Into<String>) -> Self {
        Self::new(field, "enable")
    }
    /// Flags: lowers the flag.
    pub fn disable(field: impl Into<String>) -> Self {
        Self::new(field, "disable")
    }
    /// Lists: adds `value` at the end.
    pub fn push(field: impl Into<String>, value: impl Into<Json>) -> Self {
        Self::new(field, "insert").with("value", value)
    }
    /// Lists: inserts `value` before the element that has the index `at` now. The first index is 0.
    ///
    /// A node looks up the index once, when it prepares the operation. If several operations are applied
    /// together, each index refers to the list before all of them.
    pub fn insert(field: impl Into<String>, at: u64, value: impl Into<Json>) -> Self {
        Self::new(field, "insert").with("value", value).with("at", at)
    }
    /// Lists: inserts `value` directly after the element with this id.
    pub fn insert_after(
        field: impl Into<String>,
        id: impl Into<String>,
        value: impl Into<Json>,
    ) -> Self {
        Self::new(field, "insert").with("value", value).with("after", id.into())
    }
    /// Lists: inserts `value` directly before the element with this id.
    pub fn insert_before(
        field: impl Into<String>,
        id: impl Into<String>,
        value: impl Into<Json>,
    ) -> Self {
        Self::new(field, "insert").with("value", value).with("before", id.into())
    }
    /// Lists: moves an element, which keeps its id. Of concurrent moves, the later one counts.
    pub fn move_element(
        field: impl Into<String>,
        element: impl Into<ElementRef>,
        to: Destination,
    ) -> Self {
        let operation = Self::new(field, "move").of(element.into());
        match to {
            Destination::Index(index) => operation.with("to", index),
            Destination::After(id) => operation.with("after", id),
            Destination::Before(id) => operation.with("before", id),
        }
    }
    /// Lists: replaces the value of an element. Of concurrent updates, the later one counts.
    pub fn update(
        field: impl Into<String>,
        element: impl Into<ElementRef>,
        value: impl Into<Json>,
    ) -> Self {
        Self::new(field, "update").of(element.into()).with("value", value)
    }
    /// Lists: sets one member of an element that is an object. Concurrent updates of other members are kept.
    pub fn update_member(
        field: impl Into<String>,
        element: impl Into<ElementRef>,
        member: impl Into<String>,
        value: impl Into<Json>,
    ) -> Self {
        Self::update(field, element, value).with("member", member.into())
    }
    /// Lists: deletes the element that has the index `at` now. The first index is 0; see
    /// [`insert`](Self::insert).
    pub fn delete(field: impl Into<String>, at: u64) -> Self {
        Self::new(field, "delete").with("at", at)
    }
    /// Lists: deletes the element with this id, wherever it is.
    pub fn delete_element(field: impl Into<String>, id: impl Into<String>) -> Self {
        Self::new(field, "delete").with("element", id.into())
    }
    /// Maps: removes `key` with its value.
    pub fn remove_key(field: impl Into<String>, key: impl Into<String>) -> Self {
        Self::new(field, "remove-key").key(key)
    }
    /// Fields that can shrink: resets the field, as if it had never been written.
    pub fn clear(field: impl Into<String>) -> Self {
        Self::new(field, "clear")
    }

    /// Maps: applies the operation to the value under `key`.
    pub fn key(self, key: impl Into<String>) -> Self {
        self.with("key", key.into())
    }

    /// Replaces the operation's value with one whose numbers may have more than 64 bits.
    pub fn exact_value(self, value: json::Json) -> Self {
        self.with_exact("value", value)
    }

    /// Returns true if it names a place in a list by its index.
    #[doc(hidden)]
    pub fn has_index(&self) -> bool {
        self.0.contains_key("at") || self.0.get("to").is_some_and(|to| to.as_u64().is_some())
    }

    /// Returns true if its event may depend on the lists or the regions that the node knows.
    pub(super) fn depends_on_state(&self) -> bool {
        let does = self.0.get("do").and_then(json::Json::as_str);
        matches!(does, Some("insert" | "delete" | "move" | "update" | "spread"))
    }

    fn new(field: impl Into<String>, does: &str) -> Self {
        Self(json::Map::new()).with("field", field.into()).with("do", does)
    }
    fn of(self, element: ElementRef) -> Self {
        match element {
            ElementRef::Index(index) => self.with("at", index),
            ElementRef::Id(id) => self.with("element", id),
        }
    }
    fn with(self, name: &str, value: impl Into<Json>) -> Self {
        let value: Json = value.into();
        self.with_exact(name, value.into())
    }
    fn with_exact(mut self, name: &str, value: json::Json) -> Self {
        self.0.insert(name.to_owned(), value);
        self
    }
}

/// Writes the JSON that is sent to the nodes.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        json::Json::Object(self.0.clone()).fmt(f)
    }
}
