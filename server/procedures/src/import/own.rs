//! Import of the store's own events into another installation.
//!
//! Definitions, policies and resolutions are appended unchanged. [`Fate`] names the events that are not appended
//! in their place. Operations lose two things, and [`aggregates`](super::aggregates) makes up for both:
//! - **Rights** to bounded counters belonged to regions. Now one region appends everything and earns all
//!   rights, so it does not pass any on.
//! - **Contexts**, which say what a client had seen, name events by numbers of the old installation. Here
//!   an operation has seen everything before it.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::Entry;
use anabranch_client::{Classes, Client, Expect, HandOver, HomeError};
use anabranch_core::aggregate::{self, Action, Catalog, Definition, Operations};
use anabranch_core::class::{Change, Homes};
use anabranch_core::conflict::{Declaration, Policy};
use anabranch_core::declared::{Declarations, Declare};
use anabranch_core::event::category;
use anabranch_core::json::Json;
use anabranch_core::shard::is_of_rules;
use anabranch_core::system::SystemStream;
use anabranch_core::{
    Dot, EventId, Incarnation, Origin, RegionName, Seq, ShardId, Stamp, retention, rights,
};

use super::counters::{Markers, Void, is_marked};
use super::{Remarks, TIMEOUT};
use crate::errors::WrongUsage;

/// Treatment of an event by the import.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// Appended in its place.
    Appended,
    /// Change of a home. Only a home can write it, so the final homes are declared after all events.
    Home,
    /// Schema. It could refuse events that were written before it or beside it, so the newest one of each
    /// category is appended after all events.
    Schema,
    /// Record of a group, savepoint, transaction or timer. The old installation may still act on it, so it stays behind.
    Progress,
    /// Rule of retention. It is only named, because an import never deletes.
    Rule,
    /// Residency rule. The last one of each category is set before all events.
    Residency,
    /// Tombstone. It is appended after all events, if it deletes none.
    Tombstone,
    /// Number of partitions of a log topic. Missing ones are added after all events.
    Partitions,
    /// Record that has no meaning here, such as a vote about the old regions, or a deletion.
    Dropped,
}

impl Fate {
    pub fn of(entry: &Entry) -> Self {
        use SystemStream::*;
        // The first shard's copy stands for all.
        let is_copy = is_of_rules(&entry.stream)
            && entry.origin().is_some_and(|origin| origin.shard != ShardId(0));
        match SystemStream::of(&entry.stream) {
            Some(Home(_)) => Self::Home,
            Some(Residency(_)) => Self::Residency,
            Some(_) if is_copy => Self::Dropped,
            Some(Schema(_)) => Self::Schema,
            Some(Partitions) => Self::Partitions,
            Some(Group(_) | Savepoint | Prepared | Timer | ProtocolState) => Self::Progress,
            Some(Retention) if entry.kind == retention::RULE_SET => Self::Rule,
            Some(Regions | Access | Audit | Heartbeat | Retention | Forgotten | TimerHolds) => {
                Self::Dropped
            }
            None | Some(Definition(_) | Policy(_) | Topic(_) | Metadata | Unknown) => {
                Self::of_event(entry)
            }
        }
    }

    fn of_event(entry: &Entry) -> Self {
        // An exported event stays without its payload, because conditions match its type and tags.
        let is_emptied = entry.source.is_some() && entry.payload.is_empty();
        if (entry.is_forgotten() && !is_emptied) || entry.kind == retention::DELETED {
            Self::Dropped
        } else if entry.kind == retention::TOMBSTONED {
            Self::Tombstone
        } else {
            Self::Appended
        }
    }
}

/// Settings of the store, as they are at the end of a history.
#[derive(Debug, Default)]
pub struct Own {
    /// Regions that take over the homes and rights of old ones.
    regions: BTreeMap<String, RegionName>,
    homes: Homes,
    definitions: Catalog,
    policies: Declarations<Declaration>,
    /// Markers in categories with aggregates.
    pub markers: Markers,
    /// Newest schema in each stream of schemas.
    schemas: BTreeMap<String, Entry>,
    /// Lines with [`Fate::Partitions`].
    pub partitions: Vec<Entry>,
    /// Categories that are left out, because this region may not hold them.
    pub excluded: BTreeSet<String>,
    /// Streams with a line whose holders lack a region that gets new events.
    pub confined: BTreeSet<String>,
    /// Number of events with [`Fate::Progress`].
    progress: u64,
    /// Number of events with [`Fate::Rule`].
    rules: u64,
    /// Streams that were closed.
    tombstones: BTreeSet<String>,
    /// Number of operations on elements of lists in lines without a source. The elements have other ids here.
    edits: usize,
}

impl Own {
    /// Begins with pairs of an old region and the new one.
    pub fn new(pairs: &[(RegionName, RegionName)]) -> Result<Self, WrongUsage> {
        let mut own = Self::default();
        for (old, new) in pairs {
            if own.regions.insert(old.to_string(), new.clone()).is_some() {
                return Err(WrongUsage(format!("--map-region names {old} twice")));
            }
        }
        Ok(own)
    }

    /// Notes the next event of the file. A setting that had no effect then has no effect now.
    pub fn note(&mut self, entry: &Entry) {
        let Entry { stream, kind, payload, .. } = entry;
        if retention::is_marker(kind)
            && (is_marked(entry) || self.definition(category(stream)).is_some())
        {
            self.markers.note(entry);
        }
        match Fate::of(entry) {
            Fate::Home => {
                if let Ok(change) = Change::read(stream, kind, payload)
                    && let Some((stamp, by)) = written(entry)
                {
                    self.homes.take(&change, &by, stamp);
                }
            }
            Fate::Schema => {
                if self.schemas.get(stream).is_none_or(|old| written(old) <= written(entry)) {
                    self.schemas.insert(stream.clone(), entry.clone());
                }
            }
            Fate::Rule => self.rules += 1,
            Fate::Partitions => self.partitions.push(entry.clone()),
            Fate::Tombstone => drop(self.tombstones.insert(stream.clone())),
            Fate::Progress => self.progress += 1,
            Fate::Appended if kind == Definition::EVENT_TYPE => {
                if let Some((stamp, by)) = written(entry) {
                    let _ = self.definitions.take(by, stamp, stream, kind, payload);
                }
            }
            Fate::Appended if kind == Declaration::EVENT_TYPE => {
                if let Some((stamp, by)) = written(entry) {
                    let _ = self.policies.take(by, stamp, stream, kind, payload);
                }
            }
            Fate::Appended if entry.source.is_none() => {
                let edits = |one: &Action| {
                    matches!(one, Action::Delete(_) | Action::Move { .. } | Action::Update { .. })
                };
                self.edits += actions(entry).filter(edits).count();
            }
            Fate::Appended | Fate::Residency | Fate::Dropped => {}
        }
    }

    /// Forgets the records that are either here or replayed, because this installation has written them.
    pub fn leave_to_replay(&mut self) {
        (self.progress, self.rules) = (0, 0);
        self.schemas.clear();
        self.tombstones.clear();
    }

    /// Returns the region that gets the homes and rights of an old one.
    pub fn region_for<'a>(&'a self, old: &'a str) -> &'a str {
        self.regions.get(old).map_or(old, RegionName::as_str)
    }

    pub fn definition(&self, category: &str) -> Option<&Definition> {
        self.definitions.of(category).map(|definition| &**definition)
    }

    /// Returns the conflict policy of a category, if its aggregates leave out events that lose by it.
    pub fn policy_for_losers(&self, category: &str) -> Option<&Policy> {
        self.definition(category).filter(|definition| definition.ignores_losers())?;
        let policy = self.policies.policy(category);
        (*policy != Policy::KeepAll).then_some(policy)
    }

    /// Returns the parts of an event that deletions have made void.
    pub fn void(&self, entry: &Entry) -> Void {
        self.markers.void(entry, self.definition(category(&entry.stream)))
    }

    /// Returns true if a line is left to the holders of its category.
    pub fn is_excluded(&self, entry: &Entry) -> bool {
        !self.excluded.is_empty() && self.excluded.contains(category_of(entry))
    }

    pub fn schemas(&self) -> impl Iterator<Item = &Entry> {
        self.schemas.values()
    }

    /// Closes streams, and names what stays behind.
    pub async fn settle(&self, client: &Client, remarks: &mut Remarks) {
        remarks.count(
            self.progress,
            "records of consumer groups, savepoints, prepared transactions and timers stay behind",
        );
        remarks.count(
            self.rules,
            "changes of retention stay behind; set the retention policies again, because \
            an import never deletes",
        );
        for stream in &self.tombstones {
            if let Err(error) = close(client, stream).await {
                remarks.lose(&format!("the tombstone of {stream}: {error}"));
            }
        }
        if self.edits > 0 {
            let edits = self.edits;
            remarks.lose(&format!(
                "{edits} deletions, moves or updates in lists: their lines have no source, so the \
                 elements are as they were inserted"
            ));
        }
    }

    /// Declares the final homes. A category or stream that already has a home here keeps it, so this can be repeated.
    pub async fn declare_homes(&self, client: &Client, remarks: &mut Remarks) {
        for (category, declared) in self.homes.categories() {
            let home = self.region_for(declared.home.region.as_str());
            if let Err(error) = self.declare(&client.homes(), category, home, remarks).await {
                remarks.lose(&format!(
                    "the home {home} of category {category}: {error}. To choose another region, use \
                     --map-region"
));
            }
        }
    }

    async fn declare(
        &self,
        classes: &Classes,
        category: &str,
        home: &str,
        remarks: &Remarks,
    ) -> Result<(), HomeError> {
        // The answer may be about a pattern that covers the category.
        match classes
            .get(category)
            .await
            .map_err(HomeError::Refused)?
            .filter(|known| known.category == category)
        {
            Some(known) if known.home.region != home => {
                remarks.note(&format!("{category} keeps its home {}", known.home.region));
                return Ok(());
            }
            Some(_) => {}
            None => {
                classes.declare(category, home).await?;
                remarks.note(&format!("{category} is homed in {home}"));
            }
        }
        let mut done = BTreeSet::new();
        let mut next = Some(String::new());
        while let Some(after) = next {
            let page = classes.handed_over(category, after).await.map_err(HomeError::Refused)?;
            done.extend(page.streams.into_iter().map(|(stream, _)| stream));
            next = page.next;
        }
        let mut moved = self
            .homes
            .moved_of(category, "")
            .filter(|(stream, _)| !done.contains(*stream))
            .peekable();
        if moved.peek().is_some() {
            classes.await_all(category, TIMEOUT).await.map_err(HomeError::Refused)?;
        }
        for (stream, home) in moved {
            let home = self.region_for(home.region.as_str());
            classes.hand_over(HandOver::stream(stream, home)).await?;
            remarks.note(&format!("{stream} is homed in {home}"));
        }
        Ok(())
    }
}

/// Returns the category of an event, or the one that a schema or a number of partitions is for.
pub fn category_of(entry: &Entry) -> &str {
    match Fate::of(entry) {
        Fate::Schema | Fate::Partitions => entry.stream.split_once('-').unwrap_or_default().1,
        _ => category(&entry.stream),
    }
}

/// Closes a stream that has no events, unless an earlier import has done so.
async fn close(client: &Client, stream: &str) -> anyhow::Result<()> {
    let last = client
        .read_stream(stream)
        .payloads_required(false)
        .backwards()
        .limit(1)
        .collect()
        .await?
        .pop();
    if last.is_none_or(|last| last.kind != retention::TOMBSTONED) {
        client.tombstone(stream).expect(Expect::NoStream).regional_checks(true).await?;
    }
    Ok(())
}

/// Returns the stamp and dot of an event. Without a source, they are made of its time, region and line.
pub fn written(entry: &Entry) -> Option<(Stamp, Dot)> {
    if let Some(source) = &entry.source {
        return Some((source.stamp, source.dot.clone()));
    }
    let region = RegionName::new(&entry.region).ok()?;
    let origin = Origin { region, incarnation: Incarnation(0), shard: ShardId(0) };
    Some((Stamp::from_unix_ms(entry.unix_ms), Dot { origin, seq: Seq(entry.line) }))
}

/// Returns the operations of an event that has some.
pub fn operations(entry: &Entry) -> Option<Operations> {
    let has_some = aggregate::has_operations(&entry.kind);
    has_some.then(|| Operations::from_json(&entry.payload).ok())?
}

fn actions(entry: &Entry) -> impl Iterator<Item = Action> {
    operations(entry).unwrap_or_default().operations.into_iter().map(|operation| operation.action)
}

/// Returns the id for an event that inserts or moves in a list. Elements and places are named after the identity of their event,
/// which is its id here. So they keep their names, and later operations find them.
pub fn id_for_lists(entry: &Entry) -> Option<EventId> {
    let identity = entry.source.as_ref()?.identity;
    names_places(entry).then_some(identity)
}

/// Returns true if an event makes places in a list, which are named after its identity.
pub fn names_places(entry: &Entry) -> bool {
    actions(entry).any(|action| matches!(action, Action::Insert { .. } | Action::Move { .. }))
}

/// Changes the operations of an event, if it has some. Returns true if they differ now.
pub fn rewrite(entry: &mut Entry, change: impl FnOnce(&mut Operations)) -> bool {
    let Some(old) = operations(entry) else { return false };
    let mut new = old.clone();
    change(&mut new);
    if new != old {
        entry.payload = new.to_json().into();
    }
    new != old
}

/// Returns a hash that the copies of one request share. Each region has found its own places in lists, and
/// divided rights in its own way.
pub fn request(entry: &Entry) -> blake3::Hash {
    let Some(mut sent) = operations(entry) else {
        return super::content(&entry.kind, &entry.payload);
    };
    sent.operations.retain(|one| !matches!(one.action, Action::Pass { .. }));
    let mut hasher = blake3::Hasher::new();
    hasher.update(entry.kind.as_bytes()).update(&[is_marked(entry).into()]);
    for operation in sent.to_members()["do"].as_array().into_iter().flatten() {
        let members = operation.as_object().into_iter().flatten();
        let asked =
            members.filter(|(name, _)| !["after", "before", "element"].contains(&name.as_str()));
        let asked = Json::object(asked.map(|(name, value)| (name.as_str(), value.clone())));
        hasher.update(asked.to_string().as_bytes());
    }
    hasher.finalize()
}

/// Gives the event the form in which it is appended here. Returns true if it may have another effect here.
pub fn carry(entry: &mut Entry) -> bool {
    let is_changed = rewrite(entry, |sent| {
        sent.observed = None;
        for operation in &mut sent.operations {
            if matches!(operation.action, Action::Pass { .. } | Action::Inherit { .. }) {
                // The event keeps its place in the stream, but adds nothing.
                operation.action = Action::Earn(0);
            }
        }
    });
    is_changed || entry.kind == rights::EVENT_TYPE
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(region: &str, stream: &str, kind: &str, payload: &str) -> Entry {
        Entry {
            region: region.into(),
            unix_ms: 1_800_000_000_000,
            stream: stream.into(),
            kind: kind.into(),
            payload: payload.to_owned().into(),
            line: 1,
            ..Entry::default()
        }
    }

    fn carried(own: &mut Own, kind: &str, payload: &str) -> String {
        let mut entry = entry("eu", "seats-1", kind, payload);
        own.note(&entry);
        carry(&mut entry);
        String::from_utf8(entry.payload.to_vec()).unwrap()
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
        assert_eq!(own.edits, 0);
        let deleted = r#"{"do":[{"field":"notes","do":"delete","element":"0@a.1"}]}"#;
        carried(&mut own, "$operations", deleted);
        assert_eq!(own.edits, 1);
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
            own.note(&entry);
        }
        let homes = own.homes.categories();
        let homes: Vec<_> = homes.map(|(name, of)| (name, of.home.region.as_str())).collect();
        assert_eq!(homes, [("account", "us")]);
    }
}
