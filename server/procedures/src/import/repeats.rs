//! Lines of one file that give the same id to events of one stream.

use std::collections::HashSet;

use anyhow::{Result, bail};

use super::half;
use super::identity::meaning;
use crate::history::Entry;

/// Hash of stream and id, line, and hash of the event, for each line with an id.
#[derive(Default)]
pub struct Repeats(Vec<([u8; 16], u64, u64)>);

impl Repeats {
    /// Notes a line. Those of exports need no memory: the replay tells them apart.
    pub fn note(&mut self, entry: &Entry) {
        let Some(id) = entry.id.filter(|_| entry.source.is_none()) else { return };
        let key = blake3::Hasher::new().update(&id.0).update(entry.stream.as_bytes()).finalize();
        let event = u128::from_le_bytes(half(&meaning(&entry.kind, &entry.payload)));
        self.0.push((half(&key), entry.line, event as u64));
    }

    /// Returns the lines that repeat an earlier one. Fails if two different events share an id.
    pub fn lines(mut self) -> Result<HashSet<u64>> {
        self.0.sort_unstable();
        let mut lines = HashSet::new();
        for pair in self.0.windows(2).filter(|pair| pair[0].0 == pair[1].0) {
            let ((_, first, event), (_, line, other)) = (pair[0], pair[1]);
            if event != other {
                bail!("line {line}: id: belongs to another event of the stream, in line {first}");
            }
            lines.insert(line);
        }
        Ok(lines)
    }
}
