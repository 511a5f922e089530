//! Continues a region from one surviving node (docs/adr/0036-lost-majority.md).

use anabranch_core::RegionName;
use anabranch_server::config::ValidConfig;
use anabranch_server::node::{Environment, LogEnd, Scope, Survivor, TimerChoice};
use anabranch_server::shard::named_categories;
use anyhow::{Context, Result, ensure};

use crate::complete;
use crate::region::Region;

/// Reason why the node's log is left as it is.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    #[error(
        "nodes {nodes:?} still run and hold a log. If they are a majority, nothing needs to be recovered; \
         otherwise stop them first (docs/runbooks/lost-majority.md)"
    )]
    StillRunning { nodes: Vec<u64> },
    #[error(
        "nothing was recovered, because {region} may lack resident payloads of {categories}. Recover a holder that has them, \
         or pass --lose-payloads (docs/manage-data/data-residency.md)"
    )]
    LacksPayloads { region: RegionName, categories: String },
}

/// The operator's choices for a recovery.
#[derive(Debug, Clone, Copy)]
pub struct Order {
    pub scope: Scope,
    /// True if the operator accepts the loss of resident payloads.
    pub lose_payloads: bool,
    /// Choice for the timers of an installation. Without one, they are held if one waits.
    pub timers: Option<TimerChoice>,
}

impl Order {
    /// Describes what is recovered.
    pub fn describe(&self) -> String {
        let part = if self.scope == Scope::Region { "region" } else { "installation" };
        let held = if self.timers == Some(TimerChoice::Hold) { ", with timers held" } else { "" };
        format!("recover the {part} from this node's log{held}")
    }
}

/// Makes the stopped node of `config` the only voter of its region. Tells where the log of each shard ends.
pub async fn run(
    config: ValidConfig,
    order: Order,
    region: &Region,
    environment: &Environment,
    tell: &dyn Fn(usize, LogEnd),
) -> Result<()> {
    let (name, disk) = (config.region().clone(), environment.storage.disk(config.data_dir()));
    let survivor = Survivor::open(config, environment).await?;
    survivor.ends().enumerate().for_each(|(shard, end)| tell(shard, end));
    let running = region.running_with_a_log().await;
    ensure!(running.is_empty(), Refused::StillRunning { nodes: running });
    if order.scope == Scope::Installation && !order.lose_payloads {
        let withheld = survivor
            .withheld()
            .context("cannot tell if payloads are missing; --lose-payloads skips this check")?;
        ensure!(
            withheld.is_empty(),
            Refused::LacksPayloads { region: name, categories: named_categories(&withheld) }
        );
    }
    complete::forget(&*disk)?;
    Ok(survivor.recover(order.scope, order.timers).await?)
}
