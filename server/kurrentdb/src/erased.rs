//! Events that were deleted or forgotten while they waited in memory for a client.

use anabranch_core::subject::{FORGOTTEN, SUBJECT};
use anabranch_core::{Dot, rights};
use anabranch_proto::v1;
use bytes::Bytes;

use super::KurrentDb;
use super::event::dot_in;

impl KurrentDb {
    /// Returns true if the event was deleted after it was read. Events of bounded counters are never deleted.
    pub(super) fn is_deleted_by_now(&self, event: &v1::RecordedEvent) -> bool {
        self.state().region(|region| {
            let deleted = region.retention().deleted();
            !deleted.is_empty()
                && event.r#type != rights::EVENT_TYPE
                && dot_in(event)
                    .is_some_and(|Dot { origin, seq }| deleted.has(&event.stream, &origin, seq))
        })
    }

    /// Removes the payload if its subject was forgotten after the event was read.
    pub(super) fn redact(&self, event: &mut v1::RecordedEvent) {
        if let Some(keys) = self.state().keys()
            && event.metadata.get(SUBJECT).is_some_and(|subject| keys.is_forgotten(subject))
            && let Some(subject) = event.metadata.remove(SUBJECT)
        {
            event.metadata.insert(FORGOTTEN.to_owned(), subject);
            event.payload = Bytes::new();
        }
    }
}
