//! Tags, queries and the conditions of appends: dynamic consistency boundaries (docs/model/dynamic-consistency-boundaries.md).

use std::collections::BTreeMap;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::context::{Context, Scope};
use crate::event::{Event, EventRef, EventView, category};

/// Beginning of the metadata keys that are tags. With a value that is not empty, such a key is ordinary metadata.
pub const TAG_PREFIX: &str = "$tag:";
/// Key of the metadata in which a node stores a regional condition, in the first event of its append.
pub const CONDITION_KEY: &str = "$condition";

/// Returns the metadata key of a tag.
pub fn tag_key(tag: &str) -> String {
    [TAG_PREFIX, tag].concat()
}

/// Returns the tag that a metadata key stands for, if its value is empty.
pub fn tag_of(key: &str) -> Option<&str> {
    key.strip_prefix(TAG_PREFIX)
}

/// Returns the tags in metadata, and its other pairs.
pub fn split_tags(metadata: &BTreeMap<String, String>) -> (Vec<&str>, BTreeMap<&str, &str>) {
    let pairs = metadata.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let is_tag = |(key, value): &(&str, &str)| value.is_empty() && tag_of(key).is_some();
    let (tags, others): (BTreeMap<_, _>, _) = pairs.partition(is_tag);
    (tags.into_keys().filter_map(tag_of).collect(), others)
}

/// Returns true if a pair of metadata is a stored condition. Any other value under its key is the client's.
pub fn is_condition(key: &str, value: &str) -> bool {
    key == CONDITION_KEY && StoredCondition::from_text(value).is_some()
}

/// Removes the stored condition from metadata, if there is one.
pub fn drop_condition(metadata: &mut BTreeMap<String, String>) {
    if metadata.get(CONDITION_KEY).is_some_and(|value| is_condition(CONDITION_KEY, value)) {
        metadata.remove(CONDITION_KEY);
    }
}

impl Event {
    /// Returns the tags, in the order of their bytes.
    pub fn tags(&self) -> impl Iterator<Item = &str> {
        let from = (Bound::Included(TAG_PREFIX), Bound::Unbounded);
        self.metadata
            .range::<str, _>(from)
            .map_while(|(key, value)| Some((tag_of(key)?, value)))
            .filter_map(|(tag, value)| value.is_empty().then_some(tag))
    }
}

impl<'a> EventRef<'a> {
    /// Returns the tags, in the order of their bytes.
    pub fn tags(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.keys_after(TAG_PREFIX).filter_map(|(tag, value)| value.is_empty().then_some(tag))
    }
}

impl EventView {
    /// Returns the tags, in the order of their bytes.
    pub fn tags(&self) -> impl Iterator<Item = &str> {
        self.keys_after(TAG_PREFIX).filter_map(|(tag, value)| value.is_empty().then_some(tag))
    }
}

/// Part of a query. It matches an event that has one of its types and all of its tags.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Item {
    /// Types of events. An empty list matches every type.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub types: Vec<String>,
    /// Tags that an event must all have.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
}

impl Item {
    /// Returns true if it matches an event of this type, whose tags pass `has_tag`.
    pub fn matches(&self, kind: &str, has_tag: impl Fn(&str) -> bool) -> bool {
        (self.types.is_empty() || self.types.iter().any(|wanted| wanted == kind))
            && self.tags.iter().all(|tag| has_tag(tag))
    }
}

/// Selection of events by types and tags. In JSON it is the list of its items.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Query {
    /// An event must match one of these. An empty list matches every event.
    pub items: Vec<Item>,
}

impl Query {
    /// Returns true if it matches every event.
    pub fn is_all(&self) -> bool {
        self.items.is_empty() || self.items.contains(&Item::default())
    }
    /// Returns true if an item names a type.
    pub fn has_types(&self) -> bool {
        self.items.iter().any(|item| !item.types.is_empty())
    }
    /// Returns the types and tags of all items.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.items.iter().flat_map(|item| item.types.iter().chain(&item.tags)).map(String::as_str)
    }
    /// Returns true if it matches an event of this type, whose tags pass `has_tag`.
    pub fn matches(&self, kind: &str, has_tag: impl Fn(&str) -> bool) -> bool {
        self.items.is_empty() || self.items.iter().any(|item| item.matches(kind, &has_tag))
    }
    /// Returns true if it matches the event.
    pub fn matches_event(&self, event: &Event) -> bool {
        self.matches(&event.kind, |wanted| event.tags().any(|tag| tag == wanted))
    }
    /// Returns true if it matches the event.
    pub fn matches_ref(&self, event: &EventRef<'_>) -> bool {
        self.matches(event.kind, |wanted| event.tags().any(|tag| tag == wanted))
    }
    /// Returns true if it matches the event.
    pub fn matches_view(&self, event: &EventView) -> bool {
        self.matches(&event.kind, |wanted| event.tags().any(|tag| tag == wanted))
    }
}

impl Scope {
    /// Adds a query.
    pub fn matching(self, query: &Query) -> Self {
        if query.is_all() {
            return self;
        }
        query.items.iter().fold(self, |scope, item| scope.with_item(&item.types, &item.tags))
    }

    /// Returns true if it has all events that match `query` and have one of `types`. An empty list has every type.
    pub fn has_matches(&self, query: &Query, types: &[String]) -> bool {
        let has = |item: &Item| {
            let kinds = if item.types.is_empty() { types } else { &item.types };
            if kinds.is_empty() {
                return self.has_events(None, &item.tags);
            }
            let mut wanted = kinds.iter().filter(|kind| types.is_empty() || types.contains(kind));
            wanted.all(|kind| self.has_events(Some(kind), &item.tags))
        };
        if query.items.is_empty() { has(&Item::default()) } else { query.items.iter().all(has) }
    }
}

/// Streams in which a condition looks for events.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Within {
    /// All streams.
    #[default]
    All,
    /// All streams of a category.
    Category(String),
    /// One stream.
    Stream(String),
}

impl Within {
    /// Returns true if the stream is one of them. System streams have no home that could check them, and are not.
    pub fn contains(&self, stream: &str) -> bool {
        match self {
            Self::All => !stream.starts_with('$'),
            Self::Category(name) => name == category(stream),
            Self::Stream(name) => name == stream,
        }
    }
}

/// Condition of an append: no event matches the query, except those that the writer has read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Condition {
    /// Events that the writer's decision depends on.
    pub query: Query,
    /// Events that the writer's cursor covers. It is empty without a cursor.
    pub after: Context,
    /// Streams whose events count.
    pub within: Within,
    /// True to refuse the append unless a home checks it for all regions.
    pub strict: bool,
}

/// Value of [`CONDITION_KEY`]: the boundary of a regional condition, by which all regions find its breaches.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredCondition {
    /// Query of the condition.
    pub query: Query,
    /// Streams of the condition.
    pub within: Within,
    /// True if types that begin with `$` can breach it. False in the conditions that release 0.3.0 has stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_types: bool,
}

impl StoredCondition {
    /// Returns true if the event breaches the condition, given that the two are concurrent. A stub never does.
    pub fn matches(&self, event: &EventView) -> bool {
        (self.all_types || !event.is_of_the_store())
            && !event.is_stub()
            && self.within.contains(&event.stream)
            && self.query.matches_view(event)
    }
    /// Returns it as JSON.
    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("lists of texts are valid JSON")
    }
    /// Reads the result of [`text`](Self::text).
    pub fn from_text(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }
}

impl Condition {
    /// Returns the events that the writer may have read, or `None` if it has no cursor.
    pub fn read(&self) -> Option<Context> {
        Some(self.after.given()).filter(|given| !given.is_empty() || !self.after.is_empty())
    }

    /// Returns true if the read that gave the cursor has also matched the types that are upcast to its own.
    pub fn follows_upcast(&self) -> bool {
        self.after.scope.is_upcast()
    }
    /// Returns true if the read that gave the cursor has left out no event of the boundary.
    pub fn fits_cursor(&self) -> bool {
        let scope = &self.after.scope;
        let has_streams = match &self.within {
            Within::All => scope.has_streams("", None),
            Within::Category(name) => {
                scope.has_stream(name, name) && scope.has_streams(&format!("{name}-"), Some(name))
            }
            Within::Stream(name) => scope.has_stream(name, category(name)),
        };
        has_streams
            && scope.times() == Scope::default().times()
            && scope.has_matches(&self.query, &[])
    }

    /// Returns true if the read that gave the cursor was allowed to see all streams of the boundary.
    pub fn fits_permissions(&self) -> bool {
        let scope = &self.after.scope;
        match &self.within {
            Within::All => !scope.is_restricted(),
            Within::Category(name) => scope.was_permitted(name, None),
            Within::Stream(name) => scope.was_permitted(category(name), Some(name)),
        }
    }

    /// Returns the form in which the log stores it.
    pub fn stored(&self) -> StoredCondition {
        StoredCondition { query: self.query.clone(), within: self.within.clone(), all_types: true }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::SliceReader;
    use crate::{Request, RequestRef, Seq};

    /// Reads items such as `A B #x | #y`.
    fn query(text: &str) -> Query {
        let item = |text: &str| {
            let words = text.split_whitespace().map(str::to_owned);
            let (tags, types) = words.partition(|word| word.starts_with('#'));
            Item { types, tags }
        };
        Query { items: text.split_terminator('|').map(item).collect() }
    }

    #[test]
    fn an_item_needs_one_of_its_types_and_all_of_its_tags() {
        let mut event = Event::bare("course-1".into(), "A", "".into());
        let keys = ["#z", "$tag", "$tag:#x", "$tag:#y", "$tags"];
        event.metadata = keys.map(|key| (key.to_owned(), String::new())).into();
        event.metadata.insert(tag_key("#z"), "a value".into());
        let mut bytes = Vec::new();
        Request { producer: None, events: vec![event.clone()] }.encode(&mut bytes);
        let bytes = bytes::Bytes::from(bytes);
        let stored = RequestRef::decode(&mut SliceReader::new(&bytes), Seq(1)).unwrap().events[0];
        let matching = ["", "B| ", "B A", "#y #x", "B #x|A #y"].map(|text| (text, true));
        let others = ["B", "#z", "#x #z", "B #x|A #z"].map(|text| (text, false));
        for (text, wanted) in matching.into_iter().chain(others) {
            assert_eq!(query(text).matches_event(&event), wanted, "{text}");
            assert_eq!(query(text).matches_ref(&stored), wanted, "{text}");
            assert_eq!(query(text).matches_view(&stored.view(&bytes)), wanted, "{text}");
        }
    }

    #[test]
    fn a_cursor_fits_only_conditions_within_its_read() {
        let read = |text| Scope::default().matching(&query(text));
        let course = || Within::Category("course".into());
        for (scope, asked, within, fits) in [
            (read(""), "A #x", Within::All, true),
            (read("#x"), "A #x #y", course(), true),
            (read("A #x|B"), "A B #x", Within::All, true),
            (read("A #x|B #y"), "A #y", Within::All, false),
            (read("A #x"), "#x", Within::All, false),
            (read("#x #y"), "#x", Within::All, false),
            (read("#x"), "#x|#y", Within::All, false),
            (read("#x"), "", Within::All, false),
            (read("#x").during(1..2), "#x", Within::All, false),
            (read("#x").filtered(&["A".into()], &[]), "#x", Within::All, false),
            (Scope::category("course"), "#x", course(), true),
            (Scope::category("course"), "#x", Within::All, false),
            (Scope::stream("course-1"), "#x", course(), false),
        ] {
            let mut condition = Condition { query: query(asked), within, ..Condition::default() };
            condition.after.scope = scope.clone();
            assert_eq!(condition.fits_cursor(), fits, "{asked} after {scope:?}");
        }
    }

    #[test]
    fn a_joined_cursor_fits_the_items_of_both_reads_and_no_others() {
        let read = |text: &str| Scope::category("course").matching(&query(text));
        let fits = |scope: Option<Scope>, asked| {
            let within = Within::Category("course".into());
            let mut condition = Condition { query: query(asked), within, ..Condition::default() };
            condition.after.scope = scope.unwrap();
            condition.fits_cursor()
        };
        let join = |text, other: Scope| {
            read(text).join(&other, crate::limits::QUERY_ITEMS, crate::limits::QUERY_ENTRIES)
        };
        assert!(fits(join("A #x", read("#y")), "A #x|#y"));
        assert!(!fits(join("A #x", read("#y")), "#x"));
        assert!(fits(join("A #x", read("")), "#z"));
        let many = read(&"A|".repeat(crate::limits::QUERY_ITEMS));
        for other in [Scope::default().matching(&query("#y")), read("#y").upcast(), many] {
            assert_eq!(join("#x", other), None);
        }
    }

    #[test]
    fn a_cursor_fits_only_streams_that_all_of_its_reads_could_see() {
        let narrow = Scope::default().restricted(&["a-1"], &["b"], &["c", "d-1"]);
        let other = Scope::default().restricted(&[], &["b", "e"], &[]);
        for (scope, wanted) in [
            (Scope::default(), "* a a-1 b b-1 cart d d-12 e"),
            (narrow.clone(), "a-1 b b-1 cart d-12"),
            (Scope::default().continuing(&narrow), "a-1 b b-1 cart d-12"),
            (other.continuing(&narrow), "b b-1"),
        ] {
            let fits = |name: &&str| {
                let within = match *name {
                    "*" => Within::All,
                    name if name.contains('-') => Within::Stream(name.into()),
                    name => Within::Category(name.into()),
                };
                let mut condition = Condition { within, ..Condition::default() };
                condition.after.scope = scope.clone();
                condition.fits_permissions()
            };
            let fitting = Vec::from_iter("* a a-1 b b-1 cart d d-12 e".split(' ').filter(fits));
            assert_eq!(fitting.join(" "), wanted);
        }
    }

    #[test]
    fn a_stored_condition_keeps_its_recorded_text() {
        let within = Within::Category("course".into());
        let condition = Condition { query: query("A #x|B"), within, ..Condition::default() };
        let text = r##"{"query":[{"types":["A"],"tags":["#x"]},{"types":["B"]}],"within":{"category":"course"}}"##;
        let of_format_3 = StoredCondition { all_types: false, ..condition.stored() };
        assert_eq!(of_format_3.text(), text);
        assert_eq!(StoredCondition::from_text(text), Some(of_format_3));
        let all = Condition::default().stored();
        assert_eq!(all.text(), r#"{"query":[],"within":"all","all_types":true}"#);
        assert_eq!(StoredCondition::from_text(&all.text()), Some(all));
    }
}
