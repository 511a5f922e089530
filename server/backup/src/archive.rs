//! A [`Place`] as the archive of a log.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use anabranch_log::archive::Archive;
use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::place::{BRIEF_PATIENCE, readable};
use crate::{Error, Place};

/// Time after a failure in which calls fail at once. Each waiting reader holds a thread.
const REST: Duration = Duration::from_secs(2);
/// Largest object that is written or read.
const OBJECT_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Most downloads that are begun and not read yet.
const EXPECTED_MAX: usize = 5;
/// Number of objects that are written or removed at a time.
const CONCURRENCY: usize = 8;

/// A download that was begun for a later read.
#[derive(Debug)]
struct Expected {
    name: String,
    range: Range<u64>,
    download: JoinHandle<Result<Option<Bytes>, Error>>,
}

/// An object store with a thread of its own, so that any thread can wait for it.
#[derive(Debug)]
pub struct RealArchive {
    address: String,
    /// `None` for a folder. It is opened for each call, so that it may be away, and is never created.
    remote: Option<Arc<Place>>,
    runtime: Option<Runtime>,
    /// Last failure, with the time at which one call may try again.
    failed: Mutex<Option<(String, Instant)>>,
    /// Oldest first.
    expected: Mutex<VecDeque<Expected>>,
}

impl RealArchive {
    /// Opens an address, as [`Place::open`] does. A folder need not be there yet.
    ///
    /// # Errors
    /// The address or the options are wrong.
    pub fn open(address: &str) -> io::Result<Self> {
        let remote = address.contains("://").then(|| Place::open_briefly(address).map(Arc::new));
        let remote = remote.transpose().map_err(io::Error::other)?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("archive")
            .enable_all()
            .build()?;
        Ok(Self {
            address: address.to_owned(),
            remote,
            runtime: Some(runtime),
            failed: Mutex::default(),
            expected: Mutex::default(),
        })
    }

    fn call<T: Send + 'static, F>(
        &self,
        name: &str,
        call: impl FnOnce(Arc<Place>, String) -> F + Send + 'static,
    ) -> io::Result<T>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let failed = || self.failed.lock().expect("nothing panics under this lock");
        if let Some((why, again)) = &mut *failed() {
            if Instant::now() < *again {
                return Err(io::Error::other(why.clone()));
            }
            *again = Instant::now() + BRIEF_PATIENCE;
        }
        let (reply, replied) = mpsc::sync_channel(1);
        let remote = self.remote.clone();
        let address = self.address.clone();
        let name = name.to_owned();
        let call = async move {
            let place = remote.map_or_else(|| Place::open(&address).map(Arc::new), Ok)?;
            call(place, name).await
        };
        let task = self
            .runtime
            .as_ref()
            .expect("taken only when dropped")
            .spawn(async move { drop(reply.send(call.await)) });
        // An object store limits its own calls. A share that hangs does not.
        let within = if self.remote.is_some() { Duration::MAX } else { BRIEF_PATIENCE };
        let result = replied.recv_timeout(within).unwrap_or(Err(Error::Silent(BRIEF_PATIENCE)));
        task.abort();
        *failed() = None;
        result.map_err(|error| match error {
            // The store has answered, so other objects may be fine.
            Error::Denied(_) | Error::Damaged { .. } | Error::Overtaken => {
                io::Error::new(io::ErrorKind::InvalidData, error.to_string())
            }
            _ => {
                *failed() = Some((error.to_string(), Instant::now() + REST));
                io::Error::other(error.to_string())
            }
        })
    }
}

impl Archive for RealArchive {
    fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        self.call(name, |place, name| async move {
            match place.get(&name, OBJECT_BYTES_MAX).await {
                Err(Error::Missing { .. }) => Ok(None),
                found => found.map(Some),
            }
        })
    }
    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        let mut expected = self.expected.lock().expect("nothing panics under this lock");
        let nth = expected.iter().position(|it| it.name == name && it.range == range);
        let begun = nth.and_then(|nth| expected.remove(nth));
        drop(expected);
        self.call(name, |place, name| async move {
            // A failure may be from long ago.
            if let Some(begun) = begun
                && let Ok(Ok(Some(bytes))) = begun.download.await
            {
                return Ok(Some(bytes));
            }
            place.get_range(&name, range).await
        })
    }
    fn expect(&self, name: &str, range: Range<u64>) {
        let Some((place, runtime)) = self.remote.clone().zip(self.runtime.as_ref()) else { return };
        let mut expected = self.expected.lock().expect("nothing panics under this lock");
        if expected.iter().any(|it| it.name == name) {
            return;
        }
        if expected.len() == EXPECTED_MAX {
            expected.pop_front().into_iter().for_each(|oldest| oldest.download.abort());
        }
        let (file, bytes) = (name.to_owned(), range.clone());
        let download = runtime.spawn(async move { place.get_range(&file, bytes).await });
        expected.push_back(Expected { name: name.to_owned(), range, download });
    }
    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        self.call(name, |place, name| async move { Ok(place.head(&name).await?.map(|it| it.size)) })
    }
    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        self.call(folder, |place, folder| async move { place.child(&folder).files().await })
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.call(name, |place, name| async move { place.remove(&name).await })
    }
    fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let bytes = readable(name, bytes, OBJECT_BYTES_MAX).map_err(io::Error::other)?;
        self.call(name, |place, name| async move { place.put_if_absent(&name, bytes).await })
    }
    fn replace(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let bytes = readable(name, bytes, OBJECT_BYTES_MAX).map_err(io::Error::other)?;
        self.call(name, |place, name| async move { place.put(&name, bytes).await })
    }
    fn concurrency(&self) -> usize {
        CONCURRENCY
    }
}

impl Place {
    /// Removes a folder of an archive. Its manifests go last, because nodes find an unused folder by them.
    ///
    /// # Errors
    /// The store fails.
    pub async fn remove_from_archive(&self, folder: &str) -> Result<(), Error> {
        let mut left = vec![self.child(folder)];
        while let Some(place) = left.pop() {
            for name in place.folders().await? {
                if name.starts_with("parts-") {
                    place.remove_folder(&name).await?;
                } else if name != "manifests" {
                    left.push(place.child(&name));
                }
            }
            for file in place.files().await? {
                place.remove(&file).await?;
            }
        }
        self.remove_folder(folder).await
    }
}

impl Drop for RealArchive {
    fn drop(&mut self) {
        // Dropping a runtime waits, which a task of the node must not do.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}
