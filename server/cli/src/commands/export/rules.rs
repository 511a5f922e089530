//! Residency rules that an export lacks, because of its dates or its user's permissions.
//!
//! The export ends with a line for each, so that an import can set them.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_client::Client;
use anabranch_core::event::category;
use anabranch_core::residency::{PREFIX, Rule};
use anyhow::Result;

use crate::history::Entry;
use anabranch_procedures::residency::Rules;

/// Names that an export has so far.
#[derive(Default)]
pub struct Seen {
    rules: BTreeSet<String>,
    /// Categories, each with the time of its first event.
    categories: BTreeMap<String, u64>,
}

impl Seen {
    /// Notes an event that is exported.
    pub fn note(&mut self, Entry { stream, unix_ms, .. }: &Entry) {
        if let Some(name) = stream.strip_prefix(PREFIX) {
            self.rules.insert(name.to_owned());
        } else if !self.categories.contains_key(category(stream)) {
            self.categories.insert(category(stream).to_owned(), *unix_ms);
        }
    }

    /// Returns true if an event of the category is exported.
    pub fn has(&self, category: &str) -> bool {
        self.categories.contains_key(category)
    }

    /// Returns the lines of the missing rules.
    pub async fn lines(mut self, client: &Client, region: &str) -> Result<Vec<Entry>> {
        let rules = Rules::of(client).await?;
        let mut lines = Vec::new();
        for (category, unix_ms) in self.categories {
            let Some((name, holders)) = rules.covering(&category) else { continue };
            let event = Rule { category: name.to_owned(), holders: Some(holders.clone()) }.event();
            lines.extend(self.rules.insert(name.to_owned()).then(|| Entry {
                region: region.to_owned(),
                unix_ms,
                stream: event.stream,
                kind: event.kind,
                payload: event.payload,
                ..Entry::default()
            }));
        }
        Ok(lines)
    }
}
