//! Moves the appends of a region elsewhere, for a while or for good. Nothing is lost.

use std::time::Duration;

use anabranch_core::atlas::members::{Change, Status};
use anabranch_core::region::Region;
use anabranch_core::{Context, RegionName, SessionToken};
use anabranch_proto::carried;
use tokio::time::Instant;

use super::{ASK_EVERY, ChangeError, Deciders, Links, Procedure, Terms, listed, obstacle};

/// Time that a region has to hand everything over before it is asked again. It continues where it was.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(10);
const SILENT: &str = "does not answer here, so it cannot transfer its homes and rights; ask a region that \
                      reaches it, or suspend it";

impl Procedure<'_> {
    /// Returns the events that the region held once it had handed everything over.
    pub(super) async fn stand_by(&self) -> Result<Context, ChangeError> {
        self.look(|state, _| self.check_active(state))?;
        self.stop_appends().await?;
        self.take_everything().await
    }

    /// This region begins only once it holds every append of the other one. So an expected revision means the
    /// same before and after.
    pub(super) async fn switch_over(&self) -> Result<(), ChangeError> {
        self.stop_appends().await?;
        self.promote(self.own).await?;
        self.take_everything().await.map(drop)
    }

    pub(super) async fn promote(&self, region: &RegionName) -> Result<(), ChangeError> {
        let wish = |state: &Region, _: &Links| {
            if !state.membership().has(region) {
                return Err(self.unfit(obstacle(self.status(state)?)));
            }
            Ok(state
                .membership()
                .is_standby(region)
                .then(|| Change::Promote { region: region.clone() }))
        };
        self.decide(&Deciders::Majority, wish).await
    }

    pub(super) async fn leave(&self, terms: &Terms) -> Result<(), ChangeError> {
        let loses_nothing = self.look(|state, _| self.status(state))? != Status::Sealed;
        while self.look(|state, _| self.status(state))? != Status::Sealed {
            // The parked region might need the one that leaves, to learn of later members.
            if let Some(region) =
                self.look(|state, _| state.membership().with(Status::Parked).next().cloned())
            {
                return Err(ChangeError::Unfit { region, problem: obstacle(Status::Parked) });
            }
            let before = self.look(|state, _| state.membership().change());
            self.check_prepares(terms).await?;
            self.check_copies(terms).await?;
            self.check_branches().await?;
            let written = self.stand_by().await?;
            self.await_learners(&written).await?;
            // The last events may be prepares, and a holder may have taken them without their payloads.
            self.check_prepares(terms).await?;
            self.check_copies(terms).await?;
            // After any change, the region is checked again: it may have been promoted in between.
            let wish = |state: &Region, _: &Links| {
                self.check_holders(state, terms)?;
                let members = state.membership();
                // On standby, the region still acknowledges the commits of its groups, which a seal could lose.
                let next = if members.is_leaving(self.region) {
                    self.sealing("it has left")
                } else {
                    Change::Leave { region: self.region.clone() }
                };
                Ok((members.change() == before).then_some(next))
            };
            self.decide(&Deciders::Majority, wish).await?;
        }
        // Only a region that was removed before this request may have lost cancellations.
        self.inherit(&Terms { has_chosen_timers: loses_nothing, ..Terms::default() }).await
    }

    /// Puts the region on standby, and waits until its last append is here.
    async fn stop_appends(&self) -> Result<(), ChangeError> {
        let wish = |state: &Region, links: &Links| match self.status(state)? {
            Status::Member if state.membership().is_standby(self.region) => Ok(None),
            Status::Member if links.direct(self.region).is_none() => Err(self.unfit(SILENT)),
            Status::Member => Ok(Some(Change::StandBy { region: self.region.clone() })),
            other => Err(self.unfit(obstacle(other))),
        };
        self.decide(&Deciders::Majority, wish).await?;
        // Other members are not awaited: in a switch-over, no region accepts appends meanwhile.
        let region = self.region;
        self.wait(|state, _| {
            state
                .unheard()
                .contains(region)
                .then(|| format!("{region} has not confirmed that it is on standby"))
        })
        .await
    }

    /// Takes the homes and rights of the region, and waits until every member holds all its events.
    /// A holder imports an event with its payload, so the other holders then have these too.
    async fn take_everything(&self) -> Result<Context, ChangeError> {
        let region = self.region;
        let written = loop {
            match self.ask_to_hand_over().await {
                Ok(written) => break written,
                Err(error) => {
                    let problem = format!(
                        "{region} is on standby, but has not transferred all its homes and rights: {error}"
                    );
                    self.pause(ASK_EVERY, problem).await?;
                }
            }
        };
        let lacking = |state: &Region, links: &Links| {
            let lacks = |member: &&RegionName| !holds(state, links, member, &written);
            let lacking: Vec<_> = state.members().iter().filter(lacks).collect();
            (!lacking.is_empty()).then(|| {
                format!(
                    "{region} is on standby, but its last events have not reached {}",
                    listed(lacking)
                )
            })
        };
        self.wait(lacking).await?;
        Ok(written)
    }

    /// Waits until the learners that share a residency rule with the region hold its events. After the seal, they would
    /// go on without the payloads.
    async fn await_learners(&self, written: &Context) -> Result<(), ChangeError> {
        let region = self.region;
        self.wait(|state, links| {
            let learner = state.membership().with(Status::Guest).find(|learner| {
                self.shares_rule(state, learner) && !holds(state, links, learner, written)
            })?;
            Some(format!(
                "{region} is on standby, but its payloads have not reached the learner {learner}; wait for that, or \
                 run `anabranch regions remove {learner}`"
            ))
        })
        .await
    }

    async fn ask_to_hand_over(&self) -> anyhow::Result<Context> {
        let context = self.look(|state, _| state.frontier().clone());
        let question = carried::ask_hand_over(SessionToken { context }.encode());
        let within = HAND_OVER_WITHIN.min(self.deadline.saturating_duration_since(Instant::now()));
        let answer = self.gossip.ask(self.region, self.shard.id(), question, within).await?;
        let token = carried::read_answered(answer)?
            .map_err(|status| anyhow::anyhow!("{}", status.message()))?;
        Ok(SessionToken::decode(token)?.context)
    }
}

/// Returns true if a region has said that it holds these events.
fn holds(state: &Region, links: &Links, region: &RegionName, events: &Context) -> bool {
    let own = state.digest();
    let mut words = links.0.iter().flat_map(|link| &link.digest).chain(&own);
    words.any(|word| word.origin.region == *region && word.frontier.covers(events))
}
