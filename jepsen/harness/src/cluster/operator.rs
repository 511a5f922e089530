//! Commands that an operator would run.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::Context;
use tokio::time::timeout;

use super::process::command;

/// Time for new nodes to catch up, before the command is repeated.
const CATCH_UP_SECONDS: u64 = 10;
/// Time for a change of the regions, before the command is repeated. `seal` listens for 3 s of it.
const CHANGE_SECONDS: u64 = 6;
/// Pause before a command is repeated.
pub const ASK_AGAIN: Duration = Duration::from_millis(300);
/// Longest time for the command. It should end earlier.
const PATIENCE: Duration = Duration::from_secs(30);

/// End of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// It has ended with this code and this message.
    Failed(Option<i32>, String),
    Killed,
}

/// Runs commands and keeps their output.
#[derive(Debug, Clone)]
pub(super) struct Operator {
    binary: PathBuf,
    log: PathBuf,
}

impl Operator {
    pub(super) fn new(binary: &Path, folder: &Path) -> Self {
        Self { binary: binary.to_owned(), log: folder.join("operator.log") }
    }

    /// Makes these nodes the voters of the region of `config`. New nodes first catch up, and nodes that are
    /// not in the list leave.
    ///
    /// Returns true if the change is complete. Otherwise it may be complete, or may still complete later.
    ///
    /// # Errors
    /// The command cannot be run.
    pub(super) async fn set_voters(
        &self,
        config: &Path,
        voters: &BTreeSet<u64>,
    ) -> anyhow::Result<bool> {
        let voters: Vec<String> = voters.iter().map(u64::to_string).collect();
        self.run(config, &["members", "--voters", &voters.join(",")], CATCH_UP_SECONDS).await
    }

    /// Runs `anabranch regions` in the region of `config`. Results are as for [`Self::set_voters`].
    pub(super) async fn change_regions(
        &self,
        config: &Path,
        words: &[&str],
    ) -> anyhow::Result<bool> {
        self.run(config, &[&["regions"], words].concat(), CHANGE_SECONDS).await
    }

    async fn run(
        &self,
        config: &Path,
        words: &[&str],
        within_seconds: u64,
    ) -> anyhow::Result<bool> {
        self.command(config, &[words, &["--within", &within_seconds.to_string()]].concat()).await
    }

    /// Runs any command with the configuration of a node, and kills it after `within`.
    pub(super) async fn outcome(
        &self,
        config: &Path,
        words: &[&str],
        within: Duration,
    ) -> anyhow::Result<Outcome> {
        let mut command = command(&self.binary, &self.log)?;
        let child = command.args(words).arg("--config").arg(config).stderr(Stdio::piped()).spawn();
        let child = child.with_context(|| format!("run `anabranch {}`", words.join(" ")))?;
        let Ok(output) = timeout(within, child.wait_with_output()).await else {
            return Ok(Outcome::Killed);
        };
        let Output { status, stderr, .. } = output.context("wait for a command")?;
        let said = String::from_utf8_lossy(&stderr).trim().to_owned();
        Ok(if status.success() { Outcome::Done } else { Outcome::Failed(status.code(), said) })
    }

    /// Runs any command with the configuration of a node. Returns true if it succeeds.
    pub(super) async fn command(&self, config: &Path, words: &[&str]) -> anyhow::Result<bool> {
        let running = || format!("run `anabranch {}`", words.join(" "));
        let mut child = command(&self.binary, &self.log)?
            .args(words)
            .arg("--config")
            .arg(config)
            .spawn()
            .with_context(running)?;
        match timeout(PATIENCE, child.wait()).await {
            Ok(status) => Ok(status.with_context(running)?.success()),
            Err(_) => {
                child.kill().await.with_context(running)?;
                Ok(false)
            }
        }
    }
}
