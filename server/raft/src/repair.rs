//! Help from the other nodes for a node with a damaged disk (docs/adr/0049-scrubbing.md).
//!
//! Any node may supply entries, not only the leader. It does so if its log holds the last entry that the damaged node
//! knows to be committed. Both logs are then equal up to there.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anabranch_core::DecodeError;
use anabranch_core::codec::{Put, Reader};
use anabranch_log::{Record, RecordKind, Repair};
use anabranch_proto::internal::raft_client::RaftClient;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::group::RaftGroup;
use super::history::{History, Witness};
use super::link::{Dialer, Link};
use super::purge::covered_index;
use super::snapshot::transfer::Fetcher;
use super::storage::READ_BYTES;
use super::types::Node;

/// Longest wait for the answer of one node.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// Kinds of records, by their number on the wire.
const KINDS: [RecordKind; 3] = [RecordKind::Blank, RecordKind::Command, RecordKind::Membership];

/// Reason why a damaged entry was not replaced.
#[derive(Debug, thiserror::Error)]
pub enum SupplyError {
    /// This node cannot tell if another node's entry is the one that it has acknowledged.
    #[error("entry {0} is not known to be committed")]
    Uncommitted(u64),
    /// Only a snapshot can replace it.
    #[error("the other nodes have purged entry {0}")]
    Purged(u64),
    /// This node has the only copy.
    #[error("the region has no other node")]
    Alone,
    /// Another try may succeed.
    #[error("no other node has sent entry {entry}: {why}")]
    Unanswered {
        /// The entry.
        entry: u64,
        /// The answer of each node.
        why: String,
    },
}

fn client(dialer: &Dialer, node: &Node) -> Result<RaftClient<Channel>, Status> {
    let mut link = Link::new(dialer.clone(), node.raft_address.clone(), ANSWER_WITHIN);
    link.client().map_err(|error| Status::unavailable(error.to_string()))
}

async fn answer<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    timeout(ANSWER_WITHIN, call).await.unwrap_or_else(|_| Err(Status::unavailable("no answer")))
}

impl Fetcher {
    /// Gets the records that a repair lacks from `nodes`. Those may include this node.
    ///
    /// # Errors
    /// [`SupplyError`]. The repair keeps the records that have come.
    #[anabranch_base::boxed]
    pub async fn supply(
        &self,
        repair: &mut Repair,
        nodes: &BTreeMap<u64, Node>,
    ) -> Result<(), SupplyError> {
        self.identity.learn_recorded(self.shard);
        let witness =
            repair.log().map_or_else(|| Witness::of_state(repair.hard_state()), Witness::of);
        while let Some(lacking) = repair.lacking() {
            if witness.committed_index() < lacking.end - 1 {
                return Err(SupplyError::Uncommitted(lacking.end - 1));
            }
            repair.supply(self.ask_each(&witness, lacking, nodes).await?);
        }
        Ok(())
    }

    async fn ask_each(
        &self,
        witness: &Witness,
        entries: Range<u64>,
        nodes: &BTreeMap<u64, Node>,
    ) -> Result<Vec<Record>, SupplyError> {
        let mut request = Vec::new();
        request.put_varint(entries.start);
        request.put_varint(entries.end);
        request.put(&witness.encode());
        let request = Bytes::from(request);
        let mut refusals = Vec::new();
        for (id, node) in nodes.iter().filter(|(id, _)| **id != self.identity.node().0) {
            let ask = async {
                let frame = self.identity.frame(self.shard, *id, request.clone());
                let frame = client(&self.dialer, node)?.entries(frame).await?.into_inner();
                self.identity.admit(&frame).map_err(|error| Status::internal(error.to_string()))?;
                take_records(frame.body, &entries).map_err(|it| Status::internal(it.to_string()))
            };
            match answer(ask).await {
                Ok(records) => return Ok(records),
                Err(status) => refusals.push((id, status)),
            }
        }
        let entry = entries.start;
        if refusals.is_empty() {
            return Err(SupplyError::Alone);
        }
        if refusals.iter().any(|(_, status)| status.code() == Code::OutOfRange) {
            return Err(SupplyError::Purged(entry));
        }
        let why = refusals.iter().map(|(id, status)| format!("node {id}: {}", status.message()));
        Err(SupplyError::Unanswered { entry, why: Vec::from_iter(why).join("; ") })
    }
}

/// Answers a request for entries. May wait for the disk or the archive.
pub(super) fn give(history: &History, request: Bytes) -> Result<Bytes, Status> {
    let (entries, witness) =
        take_request(request).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let log = history.log();
    if entries.end.saturating_sub(1) > witness.committed_index() || !history.holds(&witness) {
        return Err(Status::unavailable("it is behind, or holds another history"));
    }
    if entries.start <= covered_index(log) {
        return Err(Status::out_of_range("it has purged the entry"));
    }
    let records = log.read(entries, READ_BYTES).map_err(|it| Status::data_loss(it.to_string()))?;
    let mut out = Vec::new();
    for record in records {
        out.put_varint(record.term);
        out.put_varint(record.leader);
        out.put_byte(KINDS.iter().take_while(|kind| **kind != record.kind).count() as u8);
        out.put_slice_with_len(&record.payload);
    }
    Ok(out.into())
}

fn take_request(body: Bytes) -> Result<(Range<u64>, Witness), DecodeError> {
    let mut reader = Reader::new(body);
    let entries = reader.varint("first entry")?..reader.varint("end of the entries")?;
    Ok((entries, Witness::decode(reader.rest())?))
}

/// Returns at least the first of `entries`.
fn take_records(body: Bytes, entries: &Range<u64>) -> Result<Vec<Record>, DecodeError> {
    let mut reader = Reader::new(body);
    let mut records = Vec::new();
    for index in entries.clone() {
        let term = reader.varint("term")?;
        let leader = reader.varint("leader")?;
        let value = reader.byte("kind")?;
        let unknown = DecodeError::Invalid { what: "kind", value: value.into() };
        let kind = *KINDS.get(usize::from(value)).ok_or(unknown)?;
        records.push(Record { index, term, leader, kind, payload: reader.slice("payload")? });
        if reader.is_empty() {
            break;
        }
    }
    Ok(records)
}

impl RaftGroup {
    /// Stops the shard with this reason, if the other voters keep a quorum while the node restarts.
    ///
    /// A node notes its wish before it asks. So of two that ask at the same time, at least one hears of the other.
    #[anabranch_base::boxed]
    pub async fn fail_if_spared(&self, reason: &str) {
        let identity = self.identity();
        let voters = self.status().voters;
        identity.wish_to_restart(true);
        let mut asked = Vec::new();
        for (id, node) in voters.iter().filter(|(id, _)| **id != identity.node().0) {
            let frame = identity.frame(self.shard(), *id, Bytes::new());
            let client = client(&self.peers().dialer, node);
            asked.push(answer(async move { client?.may_restart(frame).await.map(drop) }));
        }
        let answers = join_all(asked).await;
        let has_rival = answers
            .iter()
            .any(|answer| answer.as_ref().is_err_and(|it| it.code() == Code::AlreadyExists));
        if !has_rival && 2 * answers.iter().flatten().count() > voters.len() {
            self.fail(reason);
        } else {
            identity.wish_to_restart(false);
        }
    }

    /// Answers another node that wants to restart.
    pub(super) fn allow_restart(&self) -> Result<(), Status> {
        if self.identity().wishes_to_restart() {
            return Err(Status::already_exists("it wants to restart too"));
        }
        if !self.is_in_touch() || self.is_healing() || self.stop_reason().is_some() {
            return Err(Status::unavailable("it is not part of a quorum"));
        }
        Ok(())
    }
}
