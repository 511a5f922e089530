//! The leader's part of a turn that replaces lost objects.

use std::collections::BTreeMap;

use anabranch_log::store::Found;

use super::Archive;
use crate::apply::remedies::Remedy;
use crate::upkeep::purge::{Purging, Skipped};

impl Purging {
    /// Publishes a manifest with the remedies. Returns false if none of them is needed.
    pub(super) async fn replace_lost(
        &mut self,
        archive: &Archive,
        found: &Found,
        mut remedies: BTreeMap<u128, Remedy>,
    ) -> Result<bool, Skipped> {
        let Some(now_ms) = self.clock.unix_ms().filter(|_| !remedies.is_empty()) else {
            return Ok(false);
        };
        let state = &self.machine.state;
        let mut horizon = state.horizon();
        found.newest.iter().for_each(|newest| horizon.merge(newest.horizon()));
        let mut parts = Vec::new();
        for part in state.store().archived_parts() {
            match part.object_id().and_then(|id| remedies.remove(&id)) {
                Some(Remedy::Copy(commands)) => parts.push((part, commands)),
                Some(Remedy::Gap(gap)) => {
                    horizon.merge(&part.held().end);
                    parts.push((part, vec![*gap]));
                }
                None => {}
            }
        }
        if parts.is_empty() {
            return Ok(false);
        }
        let objects = Vec::from_iter(parts.iter().filter_map(|(part, _)| part.object_name()));
        let (found, random) = (found.clone(), self.machine.parts.seeds.next_u128());
        self.ask(archive, move |it| it.replace(&found, parts, horizon, random, now_ms)).await?;
        tracing::warn!(?objects, "replaced lost objects of the archive");
        Ok(true)
    }
}
