//! Fetches the snapshot of a member, and proposes it chunk by chunk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_base::keys::{Name, names_in};
use anabranch_core::region::Outcome;
use anabranch_core::signing::Scheme;
use anabranch_core::{Command, Incarnation, RegionName};
use anabranch_gossip::{AskError, Gossip};
use anabranch_log::Log;
use anabranch_proto::carried;
use anabranch_raft::RaftGroup;
use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::{Bytes, BytesMut};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::wire::{Asker, Offer, Page, Part, Question};
use crate::shard::inlet::Inlet;
use crate::shard::snapshot::commands_in;
use crate::shard::{ShardState, keys};

/// Longest wait for one page.
const PAGE_WITHIN: Duration = Duration::from_secs(30);
/// Time for which a question is repeated after it first failed, and the pause in between.
const REPEAT_FOR: Duration = Duration::from_secs(10);
const REPEAT_EVERY: Duration = Duration::from_millis(100);
/// Largest chunk that is taken. It must fit in an entry.
const CHUNK_BYTES_MAX: usize = 24 * 1024 * 1024;

/// Side of the leader whose log may need a snapshot.
pub(in crate::shard) struct Taker {
    pub(in crate::shard) term: u64,
    pub(in crate::shard) state: Arc<ShardState>,
    pub(in crate::shard) raft: RaftGroup,
    pub(in crate::shard) log: Log,
    pub(in crate::shard) inlet: Arc<Inlet>,
    pub(in crate::shard) gossip: Arc<watch::Receiver<Option<Gossip>>>,
    pub(in crate::shard) scheme: Arc<dyn Scheme>,
}

impl Taker {
    /// Makes the log continue from the offered snapshot, or shows the operator why it does not. Nothing else may be proposed
    /// meanwhile. If the future is dropped, the next entry abandons the snapshot.
    pub(in crate::shard) async fn take(&self, offer: &Offer, id: u64, incarnation: Incarnation) {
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
        let mut parts = 0;
        let mut number = 0;
        let mut page = ask_page(number).await?;
        let signature = loop {
            hash.update(&page.bytes);
            unread.extend_from_slice(&page.bytes);
            let proposing = self.propose_chunks(from, &mut unread, &mut parts);
            if let Some(signature) = page.signature {
                proposing.await?;
                break signature;
            }
            number += 1;
            (page, ()) = futures_util::future::try_join(ask_page(number), proposing).await?;
        };
        let key = self.state.region(|region| region.key_of(&offer.giver)).or(offer.key);
        let hash = hash.finalize();
        ensure!(
            key.is_none_or(|key| key.has_signed(hash.as_bytes(), &signature, &*self.scheme)),
            "its signature is wrong"
        );
        self.propose(Part::End(incarnation).command(parts, &[])).await
    }

    /// Proposes the whole chunks in `unread`, each once its keys are here.
    async fn propose_chunks(
        &self,
        from: &RegionName,
        unread: &mut BytesMut,
        parts: &mut u64,
    ) -> Result<()> {
        while let Some(chunk) = split_chunk(unread)? {
            let part = Part::Chunk(chunk.clone());
            let names = blocking(move || keys_in(chunk)).await?;
            let command = part.command(*parts, &Vec::from_iter(names.iter().cloned()));
            let gossip = Arc::downgrade(&self.gossip);
            keys::fetch_named(&self.state, &gossip, from, self.raft.shard(), names).await?;
            self.propose(command).await?;
            *parts += 1;
        }
        Ok(())
    }

    async fn propose(&self, command: Bytes) -> Result<()> {
        ensure!(self.log.lack().is_none(), "the disk of the leader has no room");
        match self.raft.propose_in(self.term, command).await?.outcome {
            Outcome::Accepted => Ok(()),
            Outcome::Refused(refused) => bail!(refused),
        }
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

/// Returns the keys that the events of a chunk need. Also checks the events, because nodes trust their own log.
fn keys_in(chunk: Bytes) -> Result<BTreeSet<Name>> {
    let mut names = BTreeSet::new();
    for placed in commands_in(chunk)?.iter().flat_map(Command::bundles) {
        placed.bundle.try_look()?;
        names.extend(names_in(&placed.bundle));
    }
    Ok(names)
}
