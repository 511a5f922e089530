//! The feed of a category's changed aggregates, page by page.

use std::time::Duration;

use anabranch_proto::v1;
use bytes::Bytes;

use super::{ExactAggregate, of_category, service};
use crate::client::Client;
use crate::error::ReadError;

/// Present state of an aggregate that may have changed.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Change {
    /// Name of the stream.
    pub stream: String,
    /// The aggregate, or `None` if all its events are deleted, expired or forgotten.
    pub aggregate: Option<ExactAggregate>,
}

/// Changes after a cursor. Apply them to your copy, and save the cursor in the same step.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ChangePage {
    /// Changes, at most one for each stream.
    pub changes: Vec<Change>,
    /// Place after these changes, for [`Changes::after`]. It is valid in every region.
    pub cursor: Bytes,
    /// True if the copy must be emptied first. This page and the next ones then have all aggregates.
    pub reset: bool,
    /// False if more changes wait.
    pub caught_up: bool,
}

/// Request for changes that is being prepared.
#[must_use = "it does nothing until you request a page"]
#[derive(Clone)]
pub struct Changes {
    client: Client,
    request: v1::ChangesRequest,
    restarts: bool,
}

impl Client {
    /// Returns the feed of a category's changed aggregates. It begins with all of them.
    ///
    /// The feed neither waits for the client's session, nor adds to it.
    pub fn changes(&self, category: impl Into<String>) -> Changes {
        let request = v1::ChangesRequest { category: category.into(), ..Default::default() };
        Changes { client: self.clone(), request, restarts: false }
    }
}

impl Changes {
    /// Continues after the cursor of an earlier page.
    pub fn after(mut self, cursor: impl Into<Bytes>) -> Self {
        self.request.cursor = cursor.into();
        self
    }
    /// Sets the number of aggregates that each shard adds to a page, at most 1000. The default is 100.
    pub fn limit(mut self, aggregates: u32) -> Self {
        self.request.limit = aggregates;
        self
    }
    /// Waits this long for a change, at most 30 s, before it returns an empty page.
    pub fn wait(mut self, most: Duration) -> Self {
        self.request.wait_ms = u32::try_from(most.as_millis()).unwrap_or(u32::MAX);
        self
    }
    /// Begins again, with [`ChangePage::reset`], if no region that answers holds the cursor's events within the client's
    /// timeout. That happens if a region fails before it has replicated them.
    pub fn restart_if_behind(self, restarts: bool) -> Self {
        Self { restarts, ..self }
    }

    /// Returns the next page.
    ///
    /// # Errors
    /// [`ReadError::NoDefinition`]; [`ReadError::NotCaughtUp`] if the regions lack events of the cursor;
    /// [`ReadError::Unavailable`] while the nodes are still computing the aggregates.
    pub async fn page(self) -> Result<ChangePage, ReadError> {
        let wire = match self.ask().await {
            Err(ReadError::NotCaughtUp { .. }) if self.restarts => {
                self.after(Bytes::new()).ask().await
            }
            answer => answer,
        }?;
        let read = |wire: v1::Aggregate| {
            let stream = wire.stream.clone();
            let aggregate = (!wire.absent).then(|| ExactAggregate::from_wire(wire)).transpose()?;
            Ok(Change { stream, aggregate })
        };
        let changes = wire.aggregates.into_iter().map(read).collect::<Result<_, ReadError>>()?;
        Ok(ChangePage {
            changes,
            cursor: wire.cursor,
            reset: wire.reset,
            caught_up: wire.caught_up,
        })
    }

    /// Returns true if a copy at the cursor has all events of the client's session.
    pub(crate) async fn includes_session(mut self) -> Result<bool, ReadError> {
        self.request.session_token = self.client.session().to_send();
        Ok(self.limit(1).ask().await?.includes_session)
    }

    async fn ask(&self) -> Result<v1::ChangesResponse, ReadError> {
        let Self { client, request, .. } = self;
        let request =
            v1::ChangesRequest { deadline_ms: client.session_wait_ms(), ..request.clone() };
        let ask = |channel| {
            let request = request.clone();
            async move { service(channel).changes(request).await }
        };
        let wait = Duration::from_millis(request.wait_ms.into());
        let mut asking = client.asking(true);
        asking.patience += wait;
        asking.answer_within += wait;
        client.ask(asking, ask).await.map_err(|error| of_category(&request.category, error))
    }
}
