//! Copies the entries that a backup lacks.

use anabranch_log::Record;
use futures_util::future::try_join;

use crate::manifest::Anchor;
use crate::{Chunk, Error, Manifest, Owner, Place};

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
    /// Number of chunks that the backup had before.
    pub chunks_before: usize,
}

/// Brings the backup at `place` up to date, or begins one. Does not read the chunks that are there.
///
/// # Errors
/// Those of [`check_continues`], before anything is written. After other errors the backup may have grown.
pub async fn copy(source: &impl Source, place: &Place) -> Result<Copied, Error> {
    let mut saved = place.manifest_file().await?;
    let mut manifest = match saved.clone() {
        Some(file) => place.with_pages(Manifest::decode(file)?).await?,
        None => Manifest::new(source.owner().clone()),
    };
    check_continues(source, &manifest).await?;
    let bytes_before = manifest.bytes();
    let chunks_before = manifest.chunks.len();
    let mut chunks_saved = chunks_before;
    let mut next = fetch(source, manifest.end()).await?;
    while let Some(records) = next {
        let (chunk, bytes) = Chunk::encode(&records);
        ((), next) =
            try_join(place.put(&chunk.file(), bytes), fetch(source, chunk.entries.end)).await?;
        manifest.push(chunk, &records);
        let due = chunks_saved + SAVE_EVERY + manifest.unpaged().len() / LISTED_FOR_ONE;
        if next.is_none() || manifest.chunks.len() >= due {
            // Two copies can still pass this check at the same moment. Either manifest is a whole backup then.
            if place.manifest_file().await? != saved {
                return Err(Error::Overtaken);
            }
            saved = Some(place.put_manifest(&mut manifest, chunks_saved).await?);
            chunks_saved = manifest.chunks.len();
        }
    }
    Ok(Copied { bytes: manifest.bytes() - bytes_before, chunks_before, manifest })
}

/// Checks that the log begins with the entries of the backup.
///
/// # Errors
/// [`Error::Foreign`], [`Error::Diverged`] or [`Error::Source`].
pub async fn check_continues(source: &impl Source, manifest: &Manifest) -> Result<(), Error> {
    manifest.check_owner(source.owner())?;
    for anchor in manifest.anchors.into_iter().filter(|anchor| *anchor != Anchor::default()) {
        if source.read(anchor.index, 0).await?.first().map(Anchor::of) != Some(anchor) {
            return Err(Error::Diverged { index: anchor.index });
        }
    }
    Ok(())
}

/// Reads the entries for the chunk that begins at `index`. Returns `None` if the backup needs no more.
async fn fetch(source: &impl Source, index: u64) -> Result<Option<Vec<Record>>, Error> {
    if index >= source.end() {
        return Ok(None);
    }
    let records = source.read(index, CHUNK_BYTES).await?;
    if records.is_empty() { Err(Error::Diverged { index }) } else { Ok(Some(records)) }
}
