//! Operators who change the same rules in all regions at once, and give up on a change at any moment.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_client::{Event, HandOver, Policy, Rule, Scope, event};
use anabranch_core::aggregate::{Catalog, Definition};
use anabranch_core::class::{self, Change, Homes};
use anabranch_core::declared::Declare;
use anabranch_core::event::category;
use anabranch_core::retention::{RULE_SET, Record};
use rand::Rng;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::Actor;
use crate::cluster::region_name;

/// Category with aggregates.
const COUNTED: &str = "counted";
/// Category with all other rules.
const RULED: &str = "ruled";

impl Actor {
    pub(super) async fn change_rules(mut self) {
        while self.goes_on().await {
            let patience = Duration::from_millis(1 << self.random.random_range(4..11));
            let _ = timeout(patience, self.change_rule()).await;
        }
    }

    async fn change_rule(&mut self) {
        let client = &self.client;
        let classes = client.homes();
        let here = region_name(self.home);
        let number = self.random.random_range(0..4_u64);
        match self.random.random_range(0..8) {
            0 => {
                let known = client.definitions(COUNTED).await.unwrap_or_default();
                let version = known.iter().map(|known| known.version).max();
                let definition = json!({
                    "category": COUNTED,
                    "version": version.unwrap_or_default() + 1,
                    "fields": {"n": "pn-counter"},
                    "on": {"Added": [format!("n += {}", number + 1)]},
                });
                let _ = client.define(definition.to_string()).await;
            }
            1 => {
                let policy =
                    if number < 2 { Policy::FirstWriterWins } else { Policy::LastWriterWins };
                let _ = client.set_policy(RULED, &policy, None).await;
            }
            2 => {
                let schema =
                    json!({"compatibility": "none", "types": {"Added": {"minimum": number}}});
                let set = event("SchemaSet").payload(schema.to_string());
                let _ = client.append(format!("$schema-{RULED}"), set).await;
            }
            3 => {
                let rule = Rule { max_events: number.try_into().ok(), max_age_ms: None };
                let _ = client.set_retention(Scope::Category(RULED.into()), rule).await;
            }
            4 => drop(classes.declare(RULED, here).await),
            5 => drop(classes.hand_over(HandOver::category(RULED, here)).await),
            6 => drop(classes.hand_over(HandOver::stream(format!("{RULED}-{number}"), here)).await),
            _ => drop(classes.end(RULED, None).await),
        }
    }
}

/// Returns the rules that follow from the events of one shard, by their streams. The events are in regional order.
pub(super) fn in_force<'a>(events: impl Iterator<Item = &'a Event>) -> BTreeMap<String, String> {
    let mut homes = Homes::default();
    let mut definitions = Catalog::default();
    let mut ranked = Vec::new();
    for Event { stream, kind, payload, stamp, dot, .. } in events {
        let json: Value = serde_json::from_slice(payload).unwrap_or_default();
        let rule = match category(stream) {
            "$definition" => {
                let _ = definitions.take(dot.clone(), *stamp, stream, kind, payload);
                continue;
            }
            "$schema" => Some(json.to_string()),
            "$conflicts" => Some(json["policy"].to_string()),
            "$retention" if *kind == RULE_SET => match Record::read(stream, kind, payload) {
                Ok(Record::Rule(_, rule)) if rule.has_limit() => Some(format!("{rule:?}")),
                _ => None,
            },
            _ => {
                if let Ok(change) = Change::read(stream, kind, payload) {
                    homes.take(&change, dot, *stamp);
                }
                continue;
            }
        };
        ranked.push(((json["version"].as_u64(), stamp, dot), stream, rule));
    }
    ranked.sort();
    let mut last = BTreeMap::new();
    last.extend(ranked.into_iter().map(|(_, stream, rule)| (stream.to_string(), rule)));
    last.extend(definitions.iter().map(|merged| {
        (Definition::stream_of(&merged.category), Some(merged.to_json().to_string()))
    }));
    let homes = homes.categories();
    last.extend(
        homes.map(|(name, one)| (class::stream_of(name), Some(one.home.region.to_string()))),
    );
    last.into_iter().filter_map(|(stream, rule)| Some((stream, rule?))).collect()
}
