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
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use super::{SnapshotFailed, SnapshotPart, SnapshotSink, Snapshots, Staged};
use crate::encoding::{committed_from, put_maybe_log_id, resume_from, take_maybe_log_id};
use crate::formats::region_and_format;
use crate::history::Witness;
use crate::identity::Identity;
use crate::link::{Dialer, Link};
use crate::purge::last_entry;
use crate::storage::log_id;
use crate::types::LogId;

/// Longest time that one end waits for the other to send or take a chunk.
pub(super) const CHUNK_WITHIN: Duration = Duration::from_secs(15);
/// Longest time until a node accepts the request. It does so before it reads anything.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Returns the entry that the requested snapshot must reach.
pub(crate) fn take_request(body: Bytes) -> Result<Option<LogId>, DecodeError> {
    let mut reader = Reader::new(body);
    let least = take_maybe_log_id(&mut reader)?;
    reader.finish("a request for a snapshot")?;
    Ok(least)
}

/// Sends the present state in copies of `envelope`. Gives up on a receiver that stalls, because a source delays purges.
pub(crate) async fn give(
    snapshots: Arc<dyn Snapshots>,
    least: Option<LogId>,
    envelope: Frame,
    frames: mpsc::Sender<Result<Frame, Status>>,
) {
    let giving = async {
        let (resume, mut parts) = blocking(move || snapshots.source()).await?;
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
        let witness = self.identity.frame(self.shard, node, Witness::of(log).encode());
        let mut client = Link::new(self.dialer.clone(), address.into(), CHUNK_WITHIN).client()?;
        timeout(ANSWER_WITHIN, client.compare(witness)).await?.map_err(reason)?;
        let committed = committed_from(log.hard_state().committed)?;
        self.fetch(last_entry(log).map(log_id).max(committed), (node, address), sink).await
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
                sink.push(frame.body).map(|()| sink)
            })
            .await?;
        }
        blocking(move || sink.finish()).await
    }
}

fn reason(status: Status) -> SnapshotFailed {
    status.message().into()
}
