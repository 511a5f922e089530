//! Residency rules for commands that copy events, and must not give a payload more holders.

use std::collections::BTreeMap;

use anabranch_client::{Client, ReadError};
use anabranch_core::event::category;
use anabranch_core::residency::{Holders, Rule};
use anabranch_core::{Dot, Stamp};
use anyhow::Result;
use tonic::Code;

use crate::commands::connect::explain;

/// Stamp and dot of the event that has set or removed a rule, if they are known.
pub type Written = Option<(Stamp, Dot)>;

/// Latest rule of each category and pattern.
#[derive(Debug, Default, Clone)]
pub struct Rules(BTreeMap<String, (Written, Option<Holders>)>);

impl Rules {
    /// Returns the present rules of a region. A node before release 0.3.0 has none.
    pub async fn of(client: &Client) -> Result<Self> {
        let listed = match client.residency().await {
            Err(ReadError::Refused { code: Code::Unimplemented, .. }) => Vec::new(),
            listed => listed.map_err(explain)?,
        };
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
        let covers = |name: &str| {
            name.strip_suffix('*').map_or(name == category, |start| category.starts_with(start))
        };
        let found = self.iter().filter(|(name, ..)| covers(name));
        let (name, holders, _) = found.max_by_key(|(name, ..)| (*name == category, name.len()))?;
        Some((name, holders))
    }

    /// Returns true if a new payload of the stream goes to none but these holders.
    pub fn confine(&self, stream: &str, to: &Holders) -> bool {
        self.covering(stream).is_some_and(|(_, now)| now.regions().all(|one| to.contains(&one)))
    }
}
