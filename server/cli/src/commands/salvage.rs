//! `anabranch salvage`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anabranch_client::{AppendPart, Event};
use anabranch_core::event::category;
use anabranch_procedures::partitions::Partitions;
use anabranch_server::config::{Config, Overrides};
use anabranch_server::env::blocking;
use anabranch_server::gateway::Salvaged;
use anabranch_server::node::{Environment, Salvager};
use anyhow::{Result, ensure};

use super::Exit;
use super::export::{Seen, name_withheld};
use super::print::clean;
use crate::history::{Entry, HistoryWriter};

/// Export the intact events of a damaged node, also if it does not start
///
/// Stop the node first. The command reads its data directory, skips what is damaged, and writes the same file as
/// `anabranch export`. It exits with code 1 if events are missing from that file. docs/runbooks/damaged-record.md has
/// all steps.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// File to write, compressed if its name ends in .zst or .gz
    file: PathBuf,
    /// Configuration file of the node
    #[arg(long, short, env = "ANABRANCH_CONFIG", value_name = "FILE", default_value = "node.toml")]
    config: PathBuf,
    #[command(flatten)]
    overrides: Overrides,
}

/// Writes the file, and says what it lacks.
pub async fn run(args: Args) -> Result<Exit> {
    let mut config = Config::read(&args.config)?;
    args.overrides.apply(&mut config);
    let folder = config.data_dir.clone();
    ensure!(folder.join("shard-0").is_dir(), "data directory {} holds no log", folder.display());
    let salvager = Salvager::open(config.validate()?, &Environment::system()).await?;
    let Salvaged { losses, keyless, unconfirmed, .. } =
        blocking(move || write(&salvager, &args.file)).await?;
    for (file, records) in &losses.records {
        eprintln!(
            "error: {}: {records} records are damaged or missing",
            folder.join(file).display()
        );
    }
    if losses.events > 0 {
        eprintln!("error: the file lacks up to {} events of damaged records", losses.events);
    }
    for (stream, events) in &unconfirmed {
        eprintln!(
            "warning: the node may have refused {events} of the last events of {}; check them before you import the file",
            clean(stream)
        );
    }
    if keyless > 0 {
        eprintln!(
            "error: the file lacks {keyless} events, because the keys of their subjects are missing or damaged; run \
             `anabranch keys restore`, and salvage again"
        );
    }
    let is_whole = losses.records.is_empty() && losses.events + keyless == 0;
    Ok(if is_whole { Exit::Done } else { Exit::Failed })
}

fn write(salvager: &Salvager, file: &Path) -> Result<Salvaged> {
    let mut writer = if file == Path::new("-") {
        HistoryWriter::stdout(super::print::json_lines())
    } else {
        HistoryWriter::create(file)?
    };
    let mut partitions = Partitions::default();
    let mut seen = Seen::default();
    let mut withheld = BTreeMap::new();
    let mut count: u64 = 0;
    let salvaged = salvager.read(&mut |event| {
        let part = event.source.as_ref().map(AppendPart::try_from).transpose()?;
        let event = Event::try_from(event)?;
        if let Some(placeholder) = event.withheld() {
            let of = (category(&event.stream).to_owned(), placeholder.regions.join(","));
            *withheld.entry(of).or_insert(0) += 1;
            return Ok(());
        }
        let entry = Entry::of(event, part);
        partitions.note(&entry);
        seen.note(&entry);
        count += 1;
        Ok(writer.write(&entry)?)
    })?;
    partitions.lines_of(&salvaged.topics).try_for_each(|line| writer.write(&line))?;
    writer.finish()?;
    name_withheld(&withheld, &seen);
    eprintln!("{count} events written");
    Ok(salvaged)
}
