//! Several shards are one store. Each acknowledged event is there once, all regions have one global order over all shards,
//! and a cursor or a session means the same everywhere. Aggregates, conflicts, homes and groups hold in every shard.
//! All shards end with the same rules.
//!
//! Source: docs/deploy/shards.md.
//!
//! It cannot see: a region that is lost with events that it has acknowledged. Only the other checkers judge such runs.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::{Dot, Stamp};

use super::Verdict;

/// Category whose streams count their events, and are consumed.
pub const CARTS: &str = "cart";
/// Category of the consumers' outputs. Each has the label of an event of [`CARTS`].
pub const INVOICES: &str = "invoice";

/// An event as a reader got it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    /// Its identity.
    pub dot: Dot,
    /// Its category.
    pub category: String,
    /// Its payload, which names the append. It is empty for the events of other workloads.
    pub label: String,
    /// Its stamp.
    pub stamp: Stamp,
    /// Its global position, in a read of that order.
    pub position: Option<u64>,
}

/// Outcome of an append of one event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It has this dot. Its client had seen an event with the stamp `after`.
    Acknowledged {
        /// The event.
        dot: Dot,
        /// Stamp of the client's previous event.
        after: Stamp,
    },
    /// It was refused.
    Refused,
    /// It may have been written.
    Unknown,
}

/// A read of a part of the global order.
#[derive(Debug)]
pub struct Slice {
    /// Position where it began.
    pub from: u64,
    /// True if it went backwards.
    pub is_backwards: bool,
    /// Number of events that it asked for.
    pub limit: usize,
    /// Category that it asked for, if not all.
    pub category: Option<&'static str>,
    /// The events.
    pub events: Vec<Seen>,
}

/// All that a region shows after the faults.
#[derive(Debug, Default)]
pub struct End {
    /// Number of events that it holds.
    pub held: u64,
    /// The global order.
    pub order: Vec<Seen>,
    /// Place of each of these events in the order.
    pub places: Vec<Stamp>,
    /// Parts of it that were read by themselves.
    pub slices: Vec<Slice>,
    /// Sum of the counters of [`CARTS`].
    pub counted: u64,
    /// Conflicts in global order, read in small pages.
    pub conflicts: Vec<String>,
    /// Those of them that are breaches of conditions.
    pub breaches: BTreeSet<String>,
    /// Number of conflicts in that order, as the region counts them.
    pub conflicts_counted: u64,
    /// Events that the group has not done.
    pub undone: u64,
    /// Rules in force in each shard, by their streams.
    pub rules: Vec<BTreeMap<String, String>>,
}

impl End {
    /// Returns the conflicts that another region must list in the same order. It may lack the breaches of a deleted event
    /// (docs/model/conflicts.md). The law of conditions finds any other breach that it lacks.
    fn conflicts_due_in(&self, other: &Self) -> Vec<&String> {
        let is_due = |id: &&String| !self.breaches.contains(*id) || other.breaches.contains(*id);
        self.conflicts.iter().filter(is_due).collect()
    }
}

/// Experiences of all clients.
#[derive(Debug, Default)]
pub struct Lived {
    /// Appends, by their labels.
    pub writes: BTreeMap<String, Outcome>,
    /// Stream and revision of each acknowledged append that expected the revision before it, in streams with a home.
    pub revisions: Vec<(String, u64)>,
    /// Own events that a client looked for in their category, each with `true` if it was there.
    pub looks: Vec<(Dot, bool)>,
    /// Events of [`CARTS`] that the readers got, by region and reader. They go on from cursors.
    pub readers: BTreeMap<(String, &'static str), Vec<Seen>>,
    /// Regions that remain, each with its end or the reason why there is none.
    pub ends: BTreeMap<String, Result<End, String>>,
}

/// Checks the experiences.
pub fn check(lived: &Lived) -> Verdict {
    let mut verdict = Verdict::new("shards", "several shards are one store");
    for (region, end) in &lived.ends {
        verdict.check(end.is_ok(), || {
            format!("{region} cannot be read after the faults: {:?}", end.as_ref().err())
        });
    }
    let mut ends =
        lived.ends.iter().filter_map(|(region, end)| Some((region, end.as_ref().ok()?))).peekable();
    let Some(&(first, model)) = ends.peek() else { return verdict };
    for (region, end) in ends {
        verdict.check(end.order == model.order, || {
            format!("{first} and {region} have different global orders")
        });
        let (one, other) = (model.conflicts_due_in(end), end.conflicts_due_in(model));
        verdict.check(one == other, || {
            let same = one.iter().zip(&other).take_while(|(one, other)| one == other).count();
            let (one, other) = (one.get(same), other.get(same));
            format!("{first} and {region} differ in conflict number {same}: {one:?} and {other:?}")
        });
        for (shard, rules) in end.rules.iter().enumerate().skip(1) {
            verdict.check(*rules == end.rules[0], || {
                format!(
                    "in {region}, shard 0 has the rules {:?}, and shard {shard} has {rules:?}",
                    end.rules[0]
                )
            });
        }
        check_order(&mut verdict, region, end);
        check_folds(&mut verdict, region, end);
    }
    check_writes(&mut verdict, lived, &model.order);
    for ((region, name), events) in &lived.readers {
        check_reader(
            &mut verdict,
            &format!("the {name} of {region}"),
            events,
            &model.order,
            lived.ends.contains_key(region),
        );
    }
    verdict
}

fn check_order(verdict: &mut Verdict, region: &str, end: &End) {
    let End { order, places, held, .. } = end;
    let keys = order.iter().zip(places).map(|(one, place)| (place, one.stamp, &one.dot));
    verdict.check(keys.is_sorted_by(|one, next| one < next), || {
        format!("the global order of {region} is not sorted")
    });
    let is_dense = order.is_sorted_by(|one, next| one.position < next.position)
        && order.iter().all(|one| one.position.is_some_and(|position| position < *held));
    verdict.check(is_dense, || format!("the global positions of {region} have a gap"));
    verdict.reach(
        "late events among shards",
        order.iter().zip(places).filter(|(one, place)| one.stamp != **place).count() as u64,
    );
    for Slice { from, is_backwards, limit, category, events } in &end.slices {
        let is_wanted = |one: &&Seen| category.is_none_or(|name| one.category == name);
        let is_right = if *is_backwards {
            let before = order.iter().rev().filter(|one| one.position <= Some(*from));
            before.filter(is_wanted).take(*limit).eq(events)
        } else {
            let after = order.iter().filter(|one| one.position >= Some(*from));
            after.filter(is_wanted).take(*limit).eq(events)
        };
        verdict.check(is_right, || {
            format!("a read of {category:?} in {region} from {from} differs from the whole order")
        });
    }
}

fn check_folds(verdict: &mut Verdict, region: &str, end: &End) {
    let labels = |category: &str| {
        Vec::from_iter(
            end.order.iter().filter(|one| one.category == category).map(|one| one.label.clone()),
        )
    };
    let [carts, invoices] = [CARTS, INVOICES].map(labels);
    let End { counted, undone, conflicts, conflicts_counted, .. } = end;
    verdict.check(*counted == carts.len() as u64, || {
        format!("the aggregates of {region} count {counted} of {} events", carts.len())
    });
    verdict.check(BTreeSet::from_iter(&invoices).len() == invoices.len(), || {
        "a group has handled an event twice".to_owned()
    });
    verdict.check(invoices.len() as u64 + undone == carts.len() as u64, || {
        format!(
            "in {region}, {} of {} events are handled, and {undone} wait",
            invoices.len(),
            carts.len()
        )
    });
    let different = BTreeSet::from_iter(conflicts).len();
    verdict.check(different == conflicts.len() && different as u64 == *conflicts_counted, || {
        format!("{region} counts {conflicts_counted} conflicts, and lists {}, of which {different} differ", conflicts.len())
    });
    verdict.reach("events that a group handled among shards", invoices.len() as u64);
    verdict.reach("conflicts among shards", *conflicts_counted);
}

fn check_writes(verdict: &mut Verdict, lived: &Lived, order: &[Seen]) {
    let mut found = BTreeMap::<&str, Vec<&Seen>>::new();
    for one in order.iter().filter(|one| one.category != INVOICES) {
        found.entry(&one.label).or_default().push(one);
    }
    for (label, outcome) in &lived.writes {
        let found = found.get(label.as_str()).map_or(&[][..], Vec::as_slice);
        let holds = match (outcome, found) {
            (Outcome::Acknowledged { dot, after }, [one]) => one.dot == *dot && *after < one.stamp,
            (Outcome::Refused | Outcome::Unknown, []) | (Outcome::Unknown, [_]) => true,
            _ => false,
        };
        verdict.check(holds, || format!("{label} was {outcome:?}, and the order has {found:?}"));
    }
    let mut taken = BTreeSet::new();
    for revision in &lived.revisions {
        verdict.check(taken.insert(revision), || {
            format!("two appends were acknowledged as {revision:?}")
        });
    }
    verdict.reach("appends at a home among shards", lived.revisions.len() as u64);
    for (dot, is_there) in &lived.looks {
        verdict.check(*is_there, || {
            format!("a client did not find its own event {dot} in the category")
        });
    }
}

fn check_reader(
    verdict: &mut Verdict,
    name: &str,
    events: &[Seen],
    order: &[Seen],
    has_to_finish: bool,
) {
    let wanted = Vec::from_iter(order.iter().filter(|one| one.category == CARTS));
    if events.first().is_some_and(|one| one.position.is_some()) {
        let is_same = events.iter().eq(wanted.iter().copied().take(events.len()));
        verdict.check(is_same, || format!("{name} got another global order"));
    }
    let mut last = BTreeMap::new();
    let is_in_order =
        events.iter().all(|one| last.insert(&one.dot.origin, one.dot.seq) < Some(one.dot.seq));
    verdict.check(is_in_order, || format!("{name} got an event twice, or out of order"));
    let got: BTreeSet<_> = events.iter().map(|one| &one.dot).collect();
    let missed = wanted.iter().find(|one| !got.contains(&one.dot)).filter(|_| has_to_finish);
    verdict.check(missed.is_none(), || format!("{name} never got {missed:?}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges two lists. Each letter is an entry, and capitals are breaches.
    fn holds(lists: [&str; 2]) -> bool {
        let end = |list: &str| End {
            conflicts: list.chars().map(String::from).collect(),
            breaches: list.chars().filter(char::is_ascii_uppercase).map(String::from).collect(),
            conflicts_counted: list.len() as u64,
            ..End::default()
        };
        let ends = ["eu", "us"].map(String::from).into_iter().zip(lists.map(|list| Ok(end(list))));
        check(&Lived { ends: ends.collect(), ..Lived::default() }).holds()
    }

    #[test]
    fn lists_may_differ_only_in_breaches_that_one_of_them_lacks() {
        assert!(holds(["aXb", "aXb"]) && holds(["aXb", "abY"]));
        for lists in [["aXb", "aX"], ["aXb", "abX"], ["ab", "ba"]] {
            assert!(!holds(lists), "{lists:?}");
        }
    }
}
