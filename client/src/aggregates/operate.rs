//! Operations on aggregates. A node prepares an event, which is then appended like any other.

use std::future::IntoFuture;
use std::time::Duration;

use anabranch_core::EventId;
use anabranch_core::event::category;
use anabranch_core::refusal::Withheld;
use anabranch_proto::convert::required;
use anabranch_proto::v1;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tonic::Code;

use super::{Operation, of_category, service};
use crate::append::{Appended, Regions, RetryKey};
use crate::call::Asking;
use crate::client::Client;
use crate::error::{AppendError, Doubt, ReadError};
use crate::event::NewEvent;

/// Operations on one aggregate that are being prepared. `.await` applies all of them, or none.
///
/// A node checks the operations and makes an event that contains them. The client then appends this
/// event. Retries, sessions and errors are therefore the same as for an [`Append`](crate::Append).
#[must_use = "operations do nothing until they are awaited"]
pub struct Operate {
    client: Client,
    stream: String,
    operations: Vec<Operation>,
    observed: Bytes,
    id: Option<EventId>,
    regions: Regions,
    within: Duration,
    timeout: Duration,
    retry_of: Option<RetryKey>,
    retry_elsewhere: bool,
    own_rights_only: bool,
}

impl Operate {
    pub(super) fn new(client: Client, stream: String, operations: Vec<Operation>) -> Self {
        let timeout = client.options().timeout;
        Self {
            client,
            stream,
            operations,
            observed: Bytes::new(),
            id: None,
            regions: Regions(1),
            within: Duration::ZERO,
            timeout,
            retry_of: None,
            retry_elsewhere: false,
            own_rights_only: false,
        }
    }

    /// Limits the operations to what was seen with this token, which belongs to an
    /// [`Aggregate`](super::Aggregate) or a session. This matters for removing from sets, replacing
    /// values in registers, lowering flags, and indexes into lists. Without a token, they refer to
    /// everything that the region holds.
    pub fn observed(mut self, session_token: impl Into<Bytes>) -> Self {
        self.observed = session_token.into();
        self
    }
    /// Sets an id of your own for the event. Operations that are repeated with the same id are applied
    /// only once.
    pub fn id(mut self, id: EventId) -> Self {
        self.id = Some(id);
        self
    }
    /// Waits for other regions, like [`Append::acknowledge`](crate::Append::acknowledge).
    pub fn acknowledge(mut self, regions: Regions, within: Duration) -> Self {
        (self.regions, self.within) = (regions, within);
        self
    }
    /// Sets how long to try, not counting the wait for other regions. The default is the client's
    /// timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
    /// Repeats operations whose outcome is unknown, like [`Append::retry_of`](crate::Append::retry_of).
    ///
    /// An index in a list is looked up again, so the retry may be a different operation, and its outcome
    /// stays unknown. To repeat such operations safely, keep the [`event`](Self::event) and append it.
    pub fn retry_of(mut self, retry_key: RetryKey) -> Self {
        self.retry_of = Some(retry_key);
        self
    }
    /// Allows retries in another region, like
    /// [`Append::retry_elsewhere`](crate::Append::retry_elsewhere).
    pub fn retry_elsewhere(mut self, allowed: bool) -> Self {
        self.retry_elsewhere = allowed;
        self
    }

    /// Uses only the rights of this region, like
    /// [`Append::own_rights_only`](crate::Append::own_rights_only).
    pub fn own_rights_only(mut self, only: bool) -> Self {
        self.own_rights_only = only;
        self
    }

    /// Returns the event that contains the operations, checked by a node. Append it to the same stream
    /// with [`Client::append`]. This call does not write anything.
    ///
    /// # Errors
    /// [`ReadError::Invalid`], which names the wrong operation, or [`ReadError::NoDefinition`].
    pub async fn event(&self) -> Result<NewEvent, ReadError> {
        let request = v1::PrepareRequest {
            stream: self.stream.clone(),
            operations: self.operations.iter().map(Operation::to_string).collect(),
            observed: self.observed.clone(),
            session_token: self.client.session().to_send(),
            deadline_ms: self.client.session_wait_ms(),
        };
        let ask = |channel| {
            let request = request.clone();
            async move { service(channel).prepare(request).await }
        };
        let asking = Asking { patience: self.timeout, ..self.client.asking(true) };
        let answer = self.client.ask(asking, ask).await;
        let answer = answer.map_err(|error| of_category(category(&self.stream), error))?;
        let event = NewEvent::from_wire(required("event", answer.event)?)?;
        Ok(match self.id {
            Some(id) => event.id(id),
            None => event,
        })
    }

    async fn send(self) -> Result<Appended, AppendError> {
        let started = Instant::now();
        let event = match self.event().await {
            Ok(event) => event,
            Err(error) => return Err(self.not_prepared(error, started.elapsed())),
        };
        let left = self.timeout.saturating_sub(started.elapsed());
        let mut append = self
            .client
            .append(self.stream, event)
            .acknowledge(self.regions, self.within)
            .timeout(left)
            .retry_elsewhere(self.retry_elsewhere)
            .own_rights_only(self.own_rights_only);
        if let Some(retry_key) = self.retry_of {
            append = append.retry_of(retry_key);
        }
        append.await
    }

    /// Returns the error for operations that were not prepared. Nothing was written now. If this repeats
    /// an earlier attempt, the outcome of that attempt is still unknown.
    fn not_prepared(self, error: ReadError, waited: Duration) -> AppendError {
        let refusal = refusal(error);
        match self.retry_of {
            None => refusal,
            Some(retry_key) => {
                let doubt = Doubt::RefusedLater { refusal: Box::new(refusal) };
                AppendError::Unknown { retry_key, waited, doubt }
            }
        }
    }
}

impl IntoFuture for Operate {
    type Output = Result<Appended, AppendError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

fn refusal(error: ReadError) -> AppendError {
    match error {
        ReadError::Invalid { field, problem } => match Withheld::read(&field, &problem) {
            Some(withheld) => AppendError::Refused(withheld.into()),
            None => AppendError::invalid(field, problem),
        },
        ReadError::NoDefinition { category } => AppendError::NoDefinition { category },
        ReadError::NotCaughtUp { region, missing, waited } => {
            AppendError::NotCaughtUp { region, missing, waited }
        }
        ReadError::Unavailable { waited, last } => {
            let last = anabranch_proto::convert::cause(&last);
            AppendError::Unavailable { waited, last }
        }
        ReadError::Group(refused) => AppendError::Refused(refused.into()),
        ReadError::WriteLost(lost) => AppendError::Refused(lost.into()),
        ReadError::Refused { code, message } => AppendError::Rejected { code, message },
        ReadError::Malformed { problem } => {
            AppendError::Rejected { code: Code::Internal, message: problem.to_string() }
        }
    }
}
