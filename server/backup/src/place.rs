//! The place of a backup: a folder, or a prefix in an object store.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anabranch_log::Record;
use anabranch_log::archive::{DiskKeys, KeyId};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::list::PaginatedListStore;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use object_store::{BackoffConfig, ObjectStore, RetryConfig};

use crate::{Chunk, Error, Manifest, manifest, pages};

/// Longest wait for an object store that makes no progress.
const PATIENCE: Duration = Duration::from_secs(120);
pub(crate) const BRIEF_PATIENCE: Duration = Duration::from_secs(10);
/// Number of chunks that are fetched at the same time.
const READ_AHEAD: usize = 4;
/// Largest manifest that is written or read. It has room for six million chunks, and gets pages only beyond that.
pub(crate) const MANIFEST_BYTES_MAX: u64 = if cfg!(test) { 4096 } else { 256 * 1024 * 1024 };

/// A store that lists its files page by page.
pub(crate) trait Paged: PaginatedListStore + std::fmt::Debug {}

impl<T: PaginatedListStore + std::fmt::Debug> Paged for T {}

/// Place of the backup of one region.
#[derive(Debug, Clone)]
pub struct Place {
    /// Address that was opened. A child keeps it.
    pub(crate) address: String,
    pub(crate) store: Arc<dyn ObjectStore>,
    /// The same store, if it lists its files page by page.
    pub(crate) paged: Option<Arc<dyn Paged>>,
    pub(crate) prefix: String,
    /// Root of the store, if it is a folder.
    pub(crate) folder: Option<PathBuf>,
    pub(crate) patience: Duration,
    pub(crate) keys: Option<Arc<dyn DiskKeys>>,
    /// Key of new chunks, during a copy that encrypts.
    pub(crate) writes_with: Option<KeyId>,
}

impl Place {
    /// Opens a folder, or `s3://`, `gs://` or `az://` with a bucket and a prefix. Credentials and options come from
    /// the environment.
    ///
    /// # Errors
    /// [`Error::Scheme`], [`Error::Folder`], or [`Error::Store`] if the options are wrong.
    pub fn open(address: &str) -> Result<Self, Error> {
        Self::with_patience(address, PATIENCE)
    }

    /// Opens a place for callers that cannot wait long.
    pub(crate) fn open_briefly(address: &str) -> Result<Self, Error> {
        Self::with_patience(address, BRIEF_PATIENCE)
    }

    fn with_patience(address: &str, patience: Duration) -> Result<Self, Error> {
        let Some((scheme, rest)) = address.split_once("://") else {
            let folder = std::fs::canonicalize(address)
                .map_err(|error| Error::Folder(address.into(), error))?;
            let store = Arc::new(LocalFileSystem::new_with_prefix(&folder)?.with_fsync(true));
            return Ok(Self {
                address: address.to_owned(),
                store,
                paged: None,
                prefix: String::new(),
                folder: Some(folder),
                patience,
                keys: None,
                writes_with: None,
            });
        };
        // This fails only if a provider is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        // Retries end before the patience does, so that the error names their cause.
        let retry = RetryConfig {
            backoff: BackoffConfig { max_backoff: patience / 10, ..BackoffConfig::default() },
            retry_timeout: patience / 2,
            ..RetryConfig::default()
        };
        // The client's own time limit is for a whole transfer, and would end a slow one.
        macro_rules! build {
            ($builder:expr) => {{
                let builder = $builder.with_retry(retry).with_config("timeout".parse()?, "1day");
                let store = Arc::new(builder.build()?);
                (store.clone() as Arc<dyn ObjectStore>, store as Arc<dyn Paged>)
            }};
        }
        let (store, paged) = match scheme {
            "s3" => build!(AmazonS3Builder::from_env().with_bucket_name(bucket)),
            "gs" => build!(GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket)),
            "az" => build!(MicrosoftAzureBuilder::from_env().with_container_name(bucket)),
            _ => return Err(Error::Scheme { scheme: scheme.to_owned() }),
        };
        Ok(Self {
            address: address.to_owned(),
            store,
            paged: Some(paged),
            prefix: prefix.to_owned(),
            folder: None,
            keys: None,
            writes_with: None,
            patience,
        })
    }

    /// Returns an empty object store in memory, in which each read and write takes `delay`. Clones share it.
    pub fn in_memory(delay: Duration) -> Self {
        let delays = ThrottleConfig {
            wait_get_per_call: delay,
            wait_put_per_call: delay,
            wait_delete_per_call: delay,
            ..ThrottleConfig::default()
        };
        Self {
            address: String::new(),
            store: Arc::new(ThrottledStore::new(InMemory::new(), delays)),
            paged: None,
            prefix: String::new(),
            folder: None,
            keys: None,
            writes_with: None,
            patience: PATIENCE,
        }
    }

    /// Returns the place with this name inside of this one.
    pub fn child(&self, name: &str) -> Self {
        Self { prefix: format!("{}/{name}", self.prefix), ..self.clone() }
    }

    /// Returns the place that this one is inside of, and its name there.
    pub(crate) fn parent(&self) -> Result<(Self, String), Error> {
        let prefix = self.prefix.trim_matches('/');
        if !prefix.is_empty() {
            let (above, name) = prefix.rsplit_once('/').unwrap_or(("", prefix));
            return Ok((Self { prefix: format!("/{above}"), ..self.clone() }, name.to_owned()));
        }
        let split = |folder: &'_ PathBuf| {
            Some((folder.parent()?.to_str()?.to_owned(), folder.file_name()?.to_str()?.to_owned()))
        };
        let (above, name) = self.folder.as_ref().and_then(split).ok_or(Error::NoGeneration)?;
        let above = Self::open(&above)?;
        Ok((Self { keys: self.keys.clone(), writes_with: self.writes_with, ..above }, name))
    }

    /// Returns the place of a shard's backup. Those of further shards are inside that of the first one.
    pub fn of_shard(&self, shard: u16) -> Self {
        if shard == 0 { self.clone() } else { self.child(&format!("shard-{shard}")) }
    }

    /// Opens a place, and creates it if it is a missing folder. Only the owner may access that folder.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn create(address: &str) -> Result<Self, Error> {
        if !address.contains("://") {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(address)
                .map_err(|error| Error::Folder(address.into(), error))?;
        }
        Self::open(address)
    }

    /// Does as [`child`](Self::child), and creates that place if it is a missing folder.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn create_child(&self, name: &str) -> Result<Self, Error> {
        let child = self.child(name);
        match self.folder {
            Some(_) => Self::create(&format!("{}{}", self.address, child.prefix)),
            None => Ok(child),
        }
    }

    /// Reads and checks the manifest.
    ///
    /// # Errors
    /// [`Error::Missing`], [`Error::Damaged`], [`Error::Format`] or [`Error::Store`].
    pub async fn manifest(&self) -> Result<Manifest, Error> {
        let file = self.get(manifest::FILE, MANIFEST_BYTES_MAX).await?;
        self.with_pages(Manifest::decode(file)?).await
    }

    /// Returns the file of the manifest, if there is one.
    ///
    /// # Errors
    /// [`Error::Damaged`] or [`Error::Store`].
    pub async fn manifest_file(&self) -> Result<Option<Bytes>, Error> {
        match self.get(manifest::FILE, MANIFEST_BYTES_MAX).await {
            Err(Error::Missing { .. }) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Replaces the manifest. Its chunks must be there, from the one at `first_new` on: a folder may have been
    /// unmounted while they were written. Returns the file.
    pub(crate) async fn put_manifest(
        &self,
        manifest: &mut Manifest,
        first_new: usize,
    ) -> Result<Bytes, Error> {
        manifest.key = self.writes_with.or(manifest.key);
        let pages_before = manifest.pages.len();
        if pages_before > 0 || manifest.encode().len() as u64 > MANIFEST_BYTES_MAX {
            self.put_pages(manifest).await?;
        }
        let bytes = readable(manifest::FILE, manifest.encode(), MANIFEST_BYTES_MAX)?;
        let new = &manifest.chunks[first_new..];
        let mut files = Vec::from_iter(new.iter().filter(|it| !it.is_shared()).map(Chunk::file));
        files.extend(manifest.pages[pages_before..].iter().map(pages::file));
        for file in files {
            if !self.has(&file).await? {
                return Err(Error::Missing { file });
            }
        }
        if let Some(file) = self.missing_part(new).await? {
            return Err(Error::Missing { file });
        }
        self.put(manifest::FILE, bytes.clone()).await?;
        Ok(bytes)
    }

    /// Reads and checks chunks, and yields the entries of each in order.
    ///
    /// # Errors
    /// As [`manifest`](Self::manifest), for each chunk. The stream continues after an error.
    pub fn read<'a>(&'a self, chunks: &'a [Chunk]) -> BoxStream<'a, Result<Vec<Record>, Error>> {
        let files = stream::iter(chunks).zip(self.read_files(chunks));
        files.map(|(chunk, file)| Ok(chunk.decode(file?)?)).boxed()
    }

    /// Does as [`read`](Self::read), but yields the bytes of each chunk.
    pub fn read_files<'a>(&'a self, chunks: &'a [Chunk]) -> BoxStream<'a, Result<Bytes, Error>> {
        stream::iter(chunks).map(|chunk| self.read_chunk(chunk)).buffered(READ_AHEAD).boxed()
    }

    pub(crate) async fn read_chunk(&self, chunk: &Chunk) -> Result<Bytes, Error> {
        let file = chunk.file();
        let (bytes, _) = self.home_of(chunk)?.get_chunk(&file, chunk.bytes).await?;
        if blake3::hash(&bytes) != chunk.hash {
            return Err(Error::Damaged { file });
        }
        Ok(bytes)
    }
}

/// Returns true if an address is `outer`, or lies below it.
pub fn is_inside(address: &str, outer: &str) -> bool {
    let whole = |address: &str| std::path::absolute(address).unwrap_or_else(|_| address.into());
    address.contains("://") == outer.contains("://") && whole(address).starts_with(whole(outer))
}

/// Returns the content of a file, unless it exceeds the limit of its reader.
pub(crate) fn readable(file: &str, content: Bytes, bytes_max: u64) -> Result<Bytes, Error> {
    let bytes = content.len() as u64;
    if bytes > bytes_max {
        return Err(Error::TooLarge { file: file.to_owned(), bytes, bytes_max });
    }
    Ok(content)
}
