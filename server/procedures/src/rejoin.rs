//! Rebuilds a region without losing the events that only its disks hold, such as the other branch of a fork.
//!
//! The plan stores no progress. The status of the region says which steps are done.

use anabranch_client::Client;
use anabranch_client::wire::ChangeRegionRequest;
use anabranch_client::wire::change_region_request::Goal;
use anabranch_proto::convert::{Role, whole_status};
use anyhow::{Context, Result, ensure};

use crate::recover::{self, Recovered};
use crate::region::{Region, find};
use crate::steps::{ATTEMPT, Nodes, Planned, Progress, Steps, Task};
use crate::verify::{self, Report};
use crate::{holds, move_back};

/// State of the returning region that an operator must change first.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    #[error("{0} answers; stop its nodes, and keep their disks")]
    Answers(String),
    #[error("the node of the old disks is in {found}, not in {wanted}")]
    OtherRegion { found: String, wanted: String },
    #[error("{0} runs with empty disks; start it from its old ones")]
    EmptyDisks(String),
    #[error("{0} has no leader yet; start a majority of its nodes")]
    NoLeader(String),
}

/// Removal, recovery and rebuild of one region.
pub struct Plan<'a> {
    /// Region that is kept.
    pub kept: &'a Region,
    /// Client of the kept region.
    pub member: &'a Client,
    /// Client of a node that runs from the old disks.
    pub old: &'a Client,
    /// Name of the region, and the terms of its removal.
    pub change: ChangeRegionRequest,
}

impl Plan<'_> {
    fn steps(&self) -> [Planned; 4] {
        let region = &self.change.region;
        [
            Planned::new(
                format!("hold all timers and remove {region}, once you have stopped its nodes"),
                [Task::Stop(Nodes::all(region))],
            ),
            Planned::new(
                format!(
                    "recover its events and release the timers, once you have started {region} from its disks"
                ),
                [Task::Start(Nodes::all(region))],
            ),
            Planned::new(
                format!(
                    "rebuild {region}, once you have started it with `learner = true` and empty data directories"
                ),
                [Task::StartEmpty(Nodes::all(region))],
            ),
            Planned::new("verify that all nodes and regions hold the same events", []),
        ]
    }

    pub fn show(&self, steps: &Steps<'_>) {
        steps.show(&self.steps());
    }

    /// Shows the plan, and carries it out. `recovered` gets the result of the recovery, before the disks may be emptied.
    pub async fn run(
        &self,
        steps: &Steps<'_>,
        tell: &dyn Fn(recover::Step),
        recovered: &dyn Fn(Recovered),
    ) -> Result<Option<Report>> {
        let [remove, recover, rebuild, verify] = self.steps();
        self.show(steps);
        steps.begin(0, &remove);
        if steps.until(async || self.remove().await).await? {
            steps.begin(1, &recover);
            if steps.until(async || self.has_events().await).await? {
                recovered(recover::run(self.member, self.old, false, tell).await?);
            }
        }
        steps.begin(2, &rebuild);
        steps.until(async || self.change(Goal::Renew, false).await).await?;
        steps.begin(3, &verify);
        let report = steps.until(async || verify::through(self.kept).await).await?;
        let status = whole_status(steps.until(async || self.kept.statuses().await).await?);
        if let Some(offer) = move_back::offer(&status, &self.change.region) {
            (steps.tell)(Progress::Left(&offer));
        }
        Ok(report)
    }

    /// Removes the region. Returns false if a new incarnation has taken its place.
    async fn remove(&self) -> Result<bool> {
        let name = &self.change.region;
        let shards = self.kept.statuses().await?;
        let has_role =
            |role: Role| shards.iter().any(|shard| find(shard, name).is_some_and(|it| it.is(role)));
        let (is_joining, is_removed) = (has_role(Role::Learner), has_role(Role::Removed));
        let status = whole_status(shards);
        let known = find(&status, name)
            .with_context(|| format!("{name} is not a region of this installation"))?;
        let was_rebuilt = status
            .former
            .iter()
            .any(|last| last.origin.as_ref().is_some_and(|it| it.region == *name));
        if is_joining {
            return Ok(false);
        }
        if !is_removed && known.link != "down" {
            // A hold now would stop all timers until the operator has come.
            let agrees = was_rebuilt
                && verify::through(self.kept).await.is_ok_and(|it| it.is_some_and(|it| it.holds()));
            ensure!(agrees, Refused::Answers(name.clone()));
            // An earlier run may have taken the rebuilt region for stopped, and was interrupted before its refusal.
            holds::release(self.member, name).await?;
            return Ok(false);
        }
        self.change(Goal::Seal, !is_removed).await?;
        Ok(true)
    }

    /// Returns false if the region runs with empty disks, and nothing waits for its old ones.
    async fn has_events(&self) -> Result<bool> {
        let name = &self.change.region;
        let there =
            self.old.status().await.with_context(|| format!("start {name} from its disks"))?;
        ensure!(
            there.region == *name,
            Refused::OtherRegion { found: there.region, wanted: name.clone() }
        );
        let is_awaited = whole_status(self.kept.statuses().await?).timer_holds.contains(name);
        let has_events = there.position > 0;
        ensure!(has_events || !is_awaited, Refused::EmptyDisks(name.clone()));
        ensure!(!has_events || there.leader != 0, Refused::NoLeader(name.clone()));
        Ok(has_events)
    }

    async fn change(&self, goal: Goal, hold_timers: bool) -> Result<()> {
        // The removal has made the choice, and firing ends no hold.
        let fire_timers = !hold_timers;
        let change = ChangeRegionRequest {
            goal: goal.into(),
            hold_timers,
            fire_timers,
            ..self.change.clone()
        };
        self.kept.change_region(&change, ATTEMPT).await.map(drop)
    }
}
