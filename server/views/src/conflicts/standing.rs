//! The events that an event is concurrent with, and its standing among them. Decided when the event is read.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::conflict::{Contest, Policy, Resolved, Run, Standing, first_of};
use anabranch_core::{Context, Dot, Origin, Stamp};
use anabranch_log::derived::states::StateError;

use super::rows::{self, Row};
use super::{ConflictError, Side};
use crate::aggregates::each;
use crate::read::{View, revisions};

/// Number of rows after which a read stops looking for further rivals of the events of one stream on one page.
const ROWS_MAX: usize = if cfg!(test) { 20 } else { 10_000 };
/// Rows in one read.
const ROWS_AT_ONCE: usize = if cfg!(test) { 8 } else { 512 };
/// Largest number of resolutions that are looked at for one event.
const RESOLUTIONS_MAX: usize = 10_000;
const RESOLUTIONS_AT_ONCE: usize = 128;

/// An event that is being read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asked {
    /// Its stream.
    pub stream: String,
    /// Its identity.
    pub dot: Dot,
    /// Its stamp.
    pub stamp: Stamp,
    /// Its position in the order.
    pub position: u64,
    /// Position of the first event in its bundle.
    pub bundle_position: u64,
}

/// The events on this node that an event is concurrent with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Concurrency {
    /// The events, as at most one run for each origin, sorted by origin.
    pub with: Vec<Run>,
    /// Standing of the event.
    pub standing: Standing,
    /// Event that decided it, if a resolution did.
    pub resolved_by: Option<Dot>,
    /// True if there are so many conflicts that some later ones were not looked at.
    pub cut_short: bool,
}

impl Concurrency {
    /// Outcome of an event that could lose, but has no rival.
    pub const UNRIVALLED: Self =
        Self { with: Vec::new(), standing: Standing::Kept, resolved_by: None, cut_short: false };
}

/// Returns the concurrency of each event; none for an event without a conflict.
pub(super) fn of_events(
    side: &Side,
    view: &impl View,
    events: &[Asked],
) -> Result<Vec<Option<Concurrency>>, ConflictError> {
    let mut by_stream: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (at, event) in events.iter().enumerate() {
        by_stream.entry(&event.stream).or_default().push(at);
    }
    let mut found = vec![None; events.len()];
    for (stream, places) in by_stream {
        let of: Vec<_> = places.iter().map(|at| &events[*at]).collect();
        let policy = side.policy(stream);
        let mut found_of = of_stream(side, stream, &of, &policy)?;
        if found_of.iter().any(Option::is_some) {
            let walked = side.board.look(|found| found.walked.clone());
            side.ranked.with(view, (stream, &policy), &walked, |outcomes| {
                let in_conflict = of
                    .iter()
                    .zip(&mut found_of)
                    .filter_map(|(event, found)| Some((event, found.as_mut()?, outcomes?)));
                for (event, found, outcomes) in in_conflict {
                    // A reader may have any copy of the event, and they win and lose together.
                    let twins = view.region(|region| {
                        let twins =
                            region.twins().copies_of(&event.dot.origin, event.dot.seq).iter();
                        Vec::from_iter(twins.map(|twin| Run::of(&twin.dot, twin.stamp)))
                    });
                    let counts = |twin| outcomes.standing(twin, &[]) != Standing::Lost;
                    found.standing = if twins.iter().any(counts) {
                        Standing::Won
                    } else {
                        outcomes.standing(&Run::of(&event.dot, event.stamp), &found.with)
                    };
                }
            })?;
            if policy == Policy::Resolver {
                resolve_twins(view, stream, &walked, &of, &mut found_of)?;
            }
        }
        for (at, found_of) in places.iter().zip(found_of) {
            found[*at] = found_of;
        }
    }
    Ok(found)
}

/// Corrects the outcomes by resolutions if a rival may be the copy of a retry, which no one has to resolve.
fn resolve_twins(
    view: &impl View,
    stream: &str,
    walked: &Context,
    events: &[&Asked],
    found: &mut [Option<Concurrency>],
) -> Result<(), ConflictError> {
    let mut rivals = found.iter().flatten().flat_map(|found| &found.with);
    let (has_twins, end) = view.region(|region| {
        let has_twins = |run: &Run| region.twins().has_any(&run.origin, run.first..run.last.next());
        let is_twin =
            |it: &&Asked| !region.twins().copies_of(&it.dot.origin, it.dot.seq).is_empty();
        (rivals.any(has_twins) || events.iter().any(is_twin), revisions(region, stream))
    });
    if !has_twins {
        return Ok(());
    }
    let mut contest = Contest::default();
    each(view.store(), stream, 0..end, |seen| {
        let event = seen.input();
        if walked.covers_dot(event.dot) {
            contest.take(&event);
        }
        true
    })?;
    let standings = contest.by_resolutions();
    for (event, found) in events.iter().zip(found) {
        let standing = standings.get(&event.dot);
        *found = found.take().zip(standing).map(|(it, &standing)| Concurrency { standing, ..it });
    }
    Ok(())
}

/// Does the same for events of one stream. Under a policy that ranks, their standings only consider their own rivals.
fn of_stream(
    side: &Side,
    stream: &str,
    events: &[&Asked],
    policy: &Policy,
) -> Result<Vec<Option<Concurrency>>, StateError> {
    let mut with: Vec<BTreeMap<Origin, Run>> = vec![BTreeMap::new(); events.len()];
    let first = events.iter().map(|event| event.bundle_position).min().unwrap_or_default();
    let last = events.iter().map(|event| event.position).max().unwrap_or_default();
    let mut next = first;
    let mut looked_at = 0;
    let mut cut_short = false;
    'rows: loop {
        let (rows, _) = side.rows(Some(stream), next, ROWS_AT_ONCE)?;
        for row in &rows {
            // No row from here on can name one of the events.
            if row.position > last && row.oldest > last {
                break 'rows;
            }
            for (event, with) in events.iter().zip(&mut with) {
                note(event, row, with);
            }
        }
        looked_at += rows.len();
        match rows.last() {
            Some(row) if rows.len() == ROWS_AT_ONCE => next = row.position + 1,
            _ => break,
        }
        // An event without a rival would be shown as free of conflicts, so its search goes to the end.
        if looked_at >= ROWS_MAX && with.iter().all(|rivals| !rivals.is_empty()) {
            cut_short = true;
            break;
        }
    }
    let concurrency = |(event, with): (&&Asked, BTreeMap<Origin, Run>)| {
        if with.is_empty() {
            return Ok(None);
        }
        let with: Vec<Run> = with.into_values().collect();
        let resolved = match policy {
            Policy::Resolver => resolution(side, stream, &event.dot, event.stamp, &with)?,
            _ => None,
        };
        let winner = resolved.as_ref().map(|resolved| &resolved.winner);
        let standing = policy.standing(&event.dot, event.stamp, &with, winner);
        let resolved_by = resolved.as_ref().map(|resolved| resolved.by.clone());
        Ok(Some(Concurrency { with, standing, resolved_by, cut_short }))
    };
    events.iter().zip(with).map(concurrency).collect()
}

/// Adds the events that a row says `event` is concurrent with, whether they came in before or after it.
fn note(event: &Asked, row: &Row, with: &mut BTreeMap<Origin, Run>) {
    let Dot { origin, seq } = &event.dot;
    let conflict = &row.conflict;
    let mut add = |run: &Run| match with.get_mut(&run.origin) {
        Some(held) => held.extend(run),
        None => drop(with.insert(run.origin.clone(), run.clone())),
    };
    if conflict.events.holds(origin, *seq) {
        conflict.against.iter().for_each(&mut add);
    } else if conflict.against.iter().any(|run| run.holds(origin, *seq)) {
        add(&conflict.events);
    }
}

/// Returns the resolution that counts for an event and the events it is concurrent with.
pub(super) fn resolution(
    side: &Side,
    stream: &str,
    event: &Dot,
    stamp: Stamp,
    against: &[Run],
) -> Result<Option<Resolved>, StateError> {
    first_resolution(side, stream, stamp, |resolved| resolved.covers(event, against))
}

/// Returns the first resolution of a stream that `applies`, by stamp and dot. `stamp` is that of an event that it must cover.
pub(super) fn first_resolution(
    side: &Side,
    stream: &str,
    stamp: Stamp,
    applies: impl Fn(&Resolved) -> bool,
) -> Result<Option<Resolved>, StateError> {
    // The region that resolved the event had seen it, so the resolution has a later stamp.
    let fresh: Vec<_> = side.board.look(|found| {
        let of = (stream.to_owned(), stamp, 0)..=(stream.to_owned(), Stamp::MAX, u64::MAX);
        found.resolved.range(of).map(|(_, resolved)| Arc::clone(resolved)).collect()
    });
    let mut best = first_of(fresh.iter().map(Arc::as_ref), &applies).cloned();
    let states = &*side.states;
    let keys = &side.keys;
    let mut after = rows::before_resolved(keys, stream, stamp);
    for _ in 0..RESOLUTIONS_MAX / RESOLUTIONS_AT_ONCE {
        let some =
            rows::read_resolved(states, keys, stream, after.as_deref(), RESOLUTIONS_AT_ONCE)?;
        let found = first_of(some.iter().map(|(_, one)| one.as_ref()).chain(&best), &applies);
        best = found.cloned();
        let Some((key, last)) = some.last() else { break };
        // Resolutions are sorted by stamp, and the first one counts.
        let decided = best.as_ref().is_some_and(|best| best.stamp < last.stamp);
        if some.len() < RESOLUTIONS_AT_ONCE || decided {
            break;
        }
        after = Some(key.clone());
    }
    Ok(best)
}
