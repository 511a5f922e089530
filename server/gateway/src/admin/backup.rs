//! Gives out the log for backups. The log holds everything, so only the Raft port may serve this.

use std::ops::Range;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::Region;
use anabranch_log::archive::ManifestId;
use anabranch_log::{Record, RecordKind};
use anabranch_proto::internal::entry::Kind;
use anabranch_proto::internal::{
    BeginRequest, BeginResponse, CopySnapshotRequest, CopySnapshotResponse, EntriesRequest,
    EntriesResponse, Entry, GiveUpArchivedRequest, GiveUpArchivedResponse, UnusedFoldersRequest,
    UnusedFoldersResponse, VerifyArchivedRequest, VerifyArchivedResponse,
};
use anabranch_shard::{GiveUpError, Shard};
use futures_util::stream::{self, BoxStream, StreamExt};
use tonic::Status;

use crate::Gateway;

/// Time that a quorum has to confirm the leader.
const CONFIRM_WITHIN: Duration = Duration::from_secs(30);
/// Largest number of bytes in one answer, unless a single entry is larger.
const ANSWER_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The log and the archive, as backups need them.
#[derive(Clone)]
pub struct Backups {
    pub(crate) gateway: Gateway,
}

impl Backups {
    /// Describes the log that is to be copied.
    #[anabranch_base::boxed]
    pub async fn begin(&self, request: BeginRequest) -> Result<BeginResponse, Status> {
        let BeginRequest { shard, confirmed } = request;
        let shard = self.gateway.shard_at(shard)?.clone();
        let mut applied = shard.state().applied();
        if confirmed {
            let index = shard.raft().read_index(CONFIRM_WITHIN).await.map_err(unavailable)?;
            let reached = applied.wait_for(|applied| applied.index >= index);
            let reached = tokio::time::timeout(CONFIRM_WITHIN, reached).await;
            reached.map_err(unavailable)?.map_err(unavailable)?;
        }
        let identity = shard.raft().identity();
        let last = applied.borrow().index;
        let held = if shard.raft().is_in_touch() { last } else { shard.last_index() };
        let life = shard.region(|region| region.origin().map_or(0, |own| own.incarnation.0));
        let store = shard.state().store();
        let manifest = store.manifest_id();
        let folder = manifest.as_ref().map(ManifestId::folder).unwrap_or_default();
        Ok(BeginResponse {
            cluster: identity.cluster().to_owned(),
            region: identity.region().to_string(),
            end: last + 1,
            unconfirmed: held.saturating_sub(last),
            has_archive: store.has_archive(),
            manifest_folder: shard.archives().then_some(folder),
            manifest: manifest.map_or(0, |id| id.number),
            has_pointers: store.has_pointers(),
            has_master_key: shard.state().keys().is_some(),
            has_disk_key: shard.has_disk_key(),
            may_encrypt: shard.region(Region::has_safe_defaults),
            purged: shard.first_index() - 1,
            incarnation: life.to_be_bytes().to_vec().into(),
        })
    }

    /// Returns entries of the log.
    #[anabranch_base::boxed]
    pub async fn read(&self, request: EntriesRequest) -> Result<EntriesResponse, Status> {
        let EntriesRequest { shard, first, max_bytes } = request;
        let shard = self.gateway.shard_at(shard)?.clone();
        let max_bytes = max_bytes.min(ANSWER_BYTES_MAX) as usize;
        let records = blocking(move || shard.read_applied(first, max_bytes)).await;
        let entries = records.map_err(unavailable)?.into_iter().map(entry).collect();
        Ok(EntriesResponse { entries })
    }

    /// Returns the chunks of the snapshot.
    #[anabranch_base::boxed]
    pub async fn copy_snapshot(
        &self,
        request: CopySnapshotRequest,
    ) -> Result<BoxStream<'static, Result<CopySnapshotResponse, Status>>, Status> {
        let shard = self.gateway.shard_at(request.shard)?.clone();
        let source = blocking(move || shard.snapshot()).await.map_err(unavailable)?;
        let chunks = stream::try_unfold(source, |mut source| {
            blocking(move || {
                let (entry, newest) = (source.index(), source.newest_stamp().0);
                let chunk = source.next().transpose().map_err(unavailable)?;
                Ok(chunk.map(|chunk| (CopySnapshotResponse { entry, newest, chunk }, source)))
            })
        });
        Ok(chunks.boxed())
    }

    /// Checks one object of the archive.
    #[anabranch_base::boxed]
    pub async fn verify_archived(
        &self,
        request: VerifyArchivedRequest,
    ) -> Result<VerifyArchivedResponse, Status> {
        let VerifyArchivedRequest { shard, entry } = request;
        let shard = self.gateway.shard_at(shard)?.clone();
        let verified = blocking(move || shard.state().store().verify_archived(entry)).await;
        let (next, outcome) = verified.unwrap_or((0, Ok(())));
        let problem = match &outcome {
            Ok(()) => String::new(),
            Err(error) if error.is_lost_object() => error.to_string(),
            Err(error) => return Err(unavailable(error)),
        };
        Ok(VerifyArchivedResponse { next, problem })
    }

    /// Gives the events of a lost object up.
    #[anabranch_base::boxed]
    pub async fn give_up_archived(
        &self,
        request: GiveUpArchivedRequest,
    ) -> Result<GiveUpArchivedResponse, Status> {
        let GiveUpArchivedRequest { shard, object, dry_run } = request;
        let shard = self.gateway.shard_at(shard)?;
        let mut lost = give_up(shard, &object, true).await?;
        if !dry_run {
            self.gateway.aggregates().rebuild_without(shard, &object).await?;
            lost = give_up(shard, &object, false).await?;
            // Declarations that follow a lost one can be read only now.
            self.gateway.aggregates().rebuild_without(shard, &object).await?;
        }
        Ok(GiveUpArchivedResponse { first: lost.start, end: lost.end })
    }

    /// Lists the folders of the archive that no node uses.
    #[anabranch_base::boxed]
    pub async fn unused_folders(
        &self,
        request: UnusedFoldersRequest,
    ) -> Result<UnusedFoldersResponse, Status> {
        let shard = self.gateway.shard_at(request.shard)?.clone();
        let folders = shard.unused_folders().await.map_err(unavailable)?;
        Ok(UnusedFoldersResponse { folders })
    }
}

async fn give_up(shard: &Shard, object: &str, is_dry_run: bool) -> Result<Range<u64>, Status> {
    let (shard, object) = (shard.clone(), object.to_owned());
    blocking(move || shard.give_up(&object, is_dry_run)).await.map_err(|error| match error {
        GiveUpError::Unknown => Status::not_found(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    })
}

fn unavailable(error: impl std::error::Error) -> Status {
    Status::unavailable(error.to_string())
}

fn entry(Record { index, term, leader, kind, payload }: Record) -> Entry {
    let kind = match kind {
        RecordKind::Blank => Kind::Blank,
        RecordKind::Command => Kind::Command,
        RecordKind::Membership => Kind::Membership,
    };
    Entry { index, term, leader, kind: kind.into(), payload }
}
