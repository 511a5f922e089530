//! Import of the store's own events into another installation.
//!
//! Definitions, policies and resolutions are appended unchanged. Votes about the regions of the old
//! installation are left out. Three kinds of events need more:
//! - **Homes** can only be changed by the home itself, with one change per append. So the import collects
//!   the changes, and declares the final homes after all events are imported.
//! - **Rights** to bounded counters belonged to regions. Now one region appends everything and earns all
//!   rights, so it does not pass any on.
//! - **Contexts**, which say what a client had seen, name events by numbers of the old installation. Here
//!   an operation has seen everything before it in the file.

use std::time::Duration;

use crate::history::Entry;
use anabranch_client::{Classes, Client, HandOver, HomeError};
use anabranch_core::aggregate::{self, Action, Operations};
use anabranch_core::atlas::members;
use anabranch_core::class::{Change, Homes, is_of_classes};
use anabranch_core::{
    Dot, Incarnation, Origin, RegionName, Seq, ShardId, Stamp, groups, prepared, rights,
};
use anyhow::Result;

use crate::commands::connect::explain;

/// Time that regions have to confirm a home before one of its streams is handed over.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(30);

/// Settings of the store that a history contains, and that cannot be imported as events.
#[derive(Debug, Default)]
pub struct Own {
    homes: Homes,
    /// Number of deletions from lists. They name elements by ids that are different here.
    deletions: u64,
}

/// Returns true for records that name regions or events of the old installation. Schemas stay behind too: they
/// could refuse events that another region wrote at the same time.
pub fn stays_behind(entry: &Entry) -> bool {
    let prefixes = [prepared::PREFIX, groups::SAVEPOINT_PREFIX, anabranch_schema::STREAM_PREFIX];
    entry.stream == members::STREAM
        || prefixes.iter().any(|prefix| entry.stream.starts_with(prefix))
        || groups::name_in(&entry.stream).is_some()
}

impl Own {
    /// Collects a change of a home. Returns false if the event is not one, and must be appended.
    pub fn is_about_home(&mut self, entry: &Entry) -> bool {
        let is_about_home = is_of_classes(&entry.stream);
        if is_about_home {
            self.note_home(entry);
        }
        is_about_home
    }

    /// Returns the event in the form in which it is appended here.
    pub fn carry(&mut self, mut entry: Entry) -> Entry {
        if [aggregate::EVENT_TYPE, rights::EVENT_TYPE].contains(&entry.kind.as_str())
            && let Ok(operations) = Operations::from_json(&entry.payload)
        {
            entry.payload = self.rewrite(operations).to_json().into();
        }
        entry
    }

    /// Notes a change of a home. A change that had no effect then has no effect now.
    fn note_home(&mut self, entry: &Entry) {
        let change = Change::read(&entry.stream, &entry.kind, &entry.payload);
        if let (Ok(change), Ok(region)) = (change, RegionName::new(&entry.region)) {
            let origin = Origin { region, incarnation: Incarnation(0), shard: ShardId(0) };
            let by = Dot { origin, seq: Seq(entry.line) };
            self.homes.take(&change, &by, Stamp::from_unix_ms(entry.time.saturating_mul(1_000)));
        }
    }

    fn rewrite(&mut self, mut operations: Operations) -> Operations {
        operations.observed = None;
        for operation in &mut operations.operations {
            match operation.action {
                // The event keeps its place in the stream, but adds nothing.
                Action::Pass { .. } | Action::Inherit { .. } => operation.action = Action::Earn(0),
                Action::Delete(_) => self.deletions += 1,
                _ => {}
            }
        }
        operations
    }

    /// Declares the final homes of the history. Returns a message for each thing that could not be
    /// imported.
    ///
    /// A category that already has a home here keeps it, so this can be repeated.
    pub async fn settle(&self, client: &Client) -> Result<Vec<String>> {
        let mut lost = Vec::new();
        if self.deletions > 0 {
            let deletions = self.deletions;
            lost.push(format!(
                "{deletions} deletions from lists: elements have other ids here, so the deleted \
                 elements are back"
            ));
        }
        let classes = client.classes();
        for (category, declared) in self.homes.categories() {
            if classes.get(category).await.map_err(explain)?.is_some() {
                continue;
            }
            let home = declared.home.region.as_str();
            if let Err(error) = self.declare(&classes, category, home).await {
                lost.push(format!(
                    "the home {home} of category {category}: {error}. To declare a home, run \
                     `anabranch classes declare {category} REGION`"
                ));
            }
        }
        Ok(lost)
    }

    async fn declare(
        &self,
        classes: &Classes,
        category: &str,
        home: &str,
    ) -> Result<(), HomeError> {
        classes.declare(category, home).await?;
        eprintln!("{category} is homed in {home}");
        let mut moved = self.homes.moved_of(category, "").peekable();
        if moved.peek().is_some() {
            let waited = classes.await_all(category, CONFIRMED_WITHIN).await;
            waited.map_err(HomeError::Refused)?;
        }
        for (stream, home) in moved {
            classes.hand_over(HandOver::stream(stream, home.region.as_str())).await?;
            eprintln!("{stream} is homed in {}", home.region);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn entry(region: &str, stream: &str, kind: &str, payload: &str) -> Entry {
        Entry {
            region: region.into(),
            time: 1_800_000_000,
            stream: stream.into(),
            kind: kind.into(),
            payload: payload.to_owned().into(),
            metadata: BTreeMap::new(),
            line: 1,
        }
    }

    fn carried(own: &mut Own, kind: &str, payload: &str) -> String {
        let entry = entry("eu", "seats-1", kind, payload);
        assert!(!own.is_about_home(&entry));
        String::from_utf8(own.carry(entry).payload.to_vec()).unwrap()
    }

    #[test]
    fn operations_pass_no_rights_on_and_have_seen_the_events_before_them() {
        let mut own = Own::default();
        let passed = r#"{"do":[{"field":"left","do":"pass","by":3,"to":"us"}]}"#;
        let earned = r#"{"do":[{"by":0,"do":"earn","field":"left"}]}"#;
        assert_eq!(carried(&mut own, "$rights", passed), earned);
        let removed = r#"{"do":[{"field":"tags","do":"remove","value":"x"}],"observed":"00"}"#;
        let here = r#"{"do":[{"do":"remove","field":"tags","value":"x"}]}"#;
        assert_eq!(carried(&mut own, "$operations", removed), here);
        assert_eq!(carried(&mut own, "Passed", passed), passed, "somebody's own event");
        assert_eq!(own.deletions, 0);
        let deleted = r#"{"do":[{"field":"notes","do":"delete","element":"0@a.1"}]}"#;
        carried(&mut own, "$operations", deleted);
        assert_eq!(own.deletions, 1);
    }

    #[test]
    fn the_homes_that_a_history_ends_with_are_gathered() {
        let mut own = Own::default();
        let changes = [
            ("us", "account", "HomeDeclared", r#"{"category":"account","home":"eu"}"#),
            ("eu", "account", "HomeReleased", r#"{"category":"account","to":"us","epoch":2}"#),
            ("eu", "name", "HomeDeclared", r#"{"category":"name","home":"eu"}"#),
            ("eu", "name", "HomeEnded", r#"{"category":"name","epoch":2}"#),
        ];
        for (region, category, kind, payload) in changes {
            let entry = entry(region, &format!("$class-{category}"), kind, payload);
            assert!(own.is_about_home(&entry));
        }
        let homes = own.homes.categories();
        let homes: Vec<_> = homes.map(|(name, of)| (name, of.home.region.as_str())).collect();
        assert_eq!(homes, [("account", "us")]);
    }
}
