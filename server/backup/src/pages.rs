//! Pages: files that list the older chunks of a manifest which would be too large as one file.

use anabranch_core::codec::Reader;

use crate::manifest::{put_chunks, read_chunks};
use crate::{Chunk, Error, Manifest, Place};

/// Number of chunks in a page.
pub(crate) const PAGE_CHUNKS: usize = if cfg!(test) { 50 } else { 65_536 };
/// Largest page. A chunk takes two varints, a hash, and perhaps the name of a shared file.
const PAGE_BYTES_MAX: u64 = PAGE_CHUNKS as u64 * 80;

pub(crate) fn file(hash: &blake3::Hash) -> String {
    format!("pages/{hash}.page")
}

impl Place {
    /// Writes as many further pages as the manifest can fill, and adds them to it.
    pub(crate) async fn put_pages(&self, manifest: &mut Manifest) -> Result<(), Error> {
        while let Some(chunks) = manifest.unpaged().get(..PAGE_CHUNKS) {
            let mut page = Vec::new();
            put_chunks(&mut page, chunks);
            let hash = blake3::hash(&page);
            self.put(&file(&hash), page.into()).await?;
            manifest.pages.push(hash);
        }
        Ok(())
    }

    /// Completes a manifest that was just decoded with the chunks of its pages.
    pub(crate) async fn with_pages(&self, mut manifest: Manifest) -> Result<Manifest, Error> {
        let mut chunks: Vec<Chunk> = Vec::new();
        for (pages, hash) in (1..).zip(&manifest.pages) {
            let file = file(hash);
            let page = self.get(&file, PAGE_BYTES_MAX).await?;
            if blake3::hash(&page) == *hash {
                read_chunks(&mut Reader::new(page), &mut chunks)?;
            }
            if chunks.len() != pages * PAGE_CHUNKS {
                return Err(Error::Damaged { file });
            }
        }
        if let Some((last, next)) = chunks.last().zip(manifest.chunks.first_mut()) {
            next.entries.start = last.entries.end;
        }
        chunks.append(&mut manifest.chunks);
        Ok(Manifest { chunks, ..manifest })
    }
}
