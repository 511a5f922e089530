//! Takes a restored or recovered node all the way to a working installation.
//!
//! Source: docs/adr/0056-one-replay.md.

mod places;
mod progress;

use std::fmt;

use anabranch_client::wire::change_region_request::Goal;
use anabranch_client::wire::{ChangeRegionRequest, StatusResponse};
use anabranch_proto::convert::{Role, whole_status};
use anabranch_server::config::{Backup, Config};
use anabranch_server::env::Storage;
use anabranch_server::node::Scope;
use anyhow::{Context, Result, bail, ensure};

use self::places::{Obstacle, Places};
use self::progress::Reached;
use crate::errors::WrongUsage;
use crate::move_back;
use crate::region::{Region, all, find};
use crate::steps::{ATTEMPT, Nodes, Planned, Progress, Steps, Task};
use crate::verify::{self, Report};

pub use self::places::{take_over, take_over_archive};
pub(crate) use self::progress::forget;

const NOTE_PROGRESS: &str = "note the progress in the data directory";

/// Steps from a lost region, or a lost installation, to a working one.
pub struct Plan<'a> {
    config: &'a Config,
    region: &'a Region,
    storage: &'a dyn Storage,
    /// Description of the restore or the recovery.
    first: String,
    steps: Vec<Step>,
}

enum Step {
    /// The restore or the recovery, as its caller describes it.
    Prepare(String),
    Start(u64),
    Voters(Vec<u64>),
    Admission(String),
    Inherit,
    Rebuild(Vec<String>),
    Verify,
    /// This comes last, because it may wait for minutes.
    TakeOver(Backup),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Prepare(what) => f.write_str(what),
            Self::Start(node) => write!(f, "wait until you have started node {node}"),
            Self::Voters(nodes) => {
                write!(
                    f,
                    "make nodes {nodes:?} the voters, once you have started the others with empty data directories"
                )
            }
            Self::Admission(region) => {
                write!(
                    f,
                    "wait until you have run `anabranch regions rebuild {region}` in another region"
                )
            }
            Self::Inherit => f.write_str("take over the homes and rights of all other regions"),
            Self::TakeOver(backup) => write!(
                f,
                "resume the scheduled backups to {}, once their last owner is silent; clients need not wait for this",
                backup.to
            ),
            Self::Rebuild(regions) => write!(
                f,
                "rebuild {}, once you have started their nodes with `learner = true` and empty data directories",
                regions.join(", ")
            ),
            Self::Verify => f.write_str("verify that all nodes and regions hold the same events"),
        }
    }
}

impl<'a> Plan<'a> {
    /// Plans the steps after `first`, which makes the data directory of `config`. The regions `without` stay removed.
    pub fn new(
        config: &'a Config,
        region: &'a Region,
        storage: &'a dyn Storage,
        scope: Scope,
        first: String,
        without: &[String],
    ) -> Result<Self, WrongUsage> {
        let mut others = Vec::from_iter(config.regions.iter().map(|other| other.name.clone()));
        others.retain(|other| *other != config.region);
        if let Some(unknown) = without.iter().find(|name| !others.contains(name)) {
            return Err(WrongUsage(format!(
                "--without: {unknown} is not another region of the configuration"
            )));
        }
        others.retain(|other| !without.contains(other));
        let mut steps = vec![Step::Prepare(first.clone()), Step::Start(config.node)];
        let voters = Vec::from_iter(region.nodes.iter().map(|node| node.id));
        steps.extend((voters.len() > 1).then_some(Step::Voters(voters)));
        match scope {
            Scope::Node => {
                return Err(WrongUsage("--complete is for a region or an installation".to_owned()));
            }
            Scope::Region if !without.is_empty() => {
                return Err(WrongUsage("--without needs `--as installation`".to_owned()));
            }
            Scope::Region => steps.push(Step::Admission(config.region.clone())),
            Scope::Installation => {
                steps.push(Step::Inherit);
                steps.extend((!others.is_empty()).then_some(Step::Rebuild(others)));
            }
        }
        steps.push(Step::Verify);
        let backup = config.backup.clone().filter(|_| scope == Scope::Installation);
        steps.extend(backup.map(Step::TakeOver));
        Ok(Self { config, region, storage, first, steps })
    }

    pub fn show(&self, steps: &Steps<'_>) {
        steps.show(&Vec::from_iter(self.steps.iter().map(|step| self.planned(step))));
    }

    fn planned(&self, step: &Step) -> Planned {
        let Config { region, node, regions, .. } = self.config;
        let own = |ids| Nodes { region: region.clone(), ids: Some(ids) };
        let tasks = match step {
            Step::Start(node) => vec![Task::Start(own(vec![*node]))],
            Step::Voters(voters) => {
                let others = voters.iter().copied().filter(|voter| voter != node);
                vec![Task::StartEmpty(own(others.collect()))]
            }
            Step::Admission(_) => {
                let other = regions.iter().find(|other| other.name != *region);
                let command = format!("regions rebuild {region} --within 600");
                Vec::from_iter(other.map(|other| Task::Run { region: other.name.clone(), command }))
            }
            Step::Rebuild(others) => {
                others.iter().map(|other| Task::StartEmpty(Nodes::all(other))).collect()
            }
            Step::Prepare(_) | Step::Inherit | Step::Verify | Step::TakeOver(_) => Vec::new(),
        };
        Planned::new(step.to_string(), tasks)
    }

    /// Shows the plan, and carries it out. `first` is called unless an earlier run has finished it.
    pub async fn run(
        &self,
        first: impl AsyncFn() -> Result<()>,
        steps: &Steps<'_>,
    ) -> Result<Option<Report>> {
        self.show(steps);
        let disk = self.storage.disk(&self.config.data_dir);
        let note = |text: &str| (steps.tell)(Progress::Note(text));
        let reached = match progress::read(&*disk, &self.first) {
            // A node that is down may have met the next disaster.
            Reached::Verified
                if !self.region.running_with_a_log().await.contains(&self.config.node) =>
            {
                Reached::Nothing
            }
            reached => reached,
        };
        if reached == Reached::Verified {
            note("an earlier run has finished the repair, so only the last steps are repeated");
        }
        let mut report = None;
        for (nth, step) in self.steps.iter().enumerate() {
            if reached == Reached::Verified && !matches!(step, Step::Verify | Step::TakeOver(_)) {
                continue;
            }
            steps.begin(nth, &self.planned(step));
            match step {
                Step::Prepare(_) if reached == Reached::Prepared => {
                    note("an earlier run has done this; to do it again, leave --complete out");
                }
                Step::Prepare(what) => {
                    first().await?;
                    progress::note_prepared(&*disk, what).context(NOTE_PROGRESS)?;
                }
                Step::Start(_) => drop(steps.until(async || self.status().await).await?),
                Step::Voters(voters) => steps.until(async || self.add_voters(voters).await).await?,
                Step::Admission(_) => steps.until(async || self.check_admitted().await).await?,
                Step::Inherit => steps.until(async || self.inherit().await).await?,
                Step::Rebuild(regions) => steps.until(async || self.rebuild(regions).await).await?,
                Step::Verify => {
                    report = steps.until(async || verify::through(self.region).await).await?;
                    progress::note_verified(&*disk).context(NOTE_PROGRESS)?;
                    self.tell_what_is_left(steps).await?;
                    if report.as_ref().is_some_and(|report| !report.holds()) {
                        break;
                    }
                }
                Step::TakeOver(backup) => self.resume_backups(backup, steps).await?,
            }
        }
        Ok(report)
    }

    async fn tell_what_is_left(&self, steps: &Steps<'_>) -> Result<()> {
        let status = steps.until(async || self.status().await).await?;
        for removed in all(&status).filter(|other| other.is(Role::Removed)) {
            (steps.tell)(Progress::Note(&format!("{} stays removed", removed.region)));
        }
        for step in &self.steps {
            let Step::Rebuild(rebuilt) = step else { continue };
            for offer in rebuilt.iter().filter_map(|region| move_back::offer(&status, region)) {
                (steps.tell)(Progress::Left(&offer));
            }
        }
        if !status.timer_holds.is_empty() {
            (steps.tell)(Progress::Note(
                "timers are held until you import the lost events, or run `anabranch timers release`",
            ));
        }
        Ok(())
    }

    /// Takes the places over if two witnesses agree: their last owner had these nodes, and it is silent.
    async fn resume_backups(&self, backup: &Backup, steps: &Steps<'_>) -> Result<()> {
        let claim = self.config.claim();
        let open = async || Places::of(self.region, self.storage, backup, &claim).await;
        let mut places = steps.until(open).await?;
        let take = async || {
            let obstacle = match places.check_nodes().await? {
                None => places.check_silence().await?,
                obstacle => obstacle,
            };
            match obstacle {
                None => places.take().await.map(|_| None),
                Some(passing @ Obstacle::Recent { .. }) => Err(passing.into()),
                lasting => Ok(lasting),
            }
        };
        if let Some(obstacle) = steps.until(take).await? {
            bail!(
                "the installation works and is verified, but it makes no backups: {obstacle}. For a rehearsal, set \
                 backup.to and backup.keys-to to places of its own. Only if that owner is gone for good, run \
                 `anabranch backup take-over` in each region"
            );
        }
        // Only their own nodes know the places of the other regions, and may write there.
        if steps.until(async || places.had_other_owner().await).await? {
            let status = steps.until(async || self.status().await).await?;
            for other in status.regions.iter().filter(|other| other.region != status.region) {
                let purpose = format!("to resume the backups of {}", other.region);
                let left = Planned::command(&purpose, &other.region, "backup take-over".to_owned());
                (steps.tell)(Progress::Left(&left));
            }
        }
        Ok(())
    }

    async fn status(&self) -> Result<StatusResponse> {
        Ok(whole_status(self.region.statuses().await?))
    }

    async fn add_voters(&self, voters: &[u64]) -> Result<()> {
        let (_, leader) = self.region.leader(0).await?;
        for node in self
            .region
            .nodes
            .iter()
            .filter(|node| leader.nodes.iter().all(|known| known.node != node.id))
        {
            let (_, status) =
                self.region.ask(node, 0).await.with_context(|| format!("node {}", node.id))?;
            ensure!(
                status.incarnation.is_empty() || status.incarnation == leader.incarnation,
                "node {} runs with an old data directory; stop it, and start it with an empty one",
                node.id
            );
        }
        self.region.change_voters(voters, &[], ATTEMPT).await
    }

    async fn check_admitted(&self) -> Result<()> {
        for status in self.region.statuses().await? {
            let own = find(&status, &status.region).context("the region has no log yet")?;
            ensure!(
                own.is(Role::Member) || own.is(Role::Standby),
                "{} is not a member yet",
                own.region
            );
            ensure!(!own.held, "{}", own.problem);
        }
        Ok(())
    }

    async fn inherit(&self) -> Result<()> {
        self.check_admitted().await?;
        let status = self.status().await?;
        // Only the home of a category can take rights over, so all homes come first.
        for take_rights in [false, true] {
            for removed in all(&status).filter(|other| other.is(Role::Removed)) {
                self.change(&removed.region, Goal::Seal, take_rights).await?;
            }
        }
        Ok(())
    }

    /// Rebuilds the regions that run. Fails if one is left.
    async fn rebuild(&self, regions: &[String]) -> Result<()> {
        let status = self.status().await?;
        let mut problems = Vec::new();
        for region in regions.iter().filter(|region| find(&status, region).is_some()) {
            problems.extend(
                self.change(region, Goal::Renew, true)
                    .await
                    .err()
                    .map(|error| format!("{error:#}")),
            );
        }
        if !problems.is_empty() {
            bail!("{}", problems.join("; "));
        }
        Ok(())
    }

    async fn change(&self, region: &str, goal: Goal, take_rights: bool) -> Result<()> {
        let change = ChangeRegionRequest {
            region: region.to_owned(),
            goal: goal.into(),
            take_rights,
            // The first step has made the choice, and firing ends no hold.
            fire_timers: true,
            ..Default::default()
        };
        self.region.change_region(&change, ATTEMPT).await.map(drop)
    }
}
