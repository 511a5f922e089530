//! Replaces parts whose objects are lost.

use std::io;

use anabranch_core::bundle::{BundleHeader, Tally};
use anabranch_core::command::PlacedBundle;
use anabranch_core::{Bundle, Command, Context};

use super::{ArchiveError, Archiver, Found};
use crate::index::Frontier;
use crate::store::Store;
use crate::store::manifest::Part;

impl Part {
    /// Returns the name of its object, if it is in the archive.
    pub fn object_name(&self) -> Option<String> {
        Some(self.object.as_ref()?.name())
    }

    /// Returns its own commands among those of a log, which also has refused ones. Returns `None` unless they end with its
    /// chain hashes.
    pub fn commands_among(&self, log: Vec<Command>) -> Option<Vec<Command>> {
        let mut frontier = Frontier::clone(&self.start);
        let mut own = Vec::new();
        for command in log {
            let has_gaps = command.bundles().iter().any(|placed| placed.bundle.is_thinned());
            let is_next =
                frontier.is_continued_by(&command) && (has_gaps || frontier.accepts(&command));
            if is_next && frontier.next_position < self.end.next_position {
                frontier.advance(&command);
                own.push(command);
            }
        }
        let is_at_end = |(origin, _)| frontier.head(origin) == self.end.head(origin);
        (frontier.next_position == self.end.next_position && self.end.held().iter().all(is_at_end))
            .then_some(own)
    }

    /// Returns a command with one gap for all its events. Returns `None` if they have several origins, because their order is
    /// lost with them.
    pub fn as_gap(&self) -> Option<Command> {
        let (before, after) = (self.start.held(), self.end.held());
        let mut grown = after.iter().filter(|(origin, seq)| before.seq(origin) < *seq);
        let (origin, _) = grown.next().filter(|_| grown.next().is_none())?;
        let mut context = Context::new();
        before.iter().filter(|it| it.0 != origin).for_each(|(of, seq)| context.advance(of, seq));
        let (first, end) = (self.start.head(origin), self.end.head(origin));
        let header = BundleHeader {
            origin: origin.clone(),
            first: first.next,
            events: u32::try_from(end.next.0 - first.next.0).ok()?,
            stamp: self.end.stamp,
            context,
            prev: first.chain,
        };
        let bundle = Bundle::gap(header, end.chain, &Tally::default());
        let bundles = vec![PlacedBundle { bundle, revisions: Vec::new() }];
        Some(Command::Import { position: self.positions().start, bundles, digests: Vec::new() })
    }
}

impl Store {
    /// Returns the parts whose objects are known to be missing, damaged or refused, oldest first.
    pub fn lost_parts(&self) -> Vec<Part> {
        let Some(archive) = self.shared.live.log.archive() else { return Vec::new() };
        let entries = Vec::from_iter(archive.lost.lock().keys().copied());
        let part_at = |entry| self.archived_from(entry).filter(|it| it.entries().start == entry);
        entries.into_iter().filter_map(part_at).collect()
    }

    /// Makes all later reads of archived events go to the archive.
    pub fn empty_caches(&self) {
        self.shared.live.log.archive().iter().for_each(|archive| archive.forget_parts(|_| true));
        self.shared.commands.forget(|_| true);
    }

    /// Returns false if surely none of the part's events is purged.
    pub fn may_have_purged(&self, part: &Part) -> bool {
        let held = part.held();
        !held.start.covers(&self.purged().meet(&held.end))
    }

    /// Returns true if the archive says that the object of a part is missing, or gives other bytes for it.
    ///
    /// # Errors
    /// The archive does not answer, or refuses.
    pub fn is_gone(&self, part: &Part) -> io::Result<bool> {
        let archived = part.object.as_ref().zip(self.shared.live.log.archive());
        archived.map_or(Ok(false), |(object, archive)| object.is_gone(&*archive.store))
    }
}

impl Archiver {
    /// Creates the next manifest, with other commands in place of some parts. These are sorted, and `horizon` covers
    /// their gaps. `random` is as for [`begin`](Self::begin).
    ///
    /// # Errors
    /// [`ArchiveError`], also if the commands are not those of the parts' positions.
    pub fn replace(
        &mut self,
        found: &Found,
        parts: impl IntoIterator<Item = (Part, Vec<Command>)>,
        horizon: Context,
        random: u128,
        now_ms: u64,
    ) -> Result<(), ArchiveError> {
        let mut writer = self.begin(random)?;
        for (part, commands) in parts {
            writer.keep_until(part.positions().start)?;
            commands.iter().try_for_each(|command| writer.push(command))?;
            writer.end_range()?;
            self.upload(found, &mut writer)?;
        }
        let has_gaps = !writer.purged.is_empty();
        self.publish(found, writer, horizon, has_gaps, now_ms)
    }
}
