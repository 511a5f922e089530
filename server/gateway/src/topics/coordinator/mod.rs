//! The coordinator of groups and transactions: the leader of their home region.
//!
//! ```text
//!   any node ── finds the home in its own log ──► leader of the home ──► core::kafka decides ──► ledger ──► answer
//! ```
//!
//! The coordinator handles one request of a [`ledger`] at a time. It answers after a quorum holds the change, or has confirmed that
//! this node still leads. Everything in its memory can be lost at any time. A request may arrive twice, and late.

mod commit;
mod fence;
mod frontier;
mod groups;
mod holders;
mod known;
mod ledger;
mod page;
mod placing;
mod question;
mod slots;
mod spread;
mod unfinished;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::Caller;
use anabranch_base::env::blocking;
use anabranch_core::kafka::Code;
use anabranch_core::kafka::group::{self, Group};
use anabranch_core::kafka::transaction::Transaction;
use anabranch_core::residency::Holders;
use anabranch_core::{Refusal, RegionName};
use anabranch_log::store::StoreError;
use bytes::Bytes;
pub(super) use commit::copy_tag;
pub(super) use frontier::frontier_of;
use futures_util::future::BoxFuture;
pub(crate) use holders::confine;
pub(super) use known::{Known, current, group_names};
pub(super) use ledger::fold;
use ledger::{Along, Ledger};
use parking_lot::Mutex;
use question::{Place, Question, Reply, Request};
pub(super) use question::{ask_group, ask_transaction};
use serde::Serialize;
use serde::de::DeserializeOwned;
use slots::Slots;
pub(super) use spread::{await_regions, regions_for};
use tokio::time::Instant;
pub(super) use unfinished::open_transactions;

use crate::{AppendError, Failed, Gateway, Pass};

/// Time that the coordinator has for one request.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Reason why a request has no answer. The sender asks again.
#[derive(Debug, thiserror::Error)]
enum Trouble {
    #[error("this node is not the coordinator")]
    Elsewhere,
    #[error("too many groups or transactional ids are in use")]
    Busy,
    #[error("the state does not fit into an event")]
    TooLarge,
    #[error("{0} holds events that no coordinator has written")]
    Damaged(String),
    #[error("the staged records are compacted, so the rest of the transaction is aborted")]
    Compacted,
    #[error("only these regions may copy the next records, and none of them is active: {0}")]
    NeedsHolder(Holders),
    #[error("region {0}, the home of a compacted topic, does not hold the staged batches yet")]
    HomeAway(RegionName),
    #[error("fewer than {0} regions hold the commit yet")]
    RegionsShort(u32),
    #[error("the group {0} cannot be told of the commit")]
    GroupAway(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{}", .0.error)]
    Append(Failed),
}

impl Trouble {
    /// Returns true if a residency rule has refused an append.
    fn is_excluded(&self) -> bool {
        let Self::Append(failed) = self else { return false };
        matches!(&*failed.error, AppendError::Refused(Refusal::Withheld(_)))
    }

    /// Returns true if an append would have exceeded a quota of streams. Asking again does not help.
    fn is_over_quota(&self) -> bool {
        let Self::Append(failed) = self else { return false };
        matches!(&*failed.error, AppendError::Refused(Refusal::NotNow(why)) if why.field == "events" && why.actual > why.limit)
    }
}

impl From<Failed> for Trouble {
    fn from(failed: Failed) -> Self {
        Self::Append(failed)
    }
}

/// Memory of a node as the coordinator. Every node has one, even if it does not serve Kafka's clients itself.
#[derive(Default)]
pub struct Coordinator {
    groups: Slots<Group>,
    transactions: Slots<Transaction>,
    /// Transactional ids whose commit may not be finished.
    committing: Mutex<BTreeSet<String>>,
    /// Term in which this node was last seen to lead, and since when.
    leading: Mutex<Option<(u64, Instant)>>,
    searches: super::once::Searches,
    writers: placing::Writers,
}

impl Coordinator {
    /// Answers a question at the leader of a region, for the nodes of all regions.
    pub(crate) fn answer<'a>(
        &'a self,
        gateway: &'a Gateway,
        question: Bytes,
    ) -> BoxFuture<'a, Bytes> {
        Box::pin(async move {
            let reply = match Question::decode(question) {
                Some((question, batches)) => self.handle(gateway, question, batches).await,
                None => Ok(Reply::Again(
                    "the coordinator cannot read the request; update all nodes".to_owned(),
                )),
            };
            let reply = reply.unwrap_or_else(|trouble| match trouble {
                Trouble::TooLarge => Reply::Refused(Code::InvalidCommitOffsetSize),
                trouble => Reply::Again(trouble.to_string()),
            });
            serde_json::to_vec(&reply).expect("answers have only texts and numbers as keys").into()
        })
    }
}

/// Ledger that this node may change, in one term.
struct Open<T> {
    term: u64,
    ledger: Ledger<T>,
    /// Time from which the state counts its time-outs. `None` until its first request.
    began: Option<Instant>,
    /// Number of changes of regions that were decided at the last request.
    changes: Option<usize>,
}

impl<T: Default + Serialize + DeserializeOwned + Send + 'static> Open<T> {
    /// Returns the ledger of a question if this node coordinates it, and its place. `kept` saves reading.
    async fn of(
        gateway: &Gateway,
        question: &Question,
        kept: Option<Self>,
    ) -> Result<(Self, Place), Trouble> {
        let shard = gateway.first_shard();
        let leadership = shard.raft().leadership().borrow().clone();
        // Many answers need no write, so an older ledger would go unnoticed.
        if !shard.speaks_for_region() {
            return Err(Trouble::Elsewhere);
        }
        let place = question.place(gateway).await?;
        let head = place.head.clone();
        let is_behind = head.as_ref().map_or(0, |head| head.epoch) < question.epoch;
        // An heir waits for everything that the sealed region has written.
        let is_unsettled = head.as_ref().is_some_and(|head| {
            shard.region(|region| {
                region.membership().heir(&head.home).is_some() && !region.is_settled(&head.home)
            })
        });
        if !leadership.ready
            || place.home != *gateway.identity().region()
            || is_behind
            || is_unsettled
        {
            return Err(Trouble::Elsewhere);
        }
        let term = leadership.term;
        if let Some(kept) = kept.filter(|kept| kept.term == term && kept.ledger.head == head) {
            return Ok((kept, place));
        }
        let (reader, name) = (gateway.clone(), question.ledger());
        Ok((
            Self {
                term,
                ledger: blocking(move || Ledger::load(&reader, &name, head)).await?,
                began: None,
                changes: None,
            },
            place,
        ))
    }

    /// Makes another region the home. Returns the reason why the sender must ask again.
    async fn hand_over(mut self, gateway: &Gateway, to: RegionName) -> Trouble {
        let stored = self.ledger.store(gateway, Along { home: Some(to), ..Along::default() }).await;
        stored.err().unwrap_or(Trouble::Elsewhere)
    }

    /// Refuses unless a quorum confirms that this node has led since it read the ledger.
    async fn confirm(&self, gateway: &Gateway) -> Result<(), Trouble> {
        let raft = gateway.first_shard().raft();
        let is_confirmed = raft.read_index(ANSWER_WITHIN).await.is_ok();
        if is_confirmed && raft.leadership().borrow().term == self.term {
            Ok(())
        } else {
            Err(Trouble::Elsewhere)
        }
    }
}

/// Returns the region of the client, if that is another one which takes appends.
fn asking_region(gateway: &Gateway, question: &Question) -> Option<RegionName> {
    let from = question.from.parse().ok().filter(|from| from != gateway.identity().region())?;
    gateway.region(|region| region.membership().is_active(&from)).then_some(from)
}

fn pass_of(gateway: &Gateway, on_behalf: &str) -> Arc<Pass> {
    gateway.access().pass_of_node(Caller::Region(gateway.identity().region().clone()), on_behalf)
}

fn is_on_standby(gateway: &Gateway) -> bool {
    gateway.region(|region| region.membership().is_standby(gateway.identity().region()))
}

impl Coordinator {
    async fn handle(
        &self,
        gateway: &Gateway,
        question: Question,
        batches: Vec<Bytes>,
    ) -> Result<Reply, Trouble> {
        let answer = match question.request.clone() {
            Request::Group(request) => {
                // A transaction of another region outlasts this one, so its offsets must too.
                let is_shared =
                    matches!(request, group::Request::Pend(..) | group::Request::Keep(_))
                        && asking_region(gateway, &question).is_some();
                let regions = question.regions.max(if is_shared { 2 } else { 1 });
                let answer = self.handle_group(gateway, &question, request).await?;
                if !await_regions(gateway, regions).await {
                    return Err(Trouble::RegionsShort(regions));
                }
                answer.map(Reply::Group)
            }
            Request::Transaction { request, asked_ms, on_behalf } => {
                let asked = commit::Asked { request, asked_ms, on_behalf, batches };
                self.handle_transaction(gateway, &question, Some(asked))
                    .await?
                    .map(Reply::Transaction)
            }
            Request::Frontier => Ok(frontier::answer(gateway, &question.from).await?),
            Request::Resume => {
                self.handle_transaction(gateway, &question, None).await?.map(Reply::Transaction)
            }
        };
        Ok(answer.unwrap_or_else(Reply::Refused))
    }
}
