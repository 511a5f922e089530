//! Gives Raft the snapshots of a running shard.

use std::sync::Arc;

use anabranch_base::keys::{KeyError, Keys, names_in};
use anabranch_core::planted::{self, Bug};
use anabranch_core::region::Region;
use anabranch_core::{Command, Format};
use anabranch_raft::{
    Resume, SnapshotFailed, SnapshotPart, SnapshotParts, SnapshotSink, Snapshots, Staged,
};
use bytes::Bytes;

use super::intake::Sender;
use super::source::Form;
use super::{Chunk, Sink, Source};
use crate::apply::machine::Checkpointer;

impl Snapshots for Checkpointer {
    fn source(&self, has_archive: bool) -> Result<(Resume, SnapshotParts), SnapshotFailed> {
        let mut source = Source::of(self, if has_archive { Form::Names } else { Form::Commands })?;
        let resume = source.resume.clone();
        let keys = self.state.keys().cloned();
        // Only the events in the archive could tell which keys they need.
        let needs_all = source.has_names() && !planted::is(Bug::ArchivedKeysNotSent);
        let all = keys.clone().filter(|_| needs_all).map(Keys::all_wrapped).into_iter().flatten();
        let all = all.map(|keys| Ok(SnapshotPart { chunk: Bytes::new(), keys: keys? }));
        let parts = std::iter::from_fn(move || {
            Some(source.next_chunk()?.map_err(Into::into).and_then(|(number, chunk)| {
                let keys = wrapped(keys.as_deref(), &chunk)?;
                Ok(SnapshotPart { chunk: source.encode(number, &chunk), keys })
            }))
        });
        Ok((resume, Box::new(all.chain(parts))))
    }

    fn sink(self: Arc<Self>) -> Result<Box<dyn SnapshotSink>, SnapshotFailed> {
        Ok(Box::new(Sink::new(&self)))
    }

    fn format(&self) -> Format {
        self.state.region(Region::format)
    }
}

/// Returns the keys and graves of the payloads in a chunk.
fn wrapped(keys: Option<&Keys>, chunk: &Chunk) -> Result<Bytes, KeyError> {
    let (Some(keys), Chunk::Commands(commands)) = (keys, chunk) else { return Ok(Bytes::new()) };
    let bundles = commands.iter().flat_map(Command::bundles);
    keys.wrapped(&bundles.flat_map(|placed| names_in(&placed.bundle)).collect(), 0)
}

impl SnapshotSink for Sink {
    fn has_archive(&self) -> bool {
        self.intake.has_archive()
    }

    fn push(&mut self, chunk: Bytes) -> Result<(), SnapshotFailed> {
        self.intake.sender = Sender::Node;
        Ok(Self::push(self, chunk)?)
    }

    fn step(&mut self) -> Result<bool, SnapshotFailed> {
        Ok(self.intake.step()?)
    }

    fn finish(self: Box<Self>) -> Result<Staged, SnapshotFailed> {
        let received = self.finish_with(|_, _| Ok(()))?;
        let resume = received.kept.resume.clone();
        Ok(Staged { resume, install: Box::new(|| Ok(received.install()?)) })
    }
}
