//! The service that gives out the log for backups. The log holds everything, so only the Raft port serves it.

use std::ops::Range;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::Region;
use anabranch_log::archive::ManifestId;
use anabranch_log::{Record, RecordKind};
use anabranch_proto::internal::backup_server::Backup;
use anabranch_proto::internal::entry::Kind;
use anabranch_proto::internal::{
    BeginRequest, BeginResponse, CopySnapshotRequest, CopySnapshotResponse, EntriesRequest,
    EntriesResponse, Entry, GiveUpArchivedRequest, GiveUpArchivedResponse, UnusedFoldersRequest,
    UnusedFoldersResponse, VerifyArchivedRequest, VerifyArchivedResponse,
};
use anabranch_shard::{GiveUpError, Shard};
use futures_util::stream::{self, BoxStream, StreamExt};
use tonic::{Request, Response, Status};

use super::operator::Operator;

/// Time that a quorum has to confirm the leader.
const CONFIRM_WITHIN: Duration = Duration::from_secs(30);
/// Largest number of bytes in one answer, unless a single entry is larger.
const ANSWER_BYTES_MAX: u64 = 8 * 1024 * 1024;

#[tonic::async_trait]
impl Backup for Operator {
    type CopySnapshotStream = BoxStream<'static, Result<CopySnapshotResponse, Status>>;

    async fn begin(
        &self,
        request: Request<BeginRequest>,
    ) -> Result<Response<BeginResponse>, Status> {
        let BeginRequest { shard, confirmed } = request.into_inner();
        let shard = self.api()?.shard_at(shard)?.clone();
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
        let life =
            shard.state().region(|region| region.origin().map_or(0, |own| own.incarnation.0));
        let store = shard.state().store();
        let manifest = store.manifest_id();
        let folder = manifest.as_ref().map(ManifestId::folder).unwrap_or_default();
        Ok(Response::new(BeginResponse {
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
            may_encrypt: shard.state().region(Region::has_safe_defaults),
            purged: shard.first_index() - 1,
            incarnation: life.to_be_bytes().to_vec().into(),
        }))
    }

    async fn read(
        &self,
        request: Request<EntriesRequest>,
    ) -> Result<Response<EntriesResponse>, Status> {
        let EntriesRequest { shard, first, max_bytes } = request.into_inner();
        let shard = self.api()?.shard_at(shard)?.clone();
        let max_bytes = max_bytes.min(ANSWER_BYTES_MAX) as usize;
        let records = blocking(move || shard.read_applied(first, max_bytes)).await;
        let entries = records.map_err(unavailable)?.into_iter().map(entry).collect();
        Ok(Response::new(EntriesResponse { entries }))
    }

    async fn copy_snapshot(
        &self,
        request: Request<CopySnapshotRequest>,
    ) -> Result<Response<Self::CopySnapshotStream>, Status> {
        let shard = self.api()?.shard_at(request.into_inner().shard)?.clone();
        let source = blocking(move || shard.snapshot()).await.map_err(unavailable)?;
        let chunks = stream::try_unfold(source, |mut source| {
            blocking(move || {
                let (entry, newest) = (source.index(), source.newest_stamp().0);
                let chunk = source.next().transpose().map_err(unavailable)?;
                Ok(chunk.map(|chunk| (CopySnapshotResponse { entry, newest, chunk }, source)))
            })
        });
        Ok(Response::new(chunks.boxed()))
    }

    async fn verify_archived(
        &self,
        request: Request<VerifyArchivedRequest>,
    ) -> Result<Response<VerifyArchivedResponse>, Status> {
        let VerifyArchivedRequest { shard, entry } = request.into_inner();
        let shard = self.api()?.shard_at(shard)?.clone();
        let verified = blocking(move || shard.state().store().verify_archived(entry)).await;
        let (next, outcome) = verified.unwrap_or((0, Ok(())));
        let problem = match &outcome {
            Ok(()) => String::new(),
            Err(error) if error.is_lost_object() => error.to_string(),
            Err(error) => return Err(unavailable(error)),
        };
        Ok(Response::new(VerifyArchivedResponse { next, problem }))
    }

    async fn give_up_archived(
        &self,
        request: Request<GiveUpArchivedRequest>,
    ) -> Result<Response<GiveUpArchivedResponse>, Status> {
        let GiveUpArchivedRequest { shard, object, dry_run } = request.into_inner();
        let api = self.api()?;
        let shard = api.shard_at(shard)?;
        let mut lost = give_up(shard, &object, true).await?;
        if !dry_run {
            api.rebuild_without(shard, &object).await?;
            lost = give_up(shard, &object, false).await?;
            // Declarations that follow a lost one can be read only now.
            api.rebuild_without(shard, &object).await?;
        }
        Ok(Response::new(GiveUpArchivedResponse { first: lost.start, end: lost.end }))
    }

    async fn unused_folders(
        &self,
        request: Request<UnusedFoldersRequest>,
    ) -> Result<Response<UnusedFoldersResponse>, Status> {
        let shard = self.api()?.shard_at(request.into_inner().shard)?.clone();
        let folders = shard.unused_folders().await.map_err(unavailable)?;
        Ok(Response::new(UnusedFoldersResponse { folders }))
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
