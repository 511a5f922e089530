//! Queries, and the conditions of appends.

use anabranch_core::limits::CURSOR_BYTES;
use anabranch_core::query::{Condition, Item, Query, Within};
use anabranch_core::{Context, Cursor, ReadOrder};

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
            let wrong = |_| Problem::Rule("is not a whole cursor of a read").of("condition.after");
            Cursor::decode(wire.after).map_err(wrong)?.context
        };
        Ok(Self { query, after, within, strict: wire.strict })
    }
}
