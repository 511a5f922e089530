//! The command line. Each command has its own file, with its arguments and its work.

mod access;
mod aggregate;
mod append;
mod archive;
mod audit;
mod backup;
mod certs;
mod completions;
mod confirm_clock;
mod conflicts;
mod connect;
mod delete;
mod export;
mod forget;
mod give_up;
mod groups;
mod health;
mod help;
mod homes;
mod import;
mod init;
mod kafka;
mod kept;
mod keys;
mod kurrentdb;
mod listing;
mod load;
mod login;
mod members;
mod print;
mod query;
mod read;
mod recover;
#[cfg(test)]
mod reference;
mod regions;
mod repair;
mod residency;
mod restore;
mod retention;
mod salvage;
mod schemas;
mod serve;
mod spread;
mod status;
mod stop;
mod streams;
mod subscribe;
mod timers;
mod times;
mod transactions;
mod upgrade;
mod verify;
mod workers;

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use anabranch_procedures::errors::WrongUsage;
use anabranch_server::config::ConfigError;
use anabranch_server::env::keep_new_files_private;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use print::clean;
use tokio::runtime::Builder;

/// Longest wait for threads after a command is done.
const THREADS_END_WITHIN: Duration = Duration::from_millis(200);

const EXIT_CODES: &str = "\
Exit codes:
  0  done; `verify`: the regions agree
  1  failed, and the outcome is certain; `verify`: the regions differ or cannot be compared;
     `health`: the node does not serve clients
  2  wrong usage or configuration
  3  the outcome is unknown: the change may have been written, or not
  4  `serve`: the node stopped because it could not continue";

/// An event store that several regions write at the same time.
#[derive(Debug, Parser)]
#[command(name = "anabranch", version, after_help = EXIT_CODES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Dev(crate::demo::dev::Args),
    Init(init::Args),
    Serve(serve::Args),
    Append(append::Args),
    Read(read::Args),
    Subscribe(subscribe::Args),
    #[command(subcommand)]
    Groups(groups::Command),
    Workers(workers::Args),
    #[command(subcommand)]
    Schemas(schemas::Command),
    #[command(subcommand)]
    Timers(timers::Command),
    #[command(subcommand)]
    Transactions(transactions::Command),
    Streams(streams::Args),
    GiveUp(give_up::Args),
    Delete(delete::Args),
    Forget(forget::Args),
    #[command(subcommand)]
    Keys(keys::Command),
    #[command(subcommand)]
    Retention(retention::Command),
    #[command(subcommand)]
    Aggregate(aggregate::Command),
    #[command(subcommand)]
    Conflicts(conflicts::Command),
    #[command(subcommand)]
    Homes(homes::Command),
    #[command(subcommand)]
    Residency(residency::Command),
    #[command(subcommand)]
    Kafka(kafka::Command),
    #[command(subcommand)]
    Access(access::Command),
    Audit(audit::Args),
    Import(import::Args),
    Export(export::Args),
    Load(load::Args),
    Status(status::Args),
    Health(health::Args),
    Verify(verify::Args),
    #[command(subcommand)]
    Backup(backup::Command),
    #[command(subcommand)]
    Archive(archive::Command),
    Restore(restore::Args),
    Recover(recover::Args),
    Salvage(salvage::Args),
    ConfirmClock(confirm_clock::Args),
    Members(members::Args),
    #[command(subcommand)]
    Upgrade(upgrade::Command),
    #[command(subcommand)]
    Regions(regions::Command),
    #[command(subcommand)]
    Certs(certs::Command),
    /// Show what Anabranch does: three regions in one process lose a link and a node, and prove that
    /// nothing is lost
    Demo(crate::demo::DemoArgs),
    Completions(completions::Args),
}

/// Outcome of a command, as an exit code for scripts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exit {
    Done = 0,
    Failed = 1,
    Usage = 2,
    Unknown = 3,
    Stopped = 4,
}

/// Returns all commands and their arguments, also the flags that the help leaves out.
pub fn definition() -> clap::Command {
    Cli::command()
}

/// Runs the command that the process was started with.
pub fn main() -> ExitCode {
    end_with_the_reader();
    // Wrong usage ends here, with code 2.
    let parsed = Cli::from_arg_matches(&help::command().get_matches());
    let command = parsed.unwrap_or_else(|error| error.exit()).command;
    // These write certificates for others to read, and choose the mode of each secret themselves.
    if !matches!(command, Command::Init(_) | Command::Certs(_) | Command::Dev(_) | Command::Demo(_))
    {
        keep_new_files_private();
    }
    let runtime = Builder::new_multi_thread().worker_threads(workers()).enable_all().build();
    let done = runtime.map_err(Into::into).and_then(|runtime| {
        let done = runtime.block_on(run(command));
        // A client may still wait for a name server, in a thread of the runtime.
        runtime.shutdown_timeout(THREADS_END_WITHIN);
        done
    });
    done.unwrap_or_else(|error| {
        eprintln!("error: {}", clean(&format!("{error:#}")));
        // An unusable value counts as wrong usage, in a flag, a variable or a file.
        let is_usage =
            |error: &(dyn Error + 'static)| error.is::<ConfigError>() || error.is::<WrongUsage>();
        let is_on_its_way = |error: &(dyn Error + 'static)| {
            matches!(error.downcast_ref(), Some(anabranch_client::ReadError::Unconfirmed(_)))
        };
        if error.chain().any(is_usage) {
            Exit::Usage.into()
        } else if error.chain().any(is_on_its_way) {
            Exit::Unknown.into()
        } else {
            Exit::Failed.into()
        }
    })
}

/// Ends the command quietly when the reader of its output has closed the pipe, as in `status | head`.
/// `println!` would panic.
fn end_with_the_reader() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let text = panic.payload_as_str().unwrap_or_default();
        if text.starts_with("failed printing to stdout") && text.contains("Broken pipe") {
            std::process::exit(Exit::Done as i32);
        }
        report(panic);
    }));
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Number of threads that run tasks: half of the cores.
/// The log's own thread and the Raft followers need the other cores. Each thread beyond the available
/// work costs a switch between threads at every step of an append (ADR 0012).
fn workers() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2))
}

async fn run(command: Command) -> anyhow::Result<ExitCode> {
    let exit = match command {
        Command::Init(args) => init::run(args),
        Command::Serve(args) => serve::run(args).await,
        Command::Append(args) => append::run(args).await,
        Command::Read(args) => read::run(args).await,
        Command::Subscribe(args) => subscribe::run(args).await,
        Command::Groups(command) => groups::run(command).await,
        Command::Schemas(command) => schemas::run(command).await,
        Command::Workers(args) => workers::run(args).await,
        Command::Timers(command) => timers::run(command).await,
        Command::Transactions(command) => transactions::run(command).await,
        Command::Streams(args) => streams::run(args).await,
        Command::GiveUp(args) => give_up::run(args).await,
        Command::Delete(args) => delete::run(args).await,
        Command::Forget(args) => forget::run(args).await,
        Command::Keys(command) => keys::run(command).await,
        Command::Retention(command) => retention::run(command).await,
        Command::Aggregate(command) => aggregate::run(command).await,
        Command::Conflicts(command) => conflicts::run(command).await,
        Command::Kafka(command) => kafka::run(command).await,
        Command::Homes(command) => homes::run(command).await,
        Command::Residency(command) => residency::run(command).await,
        Command::Access(command) => access::run(command).await,
        Command::Audit(args) => audit::run(args).await,
        Command::Import(args) => import::run(args).await,
        Command::Export(args) => export::run(args).await,
        Command::Load(args) => load::run(args).await,
        Command::Status(args) => status::run(args).await,
        Command::Health(args) => health::run(args).await,
        Command::Verify(args) => verify::run(args).await,
        Command::Backup(command) => backup::run(command).await,
        Command::Archive(command) => archive::run(command).await,
        Command::Restore(args) => restore::run(args).await,
        Command::Recover(args) => recover::run(args).await,
        Command::Salvage(args) => salvage::run(args).await,
        Command::ConfirmClock(args) => confirm_clock::run(args).await,
        Command::Members(args) => members::run(args).await,
        Command::Upgrade(command) => upgrade::run(command).await,
        Command::Regions(command) => regions::run(command).await,
        Command::Certs(command) => certs::run(command),
        Command::Completions(args) => completions::run(args),
        Command::Dev(args) => return crate::demo::dev::run(args).await,
        Command::Demo(args) => return crate::demo::run(args).await,
    };
    exit.map(ExitCode::from)
}
