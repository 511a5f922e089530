//! Finds the streams that expire whole, because their newest event is too old.
//!
//! A stream would lose its beginning if it expired while another region added to it. So its idle time counts only as far as
//! every region has promised that no earlier event of it will come. Idle regions make no promises. Then the leader writes a
//! record that deletes nothing, and they answer it like any event.

use anabranch_core::Context;
use anabranch_core::aggregate::Definition;
use anabranch_core::declared::Declare;
use anabranch_core::region::Region;
use anabranch_log::store::StoreError;

use super::grace_ms;
use crate::read::{Snapshot, View, cut_before, first_uncovered, revisions, revisions_in, visit};

/// Progress in one category.
#[derive(Default)]
pub(super) struct Expiry {
    /// Position before which no stream ends that is still to expire.
    done: u64,
    /// Circumstances of the last look. While they stay, another look finds nothing new.
    looked: Option<Due>,
    /// Cut that holds all events of the streams that the last look has found.
    pub(super) cut: Context,
}

/// Times before which the newest event of an expired stream lies. They rise in steps, at the same moments in all regions.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Due {
    /// Time by this node's clock.
    here_ms: u64,
    /// Time by the promises of all regions.
    everywhere_ms: u64,
    /// True if the other regions have answered all events of this one.
    is_answered: bool,
}

/// Result of a look.
#[derive(Default)]
pub(super) struct Found {
    /// Streams to delete, each with the number of its events.
    pub(super) expired: Vec<(String, u64)>,
    /// Stream that waits for promises, which will not come without a new event.
    pub(super) needs_answer: Option<String>,
}

impl Due {
    fn of(region: &Region, idle_ms: u64, now_ms: u64) -> Self {
        let step_ms = grace_ms(idle_ms).max(1);
        let before = |ms: u64| ms.saturating_sub(idle_ms) / step_ms * step_ms;
        let own = region.origin();
        let others = region.writers().filter(|name| own.is_none_or(|own| own.region != **name));
        let promised_ms =
            others.map(|name| region.watermark_of(name).unix_ms()).fold(now_ms, u64::min);
        let is_answered =
            own.is_some_and(|own| region.known_to_all().seq(own) == region.frontier().seq(own));
        Self { here_ms: before(now_ms), everywhere_ms: before(promised_ms), is_answered }
    }
}

impl Expiry {
    /// Finds the streams of a category that have had no event for `idle_ms`.
    pub(super) fn look(
        &mut self,
        view: &impl View,
        category: &str,
        idle_ms: u64,
        now_ms: u64,
    ) -> Result<Found, StoreError> {
        let (mut due, known_to_all) =
            view.region(|region| (Due::of(region, idle_ms, now_ms), region.known_to_all()));
        due.is_answered &= due.everywhere_ms < due.here_ms;
        let mut found = Found::default();
        // Two regions may have declared the counter and the expiry at the same time.
        if self.looked == Some(due) || has_bounded_counter(view, category)? {
            return Ok(found);
        }
        let snapshot = Snapshot::of(view);
        let older = |ms| cut_before(view.store(), &snapshot, |stamp, _| stamp.unix_ms() < ms);
        self.cut = older(due.everywhere_ms)?.meet(&known_to_all);
        let expired_end = first_uncovered(view.store(), &snapshot, &self.cut)?;
        let idle_end = first_uncovered(view.store(), &snapshot, &older(due.here_ms)?)?;
        let listing = view.region(Region::listing);
        let has_timers = listing.within(anabranch_core::timer::PREFIX).next().is_some();
        let mut done = expired_end;
        for (stream, head) in listing.of_category(category, self.done) {
            if head.last_position >= idle_end || is_gone(view, &stream, head.next_revision)? {
                continue;
            }
            // Only the home knows that no event is on its way. It may move here before it has deleted the stream.
            // A timer may be cancelled without an event of the stream.
            if is_homed_elsewhere(view, &stream)
                || (has_timers && listing.has_waiting_timer(&stream))
            {
                done = done.min(head.last_position);
            } else if head.last_position < expired_end {
                found.expired.push((stream, head.next_revision));
            } else if due.is_answered {
                found.needs_answer = Some(stream);
            }
        }
        (self.done, self.looked) = (done, Some(due));
        Ok(found)
    }
}

/// Returns true if all `events` of a stream are deleted.
fn is_gone(view: &impl View, stream: &str, events: u64) -> Result<bool, StoreError> {
    let deleted = view.region(|region| region.retention().deleted().of_stream(stream));
    if deleted.is_empty() {
        return Ok(false);
    }
    let unknown = revisions_in(view, stream, &deleted, events)..events;
    let mut is_gone = true;
    visit(view.store(), stream, unknown, |one| is_gone &= deleted.covers_dot(&one.dot()))?;
    Ok(is_gone)
}

fn is_homed_elsewhere(view: &impl View, stream: &str) -> bool {
    view.region(|region| {
        let homed = region.homes().of(stream).zip(region.origin());
        homed.is_some_and(|(home, own)| home.region != own.region)
    })
}

/// Returns true if the newest version of a category's aggregates has a bounded counter.
pub fn has_bounded_counter(view: &impl View, category: &str) -> Result<bool, StoreError> {
    let stream = Definition::stream_of(category);
    let end = view.region(|region| revisions(region, &stream));
    let mut newest = (0, false);
    visit(view.store(), &stream, 0..end, |one| {
        if let Ok(definition) = Definition::read(&stream, &one.event.kind, &one.event.payload) {
            newest = newest.max((definition.version, definition.has_bounded_counter()));
        }
    })?;
    Ok(newest.1)
}
