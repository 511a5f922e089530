//! Conflicts: events that several regions wrote to one stream without having seen each other's events.
//!
//! List and follow conflicts with [`Client::conflicts`]. Decide them with a policy
//! ([`Client::set_policy`]) or one by one ([`Client::resolve`]).
//! [`Read::with_conflicts`](crate::Read::with_conflicts) shows for each event what it is concurrent with.
//! `docs/model/conflicts.md` describes when to use which policy.

mod policy;
mod watch;

use anabranch_core::conflict::{Breach, ConflictId, RESOLVED, Resolution, Run, Standing};
use anabranch_core::{Context, Cursor, Dot, ReadOrder, SessionToken};
use anabranch_proto::conflicts::standing;
use anabranch_proto::convert::{ConvertError, Problem, required};
use anabranch_proto::v1;
use anabranch_proto::v1::conflicts_client::ConflictsClient;
use bytes::Bytes;

pub use policy::{Counted, DeclaredPolicy, PoliciesKnown, PolicySet, SetPolicyError};
pub use watch::{ConflictFeed, ConflictNews};

use crate::append::Append;
use crate::client::{Client, MESSAGE_BYTES_MAX};
use crate::error::{ReadError, check_not_empty};
use crate::event::event;
use crate::login::Channel;

/// Conflict: events of one stream that were appended together, and earlier events that they are
/// concurrent with. "Earlier" refers to the order of the list. It may also be a [breach](Self::is_breach).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundConflict {
    /// Id of the conflict. In global order, it is the same in every region.
    pub id: ConflictId,
    /// Name of the stream.
    pub stream: String,
    /// Later events.
    pub events: Run,
    /// Earlier events: at most one run for each origin.
    pub against: Vec<Run>,
    /// Number of concurrent pairs of events.
    pub pairs: u64,
    /// Position of the first of `events` in the order of the list.
    pub position: u64,
    /// Present policy of the category, or `condition` for a breach.
    pub policy: String,
    /// Result for `events` in this conflict.
    pub standing: Standing,
    /// Event that counts, if there is one.
    pub winner: Option<Dot>,
    /// Event of the resolution that decided the conflict, if there is one.
    pub resolved_by: Option<Dot>,
    /// Cursor to continue after this conflict.
    pub cursor: Cursor,
}

/// Events that an event is concurrent with, among those that the region held when it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Concurrency {
    /// Concurrent events: at most one run for each origin.
    pub with: Vec<Run>,
    /// Result for the event under the policy of its category.
    pub standing: Standing,
    /// Event of the resolution that decided the conflict, if there is one.
    pub resolved_by: Option<Dot>,
    /// True if there are so many concurrent events that some later ones were not examined.
    pub cut_short: bool,
}

/// Page of conflicts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConflictPage {
    /// Conflicts, in order.
    pub conflicts: Vec<FoundConflict>,
    /// Cursor to continue after this page, including everything that the filter left out.
    pub cursor: Cursor,
    /// True if there may already be more conflicts.
    pub more: bool,
    /// Token of everything that the page covers, for [`Client::resolve`]. It is already merged into the
    /// client's session.
    pub session_token: Bytes,
}

impl TryFrom<v1::Concurrency> for Concurrency {
    type Error = ConvertError;

    fn try_from(wire: v1::Concurrency) -> Result<Self, ConvertError> {
        Ok(Self {
            with: wire.with.into_iter().map(Run::try_from).collect::<Result<_, _>>()?,
            standing: standing("concurrency.standing", wire.standing)?,
            resolved_by: wire.resolved_by.map(Dot::try_from).transpose()?,
            cut_short: wire.cut_short,
        })
    }
}

impl crate::Event {
    pub(crate) fn has_lost(&self) -> bool {
        self.concurrency.as_ref().is_some_and(|it| it.standing == Standing::Lost)
    }

    /// Returns true if it has a rival, so that a later event can change its outcome.
    pub(crate) fn is_contested(&self) -> bool {
        self.concurrency.as_ref().is_some_and(|it| it.standing != Standing::Kept)
    }
}

impl Concurrency {
    /// Returns [`standing`](Self::standing), which the manual calls the outcome.
    pub fn outcome(&self) -> Standing {
        self.standing
    }
}

impl FoundConflict {
    /// Returns [`standing`](Self::standing), which the manual calls the outcome.
    pub fn outcome(&self) -> Standing {
        self.standing
    }

    /// Returns true if another region has breached the condition of an append.
    ///
    /// `stream` and `events` then name the first event of that append. `against` names the other region's first
    /// concurrent event that matches, which may be in any stream. `position` is that of the later of the two.
    pub fn is_breach(&self) -> bool {
        self.policy == Breach::POLICY
    }

    fn from_wire(wire: v1::Conflict) -> Result<Self, ReadError> {
        let expected = 16;
        let actual = wire.id.len();
        let id = wire.id.as_ref().try_into();
        let id = id.map_err(|_| Problem::Length { expected, actual }.of("conflict.id"))?;
        Ok(Self {
            id: ConflictId(id),
            stream: wire.stream,
            events: required("conflict.events", wire.events)?.try_into()?,
            against: wire.against.into_iter().map(Run::try_from).collect::<Result<_, _>>()?,
            pairs: wire.pairs,
            position: wire.position,
            policy: wire.policy,
            standing: standing("conflict.standing", wire.standing)?,
            winner: wire.winner.map(Dot::try_from).transpose()?,
            resolved_by: wire.resolved_by.map(Dot::try_from).transpose()?,
            cursor: Cursor::decode(wire.cursor)?,
        })
    }
}

impl ConflictPage {
    fn from_wire(wire: v1::ListConflictsResponse) -> Result<Self, ReadError> {
        let conflicts = wire.conflicts.into_iter().map(FoundConflict::from_wire);
        Ok(Self {
            conflicts: conflicts.collect::<Result<_, _>>()?,
            cursor: Cursor::decode(wire.cursor)?,
            more: wire.more,
            session_token: wire.session_token,
        })
    }
}

fn service(channel: Channel) -> ConflictsClient<Channel> {
    ConflictsClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Selection of conflicts that is being prepared.
#[derive(Clone)]
#[must_use = "this does nothing until you request a page or a feed"]
pub struct Conflicts {
    client: Client,
    category: Option<String>,
    stream: Option<String>,
    order: ReadOrder,
    after: Option<Cursor>,
    from_now: bool,
    open_only: bool,
    limit: u32,
}

impl Client {
    /// Selects the conflicts of all streams, in regional order, from the first one. The methods of
    /// [`Conflicts`] narrow the selection.
    pub fn conflicts(&self) -> Conflicts {
        Conflicts {
            client: self.clone(),
            category: None,
            stream: None,
            order: ReadOrder::Regional,
            after: None,
            from_now: false,
            open_only: false,
            limit: 0,
        }
    }

    /// Decides which event of a stream counts, if the policy of the category is `resolver`. This appends
    /// an event of type `$resolved`, so everything that applies to an [`Append`] applies here too.
    /// Under any policy, it also closes the [breaches](FoundConflict::is_breach) of the append that begins with `winner`.
    ///
    /// `observed` is the token of the [`ConflictPage`] on which the decision is based. Events that it
    /// does not cover stay undecided, and so do events that the region has not received. `None` means all
    /// events that the region holds.
    ///
    /// # Errors
    /// [`ReadError::Invalid`] if `observed` is not a session token.
    pub fn resolve(
        &self,
        stream: impl Into<String>,
        winner: &Dot,
        observed: Option<Bytes>,
    ) -> Result<Append, ReadError> {
        let context = |token| -> Result<Context, ReadError> {
            let token = SessionToken::decode(token).map_err(|error| ReadError::Invalid {
                field: "observed".into(),
                problem: error.to_string(),
            })?;
            Ok(token.context)
        };
        let observed = observed.map(context).transpose()?;
        let resolution = Resolution { winner: winner.clone(), observed };
        Ok(self.append(stream, event(RESOLVED).payload(resolution.to_json())))
    }
}

impl Conflicts {
    /// Selects only conflicts in streams of this category.
    pub fn category(mut self, category: impl Into<String>) -> Self {
        self.category = Some(category.into());
        self
    }
    /// Selects only conflicts in this stream.
    pub fn stream(mut self, stream: impl Into<String>) -> Self {
        self.stream = Some(stream.into());
        self
    }
    /// Sets the order. The global order covers only final events, and is the same in every region. The
    /// default is the regional order.
    pub fn order(mut self, order: ReadOrder) -> Self {
        self.order = order;
        self
    }
    /// Selects only conflicts after a cursor, in the order of the cursor.
    pub fn after(mut self, cursor: Cursor) -> Self {
        self.order = cursor.order;
        self.after = Some(cursor);
        self
    }
    /// Makes a feed start with conflicts that are found from now on.
    pub fn from_now(mut self) -> Self {
        self.from_now = true;
        self
    }
    /// Selects only undecided conflicts under the policy `resolver`, and breaches that are not resolved.
    pub fn open_only(mut self) -> Self {
        self.open_only = true;
        self
    }
    /// Sets the number of conflicts on a page, at most 1000. The default is 100.
    pub fn limit(mut self, conflicts: u32) -> Self {
        self.limit = conflicts;
        self
    }

    /// Returns one page. In regional order, it covers everything that this client has written and seen.
    ///
    /// # Errors
    /// [`ReadError::Invalid`], or [`ReadError::Unavailable`] while the node is still searching for
    /// conflicts.
    pub async fn page(&self) -> Result<ConflictPage, ReadError> {
        self.check()?;
        let client = &self.client;
        let request = v1::ListConflictsRequest {
            category: self.category.clone().unwrap_or_default(),
            stream: self.stream.clone().unwrap_or_default(),
            order: v1::Order::from(self.order) as i32,
            after: self.after.as_ref().map(Cursor::encode).unwrap_or_default(),
            limit: self.limit,
            open_only: self.open_only,
            with_breaches: true,
            session_token: client.session().to_send(),
            deadline_ms: client.session_wait_ms(),
        };
        // A position in one region's order has no meaning in another region.
        let portable = self.order == ReadOrder::Global || self.after.is_none();
        let ask = |channel| {
            let request = request.clone();
            async move { service(channel).list(request).await }
        };
        let wire = client.ask(client.asking(portable), ask).await?;
        client.session().merge_answer(&wire.session_token)?;
        ConflictPage::from_wire(wire)
    }

    fn check(&self) -> Result<(), ReadError> {
        check_not_empty("category", self.category.as_deref())?;
        check_not_empty("stream", self.stream.as_deref())
    }

    /// Returns an endless stream of conflicts as they are found. It connects when it is first polled.
    pub fn feed(self) -> ConflictFeed {
        watch::feed(self)
    }
}
