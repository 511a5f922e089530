//! Choice of the node for a read, and requests about the cluster.

use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anabranch_proto::convert::{status_of_all, whole_status};
use anabranch_proto::v1;
use anabranch_proto::v1::cluster_client::ClusterClient;
use futures_util::FutureExt;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};

use crate::append::age_ms;
use crate::client::{Client, MESSAGE_BYTES_MAX};
use crate::error::ReadError;
use crate::failure::ReadFailure;
use crate::login::Channel;
use crate::nodes::Node;
use crate::retry::{Policy, ReadRetry, Step, Whom};
use crate::watchdog::unless;

/// Position of a read among regions and nodes.
pub(crate) struct Route {
    /// Region that later calls should leave if this one is answered elsewhere. A detour for one stream has none.
    began: Option<usize>,
    region: usize,
    at: usize,
    retry: ReadRetry,
    /// True if the client has been in a fallback region together with this read.
    has_moved_along: bool,
}

impl Route {
    /// Starts in the client's own region. A `portable` read, which any region can answer, starts in the
    /// region that the client has moved to.
    pub(crate) fn new(client: &Client, patience: Option<Duration>, portable: bool) -> Self {
        let now = Instant::now();
        let region = if portable { client.first_region() } else { client.base().home() };
        let chosen = &client.regions()[region];
        let retry = ReadRetry::new(now, chosen.size(), policy(client, now, patience, portable));
        Self { began: Some(region), region, at: chosen.turn(), retry, has_moved_along: false }
    }
    /// Forgets earlier failures.
    pub(crate) fn fresh(&mut self, client: &Client, patience: Option<Duration>, portable: bool) {
        let now = Instant::now();
        let nodes = client.regions()[self.region].size();
        self.began = Some(self.region);
        self.retry = ReadRetry::new(now, nodes, policy(client, now, patience, portable));
    }
    /// Returns the node to ask.
    pub(crate) fn node(&self, client: &Client) -> Arc<Node> {
        client.regions()[self.region].node(self.at)
    }
    /// Asks the node, and also the next one if there is no answer `after` this time. Continues at the node that
    /// answers first. A failure of the second node does not count.
    pub(crate) async fn hedge<T, F>(
        &mut self,
        client: &Client,
        after: Duration,
        ask: impl Fn(Arc<Node>) -> F,
    ) -> Result<T, ReadFailure>
    where
        F: Future<Output = Result<T, ReadFailure>>,
    {
        let region = &client.regions()[self.region];
        let next = self.at + 1;
        let second = async {
            sleep(after).await;
            ask(region.node(next)).await
        };
        tokio::select! {
            biased;
            first = ask(self.node(client)) => first,
            Ok(answer) = second, if region.size() > 1 => {
                self.at = next;
                Ok(answer)
            }
        }
    }
    /// Returns the name of the region that is asked.
    pub(crate) fn region<'a>(&self, client: &'a Client) -> &'a str {
        &client.regions()[self.region].name
    }
    /// Returns true if a fallback region is asked.
    pub(crate) fn is_away(&self, client: &Client) -> bool {
        self.region != client.base().home()
    }
    /// Returns true if the client is back in its own region, and has left this endless read behind. The read would
    /// add events to the session that the own region may never get.
    pub(crate) fn is_left_behind(&self, client: &Client) -> bool {
        self.has_moved_along && client.first_region() == client.base().home()
    }
    /// Notes that the node has answered, so that other calls start there.
    pub(crate) fn settled(&mut self, client: &Client) {
        client.regions()[self.region].answered(self.at);
        if let Some(began) = self.began.replace(self.region) {
            client.base().settled(began, self.region);
        }
        self.has_moved_along =
            self.is_away(client) && (self.has_moved_along || client.base().is_away());
    }
    /// Returns once no node of the region answers, if the read is `portable`.
    pub(crate) fn silence(
        &self,
        client: &Client,
        portable: bool,
    ) -> impl Future<Output = ReadFailure> + use<> {
        client.clone().silence(self.region, portable).map(ReadFailure::Silent)
    }
    /// Handles a failure and chooses the next node. Returns the time to wait before the next attempt.
    pub(crate) fn after(
        &mut self,
        client: &Client,
        failure: ReadFailure,
    ) -> Result<Duration, ReadError> {
        let now = Instant::now();
        let failure = if self.is_away(client) { failure.in_fallback() } else { failure };
        if matches!(failure, ReadFailure::Excluded(_)) {
            self.began = None;
        }
        match self.retry.handle(now, client.jitter(), self.region(client), failure) {
            Step::Stop(error) => Err(error),
            Step::Try { whom, after } => {
                match whom {
                    Whom::Same => {}
                    Whom::Next | Whom::Leader(_) => self.at += 1,
                    Whom::NextRegion => {
                        self.region = (self.region + 1) % client.regions().len();
                        let region = &client.regions()[self.region];
                        self.at = region.turn();
                        self.retry.entered_region(now, region.size());
                    }
                }
                Ok(after)
            }
        }
    }
}

fn policy(client: &Client, now: Instant, patience: Option<Duration>, portable: bool) -> Policy {
    Policy {
        deadline: patience.map(|patience| now + patience),
        region_patience: client.options().region_patience,
        may_move: portable && client.regions().len() > 1,
        move_in_doubt: true,
        waits_for_room: true,
    }
}

impl Client {
    /// Returns the status of the client's own region, as one of its nodes sees it. Counts are those of all shards.
    ///
    /// # Errors
    /// [`ReadError`] if no node answers in time.
    pub async fn status(&self) -> Result<v1::StatusResponse, ReadError> {
        self.ask_home(|cluster| async move { status_at(&cluster).await.map(Response::new) }).await
    }

    /// Returns the status as the node at `address` sees it. Asks no other node.
    ///
    /// # Errors
    /// [`ReadError`] if the node does not answer.
    pub async fn status_at(&self, address: &str) -> Result<v1::StatusResponse, ReadError> {
        let broken = |error: tonic::transport::Error| ReadError::Invalid {
            field: "address".into(),
            problem: error.to_string(),
        };
        let node = Node::new(address, self.dialer()).map_err(broken)?;
        let limit = self.options().attempt_timeout;
        let cluster = ClusterClient::new(node.channel());
        let asked = Instant::now();
        let answer = match timeout(limit, status_at(&cluster)).await {
            Ok(answer) => answer,
            Err(_) => Err(Status::deadline_exceeded(format!("no answer within {limit:?}"))),
        };
        let unavailable =
            |last| ReadError::Unavailable { waited: asked.elapsed(), last: Box::new(last) };
        answer.map_err(unavailable)
    }

    /// Returns hashes of everything that a node of the client's own region holds in the first shard. They can be compared
    /// between regions.
    ///
    /// For each stream of `buckets`, the answer also has a hash of its own.
    ///
    /// # Errors
    /// [`ReadError`] if no node answers in time.
    pub async fn fingerprint(&self, buckets: &[u32]) -> Result<v1::FingerprintResponse, ReadError> {
        let request = v1::FingerprintRequest { shard: 0, buckets: buckets.to_vec() };
        let ask = |mut cluster: ClusterClient<Channel>| {
            let request = request.clone();
            async move { cluster.fingerprint(request).await }
        };
        self.ask_home(ask).await
    }

    /// Asks the nodes of the own region until one answers. Another region would give a different answer.
    async fn ask_home<T, F>(
        &self,
        ask: impl Fn(ClusterClient<Channel>) -> F,
    ) -> Result<T, ReadError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let asking = Asking { answer_within: self.options().attempt_timeout, ..self.asking(false) };
        let ask =
            |channel| ask(ClusterClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX));
        self.ask(asking, ask).await
    }

    /// Returns the settings of a request that may wait for the session.
    pub(crate) fn asking(&self, portable: bool) -> Asking {
        let options = self.options();
        let answer_within = options.attempt_timeout + options.session_wait;
        Asking {
            portable,
            patience: options.timeout,
            answer_within,
            pause_max: Duration::MAX,
            waits_if_behind: false,
        }
    }
    pub(crate) fn session_wait_ms(&self) -> u32 {
        u32::try_from(self.options().session_wait.as_millis()).unwrap_or(u32::MAX)
    }

    /// Asks nodes until one answers.
    pub(crate) async fn ask<T, F>(
        &self,
        asking: Asking,
        ask: impl Fn(Channel) -> F,
    ) -> Result<T, ReadError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.ask_nodes(asking, |node| ask(node.channel())).await
    }

    /// Does the same as [`ask`](Self::ask), for a change with an id. `ask` also gets the `first_sent_ms_ago` of its attempt.
    pub(crate) async fn ask_with_age<T, F>(
        &self,
        asking: Asking,
        ask: impl Fn(Channel, u64) -> F,
    ) -> Result<T, ReadError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let first_sent = OnceLock::new();
        self.ask(asking, |channel| {
            let ago = first_sent.get().map(Instant::elapsed);
            first_sent.get_or_init(Instant::now);
            ask(channel, ago.map_or(0, age_ms))
        })
        .await
    }

    /// Does the same as [`ask`](Self::ask), for requests that may take a lane.
    pub(crate) async fn ask_nodes<T, F>(
        &self,
        asking: Asking,
        ask: impl Fn(Arc<Node>) -> F,
    ) -> Result<T, ReadError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut route = Route::new(self, Some(asking.patience), asking.portable);
        loop {
            let node = route.node(self);
            let limit = asking.answer_within;
            let silence = route.silence(self, asking.portable);
            let failure = match unless(silence, timeout(limit, ask(Arc::clone(&node)))).await {
                Ok(Ok(Ok(answer))) => {
                    route.settled(self);
                    return Ok(answer.into_inner());
                }
                Ok(Ok(Err(status))) => {
                    node.failed(self.dialer(), &status);
                    ReadFailure::of(status)
                }
                Err(silent) => silent,
                Ok(Err(_)) => {
                    node.renew(self.dialer());
                    ReadFailure::Broken(Status::deadline_exceeded(format!(
                        "no answer within {limit:?}"
                    )))
                }
            };
            if matches!(failure, ReadFailure::Broken(_))
                && let Some(failing) = route.retry.out_of_patience(Instant::now())
                && self.may_wait_for_another_region(route.region, route.at + 1, failing).await
            {
                route.retry.excuse();
            }
            if asking.waits_if_behind && matches!(failure, ReadFailure::NotCaughtUp { .. }) {
                route.retry.excuse();
            }
            let is_told = matches!(failure, ReadFailure::Later { .. });
            let pause = route.after(self, failure)?;
            sleep(if is_told { pause } else { pause.min(asking.pause_max) }).await;
        }
    }
}

async fn status_at(node: &ClusterClient<Channel>) -> Result<v1::StatusResponse, Status> {
    let ask = |request| async move { node.clone().status(request).await.map(Response::into_inner) };
    status_of_all(ask).await.map(whole_status)
}

/// Settings of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Asking {
    /// True if another region may answer as well.
    pub(crate) portable: bool,
    /// Time to try before giving up.
    pub(crate) patience: Duration,
    /// Time limit for the answer of one node.
    pub(crate) answer_within: Duration,
    /// Longest pause between two attempts, unless the node asks for more.
    pub(crate) pause_max: Duration,
    /// True if the request stays in a region that lacks events which it needs.
    pub(crate) waits_if_behind: bool,
}
