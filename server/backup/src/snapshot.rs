//! Snapshots: the beginning of a backup whose region has purged the entries before it.
//!
//! A backup that falls behind the log's first entry begins again with a snapshot. It keeps its earlier manifest, so
//! earlier times can still be restored.

use std::ops::Range;

use anabranch_core::codec::{Put, Reader};
use anabranch_core::{DecodeError, Incarnation, Stamp};
use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;

use crate::parts::{Part, Parts};
use crate::place::MANIFEST_BYTES_MAX;
use crate::{Chunk, Error, Manifest, Place, Source};

/// Snapshot that a source gives out.
pub struct Offered {
    /// Last entry that it covers.
    pub entry: u64,
    /// Stamp of its newest event.
    pub newest: Stamp,
    /// Its chunks. The stream yields an error unless it has yielded all of them.
    pub chunks: BoxStream<'static, Result<Piece, Error>>,
}

/// Next chunks of a snapshot.
pub enum Piece {
    /// The bytes of one.
    Chunk(Bytes),
    /// Those of parts in the archive. Only a generation can take them.
    Parts(Vec<Part>),
}

/// Snapshot with which a manifest begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// Number of the manifest's first chunks that hold it. The first one stands for all of its entries.
    pub chunks: usize,
    pub newest: Stamp,
    /// Incarnation of the region. It recognises the log once the anchors are purged.
    pub life: Incarnation,
    /// Hash of the manifest that this one has replaced.
    pub earlier: Option<blake3::Hash>,
}

impl Snapshot {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.chunks as u64);
        out.put_u64(self.newest.0);
        out.put_u128(self.life.0);
        out.put_byte(self.earlier.is_some().into());
        self.earlier.iter().for_each(|hash| out.put(hash.as_bytes()));
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            chunks: reader.varint("chunks of a snapshot")? as usize,
            newest: Stamp(reader.u64("stamp of a snapshot")?),
            life: Incarnation(reader.u128("incarnation")?),
            earlier: (reader.byte("earlier manifest")? > 0)
                .then(|| reader.array("hash of a manifest").map(Into::into))
                .transpose()?,
        })
    }
}

fn earlier_file(hash: &blake3::Hash) -> String {
    format!("earlier/{hash}.manifest")
}

impl Place {
    /// Copies a snapshot, and sets the present manifest aside. Returns the next manifest, which is not saved yet.
    pub(crate) async fn put_snapshot(
        &self,
        source: &impl Source,
        present: Option<Bytes>,
    ) -> Result<Manifest, Error> {
        // This may take days. Meanwhile, the source need not hold on to a snapshot and the entries after it.
        let mut shared = None;
        self.put_parts(&mut shared, source.parts(), 0..0).await?;
        let Offered { entry, newest, mut chunks } = source.snapshot().await?;
        let mut manifest = Manifest { newest, ..Manifest::new(source.owner().clone()) };
        while let Some(piece) = chunks.try_next().await? {
            let entries = manifest.end()..entry + 1;
            match piece {
                Piece::Chunk(bytes) => {
                    let chunk = Chunk::of(entries, &bytes);
                    self.put_chunk(&chunk.file(), bytes).await?;
                    manifest.chunks.push(chunk);
                }
                Piece::Parts(parts) => {
                    manifest.chunks.extend(self.put_parts(&mut shared, parts, entries).await?);
                }
            }
        }
        let earlier = present.as_deref().map(blake3::hash);
        if let Some((hash, file)) = earlier.zip(present) {
            self.put(&earlier_file(&hash), file).await?;
        }
        let chunks = manifest.chunks.len();
        manifest.snapshot = Some(Snapshot { chunks, newest, life: source.life(), earlier });
        Ok(manifest)
    }

    async fn put_parts(
        &self,
        shared: &mut Option<Parts>,
        parts: Vec<Part>,
        entries: Range<u64>,
    ) -> Result<Vec<Chunk>, Error> {
        match shared {
            _ if parts.is_empty() => Ok(Vec::new()),
            Some(shared) => shared.put(parts, entries).await,
            None => shared.insert(Parts::of(self).await?).put(parts, entries).await,
        }
    }

    /// Returns the manifest that the backup had before the snapshot of `manifest`.
    ///
    /// # Errors
    /// As [`manifest`](Self::manifest).
    pub async fn earlier(&self, manifest: &Manifest) -> Result<Option<Manifest>, Error> {
        let Some(hash) = manifest.snapshot.as_ref().and_then(|it| it.earlier) else {
            return Ok(None);
        };
        let file = earlier_file(&hash);
        let bytes = self.get(&file, MANIFEST_BYTES_MAX).await?;
        if blake3::hash(&bytes) != hash {
            return Err(Error::Damaged { file });
        }
        self.with_pages(Manifest::decode(bytes)?).await.map(Some)
    }

    /// Returns the manifest that restores a time.
    ///
    /// # Errors
    /// [`Error::Purged`], and those of [`manifest`](Self::manifest).
    pub async fn manifest_at(&self, unix_ms: u64) -> Result<Manifest, Error> {
        let mut manifest = self.manifest().await?;
        while let Some(Snapshot { newest: next, .. }) = manifest.snapshot
            && next.unix_ms() > unix_ms
        {
            manifest = match self.earlier(&manifest).await? {
                Some(earlier) if earlier.newest.unix_ms() >= unix_ms => earlier,
                earlier => {
                    return Err(Error::Purged { previous: earlier.map(|it| it.newest), next });
                }
            };
        }
        Ok(manifest)
    }
}
