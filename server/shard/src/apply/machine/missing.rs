//! Saves the list of missing payloads with each checkpoint and base. A log without residency rules has no such file.

use anabranch_core::event::category;
use anabranch_core::{Command, RegionName, ShardId};
use anabranch_log::derived::{CheckpointError, Checkpoints};
use anabranch_log::store::StoreError;
use anabranch_log::{Log, RecordKind};
use bytes::Bytes;

use super::{Checkpointer, saved_state};
use crate::apply::missing_payloads::{Incomplete, Missing};

/// Bytes of commands that are searched at a time.
const PAGE_BYTES: usize = 1024 * 1024;

pub(super) fn name_of(shard: ShardId) -> String {
    format!("missing-payloads-{shard}")
}

/// Returns the saved list, if it covers the `applied` entry.
fn saved(shard: ShardId, checkpoints: &dyn Checkpoints, applied: u64) -> Option<Missing> {
    let saved = checkpoints.latest(&name_of(shard)).filter(|saved| saved.at >= applied)?;
    Missing::decode(saved.bytes).ok()
}

impl Checkpointer {
    fn has_rules(&self) -> bool {
        self.state.region(|region| !region.residency().is_empty())
    }

    /// Saves the list, which covers entry `at`.
    pub(super) fn put_missing(&self, at: u64) {
        if let Err(error) = self.try_put_missing(at) {
            tracing::warn!(%error, "the next start searches the log for missing payloads");
        }
    }

    fn try_put_missing(&self, at: u64) -> Result<(), CheckpointError> {
        if !self.has_rules() {
            return Ok(());
        }
        let deleted = self.state.region(|region| region.retention().deleted().clone());
        let list = self.state.missing_payloads().as_mut().map(|missing| {
            missing.prune(&deleted);
            missing.encode()
        });
        list.map_or(Ok(()), |list| {
            self.parts.checkpoints.put(&name_of(self.config.shard), at, &[list])
        })
    }

    /// Loads the list. If there is none, as after a restore, searches the events up to the `applied` entry.
    pub(super) fn load_missing(&self, applied: u64) {
        if !self.has_rules() {
            return;
        }
        if let Some(saved) = saved(self.config.shard, &*self.parts.checkpoints, applied) {
            *self.state.missing_payloads() = Some(saved);
            return;
        }
        let found = self.search_missing(applied).inspect_err(|error| {
            tracing::warn!(%error, "could not search the log for missing payloads");
        });
        *self.state.missing_payloads() = found.ok();
        self.put_missing(applied);
    }

    fn search_missing(&self, applied: u64) -> Result<Missing, StoreError> {
        let mut missing = Missing::default();
        let mut commands = self.state.store().commands(applied + 1);
        while let Some(page) = commands.next_page(PAGE_BYTES)? {
            page.iter().for_each(|command| missing.note(command, self.parts.identity.region()));
        }
        Ok(missing)
    }
}

/// Returns the payloads that a stopped node of region `own` may lack, as a holder or not. `base` is that of its snapshot.
/// Reads only the entries that a start would apply. For earlier ones it goes by the rules, and by the saved list.
///
/// # Errors
/// The base or the log cannot be read.
pub fn withheld_on_disk(
    own: &RegionName,
    shard: ShardId,
    log: &Log,
    base: Option<Bytes>,
    checkpoints: &dyn Checkpoints,
) -> anyhow::Result<Incomplete> {
    let (region, applied) = saved_state(shard, base, checkpoints, log.range().end)?;
    let mut entries = applied.map_or(log.range().start, |entry| entry + 1)..log.range().end;
    let saved = saved(shard, checkpoints, entries.start.saturating_sub(1));
    let rules = region.residency().ever();
    let mut withheld: Incomplete = rules
        .filter(|(_, holders)| saved.is_none() || !holders.contains(own))
        .map(|(name, holders)| (name.to_owned(), holders.clone()))
        .collect();
    withheld.extend(saved.unwrap_or_default().incomplete(region.retention().deleted()));
    while !entries.is_empty() {
        let records = log.read(entries.clone(), PAGE_BYTES)?;
        anyhow::ensure!(!records.is_empty(), "the log lacks entry {}", entries.start);
        entries.start += records.len() as u64;
        for record in records.into_iter().filter(|record| record.kind == RecordKind::Command) {
            let command = Command::decode(record.payload)?;
            let resident = command.bundles().iter().filter(|placed| placed.bundle.has_resident());
            for event in resident.flat_map(|placed| placed.bundle.events()) {
                withheld.extend(event.withheld().map(|of| (category(&event.stream).into(), of)));
            }
        }
    }
    Ok(withheld)
}
