//! `anabranch regions`.

mod move_back;
mod recover;
pub(super) mod say;

use std::path::PathBuf;
use std::time::Duration;

use anabranch_client::wire::change_region_request::Goal;
use anabranch_client::wire::{ChangeRegionRequest, RegionStatus};
use anabranch_procedures::move_back::offer;
use anabranch_procedures::rejoin;
use anabranch_proto::convert::whole_status;
use anyhow::{Context, Result, ensure};
use clap::builder::NonEmptyStringValueParser;
use serde_json::json;

use super::connect::Connect;
use super::members::region_of;
use super::{Exit, repair};

/// Seconds that a change may take by default.
const WITHIN_S: u32 = 30;

/// List, add, suspend, remove or rebuild regions
///
/// These commands ask the region of the configuration file, at its Raft ports and with its certificate. Choose
/// a region that works. A majority of the voting regions has to agree to each change. A command that did not
/// finish can be run again. docs/operate/adding-and-removing-regions.md describes when to use which.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show the status of each region, and when that status last changed
    List(Reach),
    /// Add a region; its nodes run with `learner = true`
    ///
    /// The new region first catches up as a learner. No other region waits for a learner.
    Join {
        /// Gossip addresses of the new region's nodes, separated by commas
        #[arg(long, required = true, value_name = "HOST:PORT", value_delimiter = ',')]
        gossip: Vec<String>,
        #[command(flatten)]
        change: Change,
        #[command(flatten)]
        checks: Checks,
    },
    /// Remove a healthy region gracefully and permanently; no event is lost
    ///
    /// The region that you ask takes over the homes and rights of the named region.
    Leave {
        #[command(flatten)]
        change: Change,
        /// Continue although the region is the last holder of some payloads; see
        /// docs/manage-data/data-residency.md
        #[arg(long)]
        lose_payloads: bool,
    },
    /// Suspend an unreachable region, so that the global order continues without it
    ///
    /// No event is lost. The events of the suspended region enter the global order after `anabranch regions
    /// resume`.
    #[command(name = "suspend")]
    Park(Loss),
    /// Resume a suspended region, so that it votes and takes part in the global order again
    ///
    /// Run this once the region is reachable. The events that it wrote while it was suspended then enter the
    /// global order.
    #[command(name = "resume")]
    Return(Change),
    /// Force-remove a lost region; this cannot be undone
    ///
    /// Events that only the lost region holds are lost. The region that you ask becomes its successor, and
    /// takes over its homes. To remove a healthy region without a loss, use `anabranch regions leave`.
    #[command(name = "remove")]
    Seal(End),
    /// Bring back a region whose disks were emptied, restored or rolled back to an older copy
    ///
    /// The command force-removes the old incarnation of the region, and the region that you ask takes over its
    /// homes. Then the new incarnation joins. The command does not erase or restore any disk.
    #[command(name = "rebuild")]
    Renew {
        #[command(flatten)]
        end: End,
        /// Keep the events that only the old disks hold, such as the other branch of a fork. The command shows its
        /// plan, removes the region, recovers its events from the node at this address, rebuilds it, and verifies.
        /// --within counts for each step
        #[arg(long, value_name = "URL", conflicts_with_all = ["json", "hold_timers", "fire_timers"])]
        recover_from: Option<String>,
        #[command(flatten)]
        connect: Connect,
    },
    MoveBack(move_back::Args),
    #[command(name = "recover-events")]
    Recover(recover::Args),
    /// Put a region on standby: it refuses appends, but still receives all events, serves reads and votes
    ///
    /// The region that you ask takes over the homes and rights of the named region.
    Standby(Change),
    /// Let a region on standby accept appends
    Promote {
        #[command(flatten)]
        change: Change,
        #[command(flatten)]
        checks: Checks,
    },
    /// Put a region on standby, and promote the region that you ask; nothing is lost
    SwitchOver(Change),
    /// Resume importing the events of a region that were held back by mistake
    ///
    /// This concerns only the region that you ask. If the reason still exists, the events are held back again.
    Lift {
        /// Take the events from this region even without signatures, until the leader changes
        #[arg(long, value_name = "REGION")]
        from: Option<String>,
        #[command(flatten)]
        change: Change,
    },
    /// Make a region of an earlier version sign its events, and check those of others
    ///
    /// Ask each region.
    Sign(Reach),
}

/// Choice for a change after which two regions append
#[derive(Debug, clap::Args)]
pub struct Checks {
    /// Continue although expected revisions and conditions will be refused in categories that have neither a home nor a
    /// conflict policy
    #[arg(long)]
    strict_checks: bool,
}

/// Change that gives up the log of a region
#[derive(Debug, clap::Args)]
pub struct End {
    #[command(flatten)]
    loss: Loss,
    /// Take over the region's rights to bounded counters. Amounts that the region spent in lost events can then
    /// be spent again
    #[arg(long)]
    take_rights: bool,
    /// Continue although the region is the last holder of some payloads; see docs/manage-data/data-residency.md
    #[arg(long)]
    lose_payloads: bool,
    /// Fire no timer until `anabranch regions recover-events` has brought the lost events back, such as a sale that
    /// cancels one. `anabranch timers release` also ends the hold
    #[arg(long)]
    hold_timers: bool,
    /// Let the region's timers fire, although lost events may have cancelled them. If such timers wait, the command
    /// needs this or --hold-timers
    #[arg(long, conflicts_with = "hold_timers")]
    fire_timers: bool,
}

/// Change about a region that does not answer
#[derive(Debug, clap::Args)]
pub struct Loss {
    #[command(flatten)]
    change: Change,
    /// If there are only two voting regions: decide without the other one. Never do this in both regions. The
    /// text is recorded
    #[arg(long, value_name = "WHO AND WHY", value_parser = NonEmptyStringValueParser::new())]
    accept_loss: Option<String>,
    /// Reason, which `anabranch regions list` shows
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
}

/// Change about a region
#[derive(Debug, clap::Args)]
pub struct Change {
    /// Name of the region
    region: String,
    /// Only show what the change would do
    #[arg(long)]
    dry_run: bool,
    /// Longest time for the change, in seconds
    #[arg(long, value_name = "SECONDS", value_parser = super::times::seconds::<u32>, default_value_t = WITHIN_S)]
    within: u32,
    #[command(flatten)]
    reach: Reach,
}

/// Region to ask
#[derive(Debug, clap::Args)]
pub struct Reach {
    /// Configuration file of a node in a healthy region; it has the addresses and the certificate
    #[arg(long, short, env = "ANABRANCH_CONFIG", value_name = "FILE")]
    config: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    let to = |goal: Goal| ChangeRegionRequest { goal: goal.into(), ..Default::default() };
    let with_loss = |goal, Loss { change, accept_loss, why }| {
        (
            change,
            ChangeRegionRequest {
                accept_loss: accept_loss.unwrap_or_default(),
                why: why.unwrap_or_default(),
                ..to(goal)
            },
        )
    };
    let with_end = |goal, End { loss, take_rights, lose_payloads, hold_timers, fire_timers }| {
        let (change, message) = with_loss(goal, loss);
        (
            change,
            ChangeRegionRequest { take_rights, lose_payloads, hold_timers, fire_timers, ..message },
        )
    };
    let (change, message) = match command {
        Command::List(reach) => return list(&reach).await,
        Command::MoveBack(args) => return move_back::run(args).await,
        Command::Recover(args) => return recover::run(args).await,
        Command::Join { gossip, change, checks: Checks { strict_checks } } => {
            (change, ChangeRegionRequest { gossip, strict_checks, ..to(Goal::Join) })
        }
        Command::Leave { change, lose_payloads } => {
            (change, ChangeRegionRequest { lose_payloads, ..to(Goal::Leave) })
        }
        Command::Park(loss) => with_loss(Goal::Park, loss),
        Command::Return(change) => (change, to(Goal::Return)),
        Command::Seal(end) => with_end(Goal::Seal, end),
        Command::Renew { end, recover_from: None, .. } => with_end(Goal::Renew, end),
        Command::Renew { end, recover_from: Some(from), connect } => {
            let (change, message) = with_end(Goal::Renew, end);
            return rejoin(&change, message, &from, &connect).await;
        }
        Command::Standby(change) => (change, to(Goal::StandBy)),
        Command::Promote { change, checks: Checks { strict_checks } } => {
            (change, ChangeRegionRequest { strict_checks, ..to(Goal::Promote) })
        }
        Command::SwitchOver(change) => (change, to(Goal::SwitchOver)),
        Command::Lift { from, change } => {
            (change, ChangeRegionRequest { from: from.unwrap_or_default(), ..to(Goal::Lift) })
        }
        Command::Sign(reach) => {
            let (_, status) = region_of(&reach.config)?.leader(0).await?;
            (
                Change { region: status.region, dry_run: false, within: WITHIN_S, reach },
                to(Goal::Sign),
            )
        }
    };
    run_change(&change, message).await
}

async fn list(reach: &Reach) -> Result<Exit> {
    let status = whole_status(region_of(&reach.config)?.statuses().await?);
    if reach.json {
        println!("{}", say::as_json(&status));
    } else {
        println!("{}\n{}", say::as_table(&status), say::summary(&status));
    }
    Ok(Exit::Done)
}

async fn rejoin(
    change: &Change,
    message: ChangeRegionRequest,
    from: &str,
    connect: &Connect,
) -> Result<Exit> {
    let plan = rejoin::Plan {
        kept: &region_of(&change.reach.config)?,
        member: &connect.client().await?,
        old: &connect.other_client(from)?,
        change: ChangeRegionRequest { region: change.region.clone(), ..message },
    };
    let steps = repair::steps(Duration::from_secs(change.within.into()));
    if change.dry_run {
        plan.show(&steps);
        return Ok(Exit::Done);
    }
    Ok(repair::verified(plan.run(&steps, &recover::print_step, &recover::print_result).await?))
}

async fn run_change(change: &Change, message: ChangeRegionRequest) -> Result<Exit> {
    let region = &change.region;
    let goal = message.goal();
    let asked = region_of(&change.reach.config)?;
    if change.dry_run {
        let before = whole_status(asked.statuses().await?);
        let is_for_others =
            matches!(goal, Goal::Park | Goal::Return | Goal::Seal | Goal::Renew | Goal::Leave);
        ensure!(
            !is_for_others || before.region != *region,
            "{region} cannot make this change about itself; ask another member"
        );
        let new = RegionStatus { region: region.clone(), ..Default::default() };
        let known = say::find(&before, region).or((goal == Goal::Join).then_some(&new));
        let known =
            known.with_context(|| format!("{region} is not a region of this installation"))?;
        println!("{}", say::would(&before, known, goal, message.lose_payloads));
        if matches!(goal, Goal::Seal | Goal::Renew) && before.overdue_timers > 0 {
            println!(
                "{}",
                say::overdue(
                    before.overdue_timers,
                    message.hold_timers || !before.timer_holds.is_empty()
                )
            );
        }
        return Ok(Exit::Done);
    }
    let within = Duration::from_secs(change.within.into());
    let may_lose = message.lose_payloads;
    let message = ChangeRegionRequest { region: region.clone(), ..message };
    let changed = asked.change_region(&message, within).await;
    if message.hold_timers {
        let status = asked.statuses().await.map(whole_status);
        if let Some(held) = status.ok().as_ref().and_then(repair::held_timers) {
            eprintln!("note: {held}");
        }
    }
    let changed = changed?;
    let after = whole_status(
        asked.statuses().await.context("the change is made, but its result cannot be shown")?,
    );
    if change.reach.json {
        let now = say::find(&after, region);
        let json = json!({
            "region": region,
            "status": now.map(|now| &now.part),
            "parked": now.is_some_and(|now| now.parked),
            "events": now.map(|now| now.seq),
            "change": changed.change,
            "repeated": changed.was_so,
        });
        println!("{json}");
    } else {
        println!("{}", say::said(&after, region, goal, changed.was_so, may_lose));
        if let Some(offer) = offer(&after, region).filter(|_| goal == Goal::Renew) {
            repair::print_left(&offer);
        }
    }
    Ok(Exit::Done)
}
