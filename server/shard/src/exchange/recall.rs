//! The question of a new leader to the leaders of the other regions: where does your history of this log end?
//!
//! Reports do not settle that. They come from the applied state of any node, which lacks the bundles that wait for import.
//! And a log that was rolled back, and has written on, is no shorter than they say (ADR 0007).

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::codec::Reader;
use anabranch_core::refusal::Inactive;
use anabranch_core::signing::{Scheme, SignedHead};
use anabranch_core::{Chain, Origin, RegionName, Seq};
use anabranch_gossip::Gossip;
use anabranch_proto::carried;
use anabranch_proto::internal::Call;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::inlet::Inlet;
use crate::Shard;
use crate::apply::state::ShardState;

/// Method of the question. Its message is an origin, and [`Shard::last_received`] answers it.
pub const LAST_RECEIVED: &str = "/anabranch.internal.Shard/LastReceived";
/// Longest wait for an answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// Shortest and longest pause between two tries.
const PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

/// Time after its start for which a node writes nothing by itself, unless all other members have answered.
pub const DOUBTS_ITS_LOG_FOR: Duration = Duration::from_secs(120);

/// Comparison of this region's events with their copies in other regions, for one leadership.
pub(crate) struct Recall {
    pub(crate) own: Origin,
    pub(crate) state: Arc<ShardState>,
    pub(crate) inlet: Arc<Inlet>,
    pub(crate) scheme: Arc<dyn Scheme>,
    pub(crate) gossip: watch::Receiver<Option<Gossip>>,
}

impl Recall {
    /// Marks the other regions as awaited, and returns the task that asks them.
    pub(crate) fn begin(self) -> impl Future<Output = Infallible> {
        let others: Vec<RegionName> = self.state.region(|region| {
            // Only a signature proves an answer, and a guest has written nothing.
            let asks = region.signs() && region.inactive() != Some(Inactive::Guest);
            let all = region.regions().iter();
            all.filter(|other| asks && **other != self.own.region).cloned().collect()
        });
        self.inlet.evidence.await_leaders(&others);
        async move {
            join_all(others.iter().map(|other| self.compare_with(other))).await;
            std::future::pending().await
        }
    }

    async fn compare_with(&self, other: &RegionName) {
        let began = Instant::now();
        loop {
            if let Some(answer) = self.ask(other).await {
                let is_compared = match self.proven(answer) {
                    Some(head) => self.compare(other, head).await,
                    None => true,
                };
                self.inlet.evidence.hear_leader(other);
                if is_compared {
                    return;
                }
            }
            sleep((began.elapsed() / 10).clamp(PAUSE.0, PAUSE.1)).await;
        }
    }

    async fn ask(&self, other: &RegionName) -> Option<Bytes> {
        let gossip = self.gossip.borrow().clone()?;
        ask_last_received(&gossip, other, &self.own).await
    }

    /// Returns the head in an answer, if it has this log's signature.
    fn proven(&self, answer: Bytes) -> Option<SignedHead> {
        let head = SignedHead::decode(&mut Reader::new(answer)).ok()?;
        let key = self.state.region(|region| region.signer(&*self.scheme, &self.own))?.key();
        (head.origin == self.own && head.is_by(&key, &*self.scheme)).then_some(head)
    }

    /// Returns false if the log ends before the head. Commands on their way may still take its numbers.
    async fn compare(&self, other: &RegionName, head: SignedHead) -> bool {
        let SignedHead { origin, last, chain, .. } = head;
        if self.state.region(|region| region.head(&origin).seq < last) {
            self.inlet.evidence.note_held(&origin, other, last);
            return false;
        }
        let state = Arc::clone(&self.state);
        if blocking(move || state.contradicts(&origin, last, chain)).await {
            self.inlet.evidence.note_fork(&self.own, other, last);
        }
        true
    }
}

/// Returns the answer of a region's leader to [`LAST_RECEIVED`].
pub(crate) async fn ask_last_received(
    gossip: &Gossip,
    other: &RegionName,
    origin: &Origin,
) -> Option<Bytes> {
    let mut message = Vec::new();
    origin.encode(&mut message);
    let call =
        Call { method: LAST_RECEIVED.to_owned(), message: message.into(), ..Call::default() };
    let answer = gossip.ask(other, origin.shard, carried::call(call), ANSWER_WITHIN).await;
    carried::read_answered(answer.ok()?).ok()?.ok()
}

impl ShardState {
    /// Returns true if the log shows that no bundle of `origin` ends at `last` with this chain hash. Waits for the disk.
    pub fn contradicts(&self, origin: &Origin, last: Seq, chain: Chain) -> bool {
        let head = self.region(|region| region.head(origin));
        if head.seq <= last {
            return head.seq == last && head.chain != chain;
        }
        // The bundle at `last` may be purged. The next one stays while a region lacks it.
        let next = self.store().read_origin(origin, last.next(), 1).unwrap_or_default();
        next.first().map(|next| next.bundle()).is_some_and(|next| {
            !next.is_thinned() && next.first() <= last.next() && next.header().prev != chain
        })
    }
}

impl Shard {
    /// Returns the signed end of all that this region has received of `origin`, in its log or not. Empty if there is none.
    ///
    /// # Errors
    /// This node does not lead.
    pub fn last_received(&self, origin: &Origin) -> Result<Bytes, Status> {
        let head = self.region(|region| self.inner.inlet.last_received(region, origin));
        let mut answer = Vec::new();
        if let Some(head) = head.map_err(|error| Status::unavailable(error.to_string()))? {
            head.encode(&mut answer);
        }
        Ok(answer.into())
    }

    /// Returns the members that this node still waits for before it fires timers or enforces retention.
    ///
    /// Its disk may be an older copy, and any new event would then fork the log. A client cannot wait for long, but this
    /// work can.
    pub fn awaited_since_start(&self) -> Vec<RegionName> {
        let inner = &self.inner;
        if inner.clock.monotonic().saturating_sub(inner.opened) >= DOUBTS_ITS_LOG_FOR {
            return Vec::new();
        }
        let own = self.raft().identity().region();
        let mut members = self.region(|region| region.members().to_vec());
        members.retain(|other| other != own && !inner.evidence.has_ever_answered(other));
        members
    }

    /// Returns the regions that had not answered when this process stopped listening, and began to write.
    pub fn unheard_at_start(&self) -> Vec<RegionName> {
        self.inner.evidence.unheard()
    }
}
