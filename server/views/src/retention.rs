//! Finds the events that the rules of retention no longer keep. Everything here may wait for the disk.
//!
//! The leaders of all regions do this, each with the events that it holds. That is safe because age and "newest" go by
//! stamps: an event that is too old in one region is too old in all of them.

mod by_key;
mod cleaner;
mod expiry;
mod groups;
#[cfg(test)]
mod tests;
mod winners;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anabranch_core::class::is_pattern;
use anabranch_core::event::category;
use anabranch_core::planted::{self, Bug};
use anabranch_core::region::{Head, Listing, Region};
use anabranch_core::retention::{Record, RetentionPolicy, Rule, Scope};
use anabranch_core::sequencer::{Expectation, Expected};
use anabranch_core::{Context, Dot, Seq, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;

use super::read::{
    Snapshot, Target, View, cut_at, cut_before, first_kept, first_kept_in, oldest, visit,
};
pub use cleaner::{Cleaner, truncation};
use expiry::Expiry;
pub use expiry::has_bounded_counter;
pub use groups::GroupTidier;
use winners::Winners;

/// Number of streams that one step looks at.
const STEP_SCOPES: usize = 64;
/// Largest number of `max-events` rules whose streams are sought rule by rule. With more, one pass over the streams
/// that have grown is cheaper.
const SOUGHT_MAX: usize = 32;
/// Largest number of events that are sorted on each side of the oldest one that stays. With more events out of order,
/// the stream waits for newer ones.
const SORTED_MAX: u64 = 1 << 18;
/// An event may outlive its age by one part in so many, but by at most an hour. So fewer records are written.
const GRACE_PART: u64 = 100;
const GRACE_MAX_MS: u64 = 3_600_000;

/// Memory of a leader from one sweep to the next. If a record was not appended, it must be replaced by a new one.
#[derive(Default)]
pub struct Sweeper {
    rules: BTreeMap<Scope, RetentionPolicy>,
    /// Categories with streams that a pattern may have a policy for.
    matched: BTreeSet<String>,
    /// Position before which all events were counted.
    counted: u64,
    /// Streams with too many events, of which some have not reached all regions.
    waiting: BTreeSet<String>,
    /// Time at which the oldest event of each scope is due.
    due_ms: BTreeMap<Scope, u64>,
    /// Progress of each category whose streams expire.
    expiries: BTreeMap<String, Expiry>,
    /// Ends of the streams that the last step has let expire.
    ends: Vec<Expectation>,
    /// Limits that this sweep still has to check, sorted by category.
    open: Vec<Limit>,
    now_ms: u64,
    unread: Option<(Scope, StoreError)>,
}

enum Limit {
    Age(Scope, u64),
    Events(String, u64),
    /// Age limit of a category, for one of its streams.
    AgeApart(String, u64),
    /// Longest idle time for the streams of a category.
    Idle(String, u64),
    /// Stream that has expired, unless it has grown beyond this number of events.
    Expired(String, u64),
}

impl Limit {
    fn category(&self) -> &str {
        match self {
            Self::Age(scope, _) => scope.category(),
            Self::Idle(name, _) => name,
            Self::Events(stream, _) | Self::AgeApart(stream, _) | Self::Expired(stream, _) => {
                category(stream)
            }
        }
    }
}

/// Returns the policies that apply. Limits on single events do not if another region has defined aggregates at the same time.
pub fn rules_in_force(region: &Region) -> impl Iterator<Item = (&Scope, RetentionPolicy)> {
    let rules = region.retention().rules();
    rules.filter_map(|(scope, policy)| Some((scope, in_force(region, scope, policy)?)))
}

fn in_force(
    region: &Region,
    scope: &Scope,
    mut policy: RetentionPolicy,
) -> Option<RetentionPolicy> {
    if region.has_aggregates(scope.category()) {
        policy.rule = Rule::default();
    }
    policy.has_limit().then_some(policy)
}

/// Returns the time by which an event may outlive its age.
fn grace_ms(age_ms: u64) -> u64 {
    (age_ms / GRACE_PART).min(GRACE_MAX_MS)
}

impl Sweeper {
    /// Begins a sweep. It looks at streams that have grown, and at events whose time has come.
    pub fn begin(&mut self, view: &impl View, now_ms: u64) {
        let (listing, rules) = self.look_at_rules(view);
        let position = listing.position();
        let mut of_streams = BTreeMap::new();
        let mut of_categories = BTreeMap::new();
        for (scope, RetentionPolicy { rule, max_idle_ms, .. }) in &rules {
            self.open
                .extend(max_idle_ms.map(|ms| Limit::Idle(scope.category().to_owned(), ms.get())));
            if let Some(age) =
                rule.max_age_ms.filter(|_| self.due_ms.get(scope).is_none_or(|due| *due <= now_ms))
            {
                self.open.push(Limit::Age(scope.clone(), age.get()));
            }
            match (scope, rule.max_events) {
                (Scope::Stream(name), Some(most)) => of_streams.insert(name.as_str(), most.get()),
                (Scope::Category(name), Some(most)) => {
                    of_categories.insert(name.as_str(), most.get())
                }
                (_, None) => None,
            };
        }
        let mut over = BTreeMap::new();
        let mut check = |(stream, head): (String, Head)| {
            let most = of_streams
                .get(&*stream)
                .into_iter()
                .chain(of_categories.get(category(&stream)))
                .min();
            over.extend(
                most.filter(|most| head.next_revision > **most).map(|most| (stream, *most)),
            );
        };
        let look_up =
            |stream: &str| Some((stream.to_owned(), view.region(|region| region.stream(stream))?));
        std::mem::take(&mut self.waiting)
            .iter()
            .filter_map(|stream| look_up(stream))
            .for_each(&mut check);
        if self.counted > 0 && of_streams.len() + of_categories.len() > SOUGHT_MAX {
            listing.grown_since("", self.counted).for_each(check);
        } else {
            let named = of_streams.keys().copied().filter_map(look_up);
            named.filter(|(_, head)| head.last_position >= self.counted).for_each(&mut check);
            of_categories
                .keys()
                .flat_map(|name| listing.of_category(name, self.counted))
                .for_each(check);
        }
        self.open.extend(over.into_iter().map(|(stream, most)| Limit::Events(stream, most)));
        self.open.sort_by(|one, other| one.category().cmp(other.category()));
        (self.counted, self.now_ms) = (position, now_ms);
    }

    /// Returns the streams, and the policy of each stream and category. A pattern is replaced by the categories that it decides for.
    fn look_at_rules(&mut self, view: &impl View) -> (Listing, BTreeMap<Scope, RetentionPolicy>) {
        let (listing, patterns) = view.region(|region| {
            if !self.is_current(region) {
                let rules =
                    rules_in_force(region).map(|(scope, rule)| (scope.clone(), rule)).collect();
                *self = Self { rules, ..Self::default() };
            }
            (region.listing(), Vec::from_iter(region.retention_patterns().map(str::to_owned)))
        });
        for stream in patterns.iter().flat_map(|start| listing.begun_since(start, self.counted)) {
            if !stream.starts_with('$') && !self.matched.contains(category(&stream)) {
                self.matched.insert(category(&stream).to_owned());
            }
        }
        let mut rules = self.rules.clone();
        rules.retain(|scope, _| !matches!(scope, Scope::Category(name) if is_pattern(name)));
        view.region(|region| {
            for name in &self.matched {
                let scope = Scope::Category(name.clone());
                let policy = in_force(region, &scope, region.retention_of(name));
                rules.extend(policy.map(|policy| (scope, policy)));
            }
            // Another policy may spare fewer events.
            let policies = rules.keys().flat_map(|scope| region.policy_streams(scope.category()));
            let mut heads = policies.filter_map(|stream| region.stream(&stream));
            if heads.any(|head| head.last_position >= self.counted) {
                self.counted = 0;
            }
        });
        (listing, rules)
    }

    /// Returns true if the rules are still those with which the sweep began.
    pub fn is_current(&self, region: &Region) -> bool {
        rules_in_force(region).eq(self.rules.iter().map(|(scope, rule)| (scope, *rule)))
    }

    /// Returns true once the sweep has no more steps.
    pub fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    /// Checks some limits of one category. Returns the record to append, if any events are beyond them.
    pub fn step(&mut self, view: &impl View) -> Option<Record> {
        let of = self.open.last().map(Limit::category);
        let taken = self
            .open
            .iter()
            .rev()
            .take(STEP_SCOPES)
            .take_while(|limit| Some(limit.category()) == of)
            .count();
        let mut cuts = Vec::new();
        self.ends.clear();
        for limit in self.open.split_off(self.open.len() - taken) {
            let found = match &limit {
                Limit::Age(scope, age_ms) => (scope.clone(), self.too_old(view, scope, *age_ms)),
                Limit::Events(stream, most) => {
                    (Scope::Stream(stream.clone()), self.too_many(view, stream, *most))
                }
                Limit::AgeApart(stream, age_ms) => {
                    (Scope::Stream(stream.clone()), self.too_old_apart(view, stream, *age_ms))
                }
                Limit::Idle(name, idle_ms) => match self.find_idle(view, name, *idle_ms) {
                    Ok(Some(waiting)) => (Scope::Stream(waiting), Ok(Some(Context::new()))),
                    other => (Scope::Category(name.clone()), other.map(|_| None)),
                },
                Limit::Expired(stream, events) => {
                    (Scope::Stream(stream.clone()), Ok(self.expire(view, stream, *events)))
                }
            };
            match found {
                (scope, Ok(cut)) => cuts.extend(cut.map(|cut| (scope, cut))),
                (scope, Err(error)) => {
                    // The next sweep looks at this stream again. The others must not wait for it.
                    let last = view.region(|region| {
                        if let Limit::Events(stream, _) = &limit {
                            region.stream(stream)
                        } else {
                            None
                        }
                    });
                    self.counted =
                        last.map_or(self.counted, |head| self.counted.min(head.last_position));
                    self.unread = Some((scope, error));
                }
            }
        }
        (!cuts.is_empty())
            .then(|| Record::Deleted { not_before: Stamp::from_unix_ms(self.now_ms), cuts })
    }

    /// Returns the expectations for the record of the last step: a stream that grows meanwhile must not expire.
    pub fn expectations(&self) -> &[Expectation] {
        &self.ends
    }

    /// Returns the last scope whose events could not be read, once.
    pub fn take_unread(&mut self) -> Option<(Scope, StoreError)> {
        self.unread.take()
    }

    /// Leaves the expired streams of a category to the next steps. Returns a stream that needs an empty cut: see [`expiry`].
    fn find_idle(
        &mut self,
        view: &impl View,
        category: &str,
        idle_ms: u64,
    ) -> Result<Option<String>, StoreError> {
        let expiry = self.expiries.entry(category.to_owned()).or_default();
        let found = expiry.look(view, category, idle_ms, self.now_ms)?;
        let expired = found.expired.into_iter();
        self.open.extend(expired.map(|(stream, events)| Limit::Expired(stream, events)));
        Ok(found.needs_answer)
    }

    fn expire(&mut self, view: &impl View, stream: &str, events: u64) -> Option<Context> {
        view.region(|region| region.stream(stream)).filter(|head| head.next_revision == events)?;
        let expected = Expected::Revision(events - 1);
        self.ends.push(Expectation { stream: stream.to_owned(), expected });
        Some(self.expiries.get(category(stream))?.cut.clone())
    }

    fn too_old(
        &mut self,
        view: &impl View,
        scope: &Scope,
        age_ms: u64,
    ) -> Result<Option<Context>, StoreError> {
        let target = match scope.clone() {
            Scope::Category(name) => Target::Category(name),
            Scope::Stream(name) => Target::Stream(name),
        };
        let written_ms = oldest(view, target)?.map_or(self.now_ms, Stamp::unix_ms);
        let grace_ms = grace_ms(age_ms);
        let due_ms = written_ms.saturating_add(age_ms).saturating_add(grace_ms);
        if self.now_ms < due_ms {
            // An older event may still come from another region.
            self.due_ms.insert(scope.clone(), due_ms.min(self.now_ms + GRACE_MAX_MS));
            return Ok(None);
        }
        let cut = self.older_than(view, age_ms)?;
        let Some(winners) = Winners::of(view, scope.category())? else { return Ok(Some(cut)) };
        // An event that is spared stays overdue.
        self.due_ms.insert(scope.clone(), self.now_ms + grace_ms);
        let name = match scope {
            Scope::Stream(stream) => return deletable(view, Some(winners), stream, cut),
            Scope::Category(name) => name,
        };
        let cut = winners.known_part(&cut);
        let first = first_kept_in(view, name);
        let listing = view.region(Region::listing);
        let streams = || listing.of_category(name, first).map(|(stream, _)| stream);
        for stream in streams() {
            if !winners.spare(view, &stream, &cut)?.covers(&cut) {
                // One conflict must not hold back the other streams.
                self.open.extend(streams().map(|one| Limit::AgeApart(one, age_ms)));
                return Ok(None);
            }
        }
        let deleted = view.region(|region| region.retention().deleted().of_category(name));
        Ok((!deleted.covers(&cut)).then_some(cut))
    }

    fn too_old_apart(
        &self,
        view: &impl View,
        stream: &str,
        age_ms: u64,
    ) -> Result<Option<Context>, StoreError> {
        let written = oldest(view, Target::Stream(stream.to_owned()))?;
        if written.is_none_or(|stamp| stamp.unix_ms() > self.now_ms - age_ms) {
            return Ok(None);
        }
        let cut = self.older_than(view, age_ms)?;
        deletable(view, Winners::of(view, category(stream))?, stream, cut)
    }

    fn older_than(&self, view: &impl View, age_ms: u64) -> Result<Context, StoreError> {
        cut_before(view.store(), &Snapshot::of(view), |stamp, _| {
            stamp.unix_ms() <= self.now_ms - age_ms
        })
    }

    fn too_many(
        &mut self,
        view: &impl View,
        stream: &str,
        most: u64,
    ) -> Result<Option<Context>, StoreError> {
        // The copies of a retry count once, and not at all if one of them is deleted.
        let mut hidden = 0;
        let cut = loop {
            let Some(cut) = before_newest(view, stream, most.saturating_add(hidden))? else {
                return Ok(None);
            };
            match view.region(|region| region.twins().hidden_beyond(stream, &cut)) {
                more if more > hidden => hidden = more,
                _ => break cut,
            }
        };
        let winners = Winners::of(view, category(stream))?;
        if winners.as_ref().is_some_and(|winners| !winners.known_part(&cut).covers(&cut)) {
            self.waiting.insert(stream.to_owned());
        }
        deletable(view, winners, stream, cut)
    }
}

/// Returns the cut that a limit on the number of events deletes in a stream, unless that cut is deleted already.
pub fn too_many(view: &impl View, stream: &str, most: u64) -> Result<Option<Context>, StoreError> {
    Sweeper::default().too_many(view, stream, most)
}

/// Returns the part of a cut that spares the winners in a stream, unless that part is deleted already.
fn deletable(
    view: &impl View,
    winners: Option<Winners>,
    stream: &str,
    cut: Context,
) -> Result<Option<Context>, StoreError> {
    let Some(winners) = winners else { return Ok(Some(cut)) };
    let cut = winners.spare(view, stream, &cut)?;
    let deleted = view.region(|region| region.retention().deleted().of_stream(stream));
    Ok((!deleted.covers(&cut)).then_some(cut))
}

/// Returns the cut that leaves a stream its newest events, unless that cut is deleted already.
///
/// The log has the events nearly in the order of their stamps. So only those around the oldest one that stays are read
/// and sorted. That window grows until all events before it are older, and all after it are newer.
/// Purged events in the window have no stamp. They count as older, which never deletes too much.
fn before_newest(view: &impl View, stream: &str, most: u64) -> Result<Option<Context>, StoreError> {
    let store = view.store();
    let (snapshot, events, deleted) = view.region(|region| {
        let snapshot =
            Snapshot { position: region.position(), frontier: region.frontier().clone() };
        (
            snapshot,
            region.stream(stream).map_or(0, |head| head.next_revision),
            region.retention().deleted().of_stream(stream),
        )
    });
    let Some(excess) = events.checked_sub(most) else { return Ok(None) };
    if planted::is(Bug::NewestByArrival) {
        return before_revision(view, stream, excess).map(Some);
    }
    for reach in std::iter::successors(Some(1), |reach| (*reach < SORTED_MAX).then_some(reach * 4))
    {
        let revisions = excess.saturating_sub(reach)..events.min(excess + reach);
        let mut window = keys(view, stream, revisions.clone())?;
        let Some(older) = window.len().checked_sub((revisions.end - excess) as usize) else {
            if revisions == (0..events) || first_kept(view, stream, events) >= excess {
                break;
            }
            continue;
        };
        let (Some(&(.., first)), Some(&(.., last))) = (window.first(), window.last()) else {
            break;
        };
        window.sort_unstable();
        let (stamp, dot, _) = &window[older];
        let mut cut =
            cut_before(store, &snapshot, |at, origin| (at, origin) < (*stamp, &dot.origin))?;
        cut.advance(&dot.origin, Seq(dot.seq.0 - 1));
        if (revisions.start == 0 || cut.covers(&cut_at(store, &snapshot, first)?))
            && (revisions.end == events
                || cut_at(store, &snapshot, last)?.covers(&maybe_older(view, &cut, dot, *stamp)?))
        {
            return Ok((!deleted.covers(&cut)).then_some(cut));
        }
    }
    Ok(None)
}

/// Adds to the cut of the events that are older than `dot` the gaps that may begin with such events. A gap has the stamp
/// of its end. That tells its side of an event, unless one of the two came late.
fn maybe_older(
    view: &impl View,
    older: &Context,
    dot: &Dot,
    stamp: Stamp,
) -> Result<Context, StoreError> {
    let finality = view.finality();
    let is_late = |origin: &_, seq, stamp| finality.place_of(origin, seq, stamp) != stamp;
    let mut cut = older.clone();
    for (origin, _) in view.store().purged().beyond(older).iter() {
        for next in view.store().read_origin(origin, older.seq(origin).next(), 1)? {
            let next = next.bundle();
            if next.is_gap()
                && (is_late(&dot.origin, dot.seq, stamp)
                    || is_late(origin, next.last(), next.stamp()))
            {
                cut.advance(origin, next.last());
            }
        }
    }
    Ok(cut)
}

/// Returns stamp, dot and position of some events of a stream.
fn keys(
    view: &impl View,
    stream: &str,
    revisions: Range<u64>,
) -> Result<Vec<(Stamp, Dot, u64)>, StoreError> {
    let mut keys = Vec::new();
    visit(view.store(), stream, revisions, |one| {
        keys.push((one.stamp(), one.dot(), one.position))
    })?;
    Ok(keys)
}

/// Returns a cut that holds the events of a stream before `revision`, and no others of it. It may lack purged ones.
pub fn before_revision(
    view: &impl View,
    stream: &str,
    revision: u64,
) -> Result<Context, StoreError> {
    let Some(last) = revision.checked_sub(1) else { return Ok(Context::new()) };
    let last = view.store().read_applied(stream, last, Direction::Backward, 1, 1)?.pop();
    cut_at(view.store(), &Snapshot::of(view), last.map_or(0, |last| last.position + 1))
}
