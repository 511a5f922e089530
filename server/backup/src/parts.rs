//! Copies of the parts in a region's archive, which the generations of a schedule share (docs/adr/0025-backups.md).
//!
//! ```text
//! parts/<generation>-<id>-<hash>.chunk    beside the generations; never changed
//! ```
//!
//! A generation names only files that it has copied itself, or that the newest whole generation names. So once a generation is
//! pruned, and no other one names its file, none ever will. Even a leader that was paused can remove that file safely.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anabranch_log::archive::KeyId;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::place::readable;
use crate::{Chunk, Error, Generation, Manifest, Place};

const FOLDER: &str = "parts";
/// Largest file of a part.
const BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Number of parts that are copied at the same time.
const AT_ONCE: usize = 4;

/// A part in the archive of a source.
pub struct Part {
    /// Id that no other content has.
    pub id: u128,
    /// Download of its chunk. It is awaited only if the backup lacks the part.
    pub read: BoxFuture<'static, Result<Bytes, Error>>,
}

/// Name of a shared file, without its hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shared {
    /// Number of the generation that has copied it.
    pub generation: u32,
    pub id: u128,
}

impl Shared {
    pub(crate) fn file(self, hash: &blake3::Hash) -> String {
        format!("{FOLDER}/{:06}-{:032x}-{}.chunk", self.generation, self.id, &hash.to_hex()[..32])
    }

    fn of(file: &str) -> Option<Self> {
        let mut fields = file.strip_prefix(FOLDER)?.strip_prefix('/')?.split('-');
        let generation = fields.next()?.parse().ok()?;
        Some(Self { generation, id: u128::from_str_radix(fields.next()?, 16).ok()? })
    }
}

/// The parts that one generation has, or may take over.
pub(crate) struct Parts {
    region: Place,
    generation: u32,
    /// Files that are not checked yet, by their ids.
    found: BTreeMap<u128, String>,
    checked: BTreeMap<u128, Chunk>,
}

impl Parts {
    /// Opens those of the backup of a shard. It must be in a generation.
    pub(crate) async fn of(backup: &Place) -> Result<Self, Error> {
        let (region, name) = backup.generation()?;
        let generation = Generation::named(&name).ok_or(Error::NoGeneration)?.number;
        let mut files = region.shared_files().await?;
        let newest = region.restorable().await?.pop();
        let named = match newest {
            // A damaged generation must not keep the next one from being made.
            Some(newest) => region.named_by(&newest).await.or_else(unless_lost)?,
            None => BTreeSet::new(),
        };
        files.retain(|file, shared| shared.generation == generation || named.contains(file));
        let found = files.into_iter().map(|(file, shared)| (shared.id, file)).collect();
        Ok(Self { region, generation, found, checked: BTreeMap::new() })
    }

    /// Copies the parts that are missing or damaged, and reads all back. Returns their chunks, for these entries.
    pub(crate) async fn put(
        &mut self,
        parts: Vec<Part>,
        entries: Range<u64>,
    ) -> Result<Vec<Chunk>, Error> {
        let ids = Vec::from_iter(parts.iter().map(|part| part.id));
        let new = parts.into_iter().filter(|part| !self.checked.contains_key(&part.id));
        let new = stream::iter(new).map(|part| self.put_one(part)).buffered(AT_ONCE);
        let new: Vec<_> = new.try_collect().await?;
        self.checked.extend(new);
        let chunk = |id| Chunk { entries: entries.clone(), ..self.checked[id].clone() };
        Ok(ids.iter().map(chunk).collect())
    }

    async fn put_one(&self, Part { id, read }: Part) -> Result<(u128, Chunk), Error> {
        if let Some(file) = self.found.get(&id)
            && let Some((chunk, _, key)) = self.region.read_shared(file).await.map(Some).or_else(unless_lost)?
            // A plain file would otherwise stay for as long as its part.
            && (key.is_some() || self.region.writes_with.is_none())
        {
            return Ok((id, chunk));
        }
        let bytes = read.await?;
        let file = Shared { generation: self.generation, id }.file(&blake3::hash(&bytes));
        self.region.put_chunk(&file, readable(&file, bytes, BYTES_MAX)?).await?;
        Ok((id, self.region.read_shared(&file).await?.0))
    }
}

/// Turns a missing or damaged file into the default.
fn unless_lost<T: Default>(error: Error) -> Result<T, Error> {
    match error {
        Error::Missing { .. } | Error::Damaged { .. } => Ok(T::default()),
        error => Err(error),
    }
}

/// The copies of parts in a region's backups, by their ids.
pub struct Copies {
    region: Place,
    files: BTreeMap<u128, Vec<String>>,
}

impl Copies {
    /// Lists those in the place of a region.
    ///
    /// # Errors
    /// The store fails.
    pub async fn list(region: &Place) -> Result<Self, Error> {
        let mut files = BTreeMap::<_, Vec<_>>::new();
        for (file, shared) in region.shared_files().await? {
            files.entry(shared.id).or_default().push(file);
        }
        Ok(Self { region: region.clone(), files })
    }

    /// Returns the chunk of a part, unless no file has it whole.
    ///
    /// # Errors
    /// The store fails.
    pub async fn read(&self, id: u128) -> Result<Option<Bytes>, Error> {
        for file in self.files.get(&id).into_iter().flatten() {
            let read = self.region.read_shared(file).await;
            if let Some((_, bytes, _)) = read.map(Some).or_else(unless_lost)? {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }
}

impl Place {
    /// Reads a shared file, and compares it with the hash in its name.
    async fn read_shared(&self, file: &str) -> Result<(Chunk, Bytes, Option<KeyId>), Error> {
        let (bytes, key) = self.get_chunk(file, BYTES_MAX).await?;
        let chunk = Chunk { shared: Shared::of(file), ..Chunk::of(0..0, &bytes) };
        if chunk.file() != file {
            return Err(Error::Damaged { file: file.to_owned() });
        }
        Ok((chunk, bytes, key))
    }

    /// Returns the place that has the file of a chunk.
    pub(crate) fn home_of(&self, chunk: &Chunk) -> Result<Self, Error> {
        if chunk.is_shared() { Ok(self.generation()?.0) } else { Ok(self.clone()) }
    }

    /// Returns the place above the generation that this backup is in, and the name of that generation.
    fn generation(&self) -> Result<(Self, String), Error> {
        let (above, name) = self.parent()?;
        if name.starts_with("shard-") { above.parent() } else { Ok((above, name)) }
    }

    /// Returns the first of the shared chunks whose file is not there.
    pub(crate) async fn missing_part(&self, chunks: &[Chunk]) -> Result<Option<String>, Error> {
        let mut files = chunks.iter().filter(|chunk| chunk.is_shared()).map(Chunk::file).peekable();
        if files.peek().is_none() {
            return Ok(None);
        }
        let there = self.generation()?.0.shared_files().await?;
        Ok(files.find(|file| !there.contains_key(file)))
    }

    /// Removes the shared files that only generations before the `kept` ones needed.
    pub(crate) async fn prune_parts(&self, kept: &[Generation]) -> Result<(), Error> {
        let oldest = kept.iter().map(|it| it.number).min();
        let mut files = self.shared_files().await?;
        files.retain(|_, shared| Some(shared.generation) < oldest);
        if files.is_empty() {
            return Ok(());
        }
        for generation in kept {
            let named = match self.named_by(generation).await {
                Err(Error::Missing { .. }) if generation.whole.is_none() => continue,
                // Its files are not known. A later run removes the others.
                Err(Error::Missing { .. } | Error::Damaged { .. }) => return Ok(()),
                named => named?,
            };
            files.retain(|file, _| !named.contains(file));
        }
        for file in files.keys() {
            self.remove(file).await?;
        }
        Ok(())
    }

    async fn shared_files(&self) -> Result<BTreeMap<String, Shared>, Error> {
        let names = self.child(FOLDER).files().await?;
        let files = names.iter().map(|name| format!("{FOLDER}/{name}"));
        Ok(files.filter_map(|file| Shared::of(&file).map(|shared| (file, shared))).collect())
    }

    /// Returns the shared files that a generation needs, in any shard and for any time.
    async fn named_by(&self, generation: &Generation) -> Result<BTreeSet<String>, Error> {
        let first = self.child(&generation.name());
        let folders = first.folders().await?;
        let others = folders.iter().filter(|it| it.starts_with("shard-")).map(|it| first.child(it));
        let mut files = BTreeSet::new();
        for backup in Vec::from_iter(others.chain([first.clone()])) {
            let mut next: Option<Manifest> = Some(backup.manifest().await?);
            while let Some(manifest) = next {
                files.extend(manifest.chunks.iter().filter(|it| it.is_shared()).map(Chunk::file));
                next = backup.earlier(&manifest).await?;
            }
        }
        Ok(files)
    }
}
