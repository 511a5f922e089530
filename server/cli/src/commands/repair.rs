//! Flags and words that the repair commands share.

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_client::Client;
use anabranch_client::wire::StatusResponse;
use anabranch_procedures::complete::Plan;
use anabranch_procedures::holds;
use anabranch_procedures::region::Region;
use anabranch_procedures::replay::Summary;
use anabranch_procedures::steps::{Planned, Progress, Steps};
use anabranch_procedures::verify::Report;
use anabranch_server::config::Config;
use anabranch_server::node::{Environment, Scope, TimerChoice};
use anyhow::Result;

use super::init::site::Site;
use super::print::clean;
use super::{Exit, WrongUsage};

/// Most streams that a warning names.
const NAMED: usize = 20;

/// Steps after a restore or a recovery
#[derive(Debug, clap::Args)]
pub struct Complete {
    /// Show the plan, and go on until all regions work and are verified: add the other nodes, rebuild the other
    /// regions and resume the backups. It takes no place from an owner that is alive. If the command is interrupted, run it again
    #[arg(long)]
    pub complete: bool,
    /// With --complete: do not wait for this region, which stays removed; can be repeated
    #[arg(long, value_name = "REGION", requires = "complete")]
    without: Vec<String>,
    /// With --complete: longest time for each step, in seconds
    #[arg(long, value_name = "SECONDS", value_parser = super::times::seconds::<u64>, default_value_t = 3_600, requires = "complete")]
    within: u64,
    /// Fire no timer until you have imported the lost events, or run `anabranch timers release`; only for an
    /// installation
    #[arg(long)]
    hold_timers: bool,
    /// Let timers fire, although lost events may have cancelled them; only for an installation. If timers wait,
    /// `restore` needs this or --hold-timers, and `recover` holds them unless you pass this
    #[arg(long, conflicts_with = "hold_timers")]
    fire_timers: bool,
}

impl Complete {
    /// Returns the operator's choice for the timers, if there is one.
    pub fn timers(&self) -> Option<TimerChoice> {
        let hold = self.hold_timers.then_some(TimerChoice::Hold);
        hold.or(self.fire_timers.then_some(TimerChoice::Fire))
    }

    pub fn check(&self, scope: Scope) -> Result<(), WrongUsage> {
        if self.timers().is_some() && scope != Scope::Installation {
            let problem = "--hold-timers and --fire-timers need `--as installation`; for a region, pass them to `anabranch regions rebuild`";
            return Err(WrongUsage(problem.to_owned()));
        }
        Ok(())
    }

    /// Runs all steps, or only shows them. The first one is described by `what`, and done by `first`.
    pub async fn run(
        &self,
        (config, region): (&Config, &Region),
        (scope, what): (Scope, String),
        is_dry: bool,
        first: impl AsyncFn() -> Result<()>,
    ) -> Result<Exit> {
        let storage = Environment::system().storage;
        let plan = Plan::new(config, region, &*storage, scope, what, &self.without)?;
        let steps = steps(Duration::from_secs(self.within));
        if is_dry {
            plan.show(&steps);
            return Ok(Exit::Done);
        }
        Ok(verified(plan.run(first, &steps).await?))
    }
}

/// Returns steps that print their progress.
pub fn steps(within: Duration) -> Steps<'static> {
    Steps { within, tell: &print_progress }
}

fn print_progress(progress: Progress<'_>) {
    match progress {
        Progress::Plan(steps) => {
            println!("plan:");
            for (nth, step) in (1..).zip(steps) {
                println!("  {nth}. {}", with_commands(step));
            }
        }
        Progress::Begun(nth, step) => println!("step {nth}: {}", with_commands(step)),
        Progress::Left(step) => print_left(step),
        Progress::Waiting(reason) => eprintln!("still trying: {}", clean(reason)),
        Progress::Note(text) => eprintln!("note: {}", clean(text)),
    }
}

/// Prints a step that is left to the operator.
pub fn print_left(step: &Planned) {
    eprintln!("next: {}", with_commands(step));
}

/// Describes a step. In a site of `init`, a line follows for each of the operator's commands.
fn with_commands(step: &Planned) -> String {
    let site = Site::of_environment();
    let commands = step.tasks.iter().filter_map(|task| site.as_ref()?.command(task));
    let lines = [step.text.clone()].into_iter().chain(commands);
    Vec::from_iter(lines.map(|line| clean(&line).to_string())).join("\n       ")
}

/// Prints the result of a plan's last step.
pub fn verified(report: Option<Report>) -> Exit {
    let Some(report) = report else {
        println!("the only node works; there is no other one to compare it with");
        return Exit::Done;
    };
    super::verify::print(&report);
    if report.holds() { Exit::Done } else { Exit::Failed }
}

/// Names what the operator has to check after a replay.
pub fn print_warnings(Summary { left_out, overtaken, renamed_lists, .. }: &Summary) {
    let named = |streams: &BTreeSet<String>| {
        let mut names = Vec::from_iter(streams.iter().take(NAMED).cloned());
        names
            .extend((streams.len() > NAMED).then(|| format!("and {} more", streams.len() - NAMED)));
        clean(&names.join(", ")).to_string()
    };
    if !overtaken.is_empty() {
        eprintln!(
            "warning: these streams have events that the lost ones did not know, and may contradict them: {}",
            named(overtaken)
        );
    }
    if !renamed_lists.is_empty() {
        eprintln!(
            "warning: recovered elements of lists have new ids, so recovered changes to them have no effect: {}",
            named(renamed_lists)
        );
    }
    if *left_out > 0 {
        eprintln!(
            "warning: {left_out} events were left out, not counting the store's own records in streams that begin with `$`; all are listed above with their reasons"
        );
    }
}

/// Says if timers are still held.
pub async fn print_timers(client: &Client) {
    if let Some(held) = holds::status(client).await.ok().as_ref().and_then(held_timers) {
        eprintln!("note: {held}");
    }
}

/// Describes the holds on timers, if there are any.
pub fn held_timers(
    StatusResponse { timer_holds, overdue_timers, .. }: &StatusResponse,
) -> Option<String> {
    (!timer_holds.is_empty()).then(|| {
        format!(
            "timers are held ({}), and {overdue_timers} are overdue. They fire after the lost events are back, or after \
             `anabranch timers release`",
            clean(&timer_holds.join(", "))
        )
    })
}
