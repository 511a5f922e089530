//! The elements of a list, their values, and the orders that they may have.
//!
//! Each insertion and each move makes a *place*, and names the place before it, after it, or both. An element is at the place of its
//! last move, or else at that of its insertion. Ids are opaque, except that they end in the *mark* of the
//! operation that made the place: `@request.number`.
//!
//! If a deletion has removed only some events of a retried insertion, an id does not tell which one it means.
//! The model then does not judge the edits of that element.
//!
//! Source: Attiya et al. (2016) for the order; Weidner and Kleppmann (2023), "The Art of the Fugue", for runs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

use super::Operation;
use super::fields::same;

type All<'o, 'a> = [&'o Operation<'a>];

/// Compares a list with the changes and the clears that were made to it.
pub(super) fn check<'a>(
    changes: &All<'_, 'a>,
    clears: &All<'_, 'a>,
    shown: &Json,
) -> Result<(), String> {
    let places = Places::of(changes);
    let mut elements = elements(changes, clears);
    let edited = changes.iter().filter_map(|one| mark_in(&one.json["element"]));
    let mut in_doubt: BTreeSet<&str> = edited.filter(|mark| places.is_partial(mark)).collect();
    elements.retain(|mark, _| !in_doubt.contains(&**mark));
    let mut order = Vec::new();
    for element in shown.as_array().ok_or_else(|| format!("{shown} is not a list"))? {
        let mark = mark_in(&element["id"]).unwrap_or_default();
        if in_doubt.remove(mark) {
            continue;
        }
        let right = elements.remove(mark);
        let (place, value) = right.ok_or_else(|| format!("{element} is gone, or there twice"))?;
        same(&element["value"], &value).map_err(|why| format!("{}: {why}", element["id"]))?;
        order.push(place);
    }
    if let Some((mark, (_, value))) = elements.first_key_value() {
        return Err(format!("{value}, with the mark {mark}, is missing in {shown}"));
    }
    let checked = places.check_order(&order).and_then(|()| places.check_runs(&order));
    checked.map_err(|why| format!("{why} in {shown}"))
}

/// Returns the elements by their marks, each with the operation that gave it its place, and its value.
fn elements<'o, 'a>(
    changes: &All<'o, 'a>,
    clears: &All<'o, 'a>,
) -> BTreeMap<String, (&'o Operation<'a>, Json)> {
    let mut elements = BTreeMap::new();
    let counting = || changes.iter().copied().filter(|one| one.is_first_among(changes));
    for one in counting().filter(|one| one.verb == "insert") {
        if !clears.iter().any(|clear| clear.held_request(one)) {
            elements.insert(mark_of(one), (one, one.json["value"].clone()));
        }
    }
    for one in counting() {
        let Some(mark) = mark_in(&one.json["element"]) else { continue };
        let Some((place, value)) = elements.get_mut(mark) else { continue };
        match (one.verb, one.json["member"].as_str()) {
            ("move", _) => *place = one,
            ("update", Some(member)) => value[member] = one.json["value"].clone(),
            ("update", None) => *value = one.json["value"].clone(),
            _ => drop(elements.remove(mark)),
        }
    }
    elements
}

fn mark_of(operation: &Operation<'_>) -> String {
    format!("{:x}.{}", operation.event.request, operation.nth)
}

fn mark_in(id: &Json) -> Option<&str> {
    Some(id.as_str()?.rsplit_once('@')?.1)
}

/// Name of a place: its mark and the ids that its operation names. The events of one request make two places if they
/// were prepared against different lists.
type Name<'a> = (String, [Option<&'a str>; 3]);

fn name_of<'a>(operation: &Operation<'a>) -> Name<'a> {
    (mark_of(operation), ["after", "before", "element"].map(|id| operation.json[id].as_str()))
}

/// Operations that made places, by their marks. Most of these places no longer have an element.
struct Places<'o, 'a>(BTreeMap<String, Vec<&'o Operation<'a>>>);

impl<'o, 'a> Places<'o, 'a> {
    fn of(changes: &All<'o, 'a>) -> Self {
        let mut places: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for one in changes.iter().filter(|one| ["insert", "move"].contains(&one.verb)) {
            places.entry(mark_of(one)).or_default().push(*one);
        }
        Self(places)
    }

    /// Returns true if some, but not all, of the events with this mark have an effect.
    fn is_partial(&self, mark: &str) -> bool {
        self.0.get(mark).is_some_and(|made| made.len() < made[0].written)
    }

    /// Returns the operation that made the neighbour on one side, if its mark leaves no doubt.
    fn neighbour(&self, of: &Operation<'a>, side: &str) -> Option<&'o Operation<'a>> {
        let same_mark =
            self.0.get(mark_in(&of.json[side]).filter(|mark| !self.is_partial(mark))?)?;
        let mut held = same_mark.iter().copied().filter(|one| of.held(one));
        let first = held.next()?;
        held.all(|other| name_of(other) == name_of(first)).then_some(first)
    }

    /// Checks that one order of all places agrees with the list, and with the neighbours of each place.
    fn check_order(&self, shown: &All<'o, 'a>) -> Result<(), String> {
        let mut pairs: Vec<_> = shown.windows(2).map(|two| (two[0], two[1])).collect();
        for one in self.0.values().flatten().copied() {
            pairs.extend(self.neighbour(one, "after").map(|after| (after, one)));
            pairs.extend(self.neighbour(one, "before").map(|before| (one, before)));
        }
        // For each place: the number of places that must precede it, and those that must follow it.
        let mut graph: BTreeMap<Name<'_>, (usize, Vec<Name<'_>>)> = BTreeMap::new();
        for (first, second) in pairs {
            graph.entry(name_of(first)).or_default().1.push(name_of(second));
            graph.entry(name_of(second)).or_default().0 += 1;
        }
        let free = graph.iter().filter(|(_, (preceding, _))| *preceding == 0);
        let mut free: Vec<_> = free.map(|(name, _)| name.clone()).collect();
        while let Some(name) = free.pop() {
            for next in graph.remove(&name).unwrap_or_default().1 {
                let preceding = &mut graph.get_mut(&next).expect("it still has a predecessor").0;
                *preceding -= 1;
                if *preceding == 0 {
                    free.push(next);
                }
            }
        }
        let marks: Vec<_> = graph.keys().map(|(mark, _)| mark).collect();
        if marks.is_empty() { Ok(()) } else { Err(format!("one of {marks:?} is out of order")) }
    }

    /// Checks that concurrent runs do not interleave.
    ///
    /// A place continues a run forwards from its left neighbour. It continues a run backwards from its right
    /// neighbour, unless it names another left neighbour than that one does. Only a writer that knew that neighbour can put an
    /// element between the two.
    fn check_runs(&self, shown: &All<'o, 'a>) -> Result<(), String> {
        let index: BTreeMap<Name<'_>, usize> =
            shown.iter().map(|one| name_of(one)).zip(0..).collect();
        for (at, one) in shown.iter().enumerate() {
            let forwards = self.neighbour(one, "after");
            let backwards = self.neighbour(one, "before");
            let backwards = backwards.filter(|next| {
                one.json["after"].is_null() || one.json["after"] == next.json["after"]
            });
            for previous in forwards.into_iter().chain(backwards) {
                let Some(&from) = index.get(&name_of(previous)) else { continue };
                let between = &shown[at.min(from) + 1..at.max(from)];
                if let Some(stranger) = between.iter().find(|other| !other.held_request(previous)) {
                    let [stranger, previous, one] = [*stranger, previous, *one].map(mark_of);
                    return Err(format!("{stranger} splits the run from {previous} to {one}"));
                }
            }
        }
        Ok(())
    }
}
