//! Takes a restored or recovered node all the way to a working installation.
//!
//! Source: docs/adr/0056-one-replay.md.

use std::fmt;
use std::io;
use std::path::Path;

use anabranch_backup::{Place, Source, Writer};
use anabranch_client::wire::change_region_request::Goal;
use anabranch_client::wire::{ChangeRegionRequest, StatusResponse};
use anabranch_log::archive::Claim;
use anabranch_log::disk::{Disk, OpenMode};
use anabranch_proto::convert::whole_status;
use anabranch_server::config::{Backup, Config};
use anabranch_server::env::Storage;
use anabranch_server::node::Scope;
use anyhow::{Context, Result, bail, ensure};

use crate::errors::WrongUsage;
use crate::region::{Region, RemoteLog, all, find};
use crate::steps::{ATTEMPT, Progress, Steps};
use crate::verify::{self, Report};

/// File in the data directory that names the first step of an unfinished plan. That step must not be done twice.
const FILE: &str = "completing";

/// Steps from a lost region, or a lost installation, to a working one.
pub struct Plan<'a> {
    config: &'a Config,
    region: &'a Region,
    storage: &'a dyn Storage,
    steps: Vec<Step>,
}

enum Step {
    /// The restore or the recovery, as its caller describes it.
    Prepare(String),
    Start(u64),
    Voters(Vec<u64>),
    Admission(String),
    Inherit,
    TakeOver(Backup),
    Rebuild(Vec<String>),
    Verify,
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
            Self::TakeOver(backup) => write!(f, "resume the scheduled backups to {}", backup.to),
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
        let mut steps = vec![Step::Prepare(first), Step::Start(config.node)];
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
                steps.extend(config.backup.clone().map(Step::TakeOver));
                steps.extend((!others.is_empty()).then_some(Step::Rebuild(others)));
            }
        }
        steps.push(Step::Verify);
        Ok(Self { config, region, storage, steps })
    }

    pub fn show(&self, steps: &Steps<'_>) {
        steps.show(&self.steps);
    }

    /// Shows the plan, and carries it out. `first` is called unless an earlier run has finished it.
    pub async fn run(
        &self,
        first: impl AsyncFn() -> Result<()>,
        steps: &Steps<'_>,
    ) -> Result<Option<Report>> {
        self.show(steps);
        let disk = self.storage.disk(&self.config.data_dir);
        let mut report = None;
        for (nth, step) in self.steps.iter().enumerate() {
            steps.begin(nth, step);
            match step {
                Step::Prepare(what)
                    if noted(&*disk).is_ok_and(|noted| noted == what.as_bytes()) =>
                {
                    (steps.tell)(Progress::Note(
                        "an earlier run has done this; to do it again, leave --complete out",
                    ));
                }
                Step::Prepare(what) => {
                    first().await?;
                    note(&*disk, what).context("note the progress in the data directory")?;
                }
                Step::Start(_) => drop(steps.until(async || self.status().await).await?),
                Step::Voters(voters) => steps.until(async || self.add_voters(voters).await).await?,
                Step::Admission(_) => steps.until(async || self.check_admitted().await).await?,
                Step::Inherit => steps.until(async || self.inherit().await).await?,
                Step::TakeOver(backup) => {
                    drop(
                        steps
                            .until(async || {
                                take_over(self.region, self.storage, backup, &self.config.claim())
                                    .await
                            })
                            .await?,
                    );
                }
                Step::Rebuild(regions) => steps.until(async || self.rebuild(regions).await).await?,
                Step::Verify => {
                    report = steps.until(async || verify::through(self.region).await).await?
                }
            }
        }
        let status = steps.until(async || self.status().await).await?;
        for removed in all(&status).filter(|other| other.part == "sealed") {
            (steps.tell)(Progress::Note(&format!("{} stays removed", removed.region)));
        }
        forget(&*disk)?;
        Ok(report)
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
                matches!(&*own.part, "member" | "standby"),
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
            for removed in all(&status).filter(|other| other.part == "sealed") {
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

/// Lets a running region write to the destinations of its scheduled backups. Returns these places.
pub async fn take_over(
    region: &Region,
    storage: &dyn Storage,
    backup: &Backup,
    claim: &Claim,
) -> Result<Vec<String>> {
    let log = RemoteLog::open(region, 0, None).await?;
    let name = log.owner().region.as_str();
    let mut places = Vec::new();
    for address in backup.keys_to.iter().chain([&backup.to]) {
        let place = storage.backups(address)?.create_child(name)?;
        place.set_claim(log.life(), claim).await?;
        place.set_writer(Writer::Chosen(log.life())).await?;
        places.push(format!("{address}/{name}"));
    }
    Ok(places)
}

/// Lets a running region write to its archive, after all its nodes have got other addresses. Returns that place.
pub async fn take_over_archive(region: &Region, address: &str, claim: &Claim) -> Result<String> {
    let name = region.leader(0).await?.1.region;
    Place::open(address)?.child(&name).replace_claims(claim).await?;
    Ok(format!("{address}/{name}"))
}

fn noted(disk: &dyn Disk) -> io::Result<Vec<u8>> {
    let file = disk.open(Path::new(FILE), OpenMode::Read)?;
    let mut text = vec![0; file.len()?.min(1 << 16) as usize];
    file.read_exact_at(0, &mut text)?;
    Ok(text)
}

fn note(disk: &dyn Disk, what: &str) -> io::Result<()> {
    let file = disk.open(Path::new(FILE), OpenMode::ReadWrite)?;
    file.set_len(0)?;
    file.write_all_at(0, &[what.as_bytes()])?;
    file.sync()?;
    disk.sync_dir(Path::new(""))
}

/// Ends the unfinished plan of a data directory, if it has one.
pub(crate) fn forget(disk: &dyn Disk) -> io::Result<()> {
    match disk.remove(Path::new(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| disk.sync_dir(Path::new(""))),
    }
}
