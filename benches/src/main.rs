//! Load generator. Its commands are listed by `cargo run --release -p anabranch-bench -- --help`.

use anabranch_bench::{
    absence, ageing, aggregates, backup, commands, compare, disasters, distance, floors, groups,
    growth, ids, instructions, load, operations, overload, security, served, subscribers, suite,
};
use clap::{Parser, Subcommand};

/// Measures appends, replays and lag, beside what the disk itself can do.
#[derive(Parser)]
#[command(name = "anabranch-bench", version)]
struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// Runs one case, against regions in this process or against `--endpoint`.
    Load(load::LoadArgs),
    /// Measures the cost of folding, by type of field.
    Aggregates(aggregates::AggregatesArgs),
    /// Measures the cost of very many aggregates, and the time to read one.
    Served(served::ServedArgs),
    /// Measures every figure that has a limit, and shows it beside its limits.
    Floors(floors::FloorsArgs),
    /// Counts the instructions that a node needs for an event (needs valgrind).
    Instructions(instructions::InstructionsArgs),
    /// Kills nodes and regions, and measures what their clients notice.
    Disasters(disasters::DisastersArgs),
    /// Measures the time from `seal` until the global order moves, by the events that a survivor lacks.
    Seal(absence::AbsenceArgs),
    /// Measures what a region that is away costs the others, as events accumulate.
    Away(absence::AbsenceArgs),
    /// Measures backup, verification and restore beside `cp`, and the time until a restored store appends.
    Backup(backup::BackupArgs),
    /// Measures retention, compaction and the archive.
    Ageing(ageing::AgeingArgs),
    /// Measures how costs follow the size and the age of a store.
    Growth(growth::GrowthArgs),
    /// Measures what several regions cost: traffic, CPU and the delay of the global order.
    Distance(distance::DistanceArgs),
    /// Measures what plain gRPC and the protocols of KurrentDB and Kafka cost beside the Rust client.
    Protocols(compare::protocols::ProtocolsArgs),
    /// Measures the cost of TLS, of a user with permissions, and of encryption at rest.
    Security(security::SecurityArgs),
    /// Measures consumer groups: their rate beside NATS and Redis, idle groups, and the death of the leader.
    Groups(groups::GroupsArgs),
    /// Measures a command on a short and a long stream, with and without a cached state.
    Commands,
    /// Measures appends with fresh event ids, beside another binary.
    Ids(ids::IdsArgs),
    /// Measures an operation on a counter beside a plain append.
    Operations,
    /// Measures very many subscriptions, of which half stop reading.
    Subscribers(subscribers::SubscribersArgs),
    /// Offers ten times the sustainable rate, and measures what another caller notices.
    Overload(overload::OverloadArgs),
    /// Runs all cases of suite.md and writes them as a table.
    Suite(suite::SuiteArgs),
    /// Measures other stores and Anabranch in turn, in one run (`benches/peers.sh` downloads the others).
    Compare(compare::CompareArgs),
}

fn main() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        match Args::parse().what {
            What::Load(args) => {
                let measured = load::run(&args).await?;
                print!("{measured}");
                Ok(())
            }
            What::Aggregates(args) => {
                print!("{}", aggregates::run(&args)?);
                Ok(())
            }
            What::Served(args) => {
                print!("{}", served::run(&args).await?);
                Ok(())
            }
            What::Instructions(args) => {
                print!("{}", instructions::run(&args).await?);
                Ok(())
            }
            What::Floors(args) => floors::run(&args).await,
            What::Disasters(args) => disasters::run(&args).await,
            What::Seal(args) => absence::seal(&args).await,
            What::Ageing(args) => ageing::run(&args).await,
            What::Growth(args) => growth::run(&args).await,
            What::Distance(args) => distance::run(&args).await,
            What::Protocols(args) => compare::protocols::run(&args).await,
            What::Security(args) => security::run(&args).await,
            What::Away(args) => absence::away(&args).await,
            What::Backup(args) => backup::run(&args).await,
            What::Commands => commands::run().await,
            What::Ids(args) => ids::run(&args).await,
            What::Operations => operations::run().await,
            What::Groups(args) => groups::run(&args).await,
            What::Subscribers(args) => subscribers::run(&args).await,
            What::Overload(args) => overload::run(args).await,
            What::Suite(args) => suite::run(&args).await,
            What::Compare(args) => compare::run(&args).await,
        }
    })
}
