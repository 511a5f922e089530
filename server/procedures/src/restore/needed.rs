//! Keys and payloads that the events of a backup need, and that it does not hold.

use std::collections::BTreeMap;

use anabranch_backup::command_in;
use anabranch_core::Command;
use anabranch_core::residency::Holders;
use anabranch_log::Record;
use anabranch_server::keys::Lacking;
use anabranch_server::shard::snapshot::commands_in;
use anyhow::Result;
use bytes::Bytes;
use parking_lot::Mutex;

/// Needs of the entries that were noted.
#[derive(Default)]
pub struct Needed {
    /// Keys that were not found in a file.
    pub keys: Lacking,
    /// Number of withheld events, by their holders.
    withheld: Mutex<BTreeMap<Holders, u64>>,
}

impl Needed {
    /// Number of subjects that a hint names.
    pub const NAMED: usize = 1_000;

    pub fn note(&self, records: &[Record]) {
        records.iter().filter_map(command_in).for_each(|command| self.note_command(&command));
    }

    pub fn note_snapshot(&self, chunk: Bytes) -> Result<()> {
        commands_in(chunk)?.iter().for_each(|command| self.note_command(command));
        Ok(())
    }

    pub(super) fn note_command(&self, command: &Command) {
        self.keys.note(command, None);
        for placed in command.bundles().iter().filter(|placed| placed.bundle.has_resident()) {
            for holders in placed.bundle.events().iter().filter_map(|event| event.withheld()) {
                *self.withheld.lock().entry(holders).or_default() += 1;
            }
        }
    }

    /// Lists the subjects of the keys, with commas between them. Only counts those after the first `most`.
    pub fn subjects(&self, most: usize) -> String {
        let all = self.keys.subjects(None);
        let mut named = Vec::from_iter(all.iter().take(most).map(|it| it.to_string()));
        named.extend((all.len() > most).then(|| format!("and {} more", all.len() - most)));
        named.join(", ")
    }

    /// Counts the withheld payloads, if there are any.
    pub fn payloads(&self) -> Option<String> {
        let withheld = self.withheld.lock();
        let parts = withheld.iter().map(|(holders, count)| format!("{count} held in {holders}"));
        let parts = Vec::from_iter(parts).join(" and ");
        (!parts.is_empty()).then(|| format!("the backup lacks resident payloads: {parts}"))
    }
}
