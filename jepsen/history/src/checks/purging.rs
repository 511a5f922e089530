//! Law of purging: every node reads like a region that never purges. Any old cursor, position, revision or time gives
//! exactly the survivors, and no survivor changes its numbers or its conflicts.
//!
//! Source: docs/manage-data/purging.md; ADR 0042.
//!
//! The region that never purges is the *reference*.
//!
//! It cannot see: a record of a group or of retention that is purged too early, unless a client suffers from that.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_client::{Dot, Event, From, Order, Place};
use anabranch_core::prepared::PREPARED;
use anabranch_core::residency::WITHHELD;

use super::Verdict;
use super::residency::{NUMBER, PREPARES};
use crate::evidence::{Listed, Part};
use crate::oracle::has_records;

/// Results of all reads of a run.
#[derive(Debug, Default)]
pub struct Readings {
    /// Readers that ran from the beginning to the end.
    pub journeys: Vec<Journey>,
    /// Contents of each node at the end.
    pub nodes: Vec<Shown>,
    /// Errors that no fault explains.
    pub errors: Vec<String>,
}

/// Events that one reader received, going on from cursor to cursor.
#[derive(Debug)]
pub struct Journey {
    /// Name of the reader.
    pub name: String,
    /// Region in whose regional order all events were numbered, if there is one.
    pub region: Option<String>,
    /// Order that was read.
    pub order: Order,
    /// Part that was read.
    pub part: Part,
    /// Events, in the order of delivery.
    pub events: Vec<Event>,
}

/// Contents of one node.
#[derive(Debug, Clone, Default)]
pub struct Shown {
    /// Name of the node.
    pub node: String,
    /// Region of the node.
    pub region: String,
    /// All events in regional order.
    pub regional: Vec<Event>,
    /// All events in global order, with their conflicts.
    pub global: Vec<Event>,
    /// Reads from other places, and their answers.
    pub probes: Vec<(Probe, Vec<Event>)>,
}

/// Read that may begin within purged history.
#[derive(Debug, Clone)]
pub struct Probe {
    /// Part that is read.
    pub part: Part,
    /// Order that is read.
    pub order: Order,
    /// Place where the read begins.
    pub from: From,
    /// True if the read goes towards the start.
    pub is_backwards: bool,
    /// Largest number of events.
    pub limit: usize,
}

impl Shown {
    fn all(&self, order: Order) -> &[Event] {
        if order == Order::Global { &self.global } else { &self.regional }
    }
}

/// Compares all nodes with the region `reference`. If no region purges, any region serves as that.
pub fn check(readings: &Readings, listed: &[Listed], reference: Option<&str>) -> Verdict {
    let mut verdict = Verdict::new("purging", "every node reads like a region that never purges");
    readings.errors.iter().for_each(|error| verdict.check(false, || error.clone()));
    let Some(first) = readings.nodes.first() else { return verdict };
    let reference = reference.unwrap_or(&first.region);
    let first_of = |region: &str| readings.nodes.iter().find(|shown| shown.region == region);
    let Some(whole) = first_of(reference) else {
        verdict.check(false, || format!("no node of {reference} was read"));
        return verdict;
    };
    for shown in &readings.nodes {
        check_node(&mut verdict, shown, whole);
        let fellow = first_of(&shown.region).unwrap_or(shown);
        let name = format!("{}, compared with {},", shown.node, fellow.node);
        same(&mut verdict, &name, numbered(&shown.regional), numbered(&fellow.regional));
        for (probe, answer) in &shown.probes {
            check_probe(&mut verdict, shown, probe, answer);
        }
    }
    for journey in &readings.journeys {
        check_journey(&mut verdict, journey, whole, journey.region.as_deref().and_then(first_of));
    }
    check_lists(&mut verdict, listed, whole);
    verdict
}

/// Returns false for the store's own records, which a node may purge at any moment once they are spent.
fn is_lasting(event: &&Event) -> bool {
    !has_records(&event.stream)
}

/// Returns an event as all regions show it. The law of residency says which of them have its payload.
fn portable(event: &Event) -> Event {
    let mut event = event.clone();
    let is_of_residency_transaction = event.stream.starts_with(PREPARES);
    if event.metadata.contains_key(NUMBER) || is_of_residency_transaction {
        if let Some(placeholder) = event.withheld() {
            event.kind = placeholder.kind;
        }
        event.metadata.remove(WITHHELD);
        event.payload.clear();
    }
    Event { place: Place::Regional(0), revision: 0, ..event }
}

fn numbered<'a>(events: impl IntoIterator<Item = &'a Event>) -> Vec<(&'a Dot, Place, u64)> {
    events.into_iter().filter(is_lasting).map(|one| (&one.dot, one.place, one.revision)).collect()
}

fn same<T: PartialEq + std::fmt::Debug>(verdict: &mut Verdict, who: &str, is: Vec<T>, due: Vec<T>) {
    verdict.check(is == due, || {
        let at = is.iter().zip(&due).take_while(|(one, other)| one == other).count();
        format!("{who} has {:?} instead of {:?}, as item {at}", is.get(at), due.get(at))
    });
}

fn check_node(verdict: &mut Verdict, shown: &Shown, whole: &Shown) {
    let node = &shown.node;
    let [is, due] = [shown, whole].map(|of| {
        let events = of.global.iter().filter(is_lasting);
        events.map(|one| (&one.dot, &one.stream, one.place, one.stamp, &one.concurrency)).collect()
    });
    same(verdict, &format!("the global order of {node}"), is, due);
    let mut rest: BTreeMap<_, _> = shown.regional.iter().map(|one| (&one.dot, one)).collect();
    verdict.check(rest.len() == shown.regional.len(), || format!("{node} shows an event twice"));
    let newest: BTreeMap<_, _> = whole.regional.iter().map(|one| (&one.stream, &one.dot)).collect();
    for due in &whole.regional {
        let found = rest.remove(&due.dot);
        let is_in_doubt = due.kind == PREPARED && *newest[&due.stream] == due.dot;
        if is_lasting(&due) || is_in_doubt {
            verdict.check(found.map(portable) == Some(portable(due)), || {
                let how = if found.is_some() { "has altered" } else { "lacks" };
                let both = found.map(|found| format!(": {found:?} instead of {due:?}"));
                format!("{node} {how} {} of {}{}", due.dot, due.stream, both.unwrap_or_default())
            });
        } else {
            verdict.reach("a spent record that was purged", found.is_none().into());
        }
    }
    let extra = rest.into_values().find(is_lasting).map(|one| (&one.dot, &one.stream));
    verdict.check(extra.is_none(), || format!("{node} shows {extra:?}, unlike {}", whole.node));
}

fn check_probe(verdict: &mut Verdict, shown: &Shown, probe: &Probe, answer: &[Event]) {
    let is_ahead = |at: u64, from: u64| if probe.is_backwards { at <= from } else { at >= from };
    let is_due = |event: &&Event| {
        let (Place::Regional(place) | Place::Global(place)) = event.place;
        match &probe.from {
            From::Start | From::End => true,
            From::Revision(from) => is_ahead(event.revision, *from),
            From::Position(from) => is_ahead(place, *from),
            From::Cursor(cursor) => !cursor.context.covers_dot(&event.dot),
            From::Time(from) => event.unix_ms() >= *from,
        }
    };
    let part = shown
        .all(probe.order)
        .iter()
        .filter(|event| probe.part.holds(&event.stream, &event.dot, probe.order));
    let mut due = numbered(part.filter(is_due));
    if probe.is_backwards {
        due.reverse();
    }
    // Older events may follow the first event of a time.
    let is_timed = matches!(probe.from, From::Time(_));
    let is = numbered(answer.iter().filter(|event| !is_timed || is_due(event)));
    // The regional order promises nothing between shards.
    let lane = |dot: &Dot| (probe.order == Order::Regional).then_some(dot.origin.shard);
    for of in BTreeSet::from_iter(is.iter().chain(&due).map(|(dot, ..)| lane(dot))) {
        let [is, mut due] =
            [&is, &due].map(|all| Vec::from_iter(all.iter().filter(|(dot, ..)| lane(dot) == of)));
        if answer.len() == probe.limit {
            due.truncate(is.len());
        }
        same(verdict, &format!("the answer of {} to {probe:?}", shown.node), is, due);
    }
}

fn check_journey(verdict: &mut Verdict, journey: &Journey, whole: &Shown, home: Option<&Shown>) {
    let Journey { name, order, part, events, .. } = journey;
    let mut heads = BTreeMap::new();
    for Event { dot, .. } in events {
        let before = heads.insert(&dot.origin, dot.seq);
        verdict.check(before < Some(dot.seq), || format!("{name} received {dot} after {before:?}"));
    }
    let all = home.unwrap_or(whole).all(*order);
    let due = numbered(all.iter().filter(|event| part.holds(&event.stream, &event.dot, *order)));
    let survivors: BTreeSet<_> = due.iter().map(|(dot, ..)| *dot).collect();
    let is = numbered(events.iter().filter(|event| survivors.contains(&event.dot)));
    if home.is_some() {
        same(verdict, name, is, due);
    } else if *order == Order::Global {
        let [is, due] = [is, due].map(|all| all.iter().map(|one| (one.0, one.1)).collect());
        same(verdict, name, is, due);
    } else {
        let received: BTreeSet<_> = is.iter().map(|(dot, ..)| *dot).collect();
        same(verdict, name, Vec::from_iter(received), Vec::from_iter(survivors));
    }
}

/// Compares the listed conflicts that begin with a survivor.
fn check_lists(verdict: &mut Verdict, listed: &[Listed], whole: &Shown) {
    let survivors: BTreeSet<_> = numbered(&whole.global).iter().map(|(dot, ..)| *dot).collect();
    let lists = || listed.iter().filter(|list| list.order == Order::Global);
    let Some(complete) = lists().find(|list| list.node == whole.node) else { return };
    for list in lists() {
        let [is, due] = [list, complete].map(|list| {
            list.conflicts.iter().filter(|one| survivors.contains(&one.events.first)).collect()
        });
        same(verdict, &format!("the list of conflicts of {}", list.node), is, due);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::testing::sound;
    use crate::evidence::Seen;

    /// Returns true if the law holds after a change to the node that purges, or to a reader there.
    fn holds(change: impl FnOnce(&mut Shown, &mut Vec<Event>)) -> bool {
        let event = |seen: &Seen| Event {
            dot: seen.dot.clone(),
            own_id: None,
            stream: if seen.place == 0 { "$group-a" } else { "a" }.to_owned(),
            kind: String::new(),
            metadata: BTreeMap::new(),
            payload: Default::default(),
            stamp: seen.stamp,
            revision: seen.place,
            place: Place::Global(seen.place),
            concurrency: None,
            source: None,
        };
        let mut events: Vec<_> = sound().regions["eu"].global.iter().map(event).collect();
        let order = Order::Global;
        let from = From::Position(2);
        let probe = Probe { part: Part::All, order, from, is_backwards: false, limit: 2 };
        let [whole, mut thin] = ["eu", "us"].map(|region| Shown {
            node: region.to_owned(),
            region: region.to_owned(),
            regional: events.clone(),
            global: events.clone(),
            probes: vec![(probe.clone(), events[2..4].to_vec())],
        });
        change(&mut thin, &mut events);
        let region = Some("us".to_owned());
        let journeys =
            vec![Journey { name: String::new(), region, order, part: Part::All, events }];
        check(&Readings { journeys, nodes: vec![whole, thin], errors: vec![] }, &[], Some("eu"))
            .holds()
    }

    #[test]
    fn only_spent_records_may_be_missing() {
        assert!(holds(|node, _| drop(node.regional.remove(0))));
        assert!(!holds(|node, _| drop(node.regional.remove(1))));
        assert!(!holds(|node, _| node.regional[1].payload = "other".into()));
        assert!(!holds(|node, _| node.global[1].place = Place::Global(0)));
        assert!(!holds(|node, _| node.global[1].revision = 0));
        assert!(!holds(|node, _| drop(node.probes[0].1.pop())));
        assert!(!holds(|_, received| drop(received.pop())));
        assert!(!holds(|_, received| received.push(received[0].clone())));
    }
}
