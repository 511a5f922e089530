//! Nodes and commands as child processes.

use std::fs::OpenOptions;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

/// Returns a command that inherits none of our environment variables, so only its caller configures it.
pub fn command(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ANABRANCH_") {
            command.env_remove(name);
        }
    }
    // A closed terminal must leave no node behind.
    command.env("ANABRANCH_STOP_ON_HANGUP", "true");
    command
}

/// Returns the binary that a test runs: the optimised one that `ANABRANCH_TESTED` names, or else the one that cargo has `built`.
pub fn tested(built: &str) -> PathBuf {
    std::env::var_os("ANABRANCH_TESTED").map_or_else(|| built.into(), PathBuf::from)
}

/// Returns a [`command`] that appends its output to a log.
///
/// # Errors
/// The log cannot be opened.
pub fn logged(binary: &Path, log: &Path) -> Result<Command> {
    let open = || OpenOptions::new().create(true).append(true).open(log).context("open a log");
    let mut command = command(binary);
    command.stdin(Stdio::null()).stdout(open()?).stderr(open()?);
    Ok(command)
}

/// Child process. Dropping it kills the process and waits for its end, so its ports are free again.
#[derive(Debug)]
pub struct Process(pub Child);

impl Process {
    /// Adds `serve` to a command, and starts it. The node's wall clock follows the offset in the file `clock`.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn serve(command: &mut Command, config: &Path, clock: Option<&Path>) -> Result<Self> {
        command.args(["serve", "--config"]).arg(config);
        if let Some(file) = clock {
            command.arg("--test-clock-offset").arg(file);
        }
        command
            .spawn()
            .map(Self)
            .with_context(|| format!("start {}", command.get_program().display()))
    }

    /// Sends a signal, unless the process has ended: another process may have its id by then.
    pub fn signal(&mut self, signal: Signal) -> io::Result<()> {
        if self.0.try_wait()?.is_none() {
            kill_process(Pid::from_child(&self.0), signal)?;
        }
        Ok(())
    }

    /// Sends SIGTERM, and blocks until the process has ended.
    pub fn terminate(mut self) -> io::Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.0.wait()
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub async fn kill(mut self) -> io::Result<()> {
        self.0.kill()?;
        self.ended().await.map(drop)
    }

    /// Waits until the process has ended. The wait can be cancelled.
    pub async fn ended(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.0.try_wait()? {
                return Ok(status);
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
