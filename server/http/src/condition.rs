//! Queries by types and tags: in the condition of an append, and in the parameters of a read.

use anabranch_core::limits::{ITEM_ENTRIES, QUERY_ITEMS};
use anabranch_proto::v1;
use anabranch_proto::v1::query::{Item, Within};

use crate::Failure;
use crate::body::{self, Field};
use crate::query::Query;

pub(crate) fn condition(field: Field<'_>) -> Result<v1::Expectation, Failure> {
    let mut object = field.object(&["query", "category", "stream", "after", "strict"])?;
    let within = match (object.optional("stream", Ok)?, object.optional("category", Field::text)?) {
        (Some(stream), Some(_)) => {
            return Err(stream.wrong("cannot be given together with category"));
        }
        (Some(stream), None) => Some(Within::Stream(stream.text()?)),
        (None, category) => category.map(Within::Category),
    };
    let items = object.required("query")?.list(QUERY_ITEMS, item)?;
    let after = object.or_default("after", Field::bytes)?;
    let strict = object.or_default("strict", Field::flag)?;
    Ok(v1::AppendCondition { query: Some(v1::Query { items, within }), after, strict }.into())
}

/// Takes the parameters `query` and `tag`. Each item gets all the tags.
pub(crate) fn items(parameters: &mut Query) -> Result<Vec<Item>, Failure> {
    let mut items = match parameters.text("query")? {
        Some(json) => body::read_as("query", json.as_bytes())?.list(QUERY_ITEMS, item)?,
        None => Vec::new(),
    };
    let tags = parameters.all("tag");
    if tags.len() > ITEM_ENTRIES {
        return Err(Failure::beyond("tag", "entries", ITEM_ENTRIES));
    }
    if items.is_empty() && !tags.is_empty() {
        items.push(Item::default());
    }
    items.iter_mut().for_each(|item| item.tags.extend_from_slice(&tags));
    Ok(items)
}

fn item(field: Field<'_>) -> Result<Item, Failure> {
    let mut item = field.object(&["types", "tags"])?;
    Ok(Item { types: item.or_default("types", names)?, tags: item.or_default("tags", names)? })
}

fn names(field: Field<'_>) -> Result<Vec<String>, Failure> {
    field.list(ITEM_ENTRIES, Field::text)
}
