//! Remembers the keys that events need and this node lacks. A start does not apply these events again.

use anabranch_log::derived::CheckpointError;

use super::Checkpointer;

/// Bytes of commands that are searched at a time.
const PAGE_BYTES: usize = 1024 * 1024;

impl Checkpointer {
    fn lacking_name(&self) -> String {
        format!("lacking-keys-{}", self.config.shard)
    }

    /// Saves the list. Beside a snapshot, an empty one is saved too: it spares the next start a search.
    pub(super) fn put_lacking(&self, at: u64, has_snapshot: bool) -> Result<(), CheckpointError> {
        let lacking = self.state.lacking().encode();
        if lacking.is_empty() && !has_snapshot {
            return Ok(());
        }
        self.parts.checkpoints.put(&self.lacking_name(), at, &[lacking])
    }

    /// Saves the list for a received snapshot. If that fails, as on a full disk, removes the old list, so that the next start searches.
    pub(super) fn replace_lacking(&self, at: u64) -> Result<(), CheckpointError> {
        self.put_lacking(at, true).or_else(|_| self.parts.checkpoints.forget(&self.lacking_name()))
    }

    /// Loads the list. If a snapshot has none, as after a restore, searches the events up to the `applied` entry.
    pub(super) fn load_lacking(&self, applied: u64) -> anyhow::Result<()> {
        let state = &self.state;
        if let Some(saved) = self.parts.checkpoints.latest(&self.lacking_name()) {
            state.lacking().load(&saved.bytes)?;
        } else if state.store().generation() > 0 {
            let keys = state.keys().map(|keys| &**keys);
            let mut commands = state.store().commands(applied + 1);
            while let Some(page) = commands.next_page(PAGE_BYTES)? {
                page.iter().for_each(|command| state.lacking().note(command, keys));
            }
            self.put_lacking(applied, true)?;
        }
        Ok(())
    }
}
