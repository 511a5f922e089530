//! `anabranch import`.

mod own;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::history::{Entry, HistoryFile};
use crate::screen::Progress;
use anabranch_client::{
    Append, AppendError, Client, EventId, NewEvent, Producer, ProducerId, Refusal, event,
};
use anabranch_core::Limits;
use anyhow::{Context, Result, bail};
use indicatif::HumanCount;
use serde_json::json;

use super::Exit;
use super::connect::Connect;
use super::print::clean;
use own::Own;

/// Payload bytes after which a batch is sent, even if it holds few events.
const BATCH_BYTES: usize = 512 * 1024;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Metadata key for the time at which an imported event happened, in seconds since 1970.
pub const TIME_KEY: &str = "time";
/// Metadata key for the region in which an imported event happened.
pub const REGION_KEY: &str = "region";

/// Append the events of a history file
///
/// The file holds newline-delimited JSON, plain or compressed with zstd:
///
/// {"region":"eu","time":1312242084,"stream":"file-A","type":"FileChanged","data":{..}}
///
/// You can import the same file again: events that the region has already are not added twice. If an
/// import is interrupted, run it again in the same region.
///
/// A file that has grown can be imported again, too. The region remembers recent events and finds them
/// quickly. For older ones, the command searches the streams, which takes longer. To import only the new
/// lines of a large file, use --from-line: each import prints the last line that it has read.
///
/// The time and region of each line are stored as metadata `time` and `region`, if there is room for
/// them.
///
/// An exported file also has the settings of its store: definitions of aggregates, conflict policies, and
/// homes. They are imported, with the homes that were valid at the end of the file. The importing region
/// gets all rights to bounded counters.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// File to import
    file: PathBuf,
    /// Import only events that happened in this region
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Number of events in one append
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    batch: u32,
    /// Start at this line; lines are counted from 1
    #[arg(long, value_name = "LINE", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    from_line: u64,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Counts of an import.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Tally {
    added: u64,
    known: u64,
    passed_over: u64,
    /// Events whose metadata had no room for time and region.
    bare: u64,
    /// Changes of homes. Only the homes that are valid at the end are declared.
    homes: u64,
    /// Last line that was handled.
    last_line: u64,
}

impl Tally {
    fn print(&self, as_json: bool) {
        let Self { added, known, passed_over, bare, homes, last_line } = self;
        if as_json {
            let tally = json!({
                "added": added,
                "known": known,
                "other_regions": passed_over,
                "without_time_and_region": bare,
                "changes_of_homes": homes,
                "last_line": last_line,
            });
            println!("{tally}");
            return;
        }
        let bare = match bare {
            0 => String::new(),
            bare => {
                format!("; {bare} without their time and region, because their metadata is full")
            }
        };
        let homes = match homes {
            0 => String::new(),
            homes => format!("; {homes} changes of homes, of which only the last ones count"),
        };
        println!(
            "{added} events added, {known} already there, {passed_over} skipped from other \
             regions, up to line {last_line}{bare}{homes}"
        );
    }
}

/// Imports the file and prints how many events are new.
pub async fn run(args: Args) -> Result<Exit> {
    let fingerprint = fingerprint(&args.file)?;
    let client = args.connect.client().await?;
    let producer = client.producer_with(producer_id(&fingerprint, &args), 1, 1);
    let mut file = HistoryFile::open(&args.file)?;
    let progress = Progress::new("importing", file.bytes_total());
    let mut import = Import { client, producer, tally: Tally::default(), is_new: false };
    let mut batch = Batch::default();
    let mut own = Own::default();
    let importing = async {
        while let Some(entry) = file.next() {
            let entry = entry?;
            if entry.line < args.from_line {
                continue;
            }
            if own::stays_behind(&entry) {
                batch.pass(entry.line);
                continue;
            }
            if own.is_about_home(&entry) {
                import.tally.homes += 1;
                batch.pass(entry.line);
                continue;
            }
            if args.region.as_ref().is_some_and(|region| *region != entry.region) {
                import.tally.passed_over += 1;
                batch.pass(entry.line);
                continue;
            }
            batch.add(own.carry(entry));
            if batch.events.len() >= args.batch as usize || batch.bytes >= BATCH_BYTES {
                import.send(std::mem::take(&mut batch)).await?;
                let done = import.tally.added + import.tally.known;
                progress.set(file.bytes_read(), &format!("{} events", HumanCount(done)));
            }
        }
        import.send(batch).await
    };
    let imported = importing.await;
    drop(progress);
    import.tally.print(args.json);
    match imported {
        Ok(()) => settle(&import.client, &own).await,
        Err(error) if error.downcast_ref::<AppendError>().is_some_and(AppendError::is_unknown) => {
            let error = clean(&format!("{error:#}"));
            eprintln!("error: {error}; run the same import again, it does not add events twice");
            Ok(Exit::Unknown)
        }
        Err(error) => Err(error),
    }
}

/// Declares homes, and reports what could not be imported.
async fn settle(client: &Client, own: &Own) -> Result<Exit> {
    let lost = own.settle(client).await?;
    lost.iter().for_each(|lost| eprintln!("error: not imported: {}", clean(lost)));
    Ok(if lost.is_empty() { Exit::Done } else { Exit::Failed })
}

/// Events of consecutive lines, to be appended together.
#[derive(Default)]
struct Batch {
    events: Vec<(String, NewEvent)>,
    lines: Option<(u64, u64)>,
    bytes: usize,
    bare: u64,
}

impl Batch {
    fn add(&mut self, entry: Entry) {
        self.bytes += entry.payload.len() + entry.stream.len();
        self.pass(entry.line);
        let id = event_id(&entry);
        let whole = has_room(&entry);
        let mut new = event(entry.kind).payload(entry.payload).id(id);
        for (key, value) in entry.metadata {
            new = new.metadata(key, value);
        }
        if whole {
            new = new.metadata(TIME_KEY, entry.time.to_string());
            new = new.metadata(REGION_KEY, entry.region);
        } else {
            self.bare += 1
        }
        self.events.push((entry.stream, new));
    }

    /// Notes a line that needs no event. It counts as handled once this batch is.
    fn pass(&mut self, line: u64) {
        let first = self.lines.map_or(line, |(first, _)| first);
        self.lines = Some((first, line));
    }
}

/// Returns true if the event's own metadata leaves room for time and region. An event that was exported
/// from a store may have used all the room.
fn has_room(entry: &Entry) -> bool {
    let held: usize = entry.metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
    let added =
        TIME_KEY.len() + entry.time.to_string().len() + REGION_KEY.len() + entry.region.len();
    let limits = Limits::DEFAULT;
    held + added <= limits.metadata_bytes && entry.metadata.len() + 2 <= limits.metadata_entries
}

/// Import in progress.
struct Import {
    client: Client,
    producer: Producer,
    tally: Tally,
    /// True if no event of the last batch existed. Lines are imported in order, so no later event exists
    /// either.
    is_new: bool,
}

impl Import {
    /// Sends a batch and waits for the result, because the next batch must be written after this one.
    async fn send(&mut self, batch: Batch) -> Result<()> {
        let Some((first, last)) = batch.lines else { return Ok(()) };
        let sent = match batch.events.as_slice() {
            [] => Ok(()),
            events => self.append(events).await,
        };
        sent.with_context(|| format!("append the events of lines {first} to {last}"))?;
        self.tally.bare += batch.bare;
        self.tally.last_line = last;
        Ok(())
    }

    async fn append(&mut self, events: &[(String, NewEvent)]) -> Result<()> {
        let (first, rest) = events.split_first().expect("there is an event to send");
        let append = self.producer.append(first.0.clone(), first.1.clone());
        // An earlier attempt may have been at any time.
        let append = if self.is_new { append } else { append.first_sent(Duration::MAX) };
        match with(append, rest).await {
            Ok(appended) if appended.repeated => self.tally.known += events.len() as u64,
            Ok(_) => {
                self.tally.added += events.len() as u64;
                self.is_new = true;
            }
            Err(error) if is_to_be_split(&error) => self.append_missing(events).await?,
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Appends only the events that are missing in their streams.
    ///
    /// If the streams of a batch have several homes, it is halved until each append goes to one home.
    ///
    /// This does not use the import's own producer sequences. The number of appends depends on the events
    /// that exist, but the next attempt must use each sequence for the same events.
    async fn append_missing(&mut self, events: &[(String, NewEvent)]) -> Result<()> {
        let there = self.there(events).await?;
        let is_missing = |(stream, new): &&(String, NewEvent)| {
            !new.own_id().is_some_and(|id| there.contains(&(stream.as_str(), id)))
        };
        let missing: Vec<_> = events.iter().filter(is_missing).cloned().collect();
        let mut known = there.len() as u64;
        let mut parts = vec![missing.as_slice()];
        while let Some(part) = parts.pop() {
            let Some((first, rest)) = part.split_first() else { continue };
            let append = self.client.append(first.0.clone(), first.1.clone());
            match with(append, rest).await {
                Ok(_) => self.tally.added += part.len() as u64,
                // The event exists at the home of its stream, but has not arrived here yet.
                Err(error) if is_known(&error) && rest.is_empty() => known += 1,
                Err(error) if is_to_be_split(&error) && !rest.is_empty() => {
                    let (left, right) = part.split_at(part.len() / 2);
                    parts.extend([right, left]);
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.is_new = known == 0;
        self.tally.known += known;
        Ok(())
    }

    /// Returns the events that exist in their streams.
    async fn there<'a>(
        &self,
        events: &'a [(String, NewEvent)],
    ) -> Result<BTreeSet<(&'a str, EventId)>> {
        let mut wanted: BTreeMap<&str, BTreeSet<EventId>> = BTreeMap::new();
        for (stream, new) in events {
            wanted.entry(stream).or_default().extend(new.own_id());
        }
        let mut there = BTreeSet::new();
        for (stream, mut ids) in wanted {
            let mut events = self.client.read_stream(stream).backwards().events();
            while !ids.is_empty()
                && let Some(event) = events.next().await
            {
                let found = event?.own_id.and_then(|id| ids.take(&id));
                there.extend(found.map(|id| (stream, id)));
            }
        }
        Ok(there)
    }
}

/// Adds further events to an append.
fn with(append: Append, events: &[(String, NewEvent)]) -> Append {
    let append = append.timeout(TIMEOUT);
    events.iter().cloned().fold(append, |append, (stream, new)| append.and(stream, new))
}

/// Returns true if the region has the event already, or may have had it and has forgotten it.
/// The id is made of the line, so an event with the same id is the same event.
fn is_known(error: &AppendError) -> bool {
    match error {
        AppendError::Refused(Refusal::Invalid(wrong)) => wrong.field == "events.id",
        AppendError::Forgotten { .. } => true,
        _ => false,
    }
}

/// Returns true if a part of the events may still be appended. Some exist already, or their streams have
/// several homes.
fn is_to_be_split(error: &AppendError) -> bool {
    let have_several_homes = matches!(
        error.refusal(), Some(Refusal::Invalid(wrong)) if wrong.field == "events.stream"
    );
    is_known(error) || have_several_homes
}

/// Returns the hash of the file as it is on disk.
fn fingerprint(path: &Path) -> Result<blake3::Hash> {
    let failed = || format!("read {}", path.display());
    let file = std::fs::File::open(path).with_context(failed)?;
    if !file.metadata().with_context(failed)?.is_file() {
        bail!("{} is not a regular file; an import must read it twice", path.display());
    }
    let mut hasher = blake3::Hasher::new();
    let mut reader = BufReader::with_capacity(1 << 20, file);
    loop {
        let part = reader.fill_buf().with_context(failed)?;
        if part.is_empty() {
            return Ok(hasher.finalize());
        }
        hasher.update(part);
        let read = part.len();
        reader.consume(read);
    }
}

fn producer_id(file: &blake3::Hash, args: &Args) -> ProducerId {
    let mut hasher = blake3::Hasher::new_derive_key("anabranch import producer");
    hasher.update(file.as_bytes()).update(&args.batch.to_le_bytes());
    hasher.update(&args.from_line.to_le_bytes());
    if let Some(region) = &args.region {
        hasher.update(region.as_bytes());
    }
    ProducerId(half(&hasher.finalize()))
}

/// Makes the id of the line's number and content, so that the lines of a file that has grown are
/// recognised.
fn event_id(entry: &Entry) -> EventId {
    let mut hasher = blake3::Hasher::new_derive_key("anabranch import event");
    let texts = [&entry.region, &entry.stream, &entry.kind].map(|text| text.as_bytes());
    let metadata = entry.metadata.iter().flat_map(|(key, value)| [key, value]);
    let metadata = metadata.map(|text| text.as_bytes());
    for part in texts.into_iter().chain([&entry.payload[..]]).chain(metadata) {
        hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
    }
    hasher.update(&entry.line.to_le_bytes()).update(&entry.time.to_le_bytes());
    EventId(half(&hasher.finalize()))
}

fn half(hash: &blake3::Hash) -> [u8; 16] {
    hash.as_bytes()[..16].try_into().expect("a hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use clap::Parser;

    fn entry(line: u64, payload: &'static str) -> Entry {
        Entry {
            region: "eu".into(),
            time: 1,
            stream: "s".into(),
            kind: "k".into(),
            payload: Bytes::from_static(payload.as_bytes()),
            metadata: std::collections::BTreeMap::new(),
            line,
        }
    }

    #[test]
    fn ids_depend_on_line_and_content_and_on_nothing_else() {
        let file = blake3::hash(b"file");
        let id = |line, payload| event_id(&entry(line, payload));
        assert_eq!(id(1, "a"), id(1, "a"));
        assert_ne!(id(1, "a"), id(2, "a"));
        assert_ne!(id(1, "a"), id(1, "b"));
        let mut noted = entry(1, "a");
        noted.metadata.insert("by".into(), "x".into());
        assert_ne!(event_id(&noted), id(1, "a"));

        let producer = |flags: &[&str]| {
            let args = [&["import", "file"], flags].concat();
            producer_id(&file, &Command::parse_from(args).args)
        };
        assert_eq!(producer(&[]), producer(&["--json"]));
        for other in [["--batch", "501"], ["--region", "eu"], ["--from-line", "2"]] {
            assert_ne!(producer(&[]), producer(&other));
        }
    }

    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn metadata_that_is_full_is_left_as_it_is() {
        let with = |bytes: usize, entries: usize| {
            let mut entry = entry(1, "a");
            entry.metadata = (0..entries).map(|nth| (format!("{nth:02}"), String::new())).collect();
            let left = bytes - 2 * entries;
            entry.metadata.insert("00".into(), "x".repeat(left));
            entry
        };
        let added = "time1regioneu".len();
        let limits = Limits::DEFAULT;
        assert!(has_room(&with(limits.metadata_bytes - added, 10)));
        assert!(!has_room(&with(limits.metadata_bytes - added + 1, 10)));
        assert!(has_room(&with(1_000, limits.metadata_entries - 2)));
        assert!(!has_room(&with(1_000, limits.metadata_entries - 1)));
    }
}
