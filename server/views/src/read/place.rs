//! The place where a walk begins, and the events that are covered there.
//!
//! In the log, the events of each origin are in the order of their seqs. So the cut at a position is found by
//! a binary search among the bundles of each origin. The events in between are not read.

use std::ops::RangeInclusive;

use anabranch_core::order::Finality;
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Context, Origin, Seq, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::{BundleSlice, Store, StoreError, entry_rank};

use super::span::Span;
use super::view::View;

/// The log at one moment.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// Position of the next event.
    pub position: u64,
    /// Events before `position`.
    pub frontier: Context,
}

impl Snapshot {
    pub fn of(view: &impl View) -> Self {
        view.region(|region| Self {
            position: region.position(),
            frontier: region.frontier().clone(),
        })
    }
}

/// Runs a search that compares entries. A purge numbers them anew, so the search is repeated if one comes between.
pub(super) fn in_one_generation<T>(store: &Store, search: impl Fn() -> T) -> T {
    loop {
        let generation = store.generation();
        let found = search();
        if store.generation() == generation {
            return found;
        }
    }
}

/// A bundle as the index knows it.
pub(super) struct BundleAt {
    entry: u64,
    pub(super) first: Seq,
    pub(super) last: Seq,
    pub(super) stamp: Stamp,
    pub(super) bytes: usize,
}

impl BundleAt {
    pub(super) fn of(slice: &BundleSlice) -> Self {
        let bundle = slice.bundle();
        Self {
            entry: slice.source.entry,
            first: bundle.first(),
            last: bundle.last(),
            stamp: bundle.stamp(),
            bytes: bundle.encoded().len(),
        }
    }
}

/// Returns the bundle of `origin` that holds `seq`.
pub(super) fn bundle_at(
    store: &Store,
    origin: &Origin,
    seq: Seq,
) -> Result<Option<BundleAt>, StoreError> {
    match store.index().bundles_of(origin, seq, 1) {
        Ok(places) => Ok(places.first().map(|place| BundleAt {
            entry: place.entry,
            first: place.first,
            last: place.last,
            stamp: place.stamp,
            bytes: place.bytes as usize,
        })),
        Err(error) if error.is_of_archive() => Err(error),
        // Reading the log repairs a damaged index file, or returns the reason why it cannot.
        Err(_) => Ok(store.read_origin(origin, seq, 1)?.first().map(BundleAt::of)),
    }
}

/// Does the same for an event that is known to be applied.
pub(super) fn held_bundle(
    store: &Store,
    origin: &Origin,
    seq: Seq,
) -> Result<BundleAt, StoreError> {
    bundle_at(store, origin, seq)?.ok_or_else(|| unindexed(origin, seq))
}

pub(super) fn unindexed(origin: &Origin, seq: Seq) -> StoreError {
    StoreError::Unindexed { stream: format!("$all of {origin}"), revision: seq.0 }
}

/// Returns the last seq of `origin`, up to `held`, whose bundle passes the test `before`. The test must hold
/// for a first part of the bundles, and for no other.
fn last_before(
    store: &Store,
    origin: &Origin,
    held: Seq,
    before: impl Fn(&BundleAt) -> bool,
) -> Result<Seq, StoreError> {
    last_between(store, origin, Seq(0), held, before)
}

/// Does the same, if the test is known to hold up to `known`.
pub(super) fn last_between(
    store: &Store,
    origin: &Origin,
    known: Seq,
    held: Seq,
    before: impl Fn(&BundleAt) -> bool,
) -> Result<Seq, StoreError> {
    let mut low = known.0;
    let mut high = held.0;
    let archived = store.last_archived(origin);
    while low < high {
        let middle = sparing(archived, Seq(low + (high - low).div_ceil(2)), Seq(high)).0;
        match bundle_at(store, origin, Seq(middle))? {
            Some(bundle) if before(&bundle) => low = bundle.last.0,
            Some(bundle) => high = bundle.first.0 - 1,
            None => high = middle - 1,
        }
    }
    Ok(Seq(low.min(held.0)))
}

/// Moves a probe of a search up to the last `archived` event, unless the result is known to be below that. So only such a
/// search asks the archive.
fn sparing(archived: Seq, probe: Seq, high: Seq) -> Seq {
    if archived <= high { probe.max(archived) } else { probe }
}

/// Does the same as [`last_before`] for a result among `seqs`. Takes few look-ups if it is near the end at which `direction` begins.
pub(super) fn last_near(
    store: &Store,
    origin: &Origin,
    seqs: RangeInclusive<Seq>,
    direction: Direction,
    before: &dyn Fn(&BundleAt) -> bool,
) -> Result<Seq, StoreError> {
    let (mut low, mut high) = seqs.into_inner();
    let is_forward = direction == Direction::Forward;
    let archived = store.last_archived(origin);
    if is_forward
        && low < archived
        && archived <= high
        && before(&held_bundle(store, origin, archived)?)
    {
        low = archived;
    }
    let mut stride = 1;
    while low.plus(stride) < high {
        let probe = if is_forward {
            low.plus(stride)
        } else {
            sparing(archived, Seq(high.0 + 1 - stride), high)
        };
        let bundle = held_bundle(store, origin, probe)?;
        let is_before = before(&bundle);
        if is_before {
            low = bundle.last.min(high);
        } else {
            high = Seq(bundle.first.0 - 1).max(low);
        }
        if is_before != is_forward {
            break;
        }
        stride *= 8;
    }
    last_between(store, origin, low, high, before)
}

/// Returns the cut with exactly the events before `position`, but no more than `snapshot` holds.
pub fn cut_at(store: &Store, snapshot: &Snapshot, position: u64) -> Result<Context, StoreError> {
    if position == 0 {
        return Ok(Context::new());
    }
    if position >= snapshot.position {
        return Ok(snapshot.frontier.clone());
    }
    in_one_generation(store, || search_cut(store, snapshot, position))
}

fn search_cut(store: &Store, snapshot: &Snapshot, position: u64) -> Result<Context, StoreError> {
    let slices = store.read_positions(position, Direction::Forward, 1, 1)?;
    let Some(slice) = slices.first() else { return Ok(snapshot.frontier.clone()) };
    let is_before = |bundle: &BundleAt| entry_rank(bundle.entry) < entry_rank(slice.source.entry);
    let command = &slice.source.command;
    let mut cut = Context::new();
    for (origin, held) in snapshot.frontier.iter() {
        cut.advance(origin, last_before(store, origin, held, is_before)?);
    }
    let mut at = command.position().unwrap_or(position);
    for placed in command.bundles() {
        let bundle = &placed.bundle;
        let before = position.saturating_sub(at).min(bundle.header().events.into());
        if before == 0 {
            break;
        }
        cut.advance(bundle.origin(), bundle.first().plus(before - 1));
        at += u64::from(bundle.header().events);
    }
    Ok(cut)
}

/// Returns the events whose bundles pass the test `before`. It gets their stamp and origin, and must hold up to some
/// stamp only.
pub fn cut_before(
    store: &Store,
    snapshot: &Snapshot,
    before: impl Fn(Stamp, &Origin) -> bool,
) -> Result<Context, StoreError> {
    let last = |(origin, held): (&Origin, Seq)| {
        Ok((
            origin.clone(),
            last_before(store, origin, held, |bundle| before(bundle.stamp, origin))?,
        ))
    };
    snapshot.frontier.iter().map(last).collect()
}

/// Returns the position of the first event that is not in `covered`, or the end if there is none.
pub fn first_uncovered(
    store: &Store,
    snapshot: &Snapshot,
    covered: &Context,
) -> Result<u64, StoreError> {
    // The first bundle may be in the archive.
    if covered.is_empty() {
        return Ok(0);
    }
    if planted::is(Bug::CursorByPosition) {
        return Ok(covered.events().min(snapshot.position));
    }
    let mut first = snapshot.position;
    for (origin, held) in snapshot.frontier.iter() {
        let next = covered.seq(origin).next();
        if held < next {
            continue;
        }
        let slices = store.read_origin(origin, next, 1)?;
        if let Some(slice) = slices.first() {
            first = first.min(slice.source.position + next.0 - slice.bundle().first().0);
        }
    }
    if planted::is(Bug::ResumesOneLate) {
        first = (first + 1).min(snapshot.position);
    }
    Ok(first)
}

/// Returns the position of the first event stamped at or after `unix_ms`, or the end if there is none.
pub(super) fn first_at_time(
    store: &Store,
    snapshot: &Snapshot,
    unix_ms: u64,
) -> Result<u64, StoreError> {
    let time = Stamp::from_unix_ms(unix_ms);
    let mut at = store.position_at_time(unix_ms)?;
    // This passes the bundles of one entry at most.
    while at < snapshot.position {
        let slices = store.read_positions(at, Direction::Forward, 1, 1)?;
        let Some(slice) = slices.first() else { break };
        if slice.bundle().stamp() >= time {
            return Ok(at);
        }
        at = slice.source.end_position();
    }
    Ok(at.min(snapshot.position))
}

/// Returns the greatest cut of the global order in which every event is covered.
///
/// A client's cursor may cover an event and not an earlier one, where a filter passed events over. Up to
/// `watermark`, this node holds every event of every region. So a cut of the global order consists of the
/// events that are covered, stamped at or below `watermark`, and before the first event that is not covered.
pub(super) fn order_prefix(
    span: &Span<impl View>,
    finality: &Finality,
    covered: &Context,
) -> Result<Context, StoreError> {
    let frontier = finality.frontier();
    let key = |bundle: &BundleAt, origin: &Origin| {
        let place = finality.place_of(origin, bundle.last, bundle.stamp);
        (place, bundle.stamp, origin.clone())
    };
    let mut first: Option<(Stamp, Stamp, Origin)> = None;
    for (origin, held) in frontier.iter() {
        let next = covered.seq(origin).next();
        if next <= held
            && let Some(bundle) = bundle_at(span.store(origin), origin, next)?
        {
            let key = key(&bundle, origin);
            first = Some(first.map_or(key.clone(), |known| known.min(key)));
        }
    }
    let mut prefix = Context::new();
    for (origin, held) in covered.meet(frontier).iter() {
        let before = |bundle: &BundleAt| {
            let key = key(bundle, origin);
            // `<=` and not `<`: the first bundle with an event that is not covered may be covered in part.
            key.0 <= finality.watermark && first.as_ref().is_none_or(|first| key <= *first)
        };
        prefix.advance(origin, last_before(span.store(origin), origin, held, before)?);
    }
    Ok(prefix)
}

/// Returns the first revision of `stream` at or after `position`. The stream has `revisions` events.
///
/// Purged revisions count with the next event.
pub fn first_revision_from(
    store: &Store,
    stream: &str,
    revisions: u64,
    position: u64,
) -> Result<u64, StoreError> {
    let mut low = 0;
    let mut high = revisions;
    while low < high {
        let middle = low + (high - low) / 2;
        let found = store.read_applied(stream, middle, Direction::Forward, 1, 1)?;
        match found.first() {
            Some(event) if event.position < position => low = middle + 1,
            Some(_) | None => high = middle,
        }
    }
    Ok(low)
}
