//! The place of a backup: a folder, or a prefix in an object store.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;

use anabranch_log::Record;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};

use crate::{Chunk, Error, Manifest, manifest, pages};

/// Number of chunks that are fetched at the same time.
const READ_AHEAD: usize = 4;
/// Largest manifest that is written or read. It has room for six million chunks, and gets pages only beyond that:
/// release 0.2.0 reads no pages, and no larger file.
pub(crate) const MANIFEST_BYTES_MAX: u64 = if cfg!(test) { 4096 } else { 256 * 1024 * 1024 };

/// Place of the backup of one region.
#[derive(Debug)]
pub struct Place {
    store: Box<dyn ObjectStore>,
    prefix: String,
}

impl Place {
    /// Opens a folder, or `s3://`, `gs://` or `az://` with a bucket and a prefix. Credentials and options come from
    /// the environment.
    ///
    /// # Errors
    /// [`Error::Scheme`], [`Error::Folder`], or [`Error::Store`] if the options are wrong.
    pub fn open(address: &str) -> Result<Self, Error> {
        let Some((scheme, rest)) = address.split_once("://") else {
            let folder = std::fs::canonicalize(address)
                .map_err(|error| Error::Folder(address.into(), error))?;
            let store = LocalFileSystem::new_with_prefix(folder)?;
            return Ok(Self { store: Box::new(store.with_fsync(true)), prefix: String::new() });
        };
        // This fails only if a provider is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let store: Box<dyn ObjectStore> = match scheme {
            "s3" => Box::new(AmazonS3Builder::from_env().with_bucket_name(bucket).build()?),
            "gs" => {
                Box::new(GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket).build()?)
            }
            "az" => {
                Box::new(MicrosoftAzureBuilder::from_env().with_container_name(bucket).build()?)
            }
            _ => return Err(Error::Scheme { scheme: scheme.to_owned() }),
        };
        Ok(Self { store, prefix: prefix.to_owned() })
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
        let pages_before = manifest.pages.len();
        if pages_before > 0 || manifest.encode().len() as u64 > MANIFEST_BYTES_MAX {
            self.put_pages(manifest).await?;
        }
        let bytes = readable(manifest::FILE, manifest.encode(), MANIFEST_BYTES_MAX)?;
        let mut files: Vec<_> = manifest.chunks[first_new..].iter().map(Chunk::file).collect();
        files.extend(manifest.pages[pages_before..].iter().map(pages::file));
        for file in files {
            if !self.has(&file).await? {
                return Err(Error::Missing { file });
            }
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

    async fn read_chunk(&self, chunk: &Chunk) -> Result<Bytes, Error> {
        let file = chunk.file();
        let bytes = self.get(&file, chunk.bytes).await?;
        if blake3::hash(&bytes) != chunk.hash {
            return Err(Error::Damaged { file });
        }
        Ok(bytes)
    }

    pub(crate) async fn get(&self, file: &str, bytes_max: u64) -> Result<Bytes, Error> {
        let file = file.to_owned();
        match self.store.get(&self.path(&file)).await {
            Err(object_store::Error::NotFound { .. }) => Err(Error::Missing { file }),
            Ok(found) if found.meta.size > bytes_max => Err(Error::Damaged { file }),
            found => Ok(found?.bytes().await?),
        }
    }

    pub(crate) async fn has(&self, file: &str) -> Result<bool, Error> {
        match self.store.head(&self.path(file)).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes a file as a whole or not at all. It is durable when this returns.
    pub(crate) async fn put(&self, file: &str, bytes: Bytes) -> Result<(), Error> {
        self.store.put(&self.path(file), bytes.into()).await?;
        Ok(())
    }

    /// Does as [`put`](Self::put), but leaves a file as it is if it exists.
    pub(crate) async fn put_if_absent(&self, file: &str, bytes: Bytes) -> Result<(), Error> {
        match self.store.put_opts(&self.path(file), bytes.into(), PutMode::Create.into()).await {
            Ok(_) | Err(object_store::Error::AlreadyExists { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn path(&self, file: &str) -> Path {
        format!("{}/{file}", self.prefix).into()
    }
}

/// Returns the content of a file, unless it exceeds the limit of its reader.
pub(crate) fn readable(file: &str, content: Bytes, bytes_max: u64) -> Result<Bytes, Error> {
    let bytes = content.len() as u64;
    if bytes > bytes_max {
        return Err(Error::TooLarge { file: file.to_owned(), bytes, bytes_max });
    }
    Ok(content)
}
