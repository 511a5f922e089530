//! Brings a region back under its name, after it was set back or rebuilt.

use anabranch_core::atlas::members::{Change, Status};
use anabranch_core::import::Held;
use anabranch_core::region::Region;
use anabranch_core::{Context, Origin};
use anabranch_shard::{ask_founders, caution};

use super::{ASK_EVERY, ChangeError, Links, Procedure, Terms, listed};

impl Procedure<'_> {
    pub(super) async fn rebuild(&self, terms: &Terms) -> Result<(), ChangeError> {
        // Before the wait, whose remedy would empty the only disks with the other branch.
        self.check_branches().await?;
        self.lift_fork_hold();
        self.await_new_log().await?;
        let wish = |state: &Region, links: &Links| self.end_of_old_log(state, links, terms);
        if self.look(wish)?.is_some() {
            self.check_copies(terms).await?;
            self.check_branches().await?;
            self.check_timers(terms).await?;
        }
        self.decide(&terms.deciders, wish).await?;
        if self.look(|state, _| self.status(state))? == Status::Sealed {
            self.inherit(terms).await?;
        }
        self.join(&[]).await
    }

    /// Lets in the rest of this region's branch, once the region that has forked runs a new log. The hold outlasts the other
    /// branch, and the seal waits for these events.
    fn lift_fork_hold(&self) {
        let runs_new_log = self.look(|state, links| {
            let life = links.direct(self.region).and_then(|link| link.life.as_ref());
            life.is_some_and(|life| is_new(state, life))
        });
        let is_held = self.shard.holds().into_iter().any(|(origin, held)| {
            origin.region == *self.region && matches!(held, Held::Fork { .. })
        });
        if runs_new_log && is_held {
            self.shard.lift(self.region, None);
        }
    }

    /// Waits until the region runs with a new log, or with one that is renewed already.
    async fn await_new_log(&self) -> Result<(), ChangeError> {
        let region = self.region;
        let held = self.look(|state, _| state.frontier().clone());
        let session_of_member = |state: &Region, links: &Links| {
            let link = links.to_member(state, region).filter(|_| state.regions().contains(region));
            link.map(|link| link.sessions)
        };
        loop {
            self.wait(|state, links| self.lacks_new_log(state, links, &held)).await?;
            let Some(session) = self.look(session_of_member) else { return Ok(()) };
            // A session outlives a killed node for some seconds. Only an answer shows that the log still runs.
            let answers = ask_founders(self.gossip, self.shard.id(), region).await.is_some();
            if answers && self.look(session_of_member) == Some(session) {
                return Ok(());
            }
            self.pause(ASK_EVERY, format!("{region} does not answer")).await?;
        }
    }

    /// Says why the old log of the region must not be sealed yet. `held` was here when the operator asked.
    fn lacks_new_log(&self, state: &Region, links: &Links, held: &Context) -> Option<String> {
        let region = self.region;
        if region == self.own || !state.regions().contains(region) {
            return None;
        }
        let Some(life) = links.direct(region).and_then(|link| link.life.as_ref()) else {
            return Some(format!(
                "{region} does not answer; start its nodes, or remove it if it is lost"
            ));
        };
        if is_new(state, life) {
            return self.lacks_old_events(state, links, life);
        }
        let members = state.membership();
        let is_done = members.was_renewed(region)
            && members.has_life(life)
            && links.direct(region).is_some_and(|link| link.holds.covers(held))
            && self.shard.held().iter().all(|(origin, _)| origin != life);
        (!is_done).then(|| format!(
            "{region} has not begun a new incarnation, so nothing was changed. If it was rolled back, see what \
             its status says before you start it with empty data directories \
             (docs/runbooks/region-set-back.md){}",
            caution(state, self.region)
        ))
    }

    /// Says if the new log holds events of the old one that have not arrived here. The seal would give them up.
    fn lacks_old_events(&self, state: &Region, links: &Links, life: &Origin) -> Option<String> {
        let region = self.region;
        let digest = links.direct(region).and_then(|link| link.digest.as_ref());
        let Some(digest) = digest.filter(|digest| digest.origin == *life) else {
            return Some(format!("{region} has not said yet which events it holds"));
        };
        let old = digest
            .frontier
            .iter()
            .filter(|(origin, _)| origin.region == *region && *origin != life);
        let lacking: u64 =
            old.map(|(origin, seq)| seq.0.saturating_sub(state.frontier().seq(origin).0)).sum();
        if lacking == 0 {
            // After the seal, they would go on without the payloads.
            let behind = self.holders_behind(state, links, &digest.frontier);
            return (!behind.is_empty()).then(|| {
                format!(
                    "the last events of {region} have not reached the holders {}",
                    listed(behind)
                )
            });
        }
        Some(format!(
            "{lacking} events that {region} wrote have not arrived here, so nothing was changed; ask again. If \
             that number stays, save them with `anabranch export` in {region}, and then start it with empty \
             data directories{}",
            caution(state, self.region)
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
        if status == Status::Sealed {
            return Ok(None);
        }
        self.check_holders(state, terms)?;
        Ok(Some(self.sealing(&terms.why)))
    }
}

/// Returns true if a log was begun as a guest, and has not been invited yet.
fn is_new(state: &Region, life: &Origin) -> bool {
    life.incarnation.is_of_guest() && state.membership().status_of(life).is_none()
}
