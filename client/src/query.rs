//! Queries by types and tags, and conditions by query: docs/model/dynamic-consistency-boundaries.md.

use anabranch_core::Cursor;
use anabranch_core::query::{self, Item, Query, Within};
use anabranch_proto::v1::read_request::Target;

use crate::client::Client;
use crate::read::Read;
use crate::subscribe::Subscribe;

/// Selection of events by types and tags, in all streams unless it names some.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct EventQuery {
    query: Query,
    within: Within,
}

impl EventQuery {
    /// Selects every event.
    pub fn all() -> Self {
        Self { query: Query::default(), within: Within::All }
    }
    /// Selects the events that have one of `types` and all of `tags`. Without types, any type matches.
    pub fn new(types: &[&str], tags: &[&str]) -> Self {
        Self { query: Query { items: vec![item(types, tags)] }, within: Within::All }
    }
    /// Also selects the events that have one of `types` and all of `tags`.
    pub fn or(mut self, types: &[&str], tags: &[&str]) -> Self {
        // A query without items has every event already.
        if !self.query.items.is_empty() {
            self.query.items.push(item(types, tags));
        }
        self
    }
    /// Looks only in the streams of a category.
    pub fn in_category(self, category: impl Into<String>) -> Self {
        Self { within: Within::Category(category.into()), ..self }
    }
    /// Looks only in one stream.
    pub fn in_stream(self, stream: impl Into<String>) -> Self {
        Self { within: Within::Stream(stream.into()), ..self }
    }

    /// Returns the target of a read. Without items, that is a plain read of the streams.
    fn into_target(self) -> Target {
        match self.within {
            within if !self.query.items.is_empty() => Target::Query((self.query, within).into()),
            Within::All => Target::All(Default::default()),
            Within::Category(name) => Target::Category(name),
            Within::Stream(name) => Target::Stream(name),
        }
    }
}

fn item(types: &[&str], tags: &[&str]) -> Item {
    let owned = |names: &[&str]| names.iter().copied().map(str::to_owned).collect();
    Item { types: owned(types), tags: owned(tags) }
}

impl From<(Query, Within)> for EventQuery {
    fn from((query, within): (Query, Within)) -> Self {
        Self { query, within }
    }
}

/// Condition of an append: no event matches a query, except those that the writer has read.
///
/// It holds over all regions if the streams of the query have one home. Otherwise it holds within the region, and a
/// concurrent match in another region is listed as a conflict.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Condition(pub(crate) query::Condition);

impl Condition {
    /// Requires that no event matches.
    pub fn new(query: EventQuery) -> Self {
        Self(query::Condition { query: query.query, within: query.within, ..Default::default() })
    }
    /// Allows the events that a cursor covers. It must come from a read of this query or a wider one, in any region.
    /// For several reads, [join](Cursor::join) their cursors.
    pub fn after(self, cursor: Cursor) -> Self {
        Self(query::Condition { after: cursor.context, ..self.0 })
    }
    /// Refuses the append unless a home checks the condition for all regions. Off by default.
    pub fn strict(self, strict: bool) -> Self {
        Self(query::Condition { strict, ..self.0 })
    }
}

impl From<query::Condition> for Condition {
    fn from(condition: query::Condition) -> Self {
        Self(condition)
    }
}

impl Client {
    /// Reads the events that match a query.
    pub fn read_query(&self, query: EventQuery) -> Read {
        Read::new(self.clone(), query.into_target())
    }
    /// Subscribes to the events that match a query.
    pub fn subscribe_query(&self, query: EventQuery) -> Subscribe {
        Subscribe::new(self.clone(), query.into_target())
    }
}
