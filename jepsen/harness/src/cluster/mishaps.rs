//! Mistakes of a clumsy operator, and faults of a bad disk, in one region.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use super::Region;
use super::operator::Outcome;

impl Region {
    /// Runs a command with the configuration of a node, and kills it if it takes longer than `within`.
    pub(crate) async fn try_command(
        &self,
        node: usize,
        words: &[&str],
        within: Duration,
    ) -> Result<Outcome> {
        self.operator.outcome(&self.papers.file((self.number, node)), words, within).await
    }

    /// Moves the data folder of a node away, whether that runs or not.
    pub(crate) fn move_folder(&self, node: usize) -> Result<()> {
        let data = &self.nodes[node].role.data;
        let mut names = (0..u32::MAX).map(|nth| data.with_extension(format!("moved-{nth}")));
        let aside = names.find(|path| !path.exists()).context("no name is free")?;
        fs::rename(data, aside).with_context(|| format!("move {}", data.display()))
    }

    /// Flips a bit in a node's log, snapshot, index or heads. Returns the file, unless that has just been removed.
    pub(crate) fn flip_bit(&self, node: usize, draw: u64) -> Option<PathBuf> {
        let mut files = files_below(&self.nodes[node].role.data.join("shard-0"));
        // A flip could undo a write of the node, which a disk does not do.
        let active = files.iter().filter(|file| is_in_log(file)).max().cloned();
        let kinds = ["seg", "off", "idx", "sum", "heads"];
        files.retain(|file| {
            let is_data = file.extension().is_some_and(|it| kinds.iter().any(|kind| it == *kind));
            (is_data || file.ends_with("base")) && Some(file) != active.as_ref()
        });
        files.sort();
        let file = files.get(draw as usize % files.len().max(1))?;
        flip(file, draw >> 16).ok().map(|()| file.clone())
    }
}

fn is_in_log(file: &Path) -> bool {
    file.extension().is_some_and(|it| it == "seg")
        && file.parent().is_some_and(|folder| folder.ends_with("log"))
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

fn flip(path: &Path, draw: u64) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let at = (draw / 8) % file.metadata()?.len().max(1);
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ (1 << (draw % 8))], at)
}
