//! Operations on aggregates. A node prepares an event, which is then appended like any other: in one call if a retry
//! gives the same event, and otherwise in two.

use std::future::IntoFuture;
use std::time::Duration;

use anabranch_core::aggregate::EVENT_TYPE;
use anabranch_core::event::category;
use anabranch_core::{EventId, Refusal};
use anabranch_proto::convert::{TRACEPARENT, required};
use anabranch_proto::v1;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tonic::{Code, Request, Status};

use super::{Operation, of_category, service};
use crate::Expect;
use crate::append::{Append, Appended, Inserted, Regions, RetryKey};
use crate::call::Asking;
use crate::client::Client;
use crate::error::{AppendError, Doubt, ReadError};
use crate::event::{NewEvent, event};
use crate::nodes::Node;

/// Operations on one aggregate that are being prepared. `.await` applies all of them, or none.
///
/// A node checks the operations and makes an event that contains them, which is then appended.
/// Retries, sessions and errors are therefore the same as for an [`Append`].
#[must_use = "operations do nothing until they are awaited"]
pub struct Operate {
    client: Client,
    stream: String,
    operations: Vec<Operation>,
    observed: Bytes,
    expected: Expect,
    id: Option<EventId>,
    regions: Regions,
    within: Duration,
    timeout: Duration,
    retry_of: Option<RetryKey>,
    retry_elsewhere: bool,
    own_rights_only: bool,
    inserted: Option<Inserted>,
}

impl Operate {
    pub(super) fn new(client: Client, stream: String, operations: Vec<Operation>) -> Self {
        let timeout = client.options().timeout;
        Self {
            client,
            stream,
            operations,
            observed: Bytes::new(),
            expected: Expect::Any,
            id: None,
            regions: Regions(1),
            within: Duration::ZERO,
            timeout,
            retry_of: None,
            retry_elsewhere: false,
            own_rights_only: false,
            inserted: None,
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
    /// Sets a condition on the stream, as [`Append::expect`] does.
    pub fn expect(self, expected: Expect) -> Self {
        Self { expected, ..self }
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
    /// The retry gets the first result, even if a list has changed since.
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

    /// Applies the operations, as `.await` does. Also returns the ids of the list elements that they have inserted, in
    /// their order.
    ///
    /// # Errors
    /// As for an [`Append`].
    pub async fn with_ids(self) -> Result<(Appended, Vec<String>), AppendError> {
        let inserted = Inserted::default();
        let appended = Self { inserted: Some(inserted.clone()), ..self }.await?;
        Ok((appended, inserted.get().cloned().unwrap_or_default()))
    }

    /// Returns the event that contains the operations, checked by a node. Append it to the same stream
    /// with [`Client::append`]. This call does not write anything.
    ///
    /// # Errors
    /// [`ReadError::Invalid`], which names the wrong operation, or [`ReadError::NoDefinition`].
    pub async fn event(&self) -> Result<NewEvent, ReadError> {
        let request = self.request();
        let ask = |channel| {
            let request = request.clone();
            async move { service(channel).prepare(request).await }
        };
        let asking = Asking { patience: self.timeout, ..self.client.asking(true) };
        let answer = self.client.ask(asking, ask).await;
        let answer = answer.map_err(|error| of_category(category(&self.stream), error))?;
        Ok(self.named(NewEvent::from_wire(required("event", answer.event)?)?))
    }

    fn request(&self) -> v1::PrepareRequest {
        v1::PrepareRequest {
            stream: self.stream.clone(),
            operations: self.operations.iter().map(Operation::to_string).collect(),
            observed: self.observed.clone(),
            session_token: self.client.session().to_send(),
            deadline_ms: self.client.session_wait_ms(),
        }
    }

    async fn send(self) -> Result<Appended, AppendError> {
        let started = Instant::now();
        if self.fits_one_call() {
            return self.in_one_call(started).await;
        }
        let outcome = match self.event().await {
            Ok(event) => self.append(event, started).await,
            Err(error) => Err(self.not_prepared(error, started.elapsed())),
        };
        match outcome {
            // The first attempt has changed the list, so the retry made another event, or none. Only
            // `Operate` lets the node recognise the request.
            Err(error) if self.may_be_misplaced(&error) => self.in_one_call(started).await,
            outcome => outcome,
        }
    }

    /// Returns true if each attempt gives the same event. With fallback regions, the first of two calls finds a region
    /// that works, so that the append is not in doubt in a failed one.
    fn fits_one_call(&self) -> bool {
        self.client.regions().len() == 1
            && self.retry_of.is_none()
            && self.expected == Expect::Any
            && self.observed.is_empty()
            && !self.operations.iter().any(Operation::depends_on_state)
    }

    async fn in_one_call(&self, started: Instant) -> Result<Appended, AppendError> {
        let named = self.named(event(EVENT_TYPE));
        match self.append(named, started).of_operations(self.request()).await {
            Err(AppendError::Rejected { code: Code::NotFound, .. }) => {
                Err(AppendError::NoDefinition { category: category(&self.stream).to_owned() })
            }
            outcome => outcome,
        }
    }

    fn named(&self, event: NewEvent) -> NewEvent {
        match self.id {
            Some(id) => event.id(id),
            None => event,
        }
    }

    fn append(&self, event: NewEvent, started: Instant) -> Append {
        let append = self
            .client
            .append(&self.stream, event)
            .acknowledge(self.regions, self.within)
            .timeout(self.timeout.saturating_sub(started.elapsed()))
            .retry_elsewhere(self.retry_elsewhere)
            .own_rights_only(self.own_rights_only)
            .noting(self.inserted.clone());
        let append =
            if self.expected == Expect::Any { append } else { append.expect(self.expected) };
        self.retry_of.clone().into_iter().fold(append, Append::retry_of)
    }

    /// Returns true if this may be a retry that was refused only because a list has changed since.
    fn may_be_misplaced(&self, error: &AppendError) -> bool {
        let refusal = match error {
            AppendError::Unknown { doubt: Doubt::RefusedLater { refusal }, .. } => {
                refusal.refusal()
            }
            error => error.refusal(),
        };
        let is_of_the_event = matches!(
            refusal,
            Some(Refusal::Invalid(_) | Refusal::IdReused { .. } | Refusal::SequenceReused { .. })
        );
        is_of_the_event
            && (self.id.is_some() || self.retry_of.is_some())
            && self.operations.iter().any(Operation::depends_on_state)
    }

    /// Returns the error for operations that were not prepared. Nothing was written now. If this repeats
    /// an earlier attempt, the outcome of that attempt is still unknown.
    fn not_prepared(&self, error: ReadError, waited: Duration) -> AppendError {
        let refusal = refusal(error);
        match self.retry_of.clone() {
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

/// Sends operations to a node, with the id, the producer and the options of an append.
pub(crate) async fn operate_at(
    client: &Client,
    node: &Node,
    operations: &v1::PrepareRequest,
    append: &v1::AppendRequest,
    within: Duration,
) -> Result<v1::AppendResponse, Status> {
    let message = &v1::OperateRequest {
        operations: Some(operations.clone()),
        id: append.events[0].id.clone(),
        regions: append.regions,
        regions_deadline_ms: append.regions_deadline_ms,
        own_rights_only: append.own_rights_only,
        producer: append.producer.clone(),
        first_sent_ms_ago: append.first_sent_ms_ago,
        done: append.done.clone(),
        expectations: append.expectations.clone(),
    };
    let by_grpc = |channel| async move {
        let mut request = Request::new(message.clone());
        request.set_timeout(within);
        if !append.traceparent.is_empty()
            && let Ok(traceparent) = append.traceparent.parse()
        {
            request.metadata_mut().insert(TRACEPARENT, traceparent);
        }
        service(channel).operate(request).await
    };
    // A lane has no headers, so it cannot carry the trace.
    let response = if append.traceparent.is_empty() {
        node.call(client.dialer(), message, Some(within), by_grpc).await
    } else {
        by_grpc(node.channel()).await
    };
    Ok(response?.into_inner())
}

fn refusal(error: ReadError) -> AppendError {
    match error {
        ReadError::Invalid { field, problem } => AppendError::invalid(field, problem),
        ReadError::Withheld(withheld) => AppendError::Refused(withheld.into()),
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
        ReadError::Unconfirmed(why) => {
            AppendError::Rejected { code: Code::DeadlineExceeded, message: why.to_string() }
        }
        long @ ReadError::LongNumber { .. } => AppendError::invalid("value", long.to_string()),
    }
}
