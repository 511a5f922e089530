//! The incarnation that has written a backup, and its last event there.

use anabranch_core::{Command, Incarnation, Origin, Seq};
use anabranch_log::Record;

use crate::{Chunk, Error, Manifest, Place, command_in};

impl Place {
    /// Returns the incarnation that the log had at the end of a backup; `None` before its birth.
    ///
    /// # Errors
    /// As [`manifest`](Self::manifest).
    pub async fn life_in(&self, manifest: &Manifest) -> Result<Option<Incarnation>, Error> {
        let [began, ..] = manifest.anchors;
        let (_, entries) = manifest.parts(0);
        let Some(chunk) = entries.iter().find(|chunk| chunk.entries.contains(&began.index)) else {
            return Ok(manifest.snapshot.as_ref().map(|snapshot| snapshot.life));
        };
        let records = self.entries_of(chunk).await?;
        Ok(match records.iter().find(|it| it.index == began.index).and_then(command_in) {
            Some(Command::Genesis { origin, .. }) => Some(origin.incarnation),
            Some(Command::Renew { incarnation }) => Some(incarnation),
            _ => None,
        })
    }

    /// Returns the number of the last event of `origin` in a backup; `None` if only its snapshot could tell.
    ///
    /// # Errors
    /// As [`manifest`](Self::manifest).
    pub async fn last_of(
        &self,
        manifest: &Manifest,
        origin: &Origin,
    ) -> Result<Option<Seq>, Error> {
        let (snapshot, entries) = manifest.parts(0);
        for chunk in entries.iter().rev() {
            for command in self.entries_of(chunk).await?.iter().rev().filter_map(command_in) {
                let mut bundles = command.bundles().iter().map(|placed| &placed.bundle);
                if let Some(last) = bundles.rfind(|bundle| bundle.origin() == origin) {
                    return Ok(Some(last.last()));
                }
            }
        }
        Ok(snapshot.is_empty().then_some(Seq(0)))
    }

    async fn entries_of(&self, chunk: &Chunk) -> Result<Vec<Record>, Error> {
        Ok(chunk.decode(self.read_chunk(chunk).await?)?)
    }
}
