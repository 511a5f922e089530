//! Finds the commands of a range of positions in a region's backups.
//!
//! A generation has copies only of the parts that were archived when it began. Later events are among its entries, or among
//! the commands of its snapshot.

use std::ops::Range;

use anabranch_backup::{Manifest, Place, command_in};
use anabranch_core::Command;
use anabranch_log::store::{Part, commands_in_copy};
use anyhow::Result;
use futures_util::TryStreamExt;

use crate::shard::snapshot::Chunk;

/// Returns the commands of a part, from the newest generation that has them.
///
/// # Errors
/// No generation has them, and one of them could not be read.
pub(super) async fn commands_of(
    region: &Place,
    shard: u16,
    part: &Part,
) -> Result<Option<Vec<Command>>> {
    let mut outcome = Ok(None);
    for generation in region.restorable().await?.iter().rev() {
        match in_generation(&region.child(&generation.name()).of_shard(shard), part).await {
            Ok(None) => {}
            Ok(found) => return Ok(found),
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

async fn in_generation(place: &Place, part: &Part) -> Result<Option<Vec<Command>>> {
    let mut next = Some(place.manifest().await?);
    while let Some(manifest) = next {
        let around = Log { place, manifest: &manifest }.around(part.positions()).await?;
        if let Some(commands) = part.commands_among(around) {
            return Ok(Some(commands));
        }
        next = place.earlier(&manifest).await?;
    }
    Ok(None)
}

/// The chunks of one manifest. Their commands are in the order of positions, except for refused ones.
struct Log<'a> {
    place: &'a Place,
    manifest: &'a Manifest,
}

impl Log<'_> {
    /// Returns the commands of the chunks with these positions, and of the chunk before them.
    async fn around(&self, positions: Range<u64>) -> Result<Vec<Command>> {
        let count = self.manifest.chunks.len();
        let (mut first, mut end) = (0, count);
        while end - first > 1 {
            let middle = first.midpoint(end);
            match self.first_position(middle..end).await? {
                Some(position) if position < positions.start => first = middle,
                _ => end = middle,
            }
        }
        let mut found = Vec::new();
        for nth in first.saturating_sub(1)..count {
            let commands = self.commands(nth).await?;
            if commands.iter().filter_map(Command::position).min() >= Some(positions.end) {
                break;
            }
            found.extend(commands);
        }
        Ok(found)
    }

    async fn first_position(&self, chunks: Range<usize>) -> Result<Option<u64>> {
        for nth in chunks {
            if let Some(position) = self.commands(nth).await?.iter().find_map(Command::position) {
                return Ok(Some(position));
            }
        }
        Ok(None)
    }

    async fn commands(&self, nth: usize) -> Result<Vec<Command>> {
        let chunk = &self.manifest.chunks[nth..=nth];
        if nth >= self.manifest.parts(0).0.len() {
            let records = self.place.read(chunk).try_concat().await?;
            return Ok(records.iter().filter_map(command_in).collect());
        }
        let file = self.place.read_files(chunk).try_next().await?;
        Ok(match file.map(Chunk::decode).transpose()? {
            Some((_, Chunk::Part(copy))) => commands_in_copy(copy)?,
            Some((_, Chunk::Commands(commands))) => commands,
            _ => Vec::new(),
        })
    }
}
