//! A [`Place`] as the archive of a log.

use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use anabranch_log::archive::Archive;
use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};

use crate::place::readable;
use crate::{Error, Place};

/// Longest time for one call, with its retries.
const WITHIN: Duration = Duration::from_secs(10);
/// Time after a failure in which calls fail at once. Waiting readers would take the turns of all others.
const REST: Duration = Duration::from_secs(2);
/// Largest object that is written or read.
const OBJECT_BYTES_MAX: u64 = 128 * 1024 * 1024;

/// An object store with a thread of its own, so that any thread can wait for it.
#[derive(Debug)]
pub struct RealArchive {
    address: String,
    /// `None` for a folder. It is opened for each call, so that it may be away, and is never created.
    remote: Option<Arc<Place>>,
    runtime: Option<Runtime>,
    /// Last failure, with the time at which one call may try again.
    failed: Mutex<Option<(String, Instant)>>,
}

impl RealArchive {
    /// Opens an address, as [`Place::open`] does. A folder need not be there yet.
    ///
    /// # Errors
    /// The address or the options are wrong.
    pub fn open(address: &str) -> io::Result<Self> {
        let remote = address.contains("://").then(|| Place::open(address).map(Arc::new));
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
            *again = Instant::now() + WITHIN;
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
        let result = match replied.recv_timeout(WITHIN) {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err(format!("no answer within {WITHIN:?}")),
        };
        task.abort();
        *failed() = result.as_ref().err().map(|why| (why.clone(), Instant::now() + REST));
        result.map_err(io::Error::other)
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
    fn has(&self, name: &str) -> io::Result<bool> {
        self.call(name, |place, name| async move { place.has(&name).await })
    }
    fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let bytes = readable(name, bytes, OBJECT_BYTES_MAX).map_err(io::Error::other)?;
        self.call(name, |place, name| async move { place.put_if_absent(&name, bytes).await })
    }
    fn replace(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let bytes = readable(name, bytes, OBJECT_BYTES_MAX).map_err(io::Error::other)?;
        self.call(name, |place, name| async move { place.put(&name, bytes).await })
    }
}

impl Drop for RealArchive {
    fn drop(&mut self) {
        // Dropping a runtime waits, which a task of the node must not do.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}
