//! Reads the log of a running node, at its Raft port.

use std::ops::Range;
use std::time::Duration;

use anabranch_backup::{Error, Offered, Owner, Piece, Source};
use anabranch_core::{Incarnation, Stamp};
use anabranch_log::{Record, RecordKind};
use anabranch_proto::internal::backup_client::BackupClient;
use anabranch_proto::internal::entry::Kind;
use anabranch_proto::internal::{
    BeginRequest, BeginResponse, CopySnapshotRequest, CopySnapshotResponse, EntriesRequest, Entry,
    GiveUpArchivedRequest, UnusedFoldersRequest, VerifyArchivedRequest, VerifyArchivedResponse,
};
use anyhow::{Context, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::Region;
use crate::errors::answered;

/// Time that a node has for one answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(120);
/// Largest answer of a node. It has room for the largest entry.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Log of a running node.
pub struct RemoteLog {
    at: String,
    pub shard: u16,
    /// Number of entries that the node does not know to be committed.
    pub unconfirmed: u64,
    /// True if the node may have payloads that need the keys of subjects.
    pub has_master_key: bool,
    /// True if the node encrypts its disk.
    pub has_disk_key: bool,
    may_encrypt: bool,
    client: BackupClient<Channel>,
    owner: Owner,
    life: Incarnation,
    first: u64,
    end: u64,
}

impl RemoteLog {
    /// Connects to the leader of the shard, unless a node is named.
    pub async fn open(region: &Region, shard: u16, node: Option<u64>) -> Result<Self> {
        let at = match node {
            Some(id) => region.address_of(id)?,
            None => region.leader(shard).await?.0,
        };
        let channel = region.channel(&at, ANSWER_WITHIN).await?;
        let mut client = BackupClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        let begun =
            client.begin(BeginRequest { shard: shard.into(), confirmed: node.is_none() }).await;
        let begun = begun.map_err(|status| answered(&at, status))?.into_inner();
        let BeginResponse { end, unconfirmed, has_master_key, has_disk_key, may_encrypt, .. } =
            begun;
        let owner = Owner { cluster: begun.cluster, region: begun.region.parse()? };
        let life = begun.incarnation[..]
            .try_into()
            .with_context(|| format!("{at} has sent no incarnation"))?;
        let (life, first) = (Incarnation(u128::from_be_bytes(life)), begun.purged + 1);
        Ok(Self {
            at,
            shard,
            unconfirmed,
            has_master_key,
            has_disk_key,
            may_encrypt,
            client,
            owner,
            life,
            first,
            end,
        })
    }

    /// Lets the node check the object of its archive that holds an entry.
    pub async fn verify_archived(&self, entry: u64) -> Result<VerifyArchivedResponse> {
        let request = VerifyArchivedRequest { shard: self.shard.into(), entry };
        let verified = timeout(ANSWER_WITHIN, self.client.clone().verify_archived(request)).await?;
        Ok(verified.map_err(|status| answered(&self.at, status))?.into_inner())
    }

    /// Asks the leader to give up the events of a lost object. Returns their positions, or `None` if its log has no such
    /// object.
    pub async fn give_up(&self, object: &str, dry_run: bool) -> Result<Option<Range<u64>>> {
        match self.ask_to_give_up(object, dry_run).await? {
            Ok(lost) => Ok(Some(lost)),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(answered(&self.at, status)),
        }
    }

    /// Returns true if the node reads a part of its log from this object.
    pub async fn uses(&self, object: &str) -> Result<bool> {
        match self.ask_to_give_up(object, true).await? {
            Err(status) if status.code() == Code::NotFound => Ok(false),
            // Only the leader knows whether the backup has a copy, so a follower may refuse.
            Err(status) if status.code() != Code::FailedPrecondition => {
                Err(answered(&self.at, status))
            }
            _ => Ok(true),
        }
    }

    async fn ask_to_give_up(
        &self,
        object: &str,
        dry_run: bool,
    ) -> Result<Result<Range<u64>, Status>> {
        let request =
            GiveUpArchivedRequest { shard: self.shard.into(), object: object.to_owned(), dry_run };
        let answer = timeout(ANSWER_WITHIN, self.client.clone().give_up_archived(request)).await?;
        Ok(answer.map(|lost| lost.get_ref().first..lost.get_ref().end))
    }

    /// Returns the folders of the archive that the region has left, and that none of its nodes reads any more.
    pub async fn unused_folders(&self) -> Result<Vec<String>> {
        let request = UnusedFoldersRequest { shard: self.shard.into() };
        let unused = timeout(ANSWER_WITHIN, self.client.clone().unused_folders(request)).await?;
        Ok(unused.map_err(|status| answered(&self.at, status))?.into_inner().folders)
    }

    async fn ask(&self, request: EntriesRequest) -> Result<Vec<Record>> {
        // The time limit of the channel ends when an answer begins. A node can also hang after that.
        let read = timeout(ANSWER_WITHIN, self.client.clone().read(request)).await?;
        let entries = read.map_err(|status| answered(&self.at, status))?.into_inner().entries;
        entries.into_iter().map(record).collect()
    }

    async fn ask_for_snapshot(&self) -> Result<Offered> {
        let request = CopySnapshotRequest { shard: self.shard.into() };
        let begun = self.client.clone().copy_snapshot(request).await;
        let answers = begun.map_err(|status| answered(&self.at, status))?.into_inner();
        let mut answers =
            stream::try_unfold((answers, self.at.clone()), |(mut answers, at)| async {
                let next = timeout(ANSWER_WITHIN, answers.message()).await?;
                let next = next.map_err(|status| answered(&at, status))?;
                anyhow::Ok(next.map(|answer| (answer, (answers, at))))
            })
            .boxed();
        let CopySnapshotResponse { entry, newest, chunk } =
            answers.try_next().await?.context("the node sent an empty snapshot")?;
        let chunks = stream::iter([Ok(chunk)]).chain(answers.map_ok(|answer| answer.chunk));
        let chunks =
            chunks.map_ok(Piece::Chunk).map_err(|error| Error::Source(error.into())).boxed();
        Ok(Offered { entry, newest: Stamp(newest), chunks })
    }
}

impl Source for RemoteLog {
    fn owner(&self) -> &Owner {
        &self.owner
    }
    fn life(&self) -> Incarnation {
        self.life
    }
    fn may_encrypt(&self) -> bool {
        self.may_encrypt
    }
    fn first(&self) -> u64 {
        self.first
    }
    async fn snapshot(&self) -> Result<Offered, Error> {
        self.ask_for_snapshot().await.map_err(|error| Error::Source(error.into()))
    }
    fn end(&self) -> u64 {
        self.end
    }
    async fn read(&self, first: u64, max_bytes: usize) -> Result<Vec<Record>, Error> {
        let request =
            EntriesRequest { shard: self.shard.into(), first, max_bytes: max_bytes as u64 };
        self.ask(request).await.map_err(|error| Error::Source(error.into()))
    }
}

fn record(Entry { index, term, leader, kind, payload }: Entry) -> Result<Record> {
    let kind = match Kind::try_from(kind)? {
        Kind::Blank => RecordKind::Blank,
        Kind::Command => RecordKind::Command,
        Kind::Membership => RecordKind::Membership,
    };
    Ok(Record { index, term, leader, kind, payload })
}
