//! The disasters, each with the steps of its runbook.

use std::sync::Arc;

use anabranch_client::event;
use anabranch_client::wire::ChangeRegionRequest;
use anabranch_client::wire::change_region_request::Goal;
use anabranch_procedures::history::{Entry, HistoryWriter};
use anabranch_procedures::import::{self, Remark};
use anabranch_procedures::input::Input;
use anabranch_procedures::replay::access;
use anabranch_procedures::steps::{Progress, Steps};
use anabranch_procedures::verify::Report;
use anabranch_procedures::{complete, recover, rejoin, restore, survivor};
use anabranch_server::node::{Scope, TimerChoice};
use anabranch_workload::Sites;
use anyhow::{Context, Result, ensure};
use futures_util::future::try_join;

use super::box_office::TILL;
use super::hands::Action::*;
use super::judge;
use super::operator::{Operator, STEP_WITHIN};
use crate::cluster::region_name;
use crate::world::SimSeeds;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disaster {
    /// A region is cut off, dies and is removed. Then its disks are found.
    RegionLost,
    /// A region starts from older disks while it is cut off, and accepts appends.
    Fork,
    /// All disks are lost. A backup lacks the newest events, but an export has them.
    EverythingLost,
    /// A region that is cut off loses all disks but one.
    MajorityLost,
    /// The clocks of one node, or of a whole region, leap ahead by days.
    ClockLeap,
    /// A copy of a region's disks runs beside it.
    DisksCopied,
}

impl Disaster {
    pub const ALL: [Self; 6] = [
        Self::RegionLost,
        Self::Fork,
        Self::EverythingLost,
        Self::MajorityLost,
        Self::ClockLeap,
        Self::DisksCopied,
    ];
}

impl Operator {
    /// Lets a disaster happen, and repairs it. Returns a region that works afterwards.
    pub async fn strike(&self, disaster: Disaster) -> Result<usize> {
        match disaster {
            Disaster::RegionLost => self.lose_region().await,
            Disaster::Fork => self.fork().await,
            Disaster::EverythingLost => self.lose_everything().await,
            Disaster::MajorityLost => self.lose_majority().await,
            Disaster::ClockLeap => self.let_clocks_leap().await,
            Disaster::DisksCopied => self.run_a_copy().await,
        }
    }

    /// Lets the struck region work for a while, and stops it.
    async fn last_seconds(&self, node: usize) -> Result<()> {
        self.pause(1..4).await;
        self.revoke().await?;
        self.pause(1..6).await;
        self.office.close();
        self.pause(0..1).await;
        self.note_found(&self.sites.node_client(self.struck, node)).await?;
        self.act(self.struck, [Stop]).await;
        Ok(())
    }

    async fn lose_region(&self) -> Result<usize> {
        let Self { struck, kept, .. } = *self;
        self.act(struck, [Cut]).await;
        self.last_seconds(0).await?;
        self.pause(0..6).await;
        let hold_timers = self.chance(0.5);
        self.told.lock().keeps_sales = hold_timers;
        let removal = ChangeRegionRequest {
            goal: Goal::Seal.into(),
            hold_timers,
            fire_timers: !hold_timers,
            take_rights: false,
            ..self.terms()
        };
        let remove = async || self.regions[kept].change_region(&removal, STEP_WITHIN / 5).await;
        self.interrupt("remove", kept, remove).await?;
        if self.chance(0.6) {
            self.open_office(kept);
        }
        self.pause(0..5).await;
        self.act(struck, [Heal, Start]).await;
        self.pause(3..5).await;
        let recover = async || {
            let ended = recover::run(&self.client(kept), &self.client(struck), false, &|step| {
                self.note(step)
            })
            .await?;
            Ok(ended.summary.unwrap_or_default().appended)
        };
        self.interrupt("recover", kept, recover).await?;
        self.persist("recover again", recover).await?;
        Ok(kept)
    }

    async fn fork(&self) -> Result<usize> {
        let Self { struck, kept, .. } = *self;
        self.act(struck, [Copy]).await;
        self.pause(1..4).await;
        let old = self.client(struck);
        self.persist("write the old branch", async || {
            Ok(old.append(TILL, event("Frozen")).await?)
        })
        .await?;
        self.pause(2..3).await;
        self.office.close();
        // A region that can read its backup notices the rollback.
        let backups = &self.nodes[0].0.storage.backups;
        backups.set_down(true);
        self.act(struck, [Stop, RollBack, Cut, Start]).await;
        let new = self.client(struck);
        self.persist("write the new branch", async || Ok(new.append(TILL, event("Paid")).await?))
            .await?;
        self.open_office(struck);
        self.last_seconds(0).await?;
        self.rest();
        backups.set_down(false);
        self.act(struck, [Heal]).await;

        // The runbook has the operator start the old disks only once, and empty them only once.
        let begun = std::cell::Cell::new(1);
        let follow = |progress: Progress<'_>| {
            self.journal.note(format!("operator: {progress:?}"));
            match progress {
                Progress::Begun(2, _) if begun.get() < 2 => self.hands.act(struck, [Start]),
                Progress::Begun(3, _) if begun.get() < 3 => {
                    self.hands.act(struck, [Stop, Empty { but: None }, Learn, Start])
                }
                _ => return,
            }
            begun.set(begun.get() + 1);
        };
        let steps = Steps { within: STEP_WITHIN / 3, tell: &follow };
        let join = async || {
            self.fetch_default_home().await;
            let (member, old) = (&self.client(kept), &self.client(struck));
            let plan =
                rejoin::Plan { kept: &self.regions[kept], member, old, change: self.terms() };
            verified(plan.run(&steps, &|step| self.note(step), &drop).await?)
        };
        self.interrupt("join the branches", kept, join).await?;

        let stale = self.client(kept);
        stale.session().merge(&new.session().token())?;
        let answer = stale.append(TILL, event("Withdrawn")).await;
        self.told.lock().stale_token_works = Some(answer.is_ok());
        Ok(kept)
    }

    pub(super) async fn lose_everything(&self) -> Result<usize> {
        let struck = self.struck;
        let seat = &self.nodes[0].0;
        // Otherwise the backups stop.
        let goes_back = self.chance(0.5);
        let until_ms = seat.environment(0).clock.unix_ms();
        seat.storage.backups.set_down(!goes_back);
        self.pause(1..3).await;
        self.revoke().await?;
        self.pause(4..7).await;
        self.office.close();
        self.rest();
        self.pause(2..3).await;
        let client = self.client(struck);
        let exported = self.persist("export", async || Ok(self.read(&client).await?)).await?;
        let folder = tempfile::tempdir()?;
        let file = folder.path().join("saved.ndjson");
        let mut writer = HistoryWriter::create(&file)?;
        for (event, part) in exported.into_iter().filter(|(event, _)| !event.is_withheld()) {
            self.told.lock().found.push(event.clone());
            writer.write(&Entry::of(event, part))?;
        }
        for line in self.persist("export", async || access::lines(&client).await).await? {
            writer.write(&line)?;
        }
        writer.finish()?;
        for region in 0..self.shape.regions() {
            self.act(
                region,
                [Stop, Empty { but: None }].into_iter().chain((region != struck).then_some(Learn)),
            )
            .await;
        }
        seat.storage.backups.set_down(false);

        let mut order = seat.order_to_restore(Scope::Installation, 1).await?;
        let place =
            seat.storage.backups.open(&order.address)?.with_keys(Some(crate::cluster::keyring()));
        let can_go_back = async || {
            place.backup_at(until_ms, self.nodes[0].1.shards).await?.manifest_at(until_ms).await
        };
        order.until_ms = (goes_back && can_go_back().await.is_ok()).then_some(until_ms);
        order.timers = Some(TimerChoice::Hold);
        let restore = async || {
            let (config, life) = seat.begin().context("the node is configured")?;
            restore::run(config, &order, seat.environment(life), &|step| {
                self.journal.note(format!("operator: {step:?}"))
            })
            .await
        };
        self.complete(0, Scope::Installation, order.describe(), restore).await?;
        if goes_back {
            let works = judge::revoked_access(self, struck).await?;
            self.told.lock().revoked_after_restore = Some(works);
        }

        let options = import::Options {
            skip_withheld: true,
            repeat_deletions: self.chance(0.5),
            ..Default::default()
        };
        let seeds = SimSeeds::new(1, "operator", 1);
        let import = async || {
            let (told, journal) = (self.told.clone(), self.journal.clone());
            let tell = Arc::new(move |remark| match remark {
                Remark::Listed { listed, .. } => told.lock().listed.push(listed),
                Remark::Progress { .. } => {}
                remark => journal.note(format!("operator: {remark:?}")),
            });
            let imported =
                import::run(&self.client(struck), Input::open(&file)?, &options, &seeds, tell)
                    .await?;
            imported.stopped.map_or(Ok(()), Err)
        };
        self.interrupt("import", struck, import).await?;
        self.persist("import again", import).await?;
        let mut told = self.told.lock();
        (told.keeps_sales, told.may_lack_acknowledgements) = (true, self.shape.purges_in(struck));
        Ok(struck)
    }

    async fn lose_majority(&self) -> Result<usize> {
        let Self { struck, kept, .. } = *self;
        let node = self.any_node(struck);
        let scope = if self.chance(0.5) { Scope::Region } else { Scope::Installation };
        self.act(struck, [Cut]).await;
        self.last_seconds(node).await?;
        self.rest();
        self.act(struck, [Empty { but: Some(node) }, Heal]).await;
        for other in (0..self.shape.regions())
            .filter(|other| *other != struck && scope == Scope::Installation)
        {
            self.act(other, [Stop, Empty { but: None }, Learn]).await;
        }
        let seat = &self.nodes[node].0;
        let order = survivor::Order { scope, lose_payloads: true, timers: Some(TimerChoice::Fire) };
        let recover = async || {
            let (config, life) = seat.begin().context("the node is configured")?;
            survivor::run(config, order, &self.regions[struck], &seat.environment(life), &|_, _| {})
                .await
        };
        let rebuild = async || {
            self.fetch_default_home().await;
            let rebuild = ChangeRegionRequest { goal: Goal::Renew.into(), ..self.terms() };
            self.regions[kept].change_region(&rebuild, STEP_WITHIN / 5).await.map(drop)
        };
        let elsewhere = async {
            if scope == Scope::Region { self.persist("rebuild", rebuild).await } else { Ok(()) }
        };
        try_join(self.complete(node, scope, order.describe(), recover), elsewhere).await?;
        Ok(struck)
    }

    /// Runs `--complete` on a node of the struck region, and starts the nodes when the plan asks for them.
    async fn complete(
        &self,
        node: usize,
        scope: Scope,
        what: String,
        first: impl AsyncFn() -> Result<()>,
    ) -> Result<()> {
        let (seat, config) = &self.nodes[node];
        let plan = complete::Plan::new(
            config,
            &self.regions[self.struck],
            &seat.storage,
            scope,
            what,
            &[],
        )?;
        let follow = |progress: Progress<'_>| {
            self.journal.note(format!("operator: {progress:?}"));
            match progress {
                Progress::Begun(2, _) => self.hands.act(self.struck, [StartNode(node)]),
                Progress::Begun(3, _) => {
                    (0..self.shape.regions()).for_each(|region| self.hands.act(region, [Start]))
                }
                _ => {}
            }
        };
        let steps = Steps { within: STEP_WITHIN / 2, tell: &follow };
        let run = async || plan.run(&first, &steps).await;
        verified(
            self.interrupt(&format!("complete {}", region_name(self.struck)), self.struck, run)
                .await?,
        )
    }

    fn note(&self, step: recover::Step) {
        match step {
            recover::Step::Event(listed) => {
                self.journal.note(format!("operator: {listed}"));
                self.told.lock().listed.push(listed);
            }
            step => self.journal.note(format!("operator: {step:?}")),
        }
    }
}

fn verified(report: Option<Report>) -> Result<()> {
    ensure!(report.as_ref().is_some_and(Report::holds), "the regions differ: {report:?}");
    Ok(())
}
