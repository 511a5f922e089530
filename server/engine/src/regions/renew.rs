//! Brings a region back under its name, after it was set back or rebuilt.

use anabranch_core::Context;
use anabranch_core::atlas::members::{Change, Status};
use anabranch_core::region::Region;

use super::{ChangeError, Links, Procedure, Terms};

impl Procedure<'_> {
    pub(super) async fn renew(&self, terms: &Terms) -> Result<(), ChangeError> {
        let held = self.look(|state, _| state.frontier().clone());
        self.wait(|state, links| self.lacks_new_log(state, links, &held)).await?;
        self.decide(&terms.deciders, |state, links| self.end_of_old_log(state, links, terms))
            .await?;
        if self.look(|state, _| self.status(state))? == Status::Sealed {
            self.inherit(terms.take_rights).await?;
        }
        self.join(&[]).await
    }

    /// Says why the old log of the region must not be sealed yet. `held` was here when the operator asked.
    fn lacks_new_log(&self, state: &Region, links: &Links, held: &Context) -> Option<String> {
        let region = self.region;
        if region == self.own || !state.regions().contains(region) {
            return None;
        }
        let Some(life) = links.direct(region).and_then(|link| link.life.as_ref()) else {
            return Some(format!(
                "{region} does not answer; start its nodes, or seal it if it is lost"
            ));
        };
        let members = state.membership();
        let is_new = life.incarnation.is_of_guest() && members.status_of(life).is_none();
        let is_done = members.was_renewed(region)
            && members.has_life(life)
            && links.direct(region).is_some_and(|link| link.holds.covers(held))
            && self.shard.held().iter().all(|(origin, _)| origin != life);
        (!is_new && !is_done).then(|| format!(
            "{region} has not begun a new log, so nothing was changed. If it was set back and has written \
             since, start it with empty data folders"
        ))
    }

    fn end_of_old_log(
        &self,
        state: &Region,
        links: &Links,
        terms: &Terms,
    ) -> Result<Option<Change>, ChangeError> {
        let status = self.status(state)?;
        if status == Status::Guest
            || (status != Status::Sealed && links.to_member(state, self.region).is_some())
        {
            return Ok(None);
        }
        if !terms.take_rights && state.rights().count_in(self.region) > 0 {
            return Err(self.unfit(
                "has rights to bounded counters, and may have spent some in events that are lost; with \
                 --take-rights, these amounts can be spent again",
            ));
        }
        self.check_active(state)?;
        self.check_counters(state, self.own)?;
        Ok((status != Status::Sealed).then(|| self.sealing(&terms.why)))
    }
}
