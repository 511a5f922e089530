//! Classes of streams: categories with a home, which is the only region that writes their streams.

use std::time::Duration;

use anabranch_core::Dot;
use anabranch_proto::convert::required;
use anabranch_proto::v1;
use anabranch_proto::v1::classes_client::ClassesClient;
use anabranch_proto::v1::hand_over_request::What;
use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

use crate::client::Client;
use crate::error::ReadError;
use crate::login::Channel;
use crate::setting::Changed;

/// Interval between checks whether all regions have confirmed a home.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// Region that writes a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Home {
    /// Name of the region.
    pub region: String,
    /// Number of this home among the stream's homes, from 1.
    pub epoch: u32,
}

/// Category whose streams have a home.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HomedCategory {
    /// Name of the category.
    pub category: String,
    /// Home of the category's streams, except for those that were handed over one by one.
    pub home: Home,
    /// Regions that have not confirmed the home yet. Until this list is empty, the home refuses every
    /// append with a condition.
    pub waits_for: Vec<String>,
}

/// Page of a category's streams that were handed over one by one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandedOver {
    /// Names of the streams with their homes, sorted by name.
    pub streams: Vec<(String, Home)>,
    /// Start of the next page, or `None` if this is the last one.
    pub next: Option<String>,
}

/// Result of a change of a home.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HomeChanged {
    /// Home from now on.
    pub home: Home,
    /// True if the home was the same before, so nothing was written.
    pub repeated: bool,
    /// Event that records the change, if it was written now.
    pub dot: Option<Dot>,
}

/// Result of removing a home.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HomeEnded {
    /// True if there was no home before, so nothing was written.
    pub repeated: bool,
    /// Event that records the change, if it was written now.
    pub dot: Option<Dot>,
}

/// Reason why a change of a home was not confirmed.
#[derive(Debug, thiserror::Error)]
pub enum HomeError {
    /// Nothing was changed.
    #[error(transparent)]
    Refused(ReadError),
    /// The change may have been made: an attempt was not answered. Repeat the call, or read the present
    /// home.
    #[error("no acknowledgement: {0}")]
    Unknown(#[source] ReadError),
}

impl Changed for v1::ChangeHomeResponse {
    type Error = HomeError;
    const REFUSED: fn(ReadError) -> HomeError = HomeError::Refused;
    const UNKNOWN: fn(ReadError) -> HomeError = HomeError::Unknown;

    fn session_token(&self) -> &Bytes {
        &self.session_token
    }
}

/// Stream or category to hand over to another region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandOver {
    what: What,
    to: String,
    epoch: u32,
}

impl HandOver {
    /// Hands over one stream.
    pub fn stream(stream: impl Into<String>, to: impl Into<String>) -> Self {
        Self { what: What::Stream(stream.into()), to: to.into(), epoch: 0 }
    }
    /// Hands over all streams of a category, except for those that were handed over one by one.
    pub fn category(category: impl Into<String>, to: impl Into<String>) -> Self {
        Self { what: What::Category(category.into()), to: to.into(), epoch: 0 }
    }
    /// Makes the hand-over conditional: the new home must get this epoch, which is one more than the
    /// present one. The lowest is 2.
    ///
    /// Set it if your decision depends on the home that you have read. Without it, the next epoch is
    /// used, whatever it is.
    pub fn epoch(mut self, epoch: u32) -> Self {
        self.epoch = epoch;
        self
    }
}

/// Handle to declare, read and hand over homes. `docs/model/homes.md` explains their use.
#[derive(Clone)]
pub struct Classes {
    client: Client,
}

/// Handle to declare, read and move homes.
pub type Homes = Classes;

impl Client {
    /// Returns a handle to manage the homes of categories.
    pub fn homes(&self) -> Homes {
        Classes { client: self.clone() }
    }
}

impl Classes {
    /// Gives a category a home: from now on, only the region `home` writes its streams, and it does so
    /// for all regions.
    ///
    /// The home accepts appends with conditions once [`HomedCategory::waits_for`] is empty. The call
    /// retries until it has an answer or reaches its deadline. Repeating it is safe.
    ///
    /// # Errors
    /// [`HomeError::Refused`] with [`ReadError::Invalid`] if the category has another home, or a name is
    /// not valid.
    pub async fn declare(
        &self,
        category: impl Into<String>,
        home: impl Into<String>,
    ) -> Result<HomeChanged, HomeError> {
        let category = category.into();
        let home = home.into();
        let (session_token, deadline_ms) = self.session();
        let request = v1::DeclareHomeRequest { category, home, session_token, deadline_ms };
        let ask = |mut classes: ClassesClient<Channel>| {
            let request = request.clone();
            async move { classes.declare(request).await }
        };
        HomeChanged::from_wire(self.change(ask).await?).map_err(HomeError::Unknown)
    }

    /// Moves the home of a stream or a category to another region, as [`hand_over`](Self::hand_over) does.
    ///
    /// # Errors
    /// As [`hand_over`](Self::hand_over).
    pub async fn move_home(&self, change: HandOver) -> Result<HomeChanged, HomeError> {
        self.hand_over(change).await
    }

    /// Asks the home to hand a stream or a category over to another region. You can call this in any
    /// region.
    ///
    /// # Errors
    /// [`HomeError::Refused`] with [`ReadError::Invalid`] if there is no home, or the epoch is not the
    /// next one; with [`ReadError::Refused`] if the home cannot be reached.
    pub async fn hand_over(&self, hand_over: HandOver) -> Result<HomeChanged, HomeError> {
        let HandOver { what, to, epoch } = hand_over;
        let what = Some(what);
        let (session_token, deadline_ms) = self.session();
        let request = v1::HandOverRequest { what, to, epoch, session_token, deadline_ms };
        let ask = |mut classes: ClassesClient<Channel>| {
            let request = request.clone();
            async move { classes.hand_over(request).await }
        };
        HomeChanged::from_wire(self.change(ask).await?).map_err(HomeError::Unknown)
    }

    /// Asks the home of a category to give it up, so that every region can write its streams again. Each
    /// region can do so once it has received the change. You can call this in any region.
    ///
    /// With an `epoch`, the call fails if any home in the category has been changed in the meantime. The
    /// epoch must be one more than the newest in the category.
    ///
    /// # Errors
    /// [`HomeError::Refused`] with [`ReadError::Invalid`] if there is no home, if a stream has another
    /// home than the category, or if the epoch is not the next one; with [`ReadError::Refused`] if the
    /// home cannot be reached.
    pub async fn end(
        &self,
        category: impl Into<String>,
        epoch: Option<u32>,
    ) -> Result<HomeEnded, HomeError> {
        let category = category.into();
        let epoch = epoch.unwrap_or_default();
        let (session_token, deadline_ms) = self.session();
        let request = v1::EndHomeRequest { category, epoch, session_token, deadline_ms };
        let ask = |mut classes: ClassesClient<Channel>| {
            let request = request.clone();
            async move { classes.end(request).await }
        };
        let wire = self.change(ask).await?;
        let dot = wire.dot.map(Dot::try_from).transpose();
        let dot = dot.map_err(|error| HomeError::Unknown(error.into()))?;
        Ok(HomeEnded { repeated: wire.repeated, dot })
    }

    /// Returns the categories with a home that the client's own region knows, sorted by name.
    ///
    /// # Errors
    /// [`ReadError`] if no node answers in time.
    pub async fn list(&self) -> Result<Vec<HomedCategory>, ReadError> {
        let mut all = Vec::new();
        let mut after = String::new();
        loop {
            let limit = 0;
            let session_token = self.client.session().to_send();
            let deadline_ms = self.client.session_wait_ms();
            let request = v1::ListClassesRequest { after, limit, session_token, deadline_ms };
            let ask = |mut classes: ClassesClient<Channel>| {
                let request = request.clone();
                async move { classes.list(request).await }
            };
            let page = self.ask(ask).await?;
            for category in page.categories {
                all.push(HomedCategory::from_wire(category)?);
            }
            after = page.next;
            if after.is_empty() {
                return Ok(all);
            }
        }
    }

    /// Returns a category, or `None` if it has no home. If it has a default home, returns its pattern.
    ///
    /// # Errors
    /// [`ReadError`] if no node answers in time.
    pub async fn get(&self, category: &str) -> Result<Option<HomedCategory>, ReadError> {
        let answer = self.page(category, String::new(), 1).await?;
        answer.class.map(HomedCategory::from_wire).transpose()
    }

    /// Returns a page of at most 100 streams of a category that were handed over one by one. The page
    /// starts after the name `after`.
    ///
    /// # Errors
    /// [`ReadError`] if no node answers in time.
    pub async fn handed_over(
        &self,
        category: &str,
        after: impl Into<String>,
    ) -> Result<HandedOver, ReadError> {
        let answer = self.page(category, after.into(), 0).await?;
        let stream = |wire: v1::HomedStream| {
            Ok((wire.stream, Home::from_wire(required("home", wire.home)?)))
        };
        let streams = answer.streams.into_iter().map(stream).collect::<Result<_, ReadError>>()?;
        Ok(HandedOver { streams, next: Some(answer.next).filter(|next| !next.is_empty()) })
    }

    /// Waits until every region has received what this client has written, and has confirmed the home of
    /// a category. Waits for at most `within`.
    ///
    /// Returns the regions that are still missing. The list is empty if all have confirmed.
    ///
    /// # Errors
    /// [`ReadError`] if no node answers in time.
    pub async fn await_all(
        &self,
        category: &str,
        within: Duration,
    ) -> Result<Vec<String>, ReadError> {
        let deadline = Instant::now() + within;
        loop {
            let answer = self.page(category, String::new(), 1).await?;
            let mut missing = answer.class.map(|class| class.waits_for).unwrap_or_default();
            missing.extend(answer.behind);
            missing.sort_unstable();
            missing.dedup();
            if missing.is_empty() || Instant::now() + ASK_AGAIN >= deadline {
                return Ok(missing);
            }
            sleep(ASK_AGAIN).await;
        }
    }

    async fn page(
        &self,
        category: &str,
        after: String,
        limit: u32,
    ) -> Result<v1::GetClassResponse, ReadError> {
        let category = category.to_owned();
        let session_token = self.client.session().to_send();
        let deadline_ms = self.client.session_wait_ms();
        let request = v1::GetClassRequest { category, after, limit, session_token, deadline_ms };
        let ask = |mut classes: ClassesClient<Channel>| {
            let request = request.clone();
            async move { classes.get(request).await }
        };
        self.ask(ask).await
    }

    /// Returns the session token for a request, and the longest time in milliseconds that the region may
    /// wait for it.
    fn session(&self) -> (Bytes, u32) {
        (self.client.session().to_send(), self.client.session_wait_ms())
    }

    async fn change<F>(
        &self,
        ask: impl Fn(ClassesClient<Channel>) -> F,
    ) -> Result<v1::ChangeHomeResponse, HomeError>
    where
        F: Future<Output = Result<Response<v1::ChangeHomeResponse>, Status>>,
    {
        let ask = |channel| ask(ClassesClient::new(channel));
        self.client.change_setting(ask).await
    }

    async fn ask<T, F>(&self, ask: impl Fn(ClassesClient<Channel>) -> F) -> Result<T, ReadError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.client.ask(self.client.asking(false), |channel| ask(ClassesClient::new(channel))).await
    }
}

impl Home {
    fn from_wire(wire: v1::Home) -> Self {
        Self { region: wire.region, epoch: wire.epoch }
    }
}

impl HomedCategory {
    fn from_wire(wire: v1::HomedCategory) -> Result<Self, ReadError> {
        let home = Home::from_wire(required("home", wire.home)?);
        Ok(Self { category: wire.category, home, waits_for: wire.waits_for })
    }
}

impl HomeChanged {
    fn from_wire(wire: v1::ChangeHomeResponse) -> Result<Self, ReadError> {
        let home = Home::from_wire(required("home", wire.home)?);
        let dot = wire.dot.map(Dot::try_from).transpose()?;
        Ok(Self { home, repeated: wire.repeated, dot })
    }
}
