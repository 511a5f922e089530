//! Progress of a filtered subscription over events that the index has skipped. Its checkpoints count them too.

use anabranch_core::{Cursor, ReadOrder};
use anabranch_proto::v1;
use anabranch_proto::v1::read_request::From;
use bytes::Bytes;
use tonic::Status;

use crate::show::Show;

/// The place of a subscription in its order.
pub(super) struct Passed {
    /// Number of events before the place. `None` while a subscription from the end has not learnt it.
    events: Option<u64>,
    /// True while cursors may cover events beyond the place, because the first one is of another order.
    has_gaps: bool,
}

impl Passed {
    pub(super) fn before(request: &v1::ReadRequest) -> Self {
        let events = match &request.from {
            Some(From::Position(position)) => Some(*position),
            Some(From::Cursor(bytes)) => {
                Cursor::decode(bytes.clone()).ok().map(|cursor| cursor.context.events())
            }
            Some(From::End(_)) => None,
            _ => Some(0),
        };
        Self { events, has_gaps: matches!(request.from, Some(From::Cursor(_))) }
    }

    /// Moves past an event. Returns the number of events that this has passed.
    pub(super) fn event(&mut self, event: &v1::RecordedEvent) -> u64 {
        self.reach(event.global_position.unwrap_or(event.position) + 1).max(1)
    }

    /// Moves to the cursor of a frame. If this passes events, returns their number and the position of the last one.
    pub(super) async fn cursor(
        &mut self,
        show: &Show,
        cursor: Bytes,
    ) -> Result<Option<(u64, u64)>, Status> {
        let Ok(cursor) = Cursor::decode(cursor) else { return Ok(None) };
        let order = cursor.order;
        let mut end = cursor.context.events();
        if self.has_gaps {
            let whole = show.door.streams.covered_by(cursor).await?;
            self.has_gaps = whole < end;
            end = whole;
        }
        let events = self.reach(end);
        Ok((events > 0).then(|| match order {
            ReadOrder::Regional => (events, show.mark.position(end - 1)),
            ReadOrder::Global => (events, show.global.position(end - 1)),
        }))
    }

    fn reach(&mut self, end: u64) -> u64 {
        let before = self.events.unwrap_or(end);
        self.events = Some(before.max(end));
        end.saturating_sub(before)
    }
}
