//! Changes of the regions that belong to the installation, as an operator asks for them.
//!
//! A procedure runs in the leader of the shard. Each of its steps either lets the regions [`vote`], or waits
//! for something. It keeps no state of its own, and each step first looks if it is done. So an operator can
//! ask again at any time, also after the leader has died.

mod branches;
mod error;
mod holders;
mod join;
mod lag;
mod rebuild;
mod remove;
mod silence;
mod standby;
mod suspend;
mod timers;
mod trust;
mod unattended;
mod vote;

use std::time::Duration;

use anabranch_core::RegionName;
use anabranch_core::atlas::members::Status;
use anabranch_core::region::Region;
use anabranch_gossip::{Gossip, LinkState, LinkStatus};
use anabranch_shard::Shard;
pub use error::ChangeError;
pub use holders::held_alone;
pub use lag::throttle_after;
use tokio::time::{Instant, sleep};
pub use unattended::park_after;

/// Pause before a step looks again for what it waits for.
const LOOK_EVERY: Duration = Duration::from_millis(25);
/// Pause before a request that failed is made again.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// Silence after which a region may be given up.
const ALIVE_WITHIN: Duration = Duration::from_secs(3);

/// Part that an operator wants a region to have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    /// The global order continues without the region.
    Suspend(Terms),
    /// A suspended region is a member again.
    Resume,
    /// A new region with these gossip addresses catches up, and becomes a member.
    Join(Vec<String>),
    /// A lost region is given up. This region takes over its homes.
    Remove(Terms),
    /// A region runs with a new log. Its old one is sealed, and the new one joins.
    Rebuild(Terms),
    /// The region accepts no appends. This region gets its homes and rights.
    StandBy,
    /// The region accepts appends again.
    Promote,
    /// The region stands by, and then this region is promoted.
    SwitchOver,
    /// The region stands by, and is sealed once all members hold all its events.
    Leave(Terms),
    /// This region signs, and checks signatures. The region that is named does not matter.
    Sign,
    /// This region no longer holds back the region's events. It takes them from this relay without signatures.
    Lift(Option<RegionName>),
}

/// Choices of an operator who continues without the log of a region.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Terms {
    /// Regions that have to agree.
    pub deciders: Deciders,
    /// Reason, for people.
    pub why: String,
    /// True if this region takes over the rights of a log that is sealed.
    pub take_rights: bool,
    /// True if a log may be sealed although it is the last holder of some payloads.
    pub lose_payloads: bool,
    /// True if the operator has chosen to hold the timers of a log that is sealed, or to let them fire.
    pub has_chosen_timers: bool,
}

/// Regions that have to agree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Deciders {
    /// A majority of the members.
    #[default]
    Majority,
    /// This region alone, as one of two members. The text says who decided that, and why.
    Alone(String),
}

/// Change that is decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Changed {
    /// Number of changes so far.
    pub change: u32,
    /// True if the region had the wanted status before.
    pub was_so: bool,
}

/// Names of regions, for people.
fn listed<'a>(regions: impl IntoIterator<Item = &'a RegionName>) -> String {
    let names: Vec<_> = regions.into_iter().map(RegionName::as_str).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

/// Brings a region to the goal. This node must be the leader of the shard.
///
/// # Errors
/// [`ChangeError`]. Steps that were done before it stay done.
#[anabranch_base::boxed]
pub async fn change(
    shard: &Shard,
    gossip: &Gossip,
    region: &RegionName,
    goal: &Goal,
    deadline: Instant,
) -> Result<Changed, ChangeError> {
    let own = shard.raft().identity().region();
    let procedure = Procedure { shard, gossip, own, region, began: Instant::now(), deadline };
    let changes = || shard.region(|state| state.membership().change());
    let before = changes();
    match goal {
        Goal::Suspend(terms) => procedure.suspend(terms).await,
        Goal::Resume => procedure.resume().await,
        Goal::Join(addresses) => procedure.join(addresses).await,
        Goal::Remove(terms) => procedure.remove(terms).await,
        Goal::Rebuild(terms) => procedure.rebuild(terms).await,
        Goal::StandBy => procedure.stand_by().await.map(drop),
        Goal::Promote => procedure.promote(region).await,
        Goal::SwitchOver => procedure.switch_over().await,
        Goal::Leave(terms) => procedure.leave(terms).await,
        Goal::Sign => {
            return procedure.sign().await.map(|was_so| Changed { change: before, was_so });
        }
        Goal::Lift(via) => {
            return procedure.lift(via.as_ref()).map(|was_so| Changed { change: before, was_so });
        }
    }?;
    let change = changes();
    Ok(Changed { change, was_so: change == before })
}

/// One request of an operator.
struct Procedure<'a> {
    shard: &'a Shard,
    gossip: &'a Gossip,
    own: &'a RegionName,
    /// Region that the request is about.
    region: &'a RegionName,
    began: Instant,
    deadline: Instant,
}

impl Procedure<'_> {
    fn look<T>(&self, look: impl FnOnce(&Region, &Links) -> T) -> T {
        // Gossip reads the state while it holds the lock of the links. So the links are read first.
        let links = Links(self.gossip.links(self.shard.id()));
        self.shard.region(|state| look(state, &links))
    }

    /// Waits as long as `problem` names one.
    async fn wait(
        &self,
        problem: impl Fn(&Region, &Links) -> Option<String>,
    ) -> Result<(), ChangeError> {
        while let Some(problem) = self.look(&problem) {
            self.pause(LOOK_EVERY, problem).await?;
        }
        Ok(())
    }

    /// Waits until all members know the newest change, and all that they wrote before is here.
    async fn await_known(&self) -> Result<(), ChangeError> {
        let unheard = |state: &Region, links: &Links| {
            let unheard = state.unheard();
            let is_replaced = |region: &&RegionName| {
                links.direct(region).is_some() && links.to_member(state, region).is_none()
            };
            if let Some(region) = unheard.iter().find(is_replaced) {
                return Some(format!(
                    "{region} answers with a new incarnation, so it cannot confirm the newest change; run \
                     `anabranch regions rebuild {region}`"
                ));
            }
            (!unheard.is_empty())
                .then(|| format!("the newest change is not confirmed by {}", listed(&unheard)))
        };
        self.wait(unheard).await
    }

    /// Makes a pause, or fails with the problem if the time is up.
    async fn pause(&self, pause: Duration, problem: String) -> Result<(), ChangeError> {
        if Instant::now() + pause >= self.deadline {
            return Err(ChangeError::Unfinished { waited: self.waited(), problem });
        }
        sleep(pause).await;
        Ok(())
    }

    /// Returns the time since the request, in whole seconds.
    fn waited(&self) -> Duration {
        Duration::from_secs(self.began.elapsed().as_secs())
    }

    /// Returns the status of the region. It must be a region of the installation, and not this one.
    fn status(&self, state: &Region) -> Result<Status, ChangeError> {
        let members = state.membership();
        let region = self.region.clone();
        if region == *self.own {
            let others = members.names().iter().filter(|member| **member != region);
            return Err(ChangeError::Own { members: listed(others), region });
        }
        members
            .status(&region)
            .ok_or_else(|| ChangeError::Unknown { region, regions: listed(members.all()) })
    }

    fn unfit(&self, problem: &'static str) -> ChangeError {
        ChangeError::Unfit { region: self.region.clone(), problem }
    }

    fn answers(&self, remedy: &'static str) -> ChangeError {
        ChangeError::Answers { region: self.region.clone(), remedy }
    }

    /// Refuses if this region could not use the homes of another one.
    fn check_active(&self, state: &Region) -> Result<(), ChangeError> {
        if state.membership().is_standby(self.own) {
            let problem = "is on standby, so it cannot take over from another region; promote it first, \
                 or ask another region";
            return Err(ChangeError::Unfit { region: self.own.clone(), problem });
        }
        Ok(())
    }
}

/// Returns what a status rules out, and what to do instead.
fn obstacle(status: Status) -> &'static str {
    match status {
        Status::Guest => {
            "has not joined yet; `anabranch regions join` continues, and `anabranch regions remove` cancels the join"
        }
        Status::Member => "is a member already",
        Status::Parked => "is suspended; resume it first, or remove it if it is lost",
        Status::Sealed => {
            "is removed; start it with `learner = true` and empty data directories, and run `anabranch regions rebuild`"
        }
    }
}

/// Links of this node to the other regions.
struct Links(Vec<LinkStatus>);

impl Links {
    /// Returns the link to a region, if there is a session with it.
    fn direct(&self, region: &RegionName) -> Option<&LinkStatus> {
        self.0.iter().find(|link| link.connected && link.region == *region)
    }

    /// Returns the link to a region, unless another log than the one that counts has answered there.
    fn to_member(&self, state: &Region, region: &RegionName) -> Option<&LinkStatus> {
        let link = self.0.iter().find(|link| link.region == *region);
        link.filter(|link| {
            link.life
                .as_ref()
                .is_none_or(|life| state.admits(life) || (!link.connected && state.has_ended(life)))
        })
    }

    /// Returns true if a region is heard, directly or through another one.
    fn hears(&self, state: &Region, region: &RegionName) -> bool {
        self.to_member(state, region)
            .is_some_and(|link| link.connected || matches!(link.state, LinkState::Relayed { .. }))
    }

    /// Returns true if a region has given a sign of life a moment ago.
    fn is_alive(&self, state: &Region, region: &RegionName) -> bool {
        self.to_member(state, region).is_some_and(|link| link.silent < ALIVE_WITHIN)
    }
}
