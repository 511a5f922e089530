//! Facts that a read needs besides its events.

use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::event::category;
use anabranch_core::residency::Holders;
use anabranch_core::retention::{Rule, Scope};
use anabranch_core::{Context, Cursor, Dot, EventRef, Origin};
use anabranch_proto::v1;
use anabranch_views::read::{is_cut, position_covered};
use anabranch_views::retention::too_many;
use tonic::Status;

use super::error::unreadable;
use super::{Streams, link};
use crate::Pass;
use crate::reads::reading::{is_deleted_by_now, redact};

/// Events of a stream that are beyond its limits. Leaders delete them only some seconds later.
#[derive(Default)]
pub struct Overdue {
    /// Events beyond the limit of their number.
    pub too_many: Context,
    /// Time up to which events are too old, or 0.
    pub until_ms: u64,
}

impl Streams {
    /// Returns the events of a stream that its limits no longer keep.
    pub async fn overdue(&self, stream: &str) -> Result<Overdue, Status> {
        let rule = self.gateway.region(|region| {
            if region.has_aggregates(category(stream)) {
                Rule::default()
            } else {
                region.retention().rule(&Scope::Stream(stream.to_owned()))
            }
        });
        // By age alone, the winner of a conflict could be hidden before its loser. The leader deletes them together.
        let until_ms = rule
            .max_age_ms
            .filter(|_| self.gateway.region(|region| !region.has_policy(category(stream))))
            .map_or(0, |age| self.gateway.clock().unix_ms().saturating_sub(age.get()));
        let Some(most) = rule.max_events else {
            return Ok(Overdue { too_many: Context::new(), until_ms });
        };
        let state = Arc::clone(self.state());
        let stream = stream.to_owned();
        let cut =
            blocking(move || too_many(&*state, &stream, most.get())).await.map_err(unreadable)?;
        Ok(Overdue { too_many: cut.unwrap_or_default(), until_ms })
    }

    /// Returns true if a stream is closed for good.
    pub fn is_tombstoned(&self, stream: &str) -> bool {
        self.gateway.region(|region| region.retention().deleted().is_tombstoned(stream))
    }

    /// Returns true if any event is deleted.
    pub fn has_deletions(&self) -> bool {
        self.gateway.region(|region| !region.retention().deleted().is_empty())
    }

    /// Returns true if a stored event has been deleted since it was read.
    pub fn is_cut(&self, origin: &Origin, event: &EventRef<'_>) -> bool {
        is_cut(&**self.state(), origin, event.seq, event.stream, event.kind)
    }

    /// Does the same as [`is_cut`](Self::is_cut), for a decoded event.
    pub fn is_deleted(&self, event: &v1::RecordedEvent) -> bool {
        is_deleted_by_now(self.state(), event)
    }

    /// Removes the payload of an event whose subject has been forgotten since it was read.
    pub fn redact(&self, event: &mut v1::RecordedEvent) {
        redact(self.state(), event);
    }

    /// Returns true if there ever was a residency rule.
    pub fn has_residency(&self) -> bool {
        self.gateway.region(|region| !region.residency().is_empty())
    }

    /// Returns those of the holders that a reader should ask.
    pub fn holders_to_ask(&self, holders: &Holders) -> Holders {
        self.gateway.region(|region| region.holders_to_ask(holders))
    }

    /// Returns the number of events of a cursor's order that it covers without a gap.
    pub async fn covered_by(&self, cursor: Cursor) -> Result<u64, Status> {
        let state = Arc::clone(self.state());
        blocking(move || position_covered(state, &cursor)).await.map_err(unreadable)
    }

    /// Returns the revision of the event with a pin. The search begins `near` a revision.
    pub async fn find_pinned(
        &self,
        pass: &Pass,
        stream: &str,
        near: u64,
        pin: String,
    ) -> Result<Option<u64>, Status> {
        let (state, stream) = (Arc::clone(self.state()), stream.to_owned());
        pass.account
            .long_work(move |_| link::search(&*state, &stream, near, &pin))
            .await
            .map_err(unreadable)
    }

    /// Returns the revision here of the event that a link without a pin names.
    pub async fn find_unpinned(
        &self,
        pass: &Pass,
        link: Dot,
        stream: &str,
        revision: u64,
    ) -> Result<Option<u64>, Status> {
        let (all, stream) = (self.clone(), stream.to_owned());
        let resolve = move |_: &_| all.outlines.resolve(&**all.state(), &link, &stream, revision);
        pass.account.long_work(resolve).await.map_err(unreadable)
    }
}
