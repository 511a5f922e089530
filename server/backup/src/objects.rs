//! Single files of a [`Place`]. A store may be slow, but one that stops making progress is given up.

use std::ops::Range;
use std::time::Duration;

use anabranch_log::archive::Claim;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{
    GetOptions, GetResult, ListResult, ObjectMeta, ObjectStoreExt, PutMode, UpdateVersion,
};
use tokio::time::timeout;

use crate::{Error, Place};

/// Slowest upload that is waited for. The client does not show the progress of one.
const UPLOAD_BYTES_A_SECOND: u64 = 64 * 1024;

/// Longest wait for the size of a file, after a read has failed.
const SIZE_WITHIN: Duration = Duration::from_secs(1);

const PROBE: Bytes = Bytes::from_static(b"written by anabranch serve --check\n");

/// Identity of a file's content. It changes when the file is replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version(UpdateVersion);

/// Kind of write that a store must accept.
#[derive(Debug, Clone, Copy)]
pub enum Write {
    /// One that may replace a file.
    Plain,
    /// One that fails if the file exists. A folder needs hard links for that.
    IfAbsent,
}

impl Place {
    /// Writes a file into a region's part of the store, reads and lists it, and removes it.
    ///
    /// # Errors
    /// [`Error::Unconditional`]; [`Error::Store`], [`Error::Denied`] or [`Error::Silent`], as for all calls.
    pub async fn probe(address: &str, region: &str, file: &str, write: Write) -> Result<(), Error> {
        let root = Self::open_briefly(address)?;
        // A new folder would stay, and belong to the user who checks.
        let is_new = root.folder.as_ref().is_some_and(|folder| !folder.join(region).exists());
        let place = if is_new { root } else { root.child(region) };
        match write {
            Write::Plain => place.put(file, PROBE).await?,
            Write::IfAbsent => place.put_if_absent(file, PROBE).await?,
        }
        let used = async {
            if let Write::IfAbsent = write {
                place.put_if_absent(file, PROBE.slice(1..)).await?;
            }
            let is_kept = place.get(file, PROBE.len() as u64).await? == PROBE;
            place.files().await?;
            is_kept.then_some(()).ok_or(Error::Unconditional)
        };
        let used = used.await;
        place.remove(file).await.and(used)
    }

    /// Returns the claims in a region's part of an address. Does not wait long.
    pub async fn claims_briefly(address: &str, region: &str) -> Result<Vec<Bytes>, Error> {
        Self::open_briefly(address)?.child(region).claims().await
    }

    /// Returns the claims in this place.
    pub async fn claims(&self) -> Result<Vec<Bytes>, Error> {
        const BYTES_MAX: u64 = 64 * 1024;
        let mut claims = Vec::new();
        for file in self.files().await?.iter().filter(|file| Claim::life_of(file).is_some()) {
            claims.push(self.get(file, BYTES_MAX).await?);
        }
        Ok(claims)
    }

    /// Returns true if an address has a file. Does not wait long.
    pub async fn has_briefly(address: &str, file: &str) -> Result<bool, Error> {
        Self::open_briefly(address)?.has(file).await
    }

    /// Reads a file.
    ///
    /// # Errors
    /// [`Error::Missing`]; [`Error::Damaged`] if it is larger than `bytes_max`.
    pub async fn get(&self, file: &str, bytes_max: u64) -> Result<Bytes, Error> {
        let file = file.to_owned();
        match self.wait(0, self.store.get(&self.path(&file))).await? {
            Err(object_store::Error::NotFound { .. }) => Err(Error::Missing { file }),
            Ok(found) if found.meta.size > bytes_max => Err(Error::Damaged { file }),
            found => self.download(found?).await,
        }
    }

    /// Reads a range of a file, if the file exists. The result is shorter if the file ends early.
    pub(crate) async fn get_range(
        &self,
        file: &str,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, Error> {
        let options = GetOptions { range: Some(range.clone().into()), ..GetOptions::default() };
        match self.wait(0, self.store.get_opts(&self.path(file), options)).await? {
            Ok(found) => self.download(found).await.map(Some),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            // A range beyond the end has no error of its own.
            Err(error) => match timeout(SIZE_WITHIN, self.head(file)).await {
                Ok(Ok(Some(file))) if file.size <= range.start => Ok(Some(Bytes::new())),
                _ => Err(error.into()),
            },
        }
    }

    async fn download(&self, found: GetResult) -> Result<Bytes, Error> {
        if self.folder.is_some() {
            return Ok(found.bytes().await?);
        }
        let mut bytes = Vec::with_capacity((found.range.end - found.range.start) as usize);
        let mut parts = found.into_stream();
        while let Some(part) = self.wait(0, parts.try_next()).await?? {
            bytes.extend_from_slice(&part);
        }
        Ok(bytes.into())
    }

    /// Returns the version of a file, if it exists.
    pub async fn version(&self, file: &str) -> Result<Option<Version>, Error> {
        let found = self.head(file).await?;
        Ok(found.map(|ObjectMeta { e_tag, version, .. }| Version(UpdateVersion { e_tag, version })))
    }

    pub(crate) async fn head(&self, file: &str) -> Result<Option<ObjectMeta>, Error> {
        match self.wait(0, self.store.head(&self.path(file))).await? {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            found => Ok(Some(found?)),
        }
    }

    pub(crate) async fn has(&self, file: &str) -> Result<bool, Error> {
        Ok(self.version(file).await?.is_some())
    }

    /// Writes a file as a whole or not at all. It is durable when this returns.
    pub(crate) async fn put(&self, file: &str, bytes: Bytes) -> Result<(), Error> {
        self.write(file, bytes, PutMode::Overwrite).await.map(drop)
    }

    /// Does as [`put`](Self::put), but leaves a file as it is if it exists.
    pub(crate) async fn put_if_absent(&self, file: &str, bytes: Bytes) -> Result<(), Error> {
        match self.write(file, bytes, PutMode::Create).await {
            // S3 also refuses while another write is under way, and that one may fail.
            Err(Error::Overtaken) if self.has(file).await? => Ok(()),
            written => written.map(drop),
        }
    }

    /// Writes a file that still has the version `before`. A folder cannot check and write in one step.
    ///
    /// # Errors
    /// [`Error::Overtaken`].
    pub async fn replace(
        &self,
        file: &str,
        before: Option<Version>,
        bytes: Bytes,
    ) -> Result<Version, Error> {
        let mode = match before {
            _ if self.folder.is_some() => {
                let is_same = self.version(file).await? == before;
                is_same.then_some(PutMode::Overwrite).ok_or(Error::Overtaken)?
            }
            Some(Version(version)) => PutMode::Update(version),
            None => PutMode::Create,
        };
        self.write(file, bytes, mode).await
    }

    async fn write(&self, file: &str, bytes: Bytes, mode: PutMode) -> Result<Version, Error> {
        use object_store::Error::{AlreadyExists, Precondition};
        let path = self.path(file);
        match self.wait(bytes.len(), self.store.put_opts(&path, bytes.into(), mode.into())).await? {
            Err(AlreadyExists { .. } | Precondition { .. }) => Err(Error::Overtaken),
            written => Ok(Version(written?.into())),
        }
    }

    /// Returns the names of the files in this place.
    pub async fn files(&self) -> Result<Vec<String>, Error> {
        self.list(|page| page.objects.into_iter().map(|it| it.location).collect()).await
    }

    /// Returns the names of the folders in this place.
    pub(crate) async fn folders(&self) -> Result<Vec<String>, Error> {
        self.list(|page| page.common_prefixes).await
    }

    /// Lists this place. The time limit is for each page, because a million files take minutes.
    async fn list(&self, pick: fn(ListResult) -> Vec<Path>) -> Result<Vec<String>, Error> {
        let names_in =
            |page| Vec::from_iter(pick(page).iter().filter_map(Path::filename).map(str::to_owned));
        let folder = self.path("");
        let Some(store) = &self.paged else {
            return Ok(names_in(
                self.wait(0, self.store.list_with_delimiter(Some(&folder))).await??,
            ));
        };
        let prefix = (!folder.as_ref().is_empty()).then(|| format!("{folder}/"));
        let (mut names, mut page_token) = (Vec::new(), None);
        loop {
            let options = PaginatedListOptions {
                delimiter: Some("/".into()),
                page_token,
                ..Default::default()
            };
            let page = self.wait(0, store.list_paginated(prefix.as_deref(), options)).await??;
            names.extend(names_in(page.result));
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(names);
            }
        }
    }

    pub(crate) async fn remove(&self, file: &str) -> Result<(), Error> {
        match self.wait(0, self.store.delete(&self.path(file))).await? {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            removed => Ok(removed?),
        }
    }

    /// Removes a folder with all its files.
    pub(crate) async fn remove_folder(&self, name: &str) -> Result<(), Error> {
        let path = self.path(name);
        if let Some(root) = &self.folder {
            // The store would not list the remains of interrupted writes.
            let removed = tokio::fs::remove_dir_all(root.join(path.as_ref())).await;
            return removed.map_err(|error| Error::Folder(path.into(), error));
        }
        let files = self.store.list(Some(&path)).map_ok(|file| file.location);
        let mut removed = self.store.delete_stream(files.boxed());
        while self.wait(0, removed.try_next()).await??.is_some() {}
        Ok(())
    }

    /// Waits for a call that uploads so many bytes. A call to a folder cannot be given up.
    async fn wait<T>(&self, bytes: usize, call: impl Future<Output = T>) -> Result<T, Error> {
        if self.folder.is_some() {
            return Ok(call.await);
        }
        let within = self.patience + Duration::from_secs(bytes as u64 / UPLOAD_BYTES_A_SECOND);
        timeout(within, call).await.map_err(|_| Error::Silent(within))
    }

    fn path(&self, file: &str) -> Path {
        format!("{}/{file}", self.prefix).into()
    }
}
