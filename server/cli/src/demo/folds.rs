//! Check of the aggregates. They are defined after all events are written. Each region computes them from
//! its own order of the events, and the results are compared with a simple calculation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_client::{Client, ReadError};
use anabranch_core::event::category;
use anabranch_core::json::{Json, Map, Number};
use anyhow::Context as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::cluster::Endpoints;
use super::patience::Patience;
use super::reading::Faults;

/// Pause before a region that is still computing is asked again.
pub(super) const ASK_AGAIN: Duration = Duration::from_millis(100);

/// Returns true if this error means that the region is still computing.
pub(super) fn is_at_work(error: &ReadError) -> bool {
    matches!(error, ReadError::NoDefinition { .. } | ReadError::Unavailable { .. })
}

/// Expected aggregates of all streams, computed event by event. Any order of the events gives the same
/// result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlainFold {
    streams: BTreeMap<String, Plain>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Plain {
    changes: u64,
    lines: Number,
    authors: BTreeSet<String>,
    items: BTreeMap<String, Number>,
}

/// Effect of an event on the aggregates.
enum Change {
    Lines { by: Number, author: String },
    Item { name: String, count: Number },
}

impl Change {
    fn read(kind: &str, payload: &[u8]) -> Option<Self> {
        if !["FileChanged", "ItemAdded", "ItemRemoved"].contains(&kind) {
            return None;
        }
        let json = Json::from_slice(payload).ok()?;
        let number =
            |name: &str| json.get(name).and_then(Json::as_number).filter(Number::is_summable);
        let text = |name: &str| json.get(name).and_then(Json::as_str).map(str::to_owned);
        Some(match kind {
            "FileChanged" => Self::Lines {
                by: number("added")?.checked_add(&-number("deleted")?)?,
                author: text("author")?,
            },
            "ItemAdded" => Self::Item { name: text("item")?, count: number("count")? },
            _ => Self::Item { name: text("item")?, count: -number("count")? },
        })
    }
}

impl PlainFold {
    /// Adds an event. Ignores types of events that the aggregates do not use.
    pub fn add(&mut self, stream: &str, kind: &str, payload: &[u8]) {
        let Some(change) = Change::read(kind, payload) else { return };
        let plain = self.streams.entry(stream.to_owned()).or_default();
        plain.changes += 1;
        let (sum, by) = match change {
            Change::Lines { by, author } => {
                plain.authors.insert(author);
                (&mut plain.lines, by)
            }
            Change::Item { name, count } => (plain.items.entry(name).or_default(), count),
        };
        // A sum of more than 400 digits is reported as a difference.
        *sum = sum.checked_add(&by).unwrap_or_default();
    }

    /// Returns the number of streams.
    pub fn len(&self) -> usize {
        self.streams.len()
    }
    /// Returns true if no event had an effect.
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Returns the definition of every category that occurs.
    fn definitions(&self) -> BTreeMap<&str, Value> {
        let categories = self.streams.keys().map(|stream| category(stream));
        categories.map(|category| (category, definition(category))).collect()
    }
}

impl Plain {
    fn value(&self) -> Map {
        let items = self.items.iter().map(|(name, count)| (name, Json::from_total(count)));
        Map::from([
            ("changes".into(), self.changes.into()),
            ("lines".into(), Json::from_total(&self.lines)),
            ("authors".into(), json!(self.authors).into()),
            ("items".into(), Json::object(items)),
        ])
    }
}

fn definition(category: &str) -> Value {
    json!({
        "category": category,
        "version": 1,
        "fields": {
            "changes": "g-counter",
            "lines": "pn-counter",
            "authors": "or-set",
            "items": "map of pn-counter",
        },
        "on": {
            "FileChanged": ["changes += 1", "lines += $.added - $.deleted", "authors add $.author"],
            "ItemAdded": ["changes += 1", "items[$.item] += $.count"],
            "ItemRemoved": ["changes += 1", "items[$.item] -= $.count"],
        },
    })
}

/// Defines the aggregates in the first region, reads them in all regions, and reports each one that
/// differs from `expected`.
///
/// `tell` receives progress messages.
///
/// # Errors
/// If the aggregates cannot be defined, or a region does not serve them and makes no progress for the
/// time `within`.
pub async fn compare(
    endpoints: &[Endpoints],
    expected: &PlainFold,
    within: Duration,
    tell: impl Fn(String),
) -> anyhow::Result<Faults> {
    let mut faults = Faults::default();
    let first = endpoints.first().context("there are no regions")?.client()?;
    for (category, definition) in expected.definitions() {
        let defined = first.define(definition.to_string()).await;
        defined.with_context(|| format!("define aggregates of {category}"))?;
    }
    for endpoints in endpoints {
        let client = endpoints.client()?;
        let region = &endpoints.region;
        let mut served = BTreeMap::new();
        for category in expected.definitions().keys() {
            let at_work = |position: u64, of: u64| {
                tell(format!(
                    "{region} computes aggregates of {category}: {position} of {of} events"
                ));
            };
            let read = read(&client, category, within, at_work).await;
            served.extend(
                read.with_context(|| format!("read aggregates of {category} in {region}"))?,
            );
        }
        for (stream, plain) in &expected.streams {
            let found = served.remove(stream);
            let wanted = plain.value();
            if found.as_ref() != Some(&wanted) {
                let found =
                    found.map_or("nothing".to_owned(), |found| Json::Object(found).to_string());
                let wanted = Json::Object(wanted).to_string();
                faults.add(|| {
                    format!("{region} has {found} as the aggregate of {stream}, not {wanted}")
                });
            }
        }
        for stream in served.keys() {
            faults.add(|| {
                format!(
                    "{region} has an aggregate of {stream}, although this stream has no such \
                     events"
                )
            });
        }
    }
    Ok(faults)
}

/// Returns all aggregates of a category as soon as the region has computed them. `tell` receives the
/// progress.
async fn read(
    client: &Client,
    category: &str,
    within: Duration,
    tell: impl Fn(u64, u64),
) -> Result<BTreeMap<String, Map>, ReadError> {
    let mut patience = Patience::new(Instant::now(), within);
    let mut position = 0;
    'again: loop {
        let mut all = client.query(category).all();
        let mut served = BTreeMap::new();
        while let Some(aggregate) = all.next_exact().await {
            match aggregate {
                Ok(aggregate) => drop(served.insert(aggregate.rounded.stream, aggregate.value)),
                Err(error) if is_at_work(&error) => {
                    let statuses = client.definitions(category).await.unwrap_or_default();
                    if let Some(status) = statuses.last() {
                        position = status.position;
                        tell(position, status.of);
                    }
                    if !patience.lasts(Instant::now(), position) {
                        return Err(error);
                    }
                    sleep(ASK_AGAIN).await;
                    continue 'again;
                }
                Err(error) => return Err(error),
            }
        }
        return Ok(served);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expected_aggregates_ignore_unknown_events() {
        let mut fold = PlainFold::default();
        fold.add("file-a", "FileChanged", br#"{"added":5,"deleted":2,"author":"x"}"#);
        fold.add("file-a", "FileChanged", br#"{"added":1,"deleted":9,"author":"y"}"#);
        fold.add("file-a", "FileChanged", br#"{"added":1}"#);
        fold.add("file-a", "Renamed", b"{}");
        fold.add("cart-1", "ItemAdded", br#"{"item":"sku-1","count":4.1}"#);
        fold.add("cart-1", "ItemRemoved", br#"{"item":"sku-1","count":1}"#);
        let value = |stream: &str| Json::Object(fold.streams[stream].value()).rounded();
        let files = json!({ "changes": 2, "lines": -5, "authors": ["x", "y"], "items": {} });
        let carts = json!({ "changes": 2, "lines": 0, "authors": [], "items": { "sku-1": 3.1 } });
        assert_eq!((value("file-a"), value("cart-1")), (files, carts));
        assert_eq!(fold.definitions().keys().copied().collect::<Vec<_>>(), ["cart", "file"]);
    }

    #[test]
    fn what_is_declared_is_a_definition() {
        anabranch_core::aggregate::Definition::from_json(&definition("file")).unwrap();
    }
}
