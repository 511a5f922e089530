//! Gets commands from the cache, or else from the log in few reads.

use std::sync::Arc;

use anabranch_core::Command;
use bytes::Bytes;

use super::parts::Parts;
use super::{StoreError, command_bytes};
use crate::record::{Record, RecordKind};

/// Bytes that are read from the log at a time.
pub(super) const READ_BYTES: usize = 1024 * 1024;
/// Largest number of unwanted entries between two wanted ones that are read too, to save a second read.
const GAP: u64 = 16;
/// Largest number of entries in one read towards older entries. If such a read is cut short by its limit in
/// bytes, it returns the wrong end.
const BACKWARD_RUN: usize = 8;

impl Parts<'_> {
    /// Returns the commands of the first of `entries`, at least one. `entries` must rise or fall. An entry
    /// may appear several times in a row.
    pub(super) fn fetch(&mut self, entries: &[u64]) -> Result<Vec<Arc<Command>>, StoreError> {
        let mut commands: Vec<Arc<Command>> = Vec::with_capacity(entries.len());
        let mut bytes = 0;
        while commands.len() < entries.len() {
            let at = commands.len();
            let again = at.checked_sub(1).filter(|last| entries[*last] == entries[at]);
            if let Some(last) = again {
                commands.push(commands[last].clone());
                continue;
            }
            // Repeats come first: a large command would otherwise cost a look-up in the index for each event.
            if bytes >= READ_BYTES {
                break;
            }
            if let Some(command) = self.shared.commands.find(&entries[at]) {
                bytes += command_bytes(&command);
                commands.push(command);
                continue;
            }
            let read = self.read_run(&entries[at..], READ_BYTES - bytes)?;
            bytes += read.iter().map(|command| command_bytes(command)).sum::<usize>();
            commands.extend(read);
        }
        Ok(commands)
    }

    /// Reads the first of `entries`, and the following ones that are close to it and not in the cache.
    fn read_run(
        &mut self,
        entries: &[u64],
        max_bytes: usize,
    ) -> Result<Vec<Arc<Command>>, StoreError> {
        let run = &entries[..self.run_len(entries)];
        let first = run[0];
        let last = run[run.len() - 1];
        let range = first.min(last)..first.max(last) + 1;
        let mut records = self.records(range, max_bytes)?;
        if last < first && records.last().is_none_or(|record| record.index < first) {
            // The result was cut short and lacks the entry that should come first.
            records = self.records(first..first + 1, max_bytes)?;
        }
        let mut commands = Vec::with_capacity(run.len());
        for entry in run {
            let Ok(nth) = records.binary_search_by_key(entry, |record| record.index) else { break };
            commands.push(self.decode(&records[nth])?);
        }
        if commands.is_empty() { Err(StoreError::NoCommand { entry: first }) } else { Ok(commands) }
    }

    fn run_len(&self, entries: &[u64]) -> usize {
        let falls = entries.len() > 1 && entries[1] < entries[0];
        let near = |pair: &&[u64]| {
            (1..=GAP).contains(&pair[0].abs_diff(pair[1]))
                && self.shared.commands.find(&pair[1]).is_none()
        };
        let run = 1 + entries.windows(2).take_while(near).count();
        if falls { run.min(BACKWARD_RUN) } else { run }
    }

    fn decode(&self, record: &Record) -> Result<Arc<Command>, StoreError> {
        let entry = record.index;
        if record.kind != RecordKind::Command {
            return Err(StoreError::NoCommand { entry });
        }
        // Copied, because the payload shares the buffer of the whole read: keeping one command would keep all
        // of them in memory.
        let payload = Bytes::copy_from_slice(&record.payload);
        let command =
            Command::decode(payload).map_err(|source| StoreError::Undecodable { entry, source })?;
        let command = Arc::new(command);
        self.shared.commands.keep(entry, command.clone(), command_bytes(&command));
        Ok(command)
    }
}
