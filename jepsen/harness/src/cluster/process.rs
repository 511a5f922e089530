//! Process of one node. It can be started, killed, paused and watched.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anabranch_local::process::{Process as Child, Signal, logged};
use anyhow::Context;
use tokio::process::Command;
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
        let mut command = logged(binary, &self.log)?;
        command.env("RUST_BACKTRACE", "1");
        self.child = Some(Child::serve(&mut command, &self.config, Some(&self.clock))?);
        Ok(())
    }

    pub(super) async fn kill(&mut self) -> anyhow::Result<()> {
        self.notice_end();
        if let Some(child) = self.child.take() {
            child.kill().await.context("kill a node")?;
        }
        Ok(())
    }

    /// Waits until the process exits by itself, and returns its exit status. Returns `None` if it still runs
    /// after `within`.
    pub(super) async fn end(&mut self, within: Duration) -> anyhow::Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let Ok(ended) = timeout(within, child.ended()).await else { return Ok(None) };
        self.child = None;
        ended.map(Some).context("wait for a node")
    }

    /// Sends a signal. Does nothing if there is no process.
    pub(super) fn signal(&mut self, signal: Signal) -> anyhow::Result<()> {
        self.notice_end();
        let Some(child) = &mut self.child else { return Ok(()) };
        child.signal(signal).context("send a signal to a node")
    }

    /// Returns the times when the process exited without being killed, and the panics in its log.
    pub(super) fn deaths(&mut self) -> Vec<String> {
        self.notice_end();
        [self.ended.clone(), self.panics()].concat()
    }

    /// Returns the first panics in its log. A panic in a task need not end the process.
    pub(super) fn panics(&self) -> Vec<String> {
        let Ok(file) = File::open(&self.log) else { return Vec::new() };
        let lines = BufReader::new(file).lines().map_while(Result::ok);
        lines.filter(|line| line.contains("panicked at")).take(5).collect()
    }

    fn notice_end(&mut self) {
        if let Some(Ok(Some(status))) = self.child.as_mut().map(|child| child.0.try_wait()) {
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
    let mut command = Command::from(logged(binary, log)?);
    command.kill_on_drop(true);
    Ok(command)
}
