//! Region and the faults that can be done to its nodes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anabranch_history::evidence::Death;
use anabranch_local::process::Signal;
use anyhow::Context;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::config::{Papers, Role, node_id};
use super::disk::SmallDisk;
use super::operator::{ASK_AGAIN, Operator};
use super::process::Process;
use super::sight::Sight;
use super::{Lives, NODES};

/// Exit code of a node that cannot continue.
pub(super) const CANNOT_GO_ON: i32 = 4;

/// Nodes of a region, by their places. Dropping it kills the processes.
pub struct Region {
    pub(super) number: usize,
    pub(super) nodes: Vec<Node>,
    /// Number of nodes that the region has ever had.
    pub(super) ever: u64,
    pub(super) papers: Arc<Papers>,
    pub(super) operator: Operator,
    pub(super) sight: Sight,
    pub(super) lives: Lives,
    pub(super) is_gone: bool,
}

/// Node that has a place in the region now.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) process: Process,
    /// Disk with the node's data, if it can be filled. It is unmounted after the process was killed.
    pub(super) disk: Option<Arc<SmallDisk>>,
    /// True if the disk was full at some time.
    pub(super) was_full: bool,
}

impl Region {
    /// Returns the number of the region.
    pub fn number(&self) -> usize {
        self.number
    }
    /// Returns the name of a node, as in files and reports.
    pub fn name(&self, node: usize) -> &str {
        &self.nodes[node].name
    }

    /// Kills a node with SIGKILL and waits until the process is gone.
    ///
    /// # Errors
    /// The node cannot be killed.
    pub async fn kill(&mut self, node: usize) -> anyhow::Result<()> {
        self.lives.end((self.number, node));
        self.nodes[node].process.kill().await
    }
    /// Kills all nodes for good.
    ///
    /// # Errors
    /// A node cannot be killed.
    pub async fn give_up(&mut self) -> anyhow::Result<()> {
        self.is_gone = true;
        for node in 0..NODES {
            self.kill(node).await?;
        }
        Ok(())
    }
    /// Returns true if the region was given up.
    pub fn is_gone(&self) -> bool {
        self.is_gone
    }
    /// Starts a node that was killed.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn restart(&mut self, node: usize) -> anyhow::Result<()> {
        self.nodes[node].process.restart()
    }
    /// Starts a node that was killed as one that [lies](crate::hostile).
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn restart_hostile(&mut self, node: usize) -> anyhow::Result<()> {
        self.nodes[node].process.restart_as(&std::env::current_exe()?)
    }
    /// Pauses a node with SIGSTOP.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub fn pause(&mut self, node: usize) -> anyhow::Result<()> {
        self.nodes[node].process.signal(Signal::STOP)
    }
    /// Resumes a paused node with SIGCONT.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub fn resume(&mut self, node: usize) -> anyhow::Result<()> {
        self.nodes[node].process.signal(Signal::CONT)
    }

    /// Kills a node and deletes its data folder.
    ///
    /// # Errors
    /// The node cannot be killed, or the folder cannot be deleted.
    pub async fn wipe(&mut self, node: usize) -> anyhow::Result<()> {
        self.kill(node).await?;
        let data = &self.nodes[node].role.data;
        let deleting = || format!("delete {}", data.display());
        tokio::fs::remove_dir_all(data).await.with_context(deleting)
    }

    /// Starts a wiped node under its old id. Returns true if it has caught up within this time.
    ///
    /// # Errors
    /// The process cannot be started.
    pub async fn rejoin(&mut self, node: usize, within: Duration) -> anyhow::Result<bool> {
        self.restart(node)?;
        let deadline = Instant::now() + within;
        while !self.sight.has_caught_up((self.number, node)).await {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(ASK_AGAIN).await;
        }
        Ok(true)
    }

    /// Replaces a wiped node by a new one. The new node starts with an empty folder, under an id that was
    /// never used. The region is then asked to make it a voter in place of the old one.
    ///
    /// Returns true once the new node is a voter, or false if it is not within this time.
    ///
    /// # Errors
    /// A file or process cannot be created.
    pub async fn replace(&mut self, node: usize, within: Duration) -> anyhow::Result<bool> {
        self.renumber(node)?;
        self.enlist(node, within).await
    }

    /// Starts a node, and makes all nodes voters. Returns false if that fails for this time.
    pub(crate) async fn enlist(&mut self, node: usize, within: Duration) -> anyhow::Result<bool> {
        self.restart(node)?;
        let config = self.papers.file((self.number, node));
        let deadline = Instant::now() + within;
        loop {
            let voters = self.sight.ids(self.number);
            if self.operator.set_voters(&config, &voters).await? {
                return Ok(true);
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(ASK_AGAIN).await;
        }
    }

    /// Gives a stopped node an id that was never used. It waits to be made a member.
    ///
    /// # Errors
    /// A configuration cannot be written.
    pub fn renumber(&mut self, node: usize) -> anyhow::Result<()> {
        let id = node_id(self.number, self.ever);
        self.ever += 1;
        let role = &mut self.nodes[node].role;
        (role.id, role.joined) = (id, true);
        self.sight.set_id((self.number, node), id);
        self.write_papers()
    }

    /// Returns this node or the next one whose disk can be filled, or `None` if there is none.
    pub fn fillable(&self, node: usize) -> Option<usize> {
        let from = (0..NODES).map(|step| (node + step) % NODES);
        from.into_iter().find(|node| self.nodes[*node].disk.is_some())
    }
    /// Fills a node's disk, except for `left` bytes.
    ///
    /// # Errors
    /// The disk cannot be filled.
    pub async fn fill(&mut self, node: usize, left: u64) -> anyhow::Result<()> {
        self.nodes[node].was_full = true;
        self.on_disk(node, move |disk| disk.fill(left)).await.context("fill a disk")
    }
    /// Gives the space on a node's disk back.
    ///
    /// # Errors
    /// The disk is not a small disk, or the ballast cannot be removed.
    pub async fn empty(&mut self, node: usize) -> anyhow::Result<()> {
        self.on_disk(node, SmallDisk::empty).await.context("empty a disk")
    }

    /// Makes every node run, with free space on its disk.
    ///
    /// # Errors
    /// A process cannot be started or resumed.
    pub async fn heal(&mut self) -> anyhow::Result<()> {
        for node in 0..NODES {
            if self.nodes[node].disk.is_some() {
                self.empty(node).await?;
            }
            self.resume(node)?;
            self.restart(node)?;
        }
        Ok(())
    }

    /// Returns the nodes that exited by themselves, and the panics in the logs.
    pub fn deaths(&mut self) -> Vec<Death> {
        let mut deaths = Vec::new();
        for Node { name, process, was_full, .. } in &mut self.nodes {
            for why in process.deaths() {
                let excuse = excuse(&why, *was_full);
                deaths.push(Death { node: name.clone(), why, excuse });
            }
        }
        deaths
    }

    /// Returns the name of a node that has panicked, and its message.
    pub(crate) fn first_panic(&self) -> Option<(&str, String)> {
        self.nodes
            .iter()
            .find_map(|node| Some((&*node.name, node.process.panics().into_iter().next()?)))
    }

    /// Kills all nodes and copies the data from the small disks, which disappear after the run.
    ///
    /// # Errors
    /// A node cannot be killed, or its data cannot be copied.
    pub async fn keep_data(&mut self) -> anyhow::Result<()> {
        for node in 0..NODES {
            self.kill(node).await?;
            let Node { name, role, disk, .. } = &self.nodes[node];
            let (Some(disk), true) = (disk, role.data.exists()) else { continue };
            let copied = Command::new("cp").arg("-a").arg(&role.data).arg(kept(disk)).status();
            let copied = copied.await.context("run cp")?;
            anyhow::ensure!(copied.success(), "copy the data of {name}: {copied}");
        }
        Ok(())
    }

    /// Writes the configurations of the current nodes.
    ///
    /// # Errors
    /// A file cannot be written.
    pub(super) fn write_papers(&self) -> anyhow::Result<()> {
        let roles: Vec<Role> = self.nodes.iter().map(|node| node.role.clone()).collect();
        self.papers.write(self.number, &roles)
    }

    async fn on_disk(
        &self,
        node: usize,
        work: impl FnOnce(&SmallDisk) -> std::io::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let disk = self.nodes[node].disk.clone().context("this node is not on a small disk")?;
        // Writing hundreds of MiB takes some time.
        tokio::task::spawn_blocking(move || work(&disk)).await.context("work on a disk")??;
        Ok(())
    }
}

fn kept(disk: &SmallDisk) -> PathBuf {
    disk.folder().with_extension("kept")
}

/// Returns the fault that excuses an exit or a panic, if there is one. sled panics on a full disk. The node
/// runs sled separately and continues without it, so this panic is excused. A node that exits because its
/// disk is full has no excuse.
fn excuse(why: &str, was_full: bool) -> Option<String> {
    let of_sled = why.contains("panicked at") && why.contains("/sled-");
    (was_full && of_sled).then(|| "a full disk (a panic in sled)".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_excuses_a_panic_in_sled_and_nothing_else() {
        let in_sled = "thread 'b' panicked at /root/registry/sled-0.34.7/src/pagecache/mod.rs:1:2:";
        let in_ours = "thread 'b' panicked at server/log/src/writer.rs:1:2:";
        assert!(excuse(in_sled, true).is_some());
        assert!(excuse(in_sled, false).is_none());
        assert!(excuse(in_ours, true).is_none());
        assert!(excuse("exited by itself with exit status: 4, see eu-1.log", true).is_none());
    }
}
