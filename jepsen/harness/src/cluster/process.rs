//! Process of one node. It can be started, killed, paused and watched.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Process that is killed when it is dropped.
#[derive(Debug)]
pub(super) struct Process {
    binary: PathBuf,
    config: PathBuf,
    clock: PathBuf,
    log: PathBuf,
    child: Option<Child>,
    /// Descriptions of the times when it exited without being killed.
    ended: Vec<String>,
}

impl Process {
    /// Creates a process that does not run yet. It is configured by the file `config`, its wall clock follows
    /// the file `clock`, and its output goes to the file `log`.
    pub(super) fn new(binary: &Path, config: &Path, clock: &Path, log: &Path) -> Self {
        let [binary, config, clock, log] = [binary, config, clock, log].map(Path::to_owned);
        Self { binary, config, clock, log, child: None, ended: Vec::new() }
    }

    /// Starts the process, unless it runs already.
    pub(super) fn restart(&mut self) -> anyhow::Result<()> {
        self.restart_as(&self.binary.clone())
    }

    /// Does the same as [`restart`](Self::restart), with another program.
    pub(super) fn restart_as(&mut self, binary: &Path) -> anyhow::Result<()> {
        self.notice_end();
        if self.child.is_some() {
            return Ok(());
        }
        let child = command(binary, &self.log)?
            .arg("serve")
            .arg("--config")
            .arg(&self.config)
            .arg("--test-clock-offset")
            .arg(&self.clock)
            .env("RUST_BACKTRACE", "1")
            .spawn()
            .with_context(|| format!("start {}", binary.display()))?;
        self.child = Some(child);
        Ok(())
    }

    pub(super) async fn kill(&mut self) -> anyhow::Result<()> {
        self.notice_end();
        if let Some(mut child) = self.child.take() {
            child.kill().await.context("kill a node")?;
        }
        Ok(())
    }

    /// Waits until the process exits by itself, and returns its exit status. Returns `None` if it still runs
    /// after `within`.
    pub(super) async fn end(&mut self, within: Duration) -> anyhow::Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let Ok(ended) = timeout(within, child.wait()).await else { return Ok(None) };
        self.child = None;
        ended.map(Some).context("wait for a node")
    }

    /// Sends a signal, given by name. Does nothing if there is no process.
    pub(super) async fn signal(&mut self, name: &str) -> anyhow::Result<()> {
        self.notice_end();
        // The process was not waited for yet, so its id is still reserved. The signal cannot hit another
        // process.
        let Some(pid) = self.child.as_ref().and_then(Child::id) else { return Ok(()) };
        let sent = Command::new("kill").arg(format!("-{name}")).arg(pid.to_string()).status().await;
        let sent = sent.context("run kill")?;
        ensure!(sent.success(), "kill -{name} {pid} failed with {sent}");
        Ok(())
    }

    /// Returns the times when the process exited without being killed, and the panics in its log.
    pub(super) fn deaths(&mut self) -> Vec<String> {
        self.notice_end();
        let mut deaths = self.ended.clone();
        if let Ok(file) = File::open(&self.log) {
            let lines = BufReader::new(file).lines().map_while(Result::ok);
            deaths.extend(lines.filter(|line| line.contains("panicked at")).take(5));
        }
        deaths
    }

    fn notice_end(&mut self) {
        if let Some(Ok(Some(status))) = self.child.as_mut().map(Child::try_wait) {
            self.ended.push(format!("exited by itself with {status}, see {}", self.log.display()));
            self.child = None;
        }
    }
}

/// Returns a command that runs the binary, appends its output to a log, and kills the process when it is
/// dropped.
///
/// # Errors
/// The log cannot be opened.
pub fn command(binary: &Path, log: &Path) -> anyhow::Result<Command> {
    let open = || OpenOptions::new().create(true).append(true).open(log).context("open a log");
    let mut command = Command::new(binary);
    clean(&mut command);
    command.stdin(Stdio::null()).stdout(open()?).stderr(open()?).kill_on_drop(true);
    Ok(command)
}

/// Removes our environment variables. Only files and arguments may configure the process, not the environment
/// of the harness.
fn clean(command: &mut Command) {
    let inherited = std::env::vars_os().map(|(name, _)| name);
    for name in inherited.filter(|name| name.to_string_lossy().starts_with("ANABRANCH_")) {
        command.env_remove(name);
    }
}
