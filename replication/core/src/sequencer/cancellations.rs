//! Cancellations of timers that may no longer wait ([`timer::ANY`]), also by the deletion of their stream.
//!
//! The sequencer writes an ordinary cancellation for each timer that waits, in the same bundle. Each is a request of its own,
//! so the client's request keeps its content, and a retry is recognised whichever timers wait by then.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Sequencer;
use crate::event::{Event, Request};
use crate::limits::Limits;
use crate::planted::{self, Bug};
use crate::refusal::{Invalid, Refusal};
use crate::region::Region;
use crate::timer::{self, ANY, CANCEL_KEY, CANCELLED, CANCELLED_MAX};

/// Most timers of a stream that are looked at, including those that have ended. All appends wait meanwhile.
const SEARCHED_MAX: usize = 100_000;

impl Sequencer {
    /// Returns the cancellations that a request causes. Removes their cause from the request, so that a copy of it, as in an
    /// import or a recovery, cancels nothing.
    pub(super) fn take_cancellations(
        &self,
        region: &Region,
        request: &mut Request,
    ) -> Result<Vec<Request>, Refusal> {
        let mut waiting = BTreeSet::new();
        let mut searched = 0;
        for event in &mut request.events {
            let Some(id) = event.cancels_in().and_then(|_| event.metadata.get(CANCEL_KEY).cloned())
            else {
                continue;
            };
            event.metadata.remove(CANCEL_KEY);
            let stream = timer::target_of(&event.stream);
            let named = if id == ANY {
                self.timers_of(region, stream, &mut searched)?
            } else {
                vec![timer::stream_of(stream, &id)]
            };
            waiting.extend(named.into_iter().filter(|one| self.next_revision(region, one) == 1));
        }
        if waiting.is_empty() {
            return Ok(Vec::new());
        }
        request.events.iter().for_each(|event| _ = waiting.remove(&event.stream));
        let cancel = |stream| Request {
            producer: None,
            events: vec![Event::bare(stream, CANCELLED, Bytes::new())],
        };
        let cancellations = Vec::from_iter(waiting.into_iter().map(cancel));
        let bytes: usize = cancellations.iter().chain([&*request]).map(Request::encoded_len).sum();
        if cancellations.len() > CANCELLED_MAX
            || cancellations.len() + request.events.len() > Limits::DEFAULT.append_events
            || bytes > Limits::DEFAULT.append_bytes
        {
            return Err(too_many("would cancel", CANCELLED_MAX));
        }
        Ok(cancellations)
    }

    /// Returns the streams of records of all timers that a stream may have.
    fn timers_of(
        &self,
        region: &Region,
        stream: &str,
        searched: &mut usize,
    ) -> Result<Vec<String>, Refusal> {
        let prefix = timer::stream_of(stream, "");
        let listing = region.listing();
        let mut named = Vec::new();
        for (records, head) in listing.within(&prefix) {
            *searched += 1;
            if *searched > SEARCHED_MAX {
                return Err(too_many("have had", SEARCHED_MAX));
            }
            named.extend((head.next_revision == 1).then_some(records));
        }
        if !planted::is(Bug::CancelMissesNewTimers) {
            named.extend(self.overlay.revisions.within(&prefix).map(str::to_owned));
        }
        named.retain(|one| timer::parts(one).is_some_and(|(of, id)| of == stream && id != ANY));
        Ok(named)
    }
}

fn too_many(verb: &str, limit: usize) -> Refusal {
    let problem = format!(
        "{verb} more than {limit} timers, or more than fit into the append; list them, and cancel them by their ids"
    );
    Refusal::NotNow(Invalid::new("events", problem, limit as u64, 0))
}
