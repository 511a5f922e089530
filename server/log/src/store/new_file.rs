//! The files that compaction writes.

use anabranch_core::Command;

use super::draft::{Draft, PartWriter};
use super::manifest::Part;
use super::snapshot::{Layout, Snapshot};
use super::switch::Change;
use super::{RewriteError, Store, StoreError};
use crate::index::Frontier;
use crate::record::Record;
use crate::rewrite::Rewrite;

/// The file that takes the place of a segment or of a part.
pub(super) enum NewFile {
    Segment(Box<Rewrite>),
    Part(Box<PartRewrite>),
}

impl NewFile {
    pub(super) fn push(
        self,
        records: Vec<Record>,
        give_way: &dyn Fn(),
    ) -> Result<Self, RewriteError> {
        Ok(match self {
            Self::Segment(rewrite) => Self::Segment(rewrite.push(&records, give_way)?.into()),
            Self::Part(mut rewrite) => {
                rewrite.push(records, give_way)?;
                Self::Part(rewrite)
            }
        })
    }
}

/// A part that compaction writes again, record for record. Dropping it changes nothing.
pub(super) struct PartRewrite {
    old: Part,
    writer: PartWriter,
    draft: Draft,
}

impl PartRewrite {
    pub(super) fn begin(store: &Store, old: Part) -> Result<Self, StoreError> {
        let draft = Draft::begin(store)?;
        let id = store.shared.folder.id_of(draft.generation);
        let writer = draft.begin_part(id, old.entries().start, Frontier::clone(&old.start))?;
        Ok(Self { old, writer, draft })
    }

    /// Writes the next records.
    fn push(&mut self, records: Vec<Record>, give_way: &dyn Fn()) -> Result<(), StoreError> {
        for Record { index: entry, payload, .. } in records {
            assert_eq!(entry, self.writer.next(), "a rewrite keeps every record");
            let command = Command::decode(payload.clone());
            let command = command.map_err(|source| StoreError::Undecodable { entry, source })?;
            self.writer.push(&command, payload, give_way)?;
        }
        Ok(())
    }

    /// Puts the new part in the place of the old one, unless a purge has replaced that. Returns its generation. The
    /// caller must hold no guard of the store.
    pub(super) fn finish(self) -> Result<u64, StoreError> {
        let Self { old, writer, draft } = self;
        assert_eq!(writer.next(), old.entries().end, "a rewrite keeps every record");
        let new = writer.finish(old.span().entries.end)?;
        let store = draft.store.clone();
        let generation = draft.generation;
        let _no_upkeep = store.shared.upkeep.write();
        if store.parts().generation_of(old.entries().start) == Some(old.generation)
            && let Some(snapshot) = store.snapshot()
        {
            let layout = Layout::Parts(store.manifest_with(&[new], generation)?);
            let snapshot = Snapshot { layout, ..snapshot };
            draft.stage(&snapshot)?;
            store.switch(draft, snapshot, Change::Compaction)?;
        }
        Ok(generation)
    }
}
