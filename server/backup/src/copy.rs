//! Copies the entries that a backup lacks.

use anabranch_core::Incarnation;
use anabranch_core::planted::{self, Bug};
use anabranch_log::{Record, RecordKind};
use bytes::Bytes;
use futures_util::future::try_join;

use crate::manifest::Anchor;
use crate::{Chunk, Error, Manifest, Offered, Owner, Part, Place};

/// Size of a full chunk. A single entry may be larger.
const CHUNK_BYTES: usize = 8 * 1024 * 1024;
/// Number of new chunks after which the manifest is written. An interrupted copy continues from there.
pub(crate) const SAVE_EVERY: usize = 64;
/// Number of listed chunks for each further one that a save waits for. Otherwise a long copy would mostly write lists.
const LISTED_FOR_ONE: usize = 4096;

/// Committed part of a region's log.
pub trait Source {
    /// Returns the owner of the log.
    fn owner(&self) -> &Owner;
    /// Returns the present incarnation of the region.
    fn life(&self) -> Incarnation;
    /// Returns true if no release is in use that cannot restore an encrypted backup.
    fn may_encrypt(&self) -> bool;
    /// Returns the first entry that is not purged.
    fn first(&self) -> u64;
    /// Begins to read a snapshot, which covers at least the purged entries.
    ///
    /// # Errors
    /// [`Error::Source`].
    fn snapshot(&self) -> impl Future<Output = Result<Offered, Error>>;
    /// Returns the parts that a snapshot would name now.
    fn parts(&self) -> Vec<Part> {
        Vec::new()
    }
    /// Returns the index after the last entry that a backup has to hold.
    fn end(&self) -> u64;
    /// Reads entries from `first` on.
    ///
    /// Shape: consecutive, and at least one if `first` is committed. Otherwise as many as fit into `max_bytes`.
    /// # Errors
    /// [`Error::Source`].
    fn read(
        &self,
        first: u64,
        max_bytes: usize,
    ) -> impl Future<Output = Result<Vec<Record>, Error>>;
}

/// Outcome of a copy.
#[derive(Debug)]
pub struct Copied {
    /// Content of the backup now.
    pub manifest: Manifest,
    /// Size of the new chunks.
    pub bytes: u64,
    /// Number of chunks that the manifest had before.
    pub chunks_before: usize,
}

/// Brings the backup at `place` up to date, or begins one. Does not read the chunks that are there.
/// Begins with a snapshot if the log has purged entries that the backup lacks.
///
/// # Errors
/// [`Error::Locked`] and those of [`check_continues`], before anything is written. After other errors the backup may have grown.
pub async fn copy(source: &impl Source, place: &Place) -> Result<Copied, Error> {
    let mut saved = place.manifest_file().await?;
    let mut manifest = match saved.clone() {
        Some(file) => place.with_pages(Manifest::decode(file)?).await?,
        None => Manifest::new(source.owner().clone()),
    };
    let mut chunks_before = manifest.chunks.len();
    let is_outdated = match check_continues(source, &manifest).await {
        Err(Error::Outdated) if planted::is(Bug::BackupEndsAtPurge) && saved.is_some() => {
            return Ok(Copied { bytes: 0, chunks_before, manifest });
        }
        Err(Error::Outdated) => true,
        checked => checked.map(|()| false)?,
    };
    let place = &place.continuing(&manifest, source.may_encrypt()).await?;
    if is_outdated {
        chunks_before = 0;
        manifest = place.put_snapshot(source, saved.clone()).await?;
        save(place, &mut saved, &mut manifest, 0).await?;
    }
    let mut chunks_saved = manifest.chunks.len();
    let mut next = fetch(source, manifest.end()).await?;
    while let Some(records) = next {
        let (chunk, bytes) = Chunk::encode(&records);
        ((), next) =
            try_join(place.put_chunk(&chunk.file(), bytes), fetch(source, chunk.entries.end))
                .await?;
        manifest.push(chunk, &records);
        let due = chunks_saved + SAVE_EVERY + manifest.unpaged().len() / LISTED_FOR_ONE;
        if next.is_none() || manifest.chunks.len() >= due {
            save(place, &mut saved, &mut manifest, chunks_saved).await?;
            chunks_saved = manifest.chunks.len();
        }
    }
    let bytes = manifest.chunks[chunks_before..].iter().map(|chunk| chunk.bytes).sum();
    Ok(Copied { bytes, chunks_before, manifest })
}

/// Replaces the file of the manifest, which must still be `saved`.
async fn save(
    place: &Place,
    saved: &mut Option<Bytes>,
    manifest: &mut Manifest,
    first_new: usize,
) -> Result<(), Error> {
    // Two copies can still pass this check at the same moment. Either manifest is a whole backup then.
    if place.manifest_file().await? != *saved {
        return Err(Error::Overtaken);
    }
    *saved = Some(place.put_manifest(manifest, first_new).await?);
    Ok(())
}

/// Checks that the log continues the entries of the backup.
///
/// # Errors
/// [`Error::Foreign`], [`Error::Diverged`], [`Error::Outdated`] or [`Error::Source`].
pub async fn check_continues(source: &impl Source, manifest: &Manifest) -> Result<(), Error> {
    manifest.check_owner(source.owner())?;
    let mut is_same_log = match &manifest.snapshot {
        Some(snapshot) => snapshot.life == source.life(),
        None => source.first() == 1,
    };
    for anchor in manifest.anchors.into_iter().filter(|anchor| anchor.index >= source.first()) {
        match source.read(anchor.index, 0).await?.first() {
            // Another log may have the same entries of Raft itself.
            Some(record) if Anchor::of(record) == anchor => {
                is_same_log |= record.kind == RecordKind::Command
            }
            _ => return Err(Error::Diverged { index: anchor.index }),
        }
    }
    if is_same_log && source.first() <= manifest.end() {
        Ok(())
    } else if source.first() == 1 || source.end() < manifest.end() {
        Err(Error::Diverged { index: manifest.end() - 1 })
    } else {
        Err(Error::Outdated)
    }
}

/// Reads the entries for the chunk that begins at `index`. Returns `None` if the backup needs no more.
async fn fetch(source: &impl Source, index: u64) -> Result<Option<Vec<Record>>, Error> {
    if index >= source.end() {
        return Ok(None);
    }
    let records = source.read(index, CHUNK_BYTES).await?;
    if records.is_empty() { Err(Error::Diverged { index }) } else { Ok(Some(records)) }
}
