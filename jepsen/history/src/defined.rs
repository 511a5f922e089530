//! Aggregates over the events of the workload: the definitions that definers declare, and the values that
//! must result.
//!
//! Events of the workload carry no JSON. So the definitions count events and use their region and time.
//! Definers in two regions declare the same version of a category, each with a field of its own and a
//! different statement for a shared field. Every region must then have both fields, and the later statement.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::Dot;
use anabranch_core::event::category;
use serde_json::{Map, Value as Json, json};

use crate::content::Name;
use crate::evidence::Seen;
use crate::said::{LEFT, SEATS, SOLD};
use crate::shape::Class;

/// Type of the events that declare a definition.
pub const KIND: &str = "DefinitionDeclared";
/// Category whose aggregates have a field of every type that merges.
pub const BOARD: &str = "board";
/// Name of the field that is a list.
pub const LIST: &str = "lines";
/// Categories with aggregates. Operations change the aggregates of the first two; ordinary events change the
/// others.
pub const CATEGORIES: [&str; 5] = [BOARD, SEATS, "set", "made", "hop"];
/// Number of versions that a definer declares of each category.
pub const VERSIONS: u32 = 3;

/// Name of a flag that every second version of the categories with operations has. The next version retires it.
pub const SPARE: &str = "spare";

/// Returns one field of every type that merges, except bounded counters.
pub fn board_fields() -> Json {
    json!({
        "tally": "pn-counter", "low": "min", "high": "max", "title": "lww-register",
        "choices": "mv-register", "seen": "g-set", "tags": "or-set", "open": "flag",
        LIST: "list", "by": "map of pn-counter", "cart": "map of pn-counter, remove-wins",
        "notes": "document",
    })
}

/// Returns the name of the counter that only the declarations of one region have.
pub fn own_field(home: u32) -> String {
    format!("of_{home}")
}

/// Definition that a definer declares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Declared {
    /// Version of the definition.
    pub version: u32,
    /// Category of the definition.
    pub category: &'static str,
    /// Number of the definer's region.
    pub home: u32,
}

impl Declared {
    /// Returns the definition that operation `op` of a definer declares, counted from 1. Returns `None` for
    /// other clients.
    pub fn of(writer: u32, op: u32) -> Option<Self> {
        let nth = op.checked_sub(1).filter(|_| Class::of(writer) == Some(Class::Definer))?;
        let home = (writer >> 16) & 0xff;
        // Each region starts with a different category.
        let category = CATEGORIES[(nth + home) as usize % CATEGORIES.len()];
        let version = nth / CATEGORIES.len() as u32 + 1;
        Some(Self { version, category, home })
    }

    /// Returns the stream that the definition is declared in.
    pub fn stream(self) -> String {
        format!("$definition-{}", self.category)
    }

    /// Returns true if operations, and no ordinary events, change the aggregates of this category.
    pub fn is_operated(self) -> bool {
        [BOARD, SEATS].contains(&self.category)
    }

    /// Returns the definition as JSON.
    pub fn definition(self) -> Json {
        let own = own_field(self.home);
        if self.is_operated() {
            let mut fields = match self.category {
                SEATS => json!({ LEFT: "bounded-counter", SOLD: "pn-counter" }),
                _ => board_fields(),
            };
            fields[&own] = "pn-counter".into();
            if self.has_more() {
                fields[SPARE] = "flag".into();
            }
            let category = self.category;
            let version = self.version;
            let mut json = json!({ "category": category, "version": version, "fields": fields });
            if category == BOARD {
                // A stored definition names the format that it needs, here for a document.
                json["format"] = 5.into();
            }
            return json;
        }
        let mut fields = json!({
            "events": "g-counter", "regions": "or-set", "last": "lww-register", "latest": "max",
            "home": "mv-register", "before": "ordered", "turns": "ordered from 0",
        });
        let mut on = vec![
            "events += 1".to_owned(),
            "regions add @region".into(),
            "last = @region".into(),
            "latest offer @time".into(),
            format!("home = {}", self.home),
            "turns += 1 when before != @region".into(),
            "before = @region".into(),
            format!("{own} += 1"),
        ];
        fields[&own] = "g-counter".into();
        if self.has_more() {
            fields["by"] = "map of g-counter".into();
            on.push("by[@region] += 1".into());
        }
        let category = self.category;
        let version = self.version;
        json!({ "category": category, "version": version, "fields": fields, "on": { "*": on } })
    }

    /// Returns true for every second version. These versions have one more field.
    pub fn has_more(self) -> bool {
        self.version.is_multiple_of(2)
    }

    /// Computes the aggregates of the category, by stream, from the set of events alone.
    ///
    /// `merged` are all declarations of this version, of which this one is the last. `settled` has the
    /// position of each event that is final in the global order. `knew` tells if one event's region held another's.
    pub fn fold<'a>(
        self,
        merged: &[Self],
        seen: impl Iterator<Item = &'a Seen>,
        settled: &BTreeMap<&Dot, u64>,
        knew: Knew<'_>,
    ) -> BTreeMap<&'a str, Map<String, Json>> {
        let mut streams: BTreeMap<&str, Vec<&Seen>> = BTreeMap::new();
        for seen in seen.filter(|seen| category(&seen.stream) == self.category) {
            streams.entry(&seen.stream).or_default().push(seen);
        }
        let folded = |(stream, events): (_, Vec<&Seen>)| {
            let mut fields = self.fold_stream(&events, settled, knew);
            let count = fields["events"].clone();
            fields.extend(merged.iter().map(|one| (own_field(one.home), count.clone())));
            (stream, fields)
        };
        streams.into_iter().map(folded).collect()
    }

    fn fold_stream(
        self,
        events: &[&Seen],
        settled: &BTreeMap<&Dot, u64>,
        knew: Knew<'_>,
    ) -> Map<String, Json> {
        // A retry that reached a second region is a second event, but counts only once.
        let ids: BTreeSet<_> = events.iter().map(|seen| seen.id).collect();
        let mut by: BTreeMap<&str, BTreeSet<_>> = BTreeMap::new();
        for seen in events {
            by.entry(seen.dot.origin.region.as_str()).or_default().insert(seen.id);
        }
        let last = last_write(events, knew);
        let mut fields = Map::new();
        fields.insert("events".into(), ids.len().into());
        fields.insert("regions".into(), by.keys().copied().collect());
        fields.insert("last".into(), last.map(|seen| seen.dot.origin.region.as_str()).into());
        fields.insert("latest".into(), last.map(|seen| seen.stamp.unix_ms()).into());
        fields.insert("home".into(), json!([self.home]));
        // Events that are not final yet follow, in the order of their stamps.
        let place = |seen: &&Seen| {
            let position = settled.get(&seen.dot).copied().unwrap_or(u64::MAX);
            (position, seen.stamp, seen.dot.clone())
        };
        let mut ordered = events.to_vec();
        ordered.sort_by_cached_key(place);
        let now = turns(ordered.iter().copied());
        let then = turns(ordered.into_iter().filter(|seen| settled.contains_key(&seen.dot)));
        for (name, settled, tentative) in [("turns", then.0, now.0), ("before", then.1, now.1)] {
            let both = json!({ "settled": settled, "tentative": tentative });
            fields.insert(name.into(), both);
        }
        if self.has_more() {
            let counts = by.into_iter().map(|(region, ids)| (region.to_owned(), ids.len().into()));
            fields.insert("by".into(), Json::Object(counts.collect()));
        }
        fields
    }

    /// Returns the declarations of the highest version of a category. The statement about `home` comes from the last
    /// one: the latest that has changed it, or else the latest.
    pub fn in_force<'a>(category: &str, seen: impl Iterator<Item = &'a Seen>) -> Vec<Self> {
        let all = Self::all(category, seen);
        let highest = all.last().map(|latest| latest.version);
        let mut in_force =
            Vec::from_iter(all.iter().copied().filter(|one| Some(one.version) == highest));
        in_force.sort_by_key(|one| one.changes_home(&all));
        in_force
    }

    /// Returns true if no declaration of the version before has the same statement about `home`. `all` are sorted by version.
    pub fn changes_home(self, all: &[Self]) -> bool {
        let previous = all.iter().map(|one| one.version).rfind(|version| *version < self.version);
        !all.iter().any(|one| Some(one.version) == previous && one.home == self.home)
    }

    /// Returns the declarations of a category, by version and stamp.
    pub fn all<'a>(category: &str, seen: impl Iterator<Item = &'a Seen>) -> Vec<Self> {
        let declared = seen.filter_map(|seen| {
            let Name { writer, op, .. } = Name::of(seen.id);
            let declared = Self::of(writer, op).filter(|declared| declared.category == category)?;
            // The id of an event that the store itself made may look like a definer's.
            if seen.stream != declared.stream() {
                return None;
            }
            Some((declared.version, seen.stamp, &seen.dot, declared))
        });
        let mut all: Vec<_> = declared.collect();
        all.sort();
        all.into_iter().map(|one| one.3).collect()
    }
}

/// Returns true if the region that wrote the first event held the second one, which has another origin.
pub type Knew<'a> = &'a dyn Fn(&Dot, &Dot) -> bool;

/// Returns the latest event that no other has replaced. A retried write is gone if any of its copies was replaced.
fn last_write<'a>(events: &[&'a Seen], knew: Knew<'_>) -> Option<&'a Seen> {
    let held = |later: &Dot, earlier: &Dot| {
        if later.origin == earlier.origin { later.seq > earlier.seq } else { knew(later, earlier) }
    };
    let is_gone = |one: &Seen| {
        let mut copies =
            events.iter().filter(|copy| copy.id == one.id && !held(&one.dot, &copy.dot));
        copies.any(|copy| events.iter().any(|by| held(&by.dot, &copy.dot)))
    };
    let mut latest = events.to_vec();
    latest.sort_by(|one, other| (other.stamp, &other.dot).cmp(&(one.stamp, &one.dot)));
    // Retries in opposite orders can replace each other.
    latest.iter().find(|one| !is_gone(one)).or(latest.first()).copied()
}

/// Counts how often the region changes from one event to the next. Also returns the last region. A request that
/// was written twice counts once, at its first place.
fn turns<'a>(events: impl Iterator<Item = &'a Seen>) -> (Json, Json) {
    let mut ids = BTreeSet::new();
    let mut turns = 0;
    let mut before = None;
    for seen in events.filter(|seen| ids.insert(seen.id)) {
        let region = seen.dot.origin.region.as_str();
        turns += u64::from(before != Some(region));
        before = Some(region);
    }
    (turns.into(), before.into())
}

#[cfg(test)]
mod tests {
    use anabranch_core::aggregate::Definition;
    use anabranch_core::declared::Declare;

    use super::*;

    #[test]
    fn a_write_that_replaces_the_first_copy_of_a_retry_is_the_last_one() {
        let mut events = crate::checks::testing::sound().regions["eu"].regional.clone();
        // The first two are of eu, and the third is of us.
        events.truncate(3);
        let last = |events: &[Seen]| {
            last_write(&Vec::from_iter(events), &|_, _| false).unwrap().dot.clone()
        };
        assert_eq!(last(&events), events[2].dot);
        events[2].id = events[0].id;
        assert_eq!(last(&events), events[1].dot);
    }

    #[test]
    fn only_definers_declare_definitions() {
        let writer = Class::Definer.writer(2, 0);
        for op in 1..=CATEGORIES.len() as u32 * VERSIONS {
            let declared = Declared::of(writer, op).unwrap();
            let payload = declared.definition().to_string();
            let definition =
                Definition::read(&declared.stream(), KIND, payload.as_bytes()).unwrap();
            assert_eq!(
                (&*definition.category, definition.version),
                (declared.category, declared.version)
            );
            assert_eq!((declared.home, declared.version), (2, 1 + (op - 1) / 5));
        }
        assert_eq!(Declared::of(writer, 0), None);
        assert_eq!(Declared::of(Class::Collector.writer(2, 0), 1), None);
    }
}
