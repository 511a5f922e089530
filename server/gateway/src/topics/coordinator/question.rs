//! Requests on their way to a coordinator.

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::codec::{Put, Reader};
use anabranch_core::kafka::{
    Code, GROUP_PREFIX, Move, TRANSACTION_PREFIX, group, is_id, transaction,
};
use anabranch_core::{DecodeError, RegionName};
use anabranch_views::read::newest;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::ledger::{self, Head};
use super::{ANSWER_WITHIN, Trouble, commit};
use crate::{Gateway, route};

/// Time for which a node tries to reach a coordinator before it tells its client to try again.
const TRY_FOR: Duration = Duration::from_secs(5);

/// Request, as it travels between nodes. Batches follow its JSON.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Question {
    /// Name of the group, or the transactional id.
    pub(super) id: String,
    pub(super) request: Request,
    /// Region of the client.
    pub(super) from: String,
    /// Epoch of the ledger that the sender knows.
    pub(super) epoch: u32,
    /// User whose quota a new group counts on.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) on_behalf: String,
    /// Number of regions that must hold the state of the group before the answer.
    #[serde(default)]
    pub(super) regions: u32,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Request {
    Group(group::Request),
    Transaction {
        request: transaction::Request,
        /// Time at which the sender got the request, in Unix milliseconds.
        asked_ms: u64,
        /// User whose quotas the batches count on.
        on_behalf: String,
    },
    /// Finishes the commit of a transactional id if one is under way, or aborts a transaction that is overdue.
    Resume,
    /// Asks what the region holds.
    Frontier,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Reply {
    Group(group::Answer),
    Transaction(transaction::Answer),
    /// An encoded context.
    Frontier(Vec<u8>),
    Refused(Code),
    /// The coordinator could not answer, for this reason.
    Again(String),
}

/// Place of a ledger, as one node knows it.
pub(super) struct Place {
    pub(super) head: Option<Head>,
    /// Region whose leader coordinates.
    pub(super) home: RegionName,
    /// Region that an operator wants to be the home.
    pub(super) wanted: Option<RegionName>,
    /// Number of moves that operators have asked for, if the newest one is forced. Otherwise 0.
    pub(super) forced: u32,
}

impl Question {
    pub(super) fn ledger(&self) -> String {
        let prefix = if matches!(self.request, Request::Group(_)) {
            GROUP_PREFIX
        } else {
            TRANSACTION_PREFIX
        };
        format!("{prefix}{}", self.id)
    }

    pub(super) fn encode(&self, batches: &[Bytes]) -> Bytes {
        let mut out = Vec::new();
        out.put_slice_with_len(
            &serde_json::to_vec(self).expect("requests have only texts and numbers as keys"),
        );
        batches.iter().for_each(|batch| out.put_slice_with_len(batch));
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Option<(Self, Vec<Bytes>)> {
        let mut reader = Reader::new(bytes);
        let question = serde_json::from_slice(&reader.slice("question").ok()?).ok()?;
        let batches = std::iter::from_fn(|| (!reader.is_empty()).then(|| reader.slice("batch")));
        Some((question, batches.collect::<Result<_, DecodeError>>().ok()?))
    }

    pub(super) async fn place(&self, gateway: &Gateway) -> Result<Place, Trouble> {
        let gateway = gateway.clone();
        let name = self.ledger();
        let id = self.id.clone();
        let is_group = matches!(self.request, Request::Group(_));
        blocking(move || {
            let log = gateway.first_shard().state();
            let own = gateway.identity().region();
            // A commit must be finished, even if another region has begun to use the id at the same time.
            let head = if !is_group && commit::is_under_way(log, &id, own) {
                Head::in_stream_of(log, &name, own.clone())?
            } else {
                None
            };
            let head = head
                .filter(|head| head.home == *own)
                .map_or_else(|| Head::of(log, &name), |head| Ok(Some(head)))?;
            let moves = Move::stream(&id);
            let count = if is_group { ledger::events_in(log, &moves) } else { 0 };
            let wish = newest(log.store(), &moves, count)?;
            let wish = wish.and_then(|wish| serde_json::from_slice::<Move>(&wish).ok());
            Ok(log.region(|region| {
                let wanted = wish.as_ref().and_then(|wish| {
                    region.regions().iter().find(|name| name.as_str() == wish.region)
                });
                let forced = wanted.filter(|_| wish.as_ref().is_some_and(|wish| wish.force));
                let stored = head
                    .as_ref()
                    .map(|head| region.membership().heir(&head.home).unwrap_or(&head.home));
                let home = forced.or(stored).or(wanted).unwrap_or(own).clone();
                Place {
                    home,
                    wanted: wanted.cloned(),
                    forced: forced.map_or(0, |_| count as u32),
                    head,
                }
            }))
        })
        .await
    }

    /// Asks the coordinator, wherever it is.
    async fn ask(mut self, gateway: &Gateway, batches: Vec<Bytes>) -> Result<Reply, Code> {
        let mut pauses = route::pauses(Instant::now() + TRY_FOR);
        loop {
            let why = match self.ask_once(gateway, &batches).await {
                Ok(Reply::Refused(code)) => return Err(code),
                Ok(Reply::Again(why)) | Err(why) => why,
                Ok(reply) => return Ok(reply),
            };
            let Some(pause) = pauses.next() else {
                tracing::debug!(
                    ledger = self.ledger(),
                    why,
                    "the coordinator does not answer; the Kafka client will ask again"
                );
                return Err(Code::CoordinatorNotAvailable);
            };
            sleep(pause).await;
        }
    }

    pub(super) async fn ask_once(
        &mut self,
        gateway: &Gateway,
        batches: &[Bytes],
    ) -> Result<Reply, String> {
        let place = self.place(gateway).await.map_err(|trouble| trouble.to_string())?;
        self.epoch = place.head.map_or(0, |head| head.epoch);
        let way = gateway.way_to(&place.home, ANSWER_WITHIN);
        let reply = gateway.coordinate(&place.home, self.encode(batches), way).await;
        serde_json::from_slice(&reply.map_err(|status| status.message().to_owned())?)
            .map_err(|error| error.to_string())
    }
}

pub(super) fn question(gateway: &Gateway, id: &str, request: Request) -> Question {
    Question {
        id: id.to_owned(),
        request,
        from: gateway.identity().region().to_string(),
        epoch: 0,
        on_behalf: String::new(),
        regions: 1,
    }
}

/// Asks the coordinator of a group.
pub(in crate::topics) async fn ask_group(
    gateway: &Gateway,
    on_behalf: String,
    name: &str,
    request: group::Request,
) -> Result<group::Answer, Code> {
    if !is_id(name) {
        return Err(Code::InvalidGroupId);
    }
    let asked = Question { on_behalf, ..question(gateway, name, Request::Group(request)) };
    match asked.ask(gateway, Vec::new()).await? {
        Reply::Group(answer) => Ok(answer),
        _ => Err(Code::CoordinatorNotAvailable),
    }
}

/// Makes a request of a commit to each of its groups, and waits until so many regions hold their states.
pub(super) async fn tell_groups(
    gateway: &Gateway,
    names: &BTreeSet<String>,
    request: group::Request,
    regions: u32,
) -> Result<(), Trouble> {
    for name in names {
        let asked =
            Question { regions, ..question(gateway, name, Request::Group(request.clone())) };
        asked.ask(gateway, Vec::new()).await.map_err(|_| Trouble::GroupAway(name.clone()))?;
    }
    Ok(())
}

/// Asks the coordinator of a transactional id. `batches` go with a request to stage them.
pub(in crate::topics) async fn ask_transaction(
    gateway: &Gateway,
    on_behalf: &str,
    id: &str,
    request: transaction::Request,
    batches: Vec<Bytes>,
) -> Result<transaction::Answer, Code> {
    if !is_id(id) {
        return Err(Code::InvalidRequest);
    }
    let request = Request::Transaction {
        request,
        asked_ms: gateway.clock().unix_ms(),
        on_behalf: on_behalf.to_owned(),
    };
    match question(gateway, id, request).ask(gateway, batches).await? {
        Reply::Transaction(answer) => Ok(answer),
        _ => Err(Code::CoordinatorNotAvailable),
    }
}
