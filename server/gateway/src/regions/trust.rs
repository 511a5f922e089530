//! Procedures about signatures. They concern only the region that is asked, so no one votes.

use anabranch_core::RegionName;

use super::{ASK_EVERY, ChangeError, Procedure};

impl Procedure<'_> {
    /// Makes this region sign. Returns true if it did so before.
    pub(super) async fn sign(&self) -> Result<bool, ChangeError> {
        let signs = || self.look(|state, _| state.signs());
        let was_so = signs();
        while !signs() {
            self.shard.call_for_secret();
            self.pause(ASK_EVERY, format!("{} cannot write now; see `anabranch status`", self.own))
                .await?;
        }
        Ok(was_so)
    }

    /// Lifts the holds on the events of the region. Returns true if there were none.
    pub(super) fn lift(&self, via: Option<&RegionName>) -> Result<bool, ChangeError> {
        self.look(|state, links| {
            // A renewed region fetches the events of its earlier life.
            if self.region != self.own {
                self.status(state)?;
            }
            // A guest may not have come to the admission of its neighbour yet.
            let via = via.filter(|via| links.direct(via).is_none());
            via.map(|region| Procedure { region, ..*self }.status(state)).transpose()
        })?;
        Ok(!self.shard.lift(self.region, via))
    }
}
