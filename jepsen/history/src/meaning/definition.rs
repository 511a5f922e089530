//! The definition that is in force, given all declarations.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use super::Event;

/// Definition of a category.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Definition {
    /// Version of the definition.
    pub version: u64,
    pub(super) fields: BTreeMap<String, Field>,
    pub(super) ignores_losers: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Field {
    pub(super) kind: String,
    /// Types of ordinary events, each with an operation that it makes on the field.
    on: Vec<(String, Json)>,
}

impl Definition {
    /// Merges the declarations of the highest version. A region that has not touched a part takes nothing from one that
    /// has changed it. Returns `None` if there are no declarations.
    pub fn in_force(declarations: &[Event]) -> Option<Self> {
        let version = |event: &Event| event.payload["version"].as_u64();
        let mut all: Vec<_> = declarations.iter().collect();
        all.sort_by_key(|event| (version(event), event.rank()));
        let mut versions = all.chunk_by(|one, next| version(one) == version(next)).rev();
        let read = |events: &[&Event]| {
            Vec::from_iter(events.iter().map(|one| Self::merge([&one.payload])))
        };
        let highest = read(versions.next()?);
        let previous = versions.next().map(read).unwrap_or_default();
        let mut merged = Self::merge([]);
        merged.version = highest[0].version;
        let ignores_losers = |one: &Self| Some(one.ignores_losers);
        merged.ignores_losers = changed_last(&highest, &previous, ignores_losers)?;
        for name in highest.iter().flat_map(Self::names) {
            let kind =
                changed_last(&highest, &previous, |one| Some(one.fields.get(&name)?.kind.clone()))?;
            let on =
                |one: &Self| Some(one.fields.get(&name).filter(|it| it.kind == kind)?.on.clone());
            let on = changed_last(&highest, &previous, on)?;
            merged.fields.insert(name, Field { kind, on });
        }
        Some(merged)
    }

    /// Returns the aggregate of a stream without events.
    pub(super) fn blank(&self) -> Json {
        let blank = |kind: &str| match kind {
            _ if kind.starts_with("map of") || kind == "document" => json!({}),
            _ if kind.starts_with("bounded") => json!({ "rights": {}, "value": 0 }),
            "g-counter" | "pn-counter" => json!(0),
            "max" | "min" | "lww-register" => Json::Null,
            "flag" => json!(false),
            _ => json!([]),
        };
        self.fields.iter().map(|(name, field)| (name.clone(), blank(&field.kind))).collect()
    }

    /// Returns the names of the fields.
    pub fn names(&self) -> Vec<String> {
        self.fields.keys().cloned().collect()
    }

    /// Merges declarations of one version that differ only in which fields they have.
    ///
    /// # Panics
    /// If a statement has another form than `field += 5`.
    pub fn merge<'a>(declarations: impl IntoIterator<Item = &'a Json>) -> Self {
        let mut merged = Self::default();
        for json in declarations {
            merged.version = json["version"].as_u64().unwrap_or_default();
            merged.ignores_losers = json["losers"] == "ignore";
            for (name, kind) in json["fields"].as_object().into_iter().flatten() {
                let kind = kind.as_str().unwrap_or_default().to_owned();
                merged.fields.insert(name.clone(), Field { kind, on: Vec::new() });
            }
            for (kind, statements) in json["on"].as_object().into_iter().flatten() {
                for statement in statements.as_array().into_iter().flatten() {
                    let parts = statement.as_str().and_then(|text| text.split_once(" += "));
                    let (name, by) = parts.expect("the model knows only increments");
                    let by: i64 = by.parse().expect("the model knows only constant amounts");
                    let operation = json!({ "field": name, "do": "increment", "by": by });
                    let field = merged.fields.get_mut(name).expect("the declaration has the field");
                    field.on.push((kind.clone(), operation));
                }
            }
        }
        merged
    }

    /// Returns the operations that an ordinary event of this type makes.
    pub(super) fn operations_of<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a Json> {
        let all = self.fields.values().flat_map(|field| &field.on);
        all.filter(move |(on, _)| on == kind).map(|(_, operation)| operation)
    }
}

/// Returns a part as the latest declaration has it that has changed it, or else as the latest one has it.
fn changed_last<T: PartialEq>(
    highest: &[Definition],
    previous: &[Definition],
    part: impl Fn(&Definition) -> Option<T>,
) -> Option<T> {
    let old = Vec::from_iter(previous.iter().filter_map(&part));
    highest.iter().filter_map(&part).max_by_key(|new| !old.contains(new))
}
