//! Continuing without events that were lost with a region.

use anabranch_core::Cursor;
use anabranch_core::id::Seq;
use anabranch_core::refusal::WriteLost;
use anabranch_proto::convert::required;
use anabranch_proto::v1;
use anabranch_proto::v1::events_client::EventsClient;

use crate::client::Client;
use crate::error::ReadError;

/// Request to continue without lost events. See [`Client::give_up`].
#[derive(Clone)]
#[must_use = "nothing is given up until `send` is awaited"]
pub struct GiveUp {
    client: Client,
    request: v1::GiveUpRequest,
}

/// Result of [`Client::give_up`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GivenUp {
    /// Cursor to continue at, if the request had one.
    pub cursor: Option<Cursor>,
    /// One range for each origin. The ranges have all removed events that the session or the cursor was given.
    pub lost: Vec<WriteLost>,
}

impl Client {
    /// Removes lost events from the session, and from a cursor.
    ///
    /// ```no_run
    /// # async fn example(client: anabranch_client::Client, saved: anabranch_client::Cursor) -> Result<(), anabranch_client::ReadError> {
    /// let rest = client.give_up().cursor(&saved).send().await?;
    /// // Undo what the events in `rest.lost` have caused, and continue at `rest.cursor`.
    /// # Ok(()) }
    /// ```
    pub fn give_up(&self) -> GiveUp {
        GiveUp { client: self.clone(), request: v1::GiveUpRequest::default() }
    }
}

impl GiveUp {
    /// Removes the events from this cursor too.
    pub fn cursor(mut self, cursor: &Cursor) -> Self {
        self.request.cursor = cursor.encode();
        self
    }
    /// Also removes the events that the region lacks, but that may still come. A reader then gets them again.
    pub fn missing(mut self) -> Self {
        self.request.missing = true;
        self
    }

    /// Asks a node, and changes the client's session.
    ///
    /// # Errors
    /// [`ReadError`] if no node answers in time. The session is then unchanged.
    pub async fn send(self) -> Result<GivenUp, ReadError> {
        let Self { client, mut request } = self;
        request.session_token = client.session().to_send();
        let ask = |channel| {
            let request = request.clone();
            async move { EventsClient::new(channel).give_up(request).await }
        };
        let answer = client.ask(client.asking(true), ask).await?;
        let cursor = Some(answer.cursor).filter(|bytes| !bytes.is_empty());
        let cursor = cursor.map(Cursor::decode).transpose()?;
        let mut lost = Vec::new();
        for range in answer.lost {
            let first = required("lost.first", range.first)?.try_into()?;
            lost.push(WriteLost { first, last: Seq(range.last) });
        }
        lost.iter().for_each(|range| client.session().give_up(range));
        // After a rollback, the session may have seen new events with the numbers of the lost ones.
        client.session().merge_answer(&answer.session_token)?;
        Ok(GivenUp { cursor, lost })
    }
}
