//! A real, empty store for the tests of an application.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use anabranch_client::{event, testing::DevStore};
//!
//! let store = DevStore::start(1).await?;
//! let client = store.client("eu")?.build()?;
//! client.append("cart-1", event("Opened")).await?;
//! # Ok(()) }
//! ```

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::{Builder, Client, Login};

/// Ports to choose from. Systems use higher ones for outgoing connections.
const PORTS: std::ops::Range<u16> = 10_000..16_000;
/// Number of ports that three regions take.
const PORTS_EACH: usize = 300;
const START_WITHIN: Duration = Duration::from_secs(90);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A running `anabranch dev`. Dropping it ends the process, and removes its events.
#[derive(Debug)]
pub struct DevStore {
    binary: PathBuf,
    port: u16,
    process: Child,
    folder: TempDir,
    endpoints: BTreeMap<String, Vec<String>>,
    has_login: bool,
}

/// Settings of a [`DevStore`].
#[derive(Debug, Clone)]
#[must_use = "nothing runs until `start` is awaited"]
pub struct DevOptions {
    binary: PathBuf,
    regions: usize,
    has_master_key: bool,
    has_login: bool,
}

impl DevOptions {
    /// Sets the program. The default is `$ANABRANCH`, or else `anabranch` on the `PATH`.
    pub fn binary(self, binary: impl Into<PathBuf>) -> Self {
        Self { binary: binary.into(), ..self }
    }
    /// Gives the nodes a master key, so that subjects can be forgotten.
    pub fn master_key(self) -> Self {
        Self { has_master_key: true, ..self }
    }
    /// Turns TLS and access control on. [`DevStore::client`] then logs in as the administrator `admin`.
    pub fn login(self) -> Self {
        Self { has_login: true, ..self }
    }

    /// Starts the regions on free ports, and waits until they serve.
    ///
    /// # Errors
    /// If the program is missing, or does not start.
    pub async fn start(&self) -> Result<DevStore> {
        for port in PORTS.step_by(PORTS_EACH) {
            let mut store = DevStore::spawn(self, port)?;
            let late =
                |_| Error::other(format!("anabranch dev was not ready within {START_WITHIN:?}"));
            match timeout(START_WITHIN, store.await_ready(self.regions)).await.map_err(late)? {
                Err(error) if error.to_string().contains("in use") => {}
                result => return result.map(|()| store),
            }
        }
        Err(Error::new(ErrorKind::AddrInUse, format!("no ports in {PORTS:?} are free")))
    }
}

impl DevStore {
    /// Returns the default settings for 1 region (eu) or 3 (eu, us and asia).
    pub fn options(regions: usize) -> DevOptions {
        let binary = std::env::var_os("ANABRANCH").unwrap_or_else(|| "anabranch".into()).into();
        DevOptions { binary, regions, has_master_key: false, has_login: false }
    }

    /// Starts 1 region (eu) or 3 (eu, us and asia) on free ports, and waits until they serve.
    /// The program is `$ANABRANCH`, or else `anabranch` on the `PATH`.
    ///
    /// # Errors
    /// If the program is missing, or does not start.
    pub async fn start(regions: usize) -> Result<Self> {
        Self::options(regions).start().await
    }

    /// Does as [`start`](Self::start), with the program at `binary`.
    pub async fn start_with(binary: &Path, regions: usize) -> Result<Self> {
        Self::options(regions).binary(binary).start().await
    }

    /// Returns the addresses of the nodes of each region.
    pub fn endpoints(&self) -> &BTreeMap<String, Vec<String>> {
        &self.endpoints
    }

    /// Prepares a client of a region, with the others as fallback regions.
    ///
    /// # Errors
    /// If the store has no such region.
    pub fn client(&self, region: &str) -> Result<Builder> {
        let unknown = || Error::other(format!("this store has no region {region:?}"));
        let nodes = self.endpoints.get(region).ok_or_else(unknown)?;
        let mut own = Client::builder().region(region, nodes);
        if self.has_login {
            let read = |file| fs::read_to_string(self.folder.path().join("data").join(file));
            let login = Login::password("admin", read("admin.password")?.trim());
            own = own.ca_pem(read("certs/ca.pem")?).login(login);
        }
        let others = self.endpoints.iter().filter(|(name, _)| *name != region);
        Ok(others.fold(own, |builder, (name, nodes)| builder.fallback_region(name, nodes)))
    }

    /// Cuts a region off from the others. Clients still reach it.
    pub async fn cut(&self, region: &str) -> Result<()> {
        self.command(&["cut", region]).await
    }

    /// Restores all links.
    pub async fn heal(&self) -> Result<()> {
        self.command(&["heal"]).await
    }

    /// Stops all nodes of a region at once. Their data stays.
    pub async fn kill(&self, region: &str) -> Result<()> {
        self.command(&["kill", region]).await
    }

    /// Starts a killed region again. Its nodes serve a moment later.
    pub async fn restart(&self, region: &str) -> Result<()> {
        self.command(&["start", region]).await
    }

    /// Gives up a region that is killed or cut off, for good. Events that only it holds are lost.
    pub async fn remove(&self, region: &str) -> Result<()> {
        self.command(&["remove", region]).await
    }

    /// Does the same as [`remove`](Self::remove).
    pub async fn seal(&self, region: &str) -> Result<()> {
        self.remove(region).await
    }

    /// Fires the timers now that are due `within` this time: all, or those of one stream. The clock does not move.
    pub async fn fire_timers(&self, within: Duration, stream: Option<&str>) -> Result<()> {
        let within = format!("--within={}ms", within.as_millis());
        let stream = stream.map(|stream| format!("--stream={stream}"));
        let words = ["fire-timers", &within].into_iter().chain(stream.as_deref());
        self.command(&Vec::from_iter(words)).await
    }

    async fn command(&self, words: &[&str]) -> Result<()> {
        let mut command = tokio::process::Command::new(&self.binary);
        let done =
            command.arg("dev").args(words).arg(format!("--port={}", self.port)).output().await?;
        if !done.status.success() {
            return Err(Error::other(String::from_utf8_lossy(&done.stderr).trim()));
        }
        Ok(())
    }

    fn spawn(options: &DevOptions, port: u16) -> Result<Self> {
        let &DevOptions { ref binary, regions, has_master_key, has_login } = options;
        let folder = TempDir::with_prefix("anabranch-")?;
        let missing = |error: Error| {
            let advice = "put anabranch on the PATH, or its path into $ANABRANCH";
            Error::new(error.kind(), format!("cannot run {}: {error}; {advice}", binary.display()))
        };
        let process = Command::new(binary)
            .args(["dev", &format!("--regions={regions}"), &format!("--port={port}"), "--data"])
            .arg(folder.path().join("data"))
            .args(has_master_key.then_some("--master-key"))
            .args(has_login.then_some("--login"))
            .stdout(File::create(folder.path().join("out"))?)
            .stderr(File::create(folder.path().join("log"))?)
            .spawn()
            .map_err(missing)?;
        Ok(Self {
            binary: binary.to_owned(),
            port,
            process,
            folder,
            endpoints: BTreeMap::new(),
            has_login,
        })
    }

    async fn await_ready(&mut self, regions: usize) -> Result<()> {
        while self.endpoints.len() < regions.max(1) {
            sleep(LOOK_EVERY).await;
            if self.process.try_wait()?.is_some() {
                let log = fs::read_to_string(self.folder.path().join("log"))?;
                return Err(Error::other(format!("anabranch dev did not start: {}", log.trim())));
            }
            let out = fs::read_to_string(self.folder.path().join("out"))?;
            self.endpoints =
                out.split_inclusive('\n').filter_map(region_in).take(regions).collect();
        }
        Ok(())
    }
}

impl Drop for DevStore {
    fn drop(&mut self) {
        // An error means that the process has ended already.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Reads a complete line of `anabranch dev` that names a region and its nodes.
fn region_in(line: &str) -> Option<(String, Vec<String>)> {
    let mut words =
        line.strip_prefix(' ')?.strip_suffix('\n')?.split_whitespace().map(str::to_owned);
    let name = words.next()?;
    let nodes: Vec<_> = words.collect();
    nodes.first()?.contains("://").then_some((name, nodes))
}
