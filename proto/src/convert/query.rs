//! Queries, and the conditions of appends.

use anabranch_core::codec::Reader;
use anabranch_core::limits::{CURSOR_BYTES, QUERY_ITEMS};
use anabranch_core::query::{Condition, Item, Query, Within};
use anabranch_core::{Context, Cursor, ReadOrder};
use bytes::Bytes;

use super::{ConvertError, Problem, required};
use crate::v1;
use crate::v1::expectation::Expected;
use crate::v1::query::Within as WireWithin;

impl From<(Query, Within)> for v1::Query {
    fn from((query, within): (Query, Within)) -> Self {
        let item = |Item { types, tags }| v1::query::Item { types, tags };
        let within = match within {
            Within::All => None,
            Within::Category(name) => Some(WireWithin::Category(name)),
            Within::Stream(name) => Some(WireWithin::Stream(name)),
        };
        Self { items: query.items.into_iter().map(item).collect(), within }
    }
}

impl From<v1::Query> for (Query, Within) {
    fn from(wire: v1::Query) -> Self {
        let item = |v1::query::Item { types, tags }| Item { types, tags };
        let within = match wire.within {
            None => Within::All,
            Some(WireWithin::Category(name)) => Within::Category(name),
            Some(WireWithin::Stream(name)) => Within::Stream(name),
        };
        (Query { items: wire.items.into_iter().map(item).collect() }, within)
    }
}

impl From<v1::AppendCondition> for v1::Expectation {
    fn from(condition: v1::AppendCondition) -> Self {
        Self { stream: String::new(), expected: Some(Expected::Condition(Box::new(condition))) }
    }
}

impl From<Condition> for v1::Expectation {
    fn from(Condition { query, after, within, strict }: Condition) -> Self {
        // A condition does not depend on the order that was read.
        let after = Cursor { order: ReadOrder::Regional, context: after }.encode();
        v1::AppendCondition { query: Some((query, within).into()), after, strict }.into()
    }
}

impl TryFrom<v1::AppendCondition> for Condition {
    type Error = ConvertError;

    fn try_from(wire: v1::AppendCondition) -> Result<Self, ConvertError> {
        let (query, within) = required("condition.query", wire.query)?.into();
        let after = if wire.after.is_empty() {
            Context::new()
        } else if wire.after.len() > CURSOR_BYTES {
            return Err(Problem::Rule("is longer than any cursor").of("condition.after"));
        } else {
            joined(wire.after).map_err(|rule| Problem::Rule(rule).of("condition.after"))?.context
        };
        Ok(Self { query, after, within, strict: wire.strict })
    }
}

/// Reads one cursor, or joins several that follow each other.
fn joined(bytes: Bytes) -> Result<Cursor, &'static str> {
    let next = |reader: &mut Reader| {
        Cursor::decode_next(reader).map_err(|_| "is not a whole cursor of a read")
    };
    let mut reader = Reader::new(bytes);
    let mut all = next(&mut reader)?;
    for _ in 1..QUERY_ITEMS {
        if !reader.is_empty() {
            all = all.join(&next(&mut reader)?).ok_or(
                "has cursors of reads that differ in more than their queries, or whose queries are too large \
                 together; read the same streams with the same options",
            )?;
        }
    }
    reader.is_empty().then_some(all).ok_or("has more cursors than a query can have items")
}
