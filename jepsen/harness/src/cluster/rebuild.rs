//! Old copies of a node's disk, and the commands that rebuild a region.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

use super::Region;

impl Region {
    /// Kills a node, copies its data folder, and starts it again.
    pub(crate) async fn snapshot(&mut self, node: usize) -> Result<()> {
        self.kill(node).await?;
        let data = &self.nodes[node].role.data;
        let copied =
            Command::new("cp").arg("-a").arg(data).arg(data.with_extension("old")).status();
        ensure!(copied.await.context("run cp")?.success(), "cannot copy {}", data.display());
        self.restart(node)
    }

    /// Kills a node, and puts its snapshot into the place of its data folder.
    pub(crate) async fn roll_back(&mut self, node: usize) -> Result<()> {
        self.wipe(node).await?;
        let data = &self.nodes[node].role.data;
        tokio::fs::rename(data.with_extension("old"), data).await.context("put a snapshot back")
    }

    /// Returns true, once, if a node has stopped with the exit code that says that it cannot continue.
    pub(crate) async fn has_given_up(&mut self, node: usize) -> Result<bool> {
        let Some(ended) = self.nodes[node].process.end(Duration::ZERO).await? else {
            return Ok(false);
        };
        ensure!(
            ended.code() == Some(super::region::CANNOT_GO_ON),
            "{} has ended with {ended}",
            self.name(node)
        );
        Ok(true)
    }

    /// Runs `anabranch` with the configuration of a node.
    pub(crate) async fn command(&self, node: usize, words: &[&str]) -> Result<()> {
        let done = self.operator.command(&self.papers.file((self.number, node)), words).await?;
        ensure!(done, "`anabranch {}` fails, see operator.log", words.join(" "));
        Ok(())
    }
}
