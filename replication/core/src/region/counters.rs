//! Applies the events that change the rights to bounded counters.

use super::Region;
use crate::aggregate::identity;
use crate::bundle::Bundle;
use crate::event::{EventRef, ProducerTag};
use crate::id::{Dot, Seq};
use crate::rights::{self, Written};

impl Region {
    /// Applies the `nth` event of a request, if it changes rights or ends counters.
    pub(super) fn take_in_rights(
        &mut self,
        bundle: &Bundle,
        event: &EventRef<'_>,
        producer: Option<&ProducerTag>,
        nth: u64,
    ) {
        let written = Written::from(event);
        if !written.ends_counters() && event.kind != rights::EVENT_TYPE {
            return;
        }
        let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
        let mut held = bundle.header().context.clone();
        held.advance(bundle.origin(), Seq(event.seq.0 - 1));
        if written.ends_counters() {
            self.rights.end(event.stream, dot, &held);
        } else {
            let identity = identity(event.id, producer, nth, &dot);
            self.rights.take(written, (&dot, bundle.stamp(), identity), &held);
        }
    }

    /// Drops the records of rights that no later event can need.
    pub(super) fn settle_rights(&mut self) {
        if self.rights.has_unstable() {
            let stable = self.known_to_all();
            self.rights.settle(&stable);
        }
    }
}
