//! Events on their way from the consumer group to a connection.
//!
//! A consumer that stops settling must not hold its caller's memory. So an event is kept only until it is sent; a retry gets
//! it from the group again. While it waits, other reads of the caller may evict it, and it is then read again.

use std::sync::Arc;

use anabranch_base::admission::{Account, Deposit, Held};
use anabranch_core::EventId;
use anabranch_proto::{Message, v1};
use parking_lot::Mutex;
use tonic::Status;

use crate::KurrentDb;

/// Event that a connection is to get.
pub(super) struct Unsent {
    /// Id by which the client settles it.
    pub(super) id: EventId,
    stream: String,
    revision: u64,
    kept: Mutex<Option<Deposit<(v1::RecordedEvent, Held)>>>,
}

impl Unsent {
    pub(super) fn new(account: &Arc<Account>, id: EventId, event: v1::RecordedEvent) -> Self {
        let held = account.count_unsent(event.encoded_len());
        Self {
            id,
            stream: event.stream.clone(),
            revision: event.revision,
            kept: Mutex::new(Some(account.deposit((event, held)))),
        }
    }

    /// Returns the event, unless it was deleted meanwhile.
    pub(super) async fn take(&self, door: &KurrentDb) -> Result<Option<v1::RecordedEvent>, Status> {
        let kept = self.kept.lock().take();
        match kept.and_then(|kept| kept.withdraw().ok()) {
            Some((event, _)) => Ok(Some(event).filter(|event| !door.streams.is_deleted(event))),
            None => {
                door.event_at(&door.gateway().access().own_pass(), &self.stream, self.revision)
                    .await
            }
        }
    }
}
