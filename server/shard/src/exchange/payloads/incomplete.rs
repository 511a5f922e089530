//! Tells operators and other regions in which categories a holder lacks payloads.

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_core::codec::{Put, Reader};
use anabranch_core::event::Holders;
use anabranch_core::{Context, Origin, Region, RegionName};
use anabranch_gossip::Gossip;
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;

use super::wire::Question;
use crate::Shard;
use crate::apply::missing_payloads::Incomplete;

/// Longest wait for an answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// Largest number of categories that a text names.
const NAMED_MAX: usize = 20;
const UNKNOWN: &str = "the node could not search its log for missing payloads; restart it";

/// Names the first categories, for people.
pub fn named_categories<'a>(all: impl IntoIterator<Item = &'a (String, Holders)>) -> String {
    let names: BTreeSet<_> = all.into_iter().map(|(name, _)| name.as_str()).collect();
    let more = (names.len() > NAMED_MAX).then_some("…");
    Vec::from_iter(names.into_iter().take(NAMED_MAX).chain(more)).join(", ")
}

/// Returns true if a past or present rule names the region.
pub fn was_holder(state: &Region, region: &RegionName) -> bool {
    state.residency().ever().any(|(_, holders)| holders.contains(region))
}

/// Returns the warning that follows advice to empty the data folders of a region.
pub fn caution(state: &Region, region: &RegionName) -> &'static str {
    if was_holder(state, region) {
        ". But its data directories may have the only copies of resident payloads: keep them, and first see \
         docs/manage-data/data-residency.md#backups"
    } else {
        ""
    }
}

impl Shard {
    /// Returns a text for the operator, if this region lacks payloads of which it is a holder.
    pub fn incomplete_problem(&self) -> Option<String> {
        let Some(incomplete) = self.state().incomplete() else { return Some(UNKNOWN.into()) };
        (!incomplete.is_empty()).then(|| {
            format!(
                "this holder lacks payloads of {} (docs/runbooks/payloads-missing.md)",
                named_categories(&incomplete)
            )
        })
    }

    /// Returns what a holder lacks in any shard. It may be this region.
    pub async fn ask_incomplete(&self, gossip: &Gossip, holder: &RegionName) -> Result<Incomplete> {
        if holder == self.raft().identity().region() {
            return self.incomplete_in_any_shard();
        }
        let link = gossip.links(self.id()).into_iter().find(|link| link.region == *holder);
        let said = link.and_then(|link| link.digest).map(|word| word.frontier).unwrap_or_default();
        let answer =
            Question::Incomplete(said).ask(gossip, holder, self.id(), ANSWER_WITHIN).await?;
        let reader = &mut Reader::new(answer);
        let life = Origin::decode(reader)?;
        let counts = self.region(|region| region.membership().is_present(&life));
        ensure!(counts && life.region == *holder, "it runs with a new incarnation");
        let mut incomplete = Incomplete::new();
        while !reader.is_empty() {
            incomplete.insert((reader.text("category")?.as_str().into(), Holders::decode(reader)?));
        }
        Ok(incomplete)
    }

    /// Answers [`Question::Incomplete`].
    pub(super) fn tell_incomplete(&self, said: &Context) -> Result<Bytes> {
        ensure!(self.state().covers(said), "its node is behind");
        let life = self.region(|region| region.origin().cloned());
        let mut answer = Vec::new();
        life.context("its log is empty")?.encode(&mut answer);
        for (category, holders) in self.incomplete_in_any_shard()? {
            answer.put_slice_with_len(category.as_bytes());
            holders.encode(&mut answer);
        }
        Ok(answer.into())
    }

    /// A holder is rebuilt as a whole. So no shard may give up the region from which it would be rebuilt.
    fn incomplete_in_any_shard(&self) -> Result<Incomplete> {
        let mut all = Incomplete::new();
        for state in self.state().siblings().states() {
            all.extend(state.incomplete().context(UNKNOWN)?);
        }
        Ok(all)
    }
}
