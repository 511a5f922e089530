//! Operator who changes the regions with `anabranch regions`, while the other faults continue.
//!
//! Those faults make commands fail, so each command is repeated until it succeeds. No change is left out: the run
//! lasts until the last change is done.

use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep, sleep_until};

use super::Stage;
use crate::cluster::{ASK_AGAIN, NODES, REGIONS};
use crate::nemesis::{Change, Procedure, Victim};

/// Shortest time for which clients write after the last change, for example to homes that were taken over.
const WRITE_ON: Duration = Duration::from_secs(2);

impl Stage<'_> {
    /// Makes the changes in order. A change that fails ends this time line, and fails the run.
    pub(super) async fn operate(&self, changes: &[Change]) {
        for change in changes {
            sleep_until(self.began + change.at).await;
            if let Err(error) = self.change(change).await {
                return self.fails(format!("{error:#}"));
            }
        }
        sleep(WRITE_ON).await;
    }

    async fn change(&self, change: &Change) -> anyhow::Result<()> {
        let links = &self.network.links;
        let region = change.region;
        let name = REGIONS[region];
        if matches!(change.procedure, Procedure::Park(_) | Procedure::Leave | Procedure::Seal(_)) {
            self.done.lock().expectations.parked.insert(name.to_owned());
        }
        match change.procedure {
            Procedure::Join => {
                let gossip: Vec<_> = links.junctions().map(|at| at.to_string()).collect();
                self.command(change, "join", &["--strict-checks", "--gossip", &gossip.join(",")])
                    .await
            }
            Procedure::Park(time) => {
                links.set_isolated(region, true);
                self.say(&format!("cut {name} off, to park it"));
                self.command(change, "suspend", &[]).await?;
                sleep(time).await;
                links.set_isolated(region, false);
                self.command(change, "resume", &[]).await
            }
            Procedure::SwitchOver(time) => {
                self.command(change, "switch-over", &[]).await?;
                sleep(time).await;
                self.command(change, "promote", &["--strict-checks"]).await
            }
            Procedure::Leave => {
                self.command(change, "leave", &[]).await?;
                self.done.lock().expectations.left.insert(name.to_owned());
                self.give_up(change).await
            }
            Procedure::Seal(time) => {
                links.set_isolated(region, true);
                self.say(&format!("cut {name} off, to seal it"));
                sleep(time).await;
                self.give_up(change).await?;
                self.command(change, "remove", &[]).await
            }
        }
    }

    /// Kills the region for good, as soon as its current fault has ended.
    async fn give_up(&self, change: &Change) -> anyhow::Result<()> {
        let name = REGIONS[change.region];
        self.regions[change.region].lock().await.give_up().await?;
        self.done.lock().expectations.lost.insert(name.to_owned());
        let sight = &self.network.sight;
        let status = sight.status(sight.find(change.by, Victim::Leader).await).await;
        let known = status.iter().flat_map(|it| &it.regions).find(|it| it.region == name);
        let homes = known.map_or_else(String::new, |it| format!(" (it has {} homes)", it.homes));
        self.say(&format!("kill {name} for good{homes}"));
        Ok(())
    }

    /// Runs a command until it succeeds. The patience of the run counts from the end of the faults, because
    /// they may leave no gap: `join` needs some seconds in which all three regions work.
    async fn command(
        &self,
        change: &Change,
        verb: &'static str,
        options: &[&str],
    ) -> anyhow::Result<()> {
        let name = REGIONS[change.region];
        let what = format!("`regions {verb} {name}` in {}", REGIONS[change.by]);
        let words = [&[verb, name], options].concat();
        let began = Instant::now();
        let deadline = began.max(self.over) + self.patience;
        let mut failed = 0;
        // A command uses the routes of the node whose configuration it reads. That node may be cut off.
        while !self.network.change_regions((change.by, failed % NODES), &words).await? {
            let waited = began.elapsed();
            ensure!(Instant::now() < deadline, "{what} fails after {waited:.0?}, see operator.log");
            failed += 1;
            sleep(ASK_AGAIN).await;
        }
        *self.done.lock().commands.entry(verb).or_default() += 1;
        self.say(&format!("{what} is done after {:.1?} and {failed} failures", began.elapsed()));
        Ok(())
    }
}
