//! Saves the starts of terms with each checkpoint and base. A start of the node does not apply their entries again.

use anabranch_core::{Origin, ShardId};

use super::Checkpointer;
use crate::apply::terms::TermStarts;

pub(super) fn name_of(shard: ShardId) -> String {
    format!("term-starts-{shard}")
}

impl Checkpointer {
    /// Saves the list, which covers entry `at`, unless the saved one is the same.
    pub(super) fn put_terms(&self, at: u64) {
        let mut saved = self.saved_terms.lock();
        let terms = self.state.terms().clone();
        if *saved == terms {
            return;
        }
        match self.parts.checkpoints.put(&name_of(self.config.shard), at, &[terms.encode()]) {
            Ok(()) => *saved = terms,
            Err(error) => tracing::warn!(%error, "after a restart, cursors may not notice a fork"),
        }
    }

    /// Prepares for a snapshot of the log `own`, once the saved list is removed. It may hold another branch of a former origin.
    pub(super) fn keep_terms_of(&self, own: Option<&Origin>) {
        *self.saved_terms.lock() = TermStarts::default();
        self.state.terms().keep_only(own);
    }

    pub(super) fn load_terms(&self) {
        let saved = self.parts.checkpoints.latest(&name_of(self.config.shard));
        let terms =
            saved.and_then(|saved| TermStarts::decode(saved.bytes).ok()).unwrap_or_default();
        self.saved_terms.lock().clone_from(&terms);
        *self.state.terms() = terms;
    }
}
