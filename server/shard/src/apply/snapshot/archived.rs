//! The content of [`Chunk::Archived`], which stands for the events in the archive.

use std::collections::VecDeque;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_log::store::{Compactor, Summaries};
use bytes::Bytes;

use super::chunk::{Chunk, in_pieces};
use crate::apply::machine::Checkpointer;
use crate::apply::machine::compaction::saved_compactor;
use crate::apply::missing_payloads::Missing;

pub(crate) struct Archived {
    /// Description of the parts.
    pub parts: Bytes,
    /// Encoded names of the keys that events need, and that the giver lacks.
    pub lacking: Bytes,
    /// Findings of compaction about the parts; empty if there are none.
    pub compaction: Bytes,
    /// Payloads that the region lacks, unless the giver has failed to search for them.
    pub missing: Option<Missing>,
}

impl Archived {
    /// Returns `None` if no part is in the archive.
    pub(super) fn of(machine: &Checkpointer) -> Option<(Self, Summaries)> {
        let state = &machine.state;
        let (parts, summaries) = state.store().describe_archived()?;
        let archived = Self {
            parts,
            lacking: state.lacking().encode(),
            compaction: saved_compactor(machine).and_then(Compactor::hand_over).unwrap_or_default(),
            missing: state.missing_payloads().clone(),
        };
        Some((archived, summaries))
    }

    pub(crate) fn into_chunks(self) -> VecDeque<Chunk> {
        in_pieces(self.encode(), Chunk::Archived)
    }

    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_slice_with_len(&self.parts);
        out.put_slice_with_len(&self.lacking);
        out.put_slice_with_len(&self.compaction);
        self.missing.iter().for_each(|missing| out.put(&missing.encode()));
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        Ok(Self {
            parts: reader.slice("parts in the archive")?,
            lacking: reader.slice("lacking keys")?,
            compaction: reader.slice("findings of compaction")?,
            missing: (!reader.is_empty()).then(|| Missing::decode(reader.rest())).transpose()?,
        })
    }
}
