//! Residency rules for commands that copy events, and must not give a payload more holders.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_client::{Client, ResidencyRule};
use anabranch_core::event::category;
use anabranch_core::names::Categories;
use anabranch_core::residency::{Holders, Rule};
use anabranch_core::{Dot, Stamp};
use anyhow::{Result, ensure};
use tokio::time::{Instant, sleep};

use crate::errors::explain;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Time for a rule to reach all shards of a region.
const SHARDS_WITHIN: Duration = Duration::from_secs(30);

/// Stamp and dot of the event that has set or removed a rule, if they are known.
pub type Written = Option<(Stamp, Dot)>;

/// Latest rule of each category and pattern.
#[derive(Debug, Default, Clone)]
pub struct Rules(BTreeMap<String, (Written, Option<Holders>)>);

impl Rules {
    /// Returns the present rules of a region.
    pub async fn of(client: &Client) -> Result<Self> {
        Self::from_list(client.residency().await.map_err(explain)?)
    }

    /// Returns them once all shards of the region have them. Before that, an append could still reach every region.
    pub async fn in_force(client: &Client) -> Result<Self> {
        let deadline = Instant::now() + SHARDS_WITHIN;
        loop {
            let listed = client.residency().await.map_err(explain)?;
            let late = listed.iter().find_map(|rule| {
                Some((&rule.category, rule.waits_for.iter().find(|one| one.starts_with("shard "))?))
            });
            let Some((name, shard)) = late else { return Self::from_list(listed) };
            ensure!(
                Instant::now() < deadline,
                "nothing was written, because {shard} lacks the residency rule for {name}; see `anabranch status`"
            );
            sleep(LOOK_EVERY).await;
        }
    }

    fn from_list(listed: Vec<ResidencyRule>) -> Result<Self> {
        let mut rules = Self::default();
        for rule in listed {
            let holders = Some(rule.regions.join(",").parse()?);
            rules.take(Rule { category: rule.category, holders }, None);
        }
        Ok(rules)
    }

    /// Takes a rule, unless a later one has its name.
    pub fn take(&mut self, rule: Rule, written: Written) {
        if self.0.get(&rule.category).is_none_or(|(known, _)| *known <= written) {
            self.0.insert(rule.category, (written, rule.holders));
        }
    }

    /// Returns true if no rule was ever taken.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if a rule has exactly this name.
    pub fn has(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|(_, holders)| holders.is_some())
    }

    /// Returns the rules that are not removed.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Holders, &Written)> {
        let all = self.0.iter();
        all.filter_map(|(name, (written, holders))| Some((&**name, holders.as_ref()?, written)))
    }

    /// Returns the name and the holders of the most specific rule for a stream, a category or a pattern.
    pub fn covering(&self, stream: &str) -> Option<(&str, &Holders)> {
        let category = Some(category(stream)).filter(|name| !name.starts_with('$'))?;
        let found = self.iter().filter(|(name, ..)| Categories::of(name).has(category));
        let (name, holders, _) = found.max_by_key(|(name, ..)| (*name == category, name.len()))?;
        Some((name, holders))
    }

    /// Returns true if a new payload of the stream goes to none but these holders.
    pub fn confine(&self, stream: &str, to: &Holders) -> bool {
        self.covering(stream).is_some_and(|(_, now)| now.regions().all(|one| to.contains(&one)))
    }
}
