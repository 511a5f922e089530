//! The step in which the regions decide one change ([`anabranch_core::atlas::members`]).

use std::time::Duration;

use anabranch_core::atlas::members::Change;
use anabranch_core::import::Held;
use anabranch_core::region::Region;
use anabranch_core::{Context, RegionName};
use anabranch_gossip::LinkStatus;
use anabranch_shard::{Ballot, SESSIONS_OPEN_WITHIN, Shard};
use tokio::time::{Instant, sleep, timeout_at};

use super::{ChangeError, Deciders, LOOK_EVERY, Links, Procedure, listed};

/// Time that the regions have to decide in the first ballot, before this region opens another one. A new ballot
/// replaces the one before, whose votes may still be on their way. So each ballot has twice the time.
const BALLOT_WITHIN: Duration = Duration::from_secs(3);

impl Procedure<'_> {
    /// Opens ballots as long as `wish` names a change. After every change of the members, `wish` looks again.
    pub(super) async fn decide(
        &self,
        deciders: &Deciders,
        wish: impl Fn(&Region, &Links) -> Result<Option<Change>, ChangeError>,
    ) -> Result<(), ChangeError> {
        self.await_first_sessions(deciders).await;
        let mut applied = self.shard.state().applied();
        let mut ballot_within = BALLOT_WITHIN;
        let mut ballot_until = Instant::now();
        let mut asked = Asked { shard: self.shard, after: None };
        loop {
            applied.borrow_and_update();
            let ballot = self.look(|state, links| {
                let Some(wish) = wish(state, links)? else { return Ok(None) };
                let after = state.membership().change();
                if asked.after != Some(after) {
                    self.check_vote(state, links, deciders)?;
                }
                let alone = match deciders {
                    Deciders::Majority => None,
                    Deciders::Alone(why) => Some(why.clone()),
                };
                Ok(Some(Ballot { wish: Some(wish), after, alone }))
            })?;
            let Some(ballot) = ballot else { return Ok(()) };
            let now = Instant::now();
            if now >= self.deadline {
                let here = self.shard.payloads_problem().or_else(|| self.unsigned());
                return Err(self.look(|state, links| self.undecided(state, links, here)));
            }
            if now >= ballot_until || asked.after != Some(ballot.after) {
                asked.after = Some(ballot.after);
                self.shard.call_vote(ballot);
                ballot_until = now + ballot_within;
                ballot_within = ballot_within.saturating_mul(2).min(self.deadline - now);
            }
            // Either something is applied, or it is time for the next ballot.
            let _ = timeout_at(ballot_until.min(self.deadline), applied.changed()).await;
        }
    }

    /// Waits a moment if a majority needs members with which this node has not had a session yet. It may have just started.
    async fn await_first_sessions(&self, deciders: &Deciders) {
        let may_open = |state: &Region, links: &Links| {
            let silent = self.silent(state, links);
            let is_new = |link: &LinkStatus| link.sessions == 0 && silent.contains(&&link.region);
            let new = links.0.iter().filter(|link| is_new(link)).count();
            let heard = state.members().len() - silent.len();
            (heard + 1..=heard + new).contains(&state.membership().majority())
        };
        let until = self.deadline.min(self.began + SESSIONS_OPEN_WITHIN);
        while *deciders == Deciders::Majority
            && self.look(may_open)
            && Instant::now() + LOOK_EVERY < until
        {
            sleep(LOOK_EVERY).await;
        }
    }

    /// Refuses if too few votes can arrive here.
    fn check_vote(
        &self,
        state: &Region,
        links: &Links,
        deciders: &Deciders,
    ) -> Result<(), ChangeError> {
        let members = state.membership();
        if !state.is_member() {
            return Err(ChangeError::NoVote {
                region: self.own.clone(),
                members: listed(members.names()),
            });
        }
        if *deciders != Deciders::Majority {
            return self.check_alone(state, links);
        }
        let silent = self.silent(state, links);
        let needed = members.majority();
        if members.names().len() - silent.len() >= needed {
            return Ok(());
        }
        Err(ChangeError::TooFew {
            needed,
            members: listed(members.names()),
            silent: listed(silent),
        })
    }

    fn check_alone(&self, state: &Region, links: &Links) -> Result<(), ChangeError> {
        if state.members().len() != 2 || !state.membership().has(self.region) {
            Err(self.unfit(
                "is not the only other member, so a majority decides; ask without --accept-loss. If the \
                 majority is lost, see docs/runbooks/last-region.md",
            ))
        } else if links.is_alive(state, self.region) {
            Err(self.answers("so it can vote; ask without --accept-loss"))
        } else if !state.holds_all_final() {
            Err(self.unfit(
                "was lost in the middle of the last change, and may have shown events that are \
                 not here; the global order cannot continue without it",
            ))
        } else {
            Ok(())
        }
    }

    /// Names relayed events that this region takes only once an operator vouches for them.
    fn unsigned(&self) -> Option<String> {
        let mut holds = self.shard.holds().into_iter().map(|(_, held)| held);
        holds.find(|held| matches!(held, Held::Unsigned { .. })).map(|held| held.to_string())
    }

    /// Names the members that lack events of the silent region. They cannot import the ballot before those.
    fn awaited_events(&self, state: &Region, links: &Links) -> Option<String> {
        let region = self.region;
        let behind = self.members_behind(state, links, state.frontier());
        (!behind.is_empty() && !links.is_alive(state, region)).then(|| {
            format!(
                "the last events of {region} have not reached {}; if that stays so, `anabranch status` there says why",
                listed(behind)
            )
        })
    }

    /// Returns the other members that answer, and lack events of the region that `held` has.
    pub(super) fn members_behind<'a>(
        &self,
        state: &'a Region,
        links: &Links,
        held: &Context,
    ) -> Vec<&'a RegionName> {
        let lacks = |other: &RegionName| {
            let word = links.to_member(state, other).and_then(|link| link.digest.as_ref());
            word.is_some_and(|word| {
                held.beyond(&word.frontier).iter().any(|(life, _)| life.region == *self.region)
            })
        };
        let others = state.members().iter().filter(|it| ![self.own, self.region].contains(it));
        others.filter(|other| links.hears(state, other) && lacks(other)).collect()
    }

    /// `here` names the payloads or events that this region waits for. Votes behind them cannot be imported.
    fn undecided(&self, state: &Region, links: &Links, here: Option<String>) -> ChangeError {
        let awaited = here
            .or_else(|| self.awaited_payloads(state, links))
            .or_else(|| self.awaited_events(state, links));
        let members = state.membership();
        ChangeError::Undecided {
            awaited: awaited.map(|problem| format!("; {problem}")).unwrap_or_default(),
            waited: self.waited(),
            needed: members.majority(),
            silent: listed(self.silent(state, links)),
            members: listed(members.names()),
        }
    }

    /// Returns the members that this region does not hear, not even through another region.
    fn silent<'a>(&self, state: &'a Region, links: &Links) -> Vec<&'a RegionName> {
        state
            .members()
            .iter()
            .filter(|member| *member != self.own && !links.hears(state, member))
            .collect()
    }
}

/// Operator's request. If it ends before the change is decided, it is withdrawn. Otherwise the regions could
/// make the change when they hear each other again, perhaps hours later.
struct Asked<'a> {
    shard: &'a Shard,
    /// Number of changes when the last ballot was opened.
    after: Option<u32>,
}

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        let after = self.shard.region(|state| state.membership().change());
        if self.after == Some(after) {
            self.shard.call_vote(Ballot { wish: None, after, alone: None });
        }
    }
}
