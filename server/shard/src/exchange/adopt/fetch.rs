//! Fetches the snapshot of a member, and proposes it chunk by chunk.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::signing::Scheme;
use anabranch_core::{Incarnation, RegionName};
use anabranch_gossip::{AskError, Gossip};
use anabranch_log::Log;
use anabranch_proto::carried;
use anabranch_raft::RaftGroup;
use anyhow::{Context, Result, anyhow, ensure};
use bytes::{Bytes, BytesMut};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::parts::Parts;
use super::wire::{Asker, Offer, Page, Question};
use crate::apply::machine::Checkpointer;
use crate::apply::state::ShardState;
use crate::exchange::inlet::Inlet;

/// Longest wait for one page.
const PAGE_WITHIN: Duration = Duration::from_secs(30);
/// Time for which a question is repeated after it first failed, and the pause in between.
const REPEAT_FOR: Duration = Duration::from_secs(10);
const REPEAT_EVERY: Duration = Duration::from_millis(100);
/// Time after which a page is asked for again while payloads are fetched, so that the giver keeps the transfer open.
const KEEP_OPEN_EVERY: Duration = Duration::from_secs(30);
/// Largest chunk that is taken. It must fit in an entry.
const CHUNK_BYTES_MAX: usize = 24 * 1024 * 1024;

/// Side of the leader whose log may need a snapshot.
pub(crate) struct Taker {
    pub(crate) term: u64,
    pub(crate) state: Arc<ShardState>,
    pub(crate) machine: Arc<Checkpointer>,
    pub(crate) raft: RaftGroup,
    pub(crate) log: Log,
    pub(crate) inlet: Arc<Inlet>,
    pub(crate) gossip: Arc<watch::Receiver<Option<Gossip>>>,
    pub(crate) scheme: Arc<dyn Scheme>,
}

impl Taker {
    /// Makes the log continue from the offered snapshot, or shows the operator why it does not. Nothing else may be proposed
    /// meanwhile. If the future is dropped, the next entry abandons the snapshot.
    pub(crate) async fn take(&self, offer: &Offer, id: u64, incarnation: Incarnation) {
        let from = &offer.giver.region;
        tracing::info!(%from, "events that this region lacks are purged; fetching a snapshot");
        let error = self.fetch(offer, id, incarnation).await.err();
        let problem =
            |error| format!("the snapshot of {from} failed, and is tried again: {error:#}");
        self.inlet.set_behind(error.map(problem));
    }

    async fn fetch(&self, offer: &Offer, id: u64, incarnation: Incarnation) -> Result<()> {
        let from = &offer.giver.region;
        let asker = self.state.region(Asker::of).context("the log is empty")?;
        self.insist(from, Question::Open { id, asker }).await?;
        let ask_page = |number| async move {
            anyhow::Ok(Page::decode(self.insist(from, Question::Page { id, number }).await?)?)
        };
        let mut hash = blake3::Hasher::new();
        let mut unread = BytesMut::new();
        let mut parts = Parts::new(self, from, incarnation);
        let mut number = 0;
        let mut page = ask_page(number).await?;
        let signature = loop {
            hash.update(&page.bytes);
            unread.extend_from_slice(&page.bytes);
            let proposed = Notify::new();
            let proposing = async {
                while let Some(chunk) = split_chunk(&mut unread)? {
                    parts.push(chunk).await?;
                }
                proposed.notify_one();
                anyhow::Ok(())
            };
            if let Some(signature) = page.signature {
                proposing.await?;
                break signature;
            }
            number += 1;
            let asking = async {
                loop {
                    let page = ask_page(number).await?;
                    if timeout(KEEP_OPEN_EVERY, proposed.notified()).await.is_ok() {
                        return anyhow::Ok(page);
                    }
                }
            };
            (page, ()) = futures_util::future::try_join(asking, proposing).await?;
        };
        let key = self.state.region(|region| region.key_of(&offer.giver)).or(offer.key);
        let hash = hash.finalize();
        ensure!(
            key.is_none_or(|key| key.has_signed(hash.as_bytes(), &signature, &*self.scheme)),
            "its signature is wrong"
        );
        parts.end().await
    }

    /// Asks until the question gets through, so that a transfer outlasts the end of a session.
    async fn insist(&self, region: &RegionName, question: Question) -> Result<Bytes> {
        let mut failed = None;
        loop {
            let answer = self.ask(region, &question, PAGE_WITHIN).await;
            let is_lost = answer.as_ref().is_err_and(|error| error.is::<AskError>());
            if !is_lost || failed.get_or_insert_with(Instant::now).elapsed() >= REPEAT_FOR {
                return answer;
            }
            sleep(REPEAT_EVERY).await;
        }
    }

    pub(super) async fn ask(
        &self,
        region: &RegionName,
        question: &Question,
        within: Duration,
    ) -> Result<Bytes> {
        let gossip = self.gossip.borrow().clone().context("gossip does not run")?;
        let question = carried::ask_snapshot(question.encode());
        let answer = gossip.ask(region, self.raft.shard(), question, within).await?;
        carried::read_answered(answer)?.map_err(|status| anyhow!("{}", status.message()))
    }
}

/// Takes the first chunk off the bytes of pages, if it is whole.
fn split_chunk(unread: &mut BytesMut) -> Result<Option<Bytes>> {
    let Some((length, rest)) = unread.split_first_chunk() else { return Ok(None) };
    let length = u32::from_be_bytes(*length) as usize;
    ensure!(length <= CHUNK_BYTES_MAX, "a chunk has {length} bytes, more than {CHUNK_BYTES_MAX}");
    Ok((length <= rest.len()).then(|| unread.split_to(4 + length).freeze().slice(4..)))
}
