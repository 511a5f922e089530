//! `anabranch regions recover-events`.

use anabranch_procedures::recover::{self, Recovered, Step};
use anyhow::Result;

use crate::commands::connect::Connect;
use crate::commands::print::clean;
use crate::commands::{Exit, repair};

/// Append the events that only a force-removed region holds
///
/// Start the removed region from its old disks first. Each lost append comes back whole, with its timers and
/// acknowledgements, or is listed with the reason why it cannot. Changes that took access away are repeated.
/// Events that are in their stream already are left out, so you can run this again.
///
/// After a fork, the command joins the two branches: it also appends the events whose sequence numbers belong
/// to different events in this region.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Address of a node of the removed region
    #[arg(long, value_name = "URL")]
    from: String,
    /// Only list the events
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Lists the lost events, and appends them.
pub async fn run(args: Args) -> Result<Exit> {
    let member = args.connect.client().await?;
    let sealed = args.connect.other_client(&args.from)?;
    print_result(recover::run(&member, &sealed, args.dry_run, &print_step).await?);
    repair::print_timers(&member).await;
    Ok(Exit::Done)
}

pub(super) fn print_step(step: Step) {
    match step {
        Step::Forked { origin, common } => println!("{origin} has forked after event {common}"),
        Step::Warning(text) => eprintln!("warning: {}", clean(&text)),
        Step::Access(change) => println!("{}", clean(&change.to_string())),
        Step::Event(listed) => println!("{}", clean(&listed.to_string())),
    }
}

pub(super) fn print_result(Recovered { region, summary }: Recovered) {
    let Some(summary) = summary else { return println!("no event of {region} is lost") };
    repair::print_warnings(&summary);
    println!("events of {region} that were appended: {}", summary.appended);
}
