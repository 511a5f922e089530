//! Consumer groups: creating, looking at and changing them. [`member`] has the calls of a member, and [`consume`]
//! the loop around them.

mod consume;
mod member;
mod outcome;
mod update;

use std::future::IntoFuture;
use std::time::Duration;

use anabranch_core::{Cursor, Dot};
use anabranch_proto::v1;
use anabranch_proto::v1::change_group_request::{AcceptGap, Change, Delete, Parked};
use anabranch_proto::v1::group_start;
use anabranch_proto::v1::groups_client::GroupsClient;
use bytes::Bytes;
use futures_util::future::BoxFuture;

pub use consume::Consume;
pub use member::{Delivery, Member};
pub use outcome::Outcome;
pub use update::{Passed, UpdateGroup};

use crate::client::{Client, MESSAGE_BYTES_MAX};
use crate::error::{ReadError, check_not_empty};
use crate::login::Channel;
use crate::read::{Filter, From};

/// Largest number of groups or parked events in one answer.
const PAGE: u32 = 1_000;

/// Consumer group. Its members share the events, and each stream stays in order.
///
/// After [`ReadError::Unavailable`], a change may have been made or not.
#[derive(Clone)]
pub struct Group {
    client: Client,
    name: String,
    upcast: bool,
    with_identities: bool,
    abandons_parked: bool,
}

/// Number of Kafka's groups on a page. The node reads its log for each.
const KAFKA_PAGE: u32 = 100;

impl Client {
    /// Returns the consumer group with this name. Sends nothing yet.
    pub fn group(&self, name: impl Into<String>) -> Group {
        Group {
            client: self.clone(),
            name: name.into(),
            upcast: false,
            with_identities: false,
            abandons_parked: false,
        }
    }

    /// Saves a cursor under a name, for all regions. It replaces an earlier one of that name.
    pub async fn save(&self, name: &str, cursor: &Cursor) -> Result<(), ReadError> {
        self.ask_savepoint(name, cursor.encode()).await.map(drop)
    }

    /// Returns the cursor that was saved under a name. Reads, subscriptions and groups can begin there.
    pub async fn savepoint(&self, name: &str) -> Result<Cursor, ReadError> {
        self.ask_savepoint(name, Bytes::new()).await
    }

    async fn ask_savepoint(&self, name: &str, cursor: Bytes) -> Result<Cursor, ReadError> {
        let request = &v1::SavepointRequest {
            name: name.to_owned(),
            cursor,
            session_token: self.session().to_send(),
            skip_parked: false,
        };
        let answer = self
            .ask(self.asking(true), |channel| async {
                service(channel).savepoint(request.clone()).await
            })
            .await?;
        self.session().merge_answer(&answer.session_token)?;
        Ok(Cursor::decode(answer.cursor)?)
    }

    /// Returns all consumer groups, by name.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn groups(&self) -> Result<Vec<v1::GroupSummary>, ReadError> {
        let mut groups: Vec<v1::GroupSummary> = Vec::new();
        loop {
            let after = groups.last().map(|last| last.group.clone()).unwrap_or_default();
            let request = &v1::ListGroupsRequest {
                after,
                limit: PAGE,
                session_token: self.session().to_send(),
            };
            let page = self
                .ask(self.asking(true), |channel| async {
                    service(channel).list(request.clone()).await
                })
                .await?;
            let is_last = page.groups.len() < PAGE as usize;
            groups.extend(page.groups);
            if is_last {
                return Ok(groups);
            }
        }
    }

    /// Returns the groups of Kafka's clients with their lag, by name. With a name, returns only that group, with its members
    /// and partitions.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn kafka_groups(&self, name: Option<&str>) -> Result<Vec<v1::KafkaGroup>, ReadError> {
        let mut groups: Vec<v1::KafkaGroup> = Vec::new();
        loop {
            let request = &v1::ListKafkaGroupsRequest {
                after: groups.last().map(|last| last.group.clone()).unwrap_or_default(),
                limit: KAFKA_PAGE,
                group: name.unwrap_or_default().to_owned(),
            };
            let page = self
                .ask(self.asking(true), |channel| async {
                    service(channel).list_kafka(request.clone()).await
                })
                .await?;
            let is_last = page.groups.len() < KAFKA_PAGE as usize;
            groups.extend(page.groups);
            if is_last {
                return Ok(groups);
            }
        }
    }
}

fn service(channel: Channel) -> GroupsClient<Channel> {
    GroupsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

impl Group {
    /// Lets the members of this handle get old events in their newest form, by the upcasters of their schema.
    pub fn upcast(self, upcast: bool) -> Self {
        Self { upcast, ..self }
    }

    /// Lets [`reset`](Self::reset), [`save`](Self::save) and [`delete`](Self::delete) leave parked events unhandled. Otherwise
    /// they are refused.
    pub fn abandon_parked(self, abandons_parked: bool) -> Self {
        Self { abandons_parked, ..self }
    }

    /// Lets the members of this handle get [`Delivery::identity`].
    #[doc(hidden)]
    pub fn with_identities(self) -> Self {
        Self { with_identities: true, ..self }
    }

    /// Creates the group, for all events from the first one on. Does nothing if it has the same settings, or had them
    /// before an update.
    pub fn create(&self) -> CreateGroup {
        CreateGroup {
            group: self.clone(),
            settings: Default::default(),
            category: None,
            from: From::Start,
            home: String::new(),
            count_losers: false,
        }
    }

    /// Returns the group's settings, its lag, and up to 1,000 parked events after `parked_after`.
    pub async fn describe(
        &self,
        parked_after: Option<&Dot>,
    ) -> Result<v1::DescribeGroupResponse, ReadError> {
        let client = &self.client;
        let request = &v1::DescribeGroupRequest {
            group: self.name.clone(),
            parked_after: parked_after.map(Into::into),
            parked_limit: PAGE,
            session_token: client.session().to_send(),
        };
        client
            .ask(client.asking(true), |channel| async {
                service(channel).describe(request.clone()).await
            })
            .await
    }

    /// Saves the place of the group under a name. Another group cannot begin there if it would skip events.
    pub async fn save(&self, name: &str) -> Result<(), ReadError> {
        let client = &self.client;
        let cursor = self.describe(None).await?.cursor;
        let session_token = client.session().to_send();
        let request = &v1::SavepointRequest {
            name: name.to_owned(),
            cursor,
            session_token,
            skip_parked: self.abandons_parked,
        };
        let saved = client
            .ask(client.asking(true), |channel| async {
                service(channel).savepoint(request.clone().of_group(&self.name)).await
            })
            .await?;
        Ok(client.session().merge_answer(&saved.session_token)?)
    }

    /// Lets the group begin anew: at the start, the end, a time or a cursor.
    pub async fn reset(&self, from: From) -> Result<(), ReadError> {
        self.change(Change::Reset(start(from)?)).await
    }
    /// Makes another region the home. Nothing is repeated.
    pub async fn hand_over(&self, to: &str) -> Result<(), ReadError> {
        self.change(Change::HandOver(to.to_owned())).await
    }
    /// Makes a region the home, without asking the present one. Events are repeated if their settlement has not
    /// reached the new home.
    pub async fn take_over(&self, by: &str) -> Result<(), ReadError> {
        self.change(Change::TakeOver(by.to_owned())).await
    }
    /// Hands parked events out again; all of them if `events` is empty.
    pub async fn replay(&self, events: &[Dot]) -> Result<(), ReadError> {
        self.change(Change::Replay(Parked { events: events.iter().map(Into::into).collect() }))
            .await
    }
    /// Forgets parked events; all of them if `events` is empty.
    pub async fn drop_parked(&self, events: &[Dot]) -> Result<(), ReadError> {
        self.change(Change::Drop(Parked { events: events.iter().map(Into::into).collect() })).await
    }
    /// Ends the report that retention has deleted events before the group handled them.
    pub async fn accept_gap(&self) -> Result<(), ReadError> {
        self.change(Change::AcceptGap(AcceptGap {})).await
    }
    /// Deletes the group. The events stay.
    pub async fn delete(&self) -> Result<(), ReadError> {
        self.change(Change::Delete(Delete {})).await
    }

    async fn change(&self, change: Change) -> Result<(), ReadError> {
        let client = &self.client;
        // A hand-over needs no id: it does nothing if the group is there already.
        let is_move = matches!(change, Change::HandOver(_) | Change::TakeOver(_));
        let id = if is_move { Default::default() } else { client.request_id() };
        let request = &v1::ChangeGroupRequest {
            id,
            group: self.name.clone(),
            change: Some(change),
            session_token: client.session().to_send(),
            first_sent_ms_ago: 0,
            drop_parked: self.abandons_parked,
        };
        let changed = client
            .ask_with_age(client.asking(true), |channel, first_sent_ms_ago| async move {
                let request = v1::ChangeGroupRequest { first_sent_ms_ago, ..request.clone() };
                service(channel).change(request).await
            })
            .await?;
        Ok(client.session().merge_answer(&changed.session_token)?)
    }
}

fn start(from: From) -> Result<v1::GroupStart, ReadError> {
    let from = match from {
        From::Start => None,
        From::End => Some(group_start::From::End(Default::default())),
        From::Time(unix_ms) => Some(group_start::From::UnixMs(unix_ms)),
        From::Cursor(cursor) => Some(group_start::From::Cursor(cursor.encode())),
        From::Revision(_) | From::Position(_) => {
            let problem = "a group begins at the start, the end, a time or a cursor".to_owned();
            return Err(ReadError::Invalid { field: "from".to_owned(), problem });
        }
    };
    Ok(v1::GroupStart { from })
}

/// Group that is being prepared. `.await` creates it, and returns false if it was there before.
#[must_use = "a group is not created until this is awaited"]
pub struct CreateGroup {
    group: Group,
    settings: v1::GroupSettings,
    category: Option<String>,
    from: From,
    home: String,
    count_losers: bool,
}

impl CreateGroup {
    /// Takes only the streams of a category.
    pub fn category(mut self, category: impl Into<String>) -> Self {
        self.category = Some(category.into());
        self
    }
    /// Takes only the events that match.
    pub fn filter(mut self, filter: Filter) -> Self {
        self.settings.filter = Some(filter.into_wire());
        self
    }
    /// Sets the place to begin.
    pub fn from(self, from: From) -> Self {
        Self { from, ..self }
    }
    /// Sets the home. The default is the region that is asked. Name it if programs in several regions may create
    /// the group at the same time.
    pub fn home(self, home: impl Into<String>) -> Self {
        Self { home: home.into(), ..self }
    }
    /// Lets each region hand out the events that were written there, to its own members.
    pub fn regional(mut self, regional: bool) -> Self {
        self.settings.regional = regional;
        self
    }
    /// Accepts that the group gets the events that lose under a conflict policy. Otherwise such a group is refused.
    pub fn count_losers(self, count_losers: bool) -> Self {
        Self { count_losers, ..self }
    }
    /// Sets the time that a member has for an event. The default is 30 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout_ms = timeout.as_millis().try_into().unwrap_or(u32::MAX);
        self
    }
    /// Sets the number of failed attempts after which an event is parked. By default, there is no limit.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.settings.attempts = attempts;
        self
    }
}

impl IntoFuture for CreateGroup {
    type Output = Result<bool, ReadError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self {
            group: Group { client, name, .. },
            mut settings,
            category,
            from,
            home,
            count_losers,
        } = self;
        Box::pin(async move {
            check_not_empty("category", category.as_deref())?;
            settings.category = category.unwrap_or_default();
            let request = &v1::CreateGroupRequest {
                group: name,
                settings: Some(settings),
                start: Some(start(from)?),
                home,
                session_token: client.session().to_send(),
                count_losers,
            };
            let created = client
                .ask(client.asking(true), |channel| async {
                    service(channel).create(request.clone()).await
                })
                .await?;
            client.session().merge_answer(&created.session_token)?;
            Ok(!created.repeated)
        })
    }
}
