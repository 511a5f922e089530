//! Carries the chunks of a snapshot from one node to another. The receiver asks for them.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{Net, blocking};
use anabranch_base::keys::{KeyError, Keys};
use anabranch_core::codec::Reader;
use anabranch_core::errors::causes;
use anabranch_core::{DecodeError, ShardId};
use anabranch_gossip::LiveTls;
use anabranch_log::Log;
use anabranch_proto::internal::Frame;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use super::{SnapshotFailed, SnapshotPart, SnapshotSink, Snapshots, Staged};
use crate::commit_mark::outcome;
use crate::encoding::{
    committed_from, put_maybe_log_id, resume_from, take_maybe_log_id, vote_bytes, vote_from,
};
use crate::formats::{format_of, region_and_format};
use crate::history::Witness;
use crate::identity::Identity;
use crate::link::{Dialer, Link};
use crate::purge::last_entry;
use crate::storage::log_id;
use crate::terms;
use crate::types::{LeaderId, LogId, Vote};

/// Longest time that one end waits for the other to send or take a chunk.
pub(super) const CHUNK_WITHIN: Duration = Duration::from_secs(15);
/// Longest time until a node accepts the request. It does so before it reads anything.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// A request for a snapshot.
#[derive(Clone, Copy)]
pub(crate) struct Wanted {
    /// Entry that it must reach.
    least: Option<LogId>,
    has_archive: bool,
}

impl Wanted {
    pub(crate) fn decode(frame: &Frame) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(frame.body.clone());
        let least = take_maybe_log_id(&mut reader)?;
        reader.finish("a request for a snapshot")?;
        Ok(Self { least, has_archive: frame.has_archive })
    }
}

/// Sends the present state in copies of `envelope`. Gives up on a receiver that stalls, because a source delays purges.
pub(crate) async fn give(
    snapshots: Arc<dyn Snapshots>,
    Wanted { least, has_archive }: Wanted,
    envelope: Frame,
    frames: mpsc::Sender<Result<Frame, Status>>,
) {
    let giving = async {
        let (resume, mut parts) = blocking(move || snapshots.source(has_archive)).await?;
        if Some(resume_from(resume.bytes)?.0) < least {
            return Err(format!("it has only applied the log up to entry {}", resume.index).into());
        }
        loop {
            let next;
            (next, parts) = blocking(move || (parts.next(), parts)).await;
            let Some(SnapshotPart { chunk, keys }) = next.transpose()? else {
                return Ok::<_, SnapshotFailed>(());
            };
            let frame = Frame { body: chunk, keys, ..envelope.clone() };
            frames.send_timeout(Ok(frame), CHUNK_WITHIN).await?;
        }
    };
    if let Err(error) = giving.await {
        let reason = causes(&*error);
        tracing::info!(peer = envelope.to, reason, "a snapshot was not sent to its end");
        // A receiver that is gone needs no reason.
        let _ = frames.send_timeout(Err(Status::unavailable(reason)), CHUNK_WITHIN).await;
    }
}

/// Fetches snapshots and entries from other nodes of the region. It needs no running group.
pub struct Fetcher {
    pub(crate) identity: Arc<Identity>,
    pub(crate) shard: ShardId,
    pub(super) keys: Option<Arc<Keys>>,
    pub(crate) dialer: Dialer,
}

impl Fetcher {
    /// Returns a fetcher that stores the keys of subjects in `keys`.
    pub fn new(
        identity: Arc<Identity>,
        shard: ShardId,
        keys: Option<Arc<Keys>>,
        net: Arc<dyn Net>,
        tls: Option<LiveTls>,
    ) -> Self {
        Self { identity, shard, keys, dialer: Dialer::new(net, tls, ANSWER_WITHIN) }
    }

    /// Fetches a snapshot that can replace all of `log`. So this node forgets no entry that may still be committed.
    ///
    /// The log also gets the term of the other node. With an older vote, a deposed leader would count as the present one, and
    /// its lack of the new entries as a divergence.
    ///
    /// # Errors
    /// The node is not reached, is behind or holds another history; or the sink has failed.
    pub async fn fetch_instead_of(
        &self,
        log: &Log,
        (node, address): (u64, &str),
        sink: Box<dyn SnapshotSink>,
    ) -> Result<Staged, SnapshotFailed> {
        // The log may be the last copy of its history. No other history must replace it.
        self.identity.learn_recorded(self.shard);
        self.compare(log, (node, address)).await?;
        let committed = committed_from(log.hard_state().committed)?;
        let least = last_entry(log).map(log_id).max(committed);
        let staged = self.fetch(least, (node, address), sink).await?;
        // The other node may have followed a later leader since the first comparison.
        raise_vote(log, self.compare(log, (node, address)).await?.vote.leader_id).await?;
        Ok(staged)
    }

    /// Lets a node compare its history with that of `log`. Returns its witness.
    async fn compare(
        &self,
        log: &Log,
        (node, address): (u64, &str),
    ) -> Result<Witness, SnapshotFailed> {
        let witness = self.identity.frame(self.shard, node, Witness::of(log).encode());
        let mut client = Link::new(self.dialer.clone(), address.into(), CHUNK_WITHIN).client()?;
        let answer = timeout(ANSWER_WITHIN, client.compare(witness)).await?.map_err(reason)?;
        Ok(Witness::decode(answer.into_inner().body)?)
    }

    /// Fetches a snapshot that reaches entry `least`.
    pub(super) async fn fetch(
        &self,
        least: Option<LogId>,
        (node, address): (u64, &str),
        mut sink: Box<dyn SnapshotSink>,
    ) -> Result<Staged, SnapshotFailed> {
        let mut body = Vec::new();
        put_maybe_log_id(&mut body, least.as_ref());
        let request = self.identity.frame(self.shard, node, body.into());
        let request = Frame { has_archive: sink.has_archive(), ..request };
        let mut client = Link::new(self.dialer.clone(), address.into(), CHUNK_WITHIN).client()?;
        let answer = timeout(ANSWER_WITHIN, client.snapshot(request)).await?;
        let mut frames = answer.map_err(reason)?.into_inner();
        while let Some(frame) = timeout(CHUNK_WITHIN, frames.message()).await?.map_err(reason)? {
            self.identity.admit(&frame)?;
            region_and_format(&frame).1.check_readable(self.identity.reads())?;
            let keys = self.keys.clone();
            sink = blocking(move || {
                if !frame.keys.is_empty() {
                    keys.ok_or(KeyError::NoMaster)?.take(&frame.keys)?;
                }
                if !frame.body.is_empty() {
                    sink.push(frame.body)?;
                }
                Ok::<_, SnapshotFailed>(sink)
            })
            .await?;
        }
        let mut has_more = true;
        while has_more {
            (has_more, sink) = blocking(move || sink.step().map(|more| (more, sink))).await?;
        }
        blocking(move || sink.finish()).await
    }
}

/// Makes the log refuse all leaders before `leader_id`, durably.
async fn raise_vote(log: &Log, leader_id: LeaderId) -> Result<(), SnapshotFailed> {
    let ours = vote_from(log.hard_state().vote)?.map(|vote| vote.leader_id);
    terms::check(ours.map(|ours| ours.term), leader_id.term)?;
    if ours < Some(leader_id) {
        let vote = vote_bytes(&Vote { leader_id, committed: false }, format_of(log));
        outcome(|done| log.save_vote(vote, done)).await?;
    }
    Ok(())
}

fn reason(status: Status) -> SnapshotFailed {
    status.message().into()
}

#[cfg(test)]
mod tests;
