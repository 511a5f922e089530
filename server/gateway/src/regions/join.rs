//! Lets a new region join: it is invited, catches up while nothing waits for it, and is admitted.

use std::time::Duration;

use anabranch_core::atlas::members::{Change, Status};
use anabranch_core::region::Region;
use anabranch_core::{Context, Origin};
use anabranch_gossip::LinkState;
use anabranch_shard::{ask_founders, caution};
use tokio::time::Instant;

use super::{ASK_EVERY, ChangeError, Deciders, Links, Procedure, obstacle};

/// Time that a guest may be behind when it is admitted. From then on the global order waits for it.
const CLOSE: Duration = Duration::from_secs(2);

impl Procedure<'_> {
    /// Without `addresses`, those that the region had before stay.
    pub(super) async fn join(&self, addresses: &[String]) -> Result<(), ChangeError> {
        self.decide(&Deciders::Majority, |state, _| self.invitation(state, addresses)).await?;
        while self.look(|state, _| self.status(state))? == Status::Guest {
            let Some(life) = self.check_birth().await? else {
                self.pause(ASK_EVERY, self.look(|state, links| self.silence(state, links))).await?;
                continue;
            };
            self.await_known().await?;
            let began = Instant::now();
            let wanted = self.look(|state, _| state.frontier().clone());
            self.wait(|state, links| self.lack(state, links, &wanted)).await?;
            if began.elapsed() <= CLOSE {
                self.decide(&Deciders::Majority, |state, links| {
                    self.admission(state, links, &life)
                })
                .await?;
            }
        }
        self.await_known().await
    }

    fn invitation(
        &self,
        state: &Region,
        addresses: &[String],
    ) -> Result<Option<Change>, ChangeError> {
        let members = state.membership();
        let is_invited = addresses.is_empty()
            || members.invited().any(|invited| invited == (self.region, addresses));
        match members.status(self.region) {
            Some(Status::Guest | Status::Member) if is_invited => Ok(None),
            Some(Status::Sealed) if !state.is_name_free(self.region) => Err(self.unfit(
                "is removed, but not all that it had is taken over; run `anabranch regions remove --take-rights` first",
            )),
            None | Some(Status::Guest | Status::Sealed) => {
                Ok(Some(Change::Invite { region: self.region.clone(), gossip: addresses.to_vec() }))
            }
            Some(other) => Err(self.unfit(obstacle(other))),
        }
    }

    /// Returns the log of the guest, if it answers. That log must count votes from the same founders on.
    async fn check_birth(&self) -> Result<Option<Origin>, ChangeError> {
        let life = self.look(|_, links| Some(links.direct(self.region)?.digest.clone()?.origin));
        if life.as_ref().is_some_and(|life| self.look(|state, _| state.has_ended(life))) {
            // It may be about to notice that it was set back.
            return Ok(None);
        }
        match ask_founders(self.gossip, self.shard.id(), self.region).await {
            None => Ok(None),
            Some(founders) if self.look(|state, _| state.founders() == founders) => Ok(life),
            Some(_) => Err(self.unfit(
                "was born as an installation of its own; set `learner = true` in its configuration, start it \
                 with empty data directories, and ask again",
            )),
        }
    }

    /// Says why there is no session with the guest.
    fn silence(&self, state: &Region, links: &Links) -> String {
        let region = self.region;
        if links.direct(region).is_some() {
            return format!(
                "{region} is invited, but does not answer with a new incarnation; start it with `learner = \
                 true` and empty data directories{}",
                caution(state, self.region)
            );
        }
        let why = match links.0.iter().find(|link| link.region == *region).map(|link| &link.state) {
            Some(LinkState::Down { last_error }) if !last_error.is_empty() => last_error,
            _ => "no answer yet",
        };
        format!(
            "{region} is invited, but has no connection to {} ({why}). Its nodes need `learner = true`, and \
             certificates from the CA of this installation",
            self.own
        )
    }

    /// Says how far the guest is from holding `wanted`, unless it does.
    fn lack(&self, state: &Region, links: &Links, wanted: &Context) -> Option<String> {
        let Some(link) = links.direct(self.region) else { return Some(self.silence(state, links)) };
        let nothing = Context::new();
        let holds = link.digest.as_ref().map_or(&nothing, |word| &word.frontier);
        if state.origin().is_some_and(|own| boasts(holds, own, state.frontier())) {
            return Some(format!(
                "{} claims to hold events that {} has not written",
                self.region, self.own
            ));
        }
        if let Some(refusal) = self.revival(state, holds).filter(|_| !holds.covers(wanted)) {
            return Some(refusal.to_string());
        }
        if !holds.covers(&self.shard.state().store().purged()) {
            return Some(format!(
                "{} begins from a snapshot, and does not have all of it yet (`anabranch status` there shows any problem; it has no \
                 users yet, so pass its own certificate with --cert and --key)",
                self.region
            ));
        }
        let held = holds.meet(wanted).events();
        (held < wanted.events())
            .then(|| format!("{} holds {held} of {} events so far (if that does not rise, see `anabranch status` there)", self.region, wanted.events()))
    }

    /// Returns the change that admits the guest. `None` if it is admitted, or has to be checked again.
    fn admission(
        &self,
        state: &Region,
        links: &Links,
        life: &Origin,
    ) -> Result<Option<Change>, ChangeError> {
        let members = state.membership();
        let Some(link) = links.direct(self.region) else { return Ok(None) };
        // Once it knows the newest change, it takes events of sealed regions from members only.
        let knows_all = members.known_to(&link.holds) == members.change();
        let is_same = link.digest.as_ref().is_some_and(|word| word.origin == *life);
        if self.status(state)? != Status::Guest || !knows_all || !is_same {
            return Ok(None);
        }
        self.revival(state, &link.holds).map_or_else(|| Ok(Some(Change::admit(life.clone()))), Err)
    }

    /// Returns the refusal of a guest that holds events which the members gave up.
    fn revival(&self, state: &Region, held: &Context) -> Option<ChangeError> {
        let sealed = state.revived_by(held)?.clone();
        Some(ChangeError::Revives {
            region: self.region.clone(),
            sealed,
            caution: caution(state, self.region),
        })
    }
}

/// Returns true if a receipt names more events of the `own` log than it has. Such a guest may still need a snapshot, and
/// with it a new incarnation. The members would then wait for the admitted one for ever.
fn boasts(receipt: &Context, own: &Origin, frontier: &Context) -> bool {
    receipt.seq(own) > frontier.seq(own)
}
