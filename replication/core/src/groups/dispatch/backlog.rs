//! Streams with more waiting events than memory should hold.
//!
//! The scan leaves the rest of such a stream in the log, and goes on for the others. Once the lane is drained, its next
//! events are read by the index of the stream. Their receipts pass no other events, so the leader fills the holes between them.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Dispatch, First, Found, Queued};
use crate::context::Context;
use crate::groups::lane::LaneId;
use crate::groups::{Failed, Group, Receipt};
use crate::id::{Dot, Origin, Seq};
use crate::planted::{self, Bug};

/// Number of events that wait in the memory of one lane.
const LANE_EVENTS: usize = if cfg!(test) { 2 } else { 2_048 };
/// The same once all lanes together have [`WAITING_PLENTY`] events.
const LANE_EVENTS_SCARCE: usize = if cfg!(test) { 1 } else { 8 };
const WAITING_PLENTY: usize = if cfg!(test) { 8 } else { 65_536 };
/// Time between two searches for holes, and for paused events that are settled.
const TIDY_EVERY: Duration = Duration::from_secs(1);

/// Events of a stream that a scan has left in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rest {
    lane: LaneId,
    /// Name of the stream.
    pub stream: Box<str>,
    /// Events after which they begin.
    pub after: Context,
}

impl Dispatch {
    /// Returns the number of events to read for a drained lane.
    pub fn lane_events(&self) -> usize {
        if self.waiting < WAITING_PLENTY { LANE_EVENTS } else { LANE_EVENTS_SCARCE }
    }

    /// Returns up to `most` streams that wait for [`offer_rest`](Self::offer_rest).
    pub fn drained(&self, most: usize) -> Vec<Rest> {
        let rests = self.drained.values().filter_map(|lane| self.lanes.get(lane)?.rest.as_deref());
        rests.take(most).cloned().collect()
    }

    /// Takes the next events of such a stream, in the order of the log. `read` has all events that were looked at.
    pub fn offer_rest(&mut self, group: &Group, rest: Rest, found: Vec<Found>, read: &Context) {
        let id = rest.lane;
        let lane = self.lanes.get_mut(&id).filter(|lane| lane.rest.as_deref() == Some(&rest));
        let Some(lane) = lane else { return };
        // The scan itself finds the events that it has not come to.
        let has_more = !read.covers(&self.read) && !planted::is(Bug::RestOfBacklogForgotten);
        lane.rest = has_more.then(|| Box::new(Rest { after: read.meet(&self.read), ..rest }));
        let first = lane.first;
        for Found { event, .. } in found {
            let Dot { seq, .. } = event.dot;
            if self.decides(&event.dot)
                && self.read.covers_dot(&event.dot)
                && !group.has_passed(&event.dot)
            {
                self.enqueue(event, seq);
            }
        }
        if let First::Drained(nth) = first {
            self.drained.remove(&nth);
            self.wake(group, id);
        }
    }

    /// Returns true if the next event of the scan belongs to the rest of its stream.
    pub(super) fn leave_in_log(&mut self, event: &Queued, stream: Box<str>) -> bool {
        let (id, most) = (LaneId::of(event.lane), self.lane_events());
        let Some(lane) = self.lanes.get_mut(&id) else { return false };
        if let Some(rest) = &lane.rest {
            // Another stream can have the same hash.
            return rest.stream == stream;
        }
        if lane.events.len() >= most {
            let mut after = self.read.clone();
            after.merge(&self.found);
            lane.rest = Some(Box::new(Rest { lane: id, stream, after }));
        }
        lane.rest.is_some()
    }

    /// Returns true if a failed event is still to be read. In the order of another home, it can follow a backlog.
    pub(super) fn is_in_rest(&self, dot: &Dot, failed: &Failed) -> bool {
        let rest = self.lanes.get(&LaneId::of(failed.lane)).and_then(|lane| lane.rest.as_ref());
        rest.is_some_and(|rest| !rest.after.covers_dot(dot))
    }

    /// Ends the pauses of events that are settled, such as deleted ones. Returns receipts that fill holes in the progress.
    pub(super) fn tidy(&mut self, now: Duration, group: &Group) -> Vec<Receipt> {
        if now < self.tidied + TIDY_EVERY {
            return Vec::new();
        }
        self.tidied = now;
        let is_settled = |(_, lane): &&(Duration, LaneId)| {
            let first = self.lanes.get(lane).and_then(|lane| lane.events.front());
            first.is_some_and(|first| group.attempt(&first.event.dot).is_none())
        };
        for paused @ (_, lane) in Vec::from_iter(self.paused.iter().filter(is_settled).copied()) {
            self.paused.remove(&paused);
            self.wake(group, lane);
        }
        let has_holes =
            self.read.iter().any(|(origin, end)| last_hole(group, origin, end).is_some());
        if !has_holes {
            return Vec::new();
        }
        let closed = self.closed(group);
        let holes = closed.iter().filter_map(|(origin, end)| last_hole(group, origin, end));
        let holes = holes.filter(|dot| self.decides(dot) && group.attempt(dot) == Some(1));
        let passed = group.skip(&Context::new());
        holes.map(|dot| group.receipt(dot.clone(), 1, passed.seq(&dot.origin).next(), 0)).collect()
    }

    /// Returns the events that were looked at, up to the first one of each origin that waits or is out.
    fn closed(&self, group: &Group) -> Context {
        let leased = self.out.values().flatten().map(|lease| lease.receipt.lane_id());
        let ready = self.ready.values().map(|first| LaneId::of(first.event.lane));
        let paused = self.paused.iter().map(|(_, lane)| *lane);
        let drained = self.drained.values().copied();
        let lanes = BTreeSet::from_iter(leased.chain(ready).chain(paused).chain(drained));
        let rests = lanes.iter().filter_map(|lane| self.lanes.get(lane)?.rest.as_deref());
        let closed = rests.fold(self.read.clone(), |closed, rest| closed.meet(&rest.after));
        let mut ends = Vec::from_iter(closed.iter().map(|(origin, end)| (origin.clone(), end)));
        for (dot, _) in self.events_of(&lanes).filter(|(dot, _)| !group.has_passed(dot)) {
            for (_, end) in ends.iter_mut().filter(|(origin, _)| *origin == dot.origin) {
                *end = Seq(dot.seq.0 - 1).min(*end);
            }
        }
        ends.into_iter().collect()
    }
}

/// Returns the last event up to `end` that a group has not passed, although it has been beyond that event.
fn last_hole(group: &Group, origin: &Origin, end: Seq) -> Option<Dot> {
    let dot = |seq| Dot { origin: origin.clone(), seq };
    let former = group.former().iter().map(|former| former.passed.last(origin)).max();
    let former =
        former.map(|last| last.min(end)).filter(|seq| seq.0 > 0 && !group.has_passed(&dot(*seq)));
    former.max(group.passed.last_hole(origin, end)).map(dot)
}
