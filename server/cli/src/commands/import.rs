//! `anabranch import`.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::Arc;

use anabranch_client::AppendError;
use anabranch_core::RegionName;
use anabranch_procedures::import::{self, Imported, Options, Purged, Remark, Tally, Tell};
use anabranch_server::env::OsSeeds;
use anyhow::Result;
use indicatif::HumanCount;
use parking_lot::Mutex;
use serde_json::json;

use super::connect::Connect;
use super::print::clean;
use super::{Exit, kurrentdb, repair};
use crate::input::Input;
use crate::screen::Progress;

/// Append the events of a history file, or of a running KurrentDB
///
/// The file holds newline-delimited JSON, a JSON array or CSV, plain or compressed with gzip or zstd.
/// Region and time are optional:
///
/// {"region":"eu","time":1312242084,"stream":"file-A","type":"FileChanged","data":{..}}
///
/// You can import the same file again: events that the region has already are not added twice. If an
/// import is interrupted, run it again in the same region.
///
/// A file that has got new lines can be imported again, too. The command reads the file's streams to find
/// the events that they have. To import only the last lines of a large file, use --from-line: each import
/// prints the last line that it has read.
///
/// The time and region of each line are stored as metadata `$time` and `$region`, if there is room for
/// them.
///
/// An exported file also brings the ids of its events, and the aggregates, rights, homes, conflict policies,
/// schemas and residency rules of its store. The command names everything that is different here. See docs/migrate/export-and-import.md.
///
/// If this installation wrote the file, its lost appends come back whole, with their timers and acknowledgements.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// File to import; `-` reads standard input
    #[arg(required_unless_present = "from")]
    file: Option<PathBuf>,
    /// Copy from the KurrentDB with this connection string; see docs/migrate/kurrentdb.md
    #[arg(long, value_name = "esdb://…", conflicts_with_all = ["file", "region", "map_region", "from_line"])]
    from: Option<kurrentdb::Address>,
    /// Keep copying new events from KurrentDB, until Ctrl-C
    #[arg(long, requires = "from")]
    follow: bool,
    /// Import only events that happened in this region
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Give the homes, rights and resident payloads of region OLD to region NEW; can be repeated
    #[arg(long, value_name = "OLD=NEW", value_parser = pair)]
    map_region: Vec<(RegionName, RegionName)>,
    /// Number of events in one append
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    batch: u32,
    /// Start at this line; lines are counted from 1
    #[arg(long, value_name = "LINE", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    from_line: u64,
    /// Skip a line without time and id if an equal event was already imported from another file
    #[arg(long, conflicts_with = "from")]
    skip_equal: bool,
    /// Skip or add the lines that may be events which were deleted here, but which the import cannot recognise
    /// because they were purged or are formatted differently
    #[arg(long, value_name = "CHOICE", conflicts_with = "from")]
    purged: Option<Choice>,
    /// Leave out the categories whose payloads this region may not hold, instead of failing
    #[arg(long, conflicts_with = "from")]
    skip_withheld: bool,
    /// Accept that payloads reach regions which are not among the `holders` of their lines
    #[arg(long, conflicts_with = "from")]
    widen_holders: bool,
    /// Accept lines without an id under a residency rule. All regions then get a hash of their data
    #[arg(long, conflicts_with = "from")]
    hashed_ids: bool,
    /// Accept exported lines that are older than imported events of their streams. They are appended after those
    #[arg(long, conflicts_with = "from")]
    accept_older: bool,
    /// If this installation wrote the file: also repeat the deletions that it has lost. They cannot be undone
    #[arg(long, conflicts_with = "from")]
    repeat_deletions: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

fn pair(text: &str) -> Result<(RegionName, RegionName), String> {
    let (old, new) = text.split_once('=').ok_or("write OLD=NEW, such as us=eu")?;
    let region = |name| RegionName::new(name).map_err(|error| error.to_string());
    Ok((region(old)?, region(new)?))
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Choice {
    /// The file was imported before: in each stream, leave out as many of its first unknown lines as it has lost events
    Skip,
    /// Import them as new events
    Add,
}

fn print(tally: &Tally, as_json: bool) {
    let Tally { added, known, passed_over, withheld, bare, homes, last_line } = tally;
    if as_json {
        let mut tally = json!({
            "added": added,
            "known": known,
            "other_regions": passed_over,
            "without_time_and_region": bare,
            "changes_of_homes": homes,
            "last_line": last_line,
        });
        if *withheld > 0 {
            tally["withheld"] = (*withheld).into();
        }
        println!("{tally}");
        return;
    }
    let bare = match bare {
        0 => String::new(),
        bare => {
            format!("; {bare} without their time and region, because their metadata is full")
        }
    };
    let withheld = match withheld {
        0 => String::new(),
        count => format!("; {count} left out for their holders to import"),
    };
    let homes = match homes {
        0 => String::new(),
        homes => format!("; {homes} changes of homes, of which only the last ones count"),
    };
    println!(
        "{added} events added, {known} already there, {passed_over} skipped from other \
             regions, up to line {last_line}{withheld}{bare}{homes}"
    );
}

/// Imports the file and prints how many events are new.
pub async fn run(args: Args) -> Result<Exit> {
    let path = match (&args.file, &args.from) {
        (_, Some(from)) => {
            return kurrentdb::import(
                from,
                &args.connect,
                args.batch as usize,
                args.follow,
                args.json,
            )
            .await;
        }
        (file, None) => file.as_ref().expect("clap asks for one of the two"),
    };
    let options = Options {
        region: args.region,
        map_region: args.map_region,
        batch: args.batch,
        from_line: args.from_line,
        skip_equal: args.skip_equal,
        purged: args.purged.map(|choice| match choice {
            Choice::Skip => Purged::Skip,
            Choice::Add => Purged::Add,
        }),
        skip_withheld: args.skip_withheld,
        widen_holders: args.widen_holders,
        hashed_ids: args.hashed_ids,
        accept_older: args.accept_older,
        repeat_deletions: args.repeat_deletions,
        is_attended: std::io::stdin().is_terminal(),
    };
    options.check()?;
    let input = Input::open(path)?;
    let client = args.connect.client().await?;
    let Imported { tally, has_lost, stopped } =
        import::run(&client, input, &options, &OsSeeds, printer()).await?;
    print(&tally, args.json);
    match stopped {
        None if has_lost => Ok(Exit::Failed),
        None => Ok(Exit::Done),
        Some(error) if error.downcast_ref::<AppendError>().is_some_and(AppendError::is_unknown) => {
            let error = clean(&format!("{error:#}"));
            eprintln!("error: {error}; run the same import again, it does not add events twice");
            Ok(Exit::Unknown)
        }
        Some(error) => Err(error),
    }
}

/// Returns a callback that writes the remarks and the progress to standard error.
fn printer() -> Tell {
    let progress = Mutex::new(None);
    Arc::new(move |remark| match remark {
        Remark::Note(text) => eprintln!("note: {}", clean(&text)),
        Remark::Lost(thing) => eprintln!("error: not imported: {}", clean(&thing)),
        Remark::Refused { line, problem } => {
            eprintln!("error: line {line}: data: {}", clean(&problem));
        }
        Remark::Begun { entries } => *progress.lock() = Some(Progress::new("importing", entries)),
        Remark::Progress { line, events } => {
            if let Some(progress) = &*progress.lock() {
                progress.set(line, &format!("{} events", HumanCount(events)));
            }
        }
        Remark::Listed { listed, is_lost } => {
            let level = if is_lost { "error: not imported" } else { "note" };
            eprintln!("{level}: {}", clean(&listed.to_string()));
        }
        Remark::Replayed(summary) => repair::print_warnings(&summary),
        Remark::Appended => *progress.lock() = None,
    })
}
