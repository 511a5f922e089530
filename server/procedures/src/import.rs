//! Appends the events of a history file, each of them once.

mod aggregates;
mod counters;
mod difference;
mod earlier;
mod foresee;
mod gone;
mod identity;
mod links;
mod order;
mod originals;
mod own;
mod purged;
mod repeats;
mod replay;
mod residency;
mod send;
mod tail;

use std::collections::BTreeSet;
use std::io::BufRead;
use std::sync::Arc;
use std::time::Duration;

use anabranch_client::{Client, ProducerId};
use anabranch_core::event::category;
use anabranch_core::happened::TIME_KEY;
use anabranch_core::{Event, RegionName, rights};
use anabranch_proto::convert::shard_count;
use anabranch_server::env::Seeds;
use anabranch_server::gateway::Append;
use anabranch_server::kurrentdb::subject;
use anyhow::{Context, Result};

use crate::history::Entry;
use crate::input::Input;
use crate::replay::{Listed, Summary};
use crate::residency::Rules;
use counters::Balances;
use earlier::Earlier;
use links::Links;
use own::{Fate, Own};
pub use own::{carry, names_places};
pub use purged::Choice as Purged;
use repeats::Repeats;
use replay::{Checked, Step};
use send::{Batch, Sender};
use tail::{Lines, find_tail};

/// Longest wait for one step of an import.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Choices for an import. `anabranch import --help` describes them.
#[derive(Debug, Clone)]
pub struct Options {
    pub region: Option<String>,
    pub map_region: Vec<(RegionName, RegionName)>,
    pub batch: u32,
    pub from_line: u64,
    pub skip_equal: bool,
    pub purged: Option<Purged>,
    pub skip_withheld: bool,
    pub widen_holders: bool,
    pub hashed_ids: bool,
    pub accept_older: bool,
    pub repeat_deletions: bool,
    /// True if a person runs the import, who can decide about lines in doubt.
    pub is_attended: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            region: None,
            map_region: Vec::new(),
            batch: 500,
            from_line: 1,
            skip_equal: false,
            purged: None,
            skip_withheld: false,
            widen_holders: false,
            hashed_ids: false,
            accept_older: false,
            repeat_deletions: false,
            is_attended: false,
        }
    }
}

/// Counts of an import.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Tally {
    pub added: u64,
    pub known: u64,
    pub passed_over: u64,
    /// Events that are left to the holders of their categories.
    pub withheld: u64,
    /// Events whose metadata had no room for time and region.
    pub bare: u64,
    /// Changes of homes. Only the homes that are valid at the end are declared.
    pub homes: u64,
    /// Last line that was handled.
    pub last_line: u64,
}

/// Message of an import to its caller.
#[derive(Debug)]
pub enum Remark {
    /// Something is different here.
    Note(String),
    /// Something could not be imported. The import goes on.
    Lost(String),
    /// A line stops the import before its first append.
    Refused { line: u64, problem: String },
    /// The appends begin, for a file with this number of entries.
    Begun { entries: u64 },
    /// The file is imported up to `line`, with this number of events.
    Progress { line: u64, events: u64 },
    /// The lines are appended.
    Appended,
    /// A lost line is left out, or follows one that was. If it `is_lost`, the import fails in the end.
    Listed { listed: Listed, is_lost: bool },
    /// The lines that this installation had lost are replayed.
    Replayed(Summary),
}

/// Callback for the remarks of an import.
pub type Tell = Arc<dyn Fn(Remark) + Send + Sync>;

struct Remarks {
    tell: Tell,
    has_lost: bool,
}

impl Remarks {
    fn tell(&self, remark: Remark) {
        (self.tell)(remark);
    }

    fn note(&self, text: &str) {
        self.tell(Remark::Note(text.to_owned()));
    }

    /// Notes a number of things, unless it is 0.
    fn count(&self, count: u64, things: &str) {
        if count > 0 {
            self.note(&format!("{count} {things}"));
        }
    }

    /// Names something that could not be imported. The import goes on, and fails in the end.
    fn lose(&mut self, thing: &str) {
        self.tell(Remark::Lost(thing.to_owned()));
        self.has_lost = true;
    }
}

/// Result of an import that has passed its checks.
#[derive(Debug)]
pub struct Imported {
    pub tally: Tally,
    /// True if something was [lost](Remark::Lost).
    pub has_lost: bool,
    /// Error that has stopped the import half-way.
    pub stopped: Option<anyhow::Error>,
}

impl Options {
    /// Checks the options, without a file or a store.
    pub fn check(&self) -> Result<(), crate::errors::WrongUsage> {
        Own::new(&self.map_region).map(drop)
    }
}

/// Imports a file.
///
/// # Errors
/// The file does not pass the checks, and no event was appended.
pub async fn run(
    client: &Client,
    input: Input,
    options: &Options,
    seeds: &dyn Seeds,
    tell: Tell,
) -> Result<Imported> {
    let mut own = Own::new(&options.map_region)?;
    let mut fingerprint = fingerprint(&input)?;
    let mut links = Links::default();
    let mut earlier = Earlier::default();
    let mut repeats = Repeats::default();
    let mut rules = Rules::default();
    let mut has_holders = false;
    let here = client.status().await?.region;
    let file = Checked::read(input, &here, |entry| {
        own.note(entry);
        residency::note(&mut rules, entry, &own)?;
        links.note(entry);
        if !options.appends(entry) {
            return Ok(());
        }
        has_holders |= entry.holders.is_some();
        earlier.note(entry);
        repeats.note(entry);
        check(entry)
    })?;
    earlier.repeats = repeats.lines()?;
    links.locate(client, &file).await?;
    let status = client.status().await?;
    let shards = shard_count(status.shards);
    let mut remarks = Remarks { tell, has_lost: false };
    earlier.tail = find_tail(client, &status, &file).await?;
    if earlier.tail.is_some() {
        own.leave_to_replay();
    }
    let events = status.position * u64::from(shards);
    let held = status.frontier.unwrap_or_default().try_into()?;
    earlier.note_originals(&file, &held)?;
    earlier.locate(client, events, &file, &remarks).await?;
    earlier.purged_lines = purged::lines(options, &file, &earlier)?;
    remarks.count(earlier.purged_lines.len() as u64, "lines count as events that were deleted");
    foresee::check(options, client, &file, &earlier, &remarks).await?;
    if earlier.tail.is_some() {
        let lost = std::mem::take(&mut rules);
        let plan = residency::Plan::new(client, here.parse()?, &held, &lost, &remarks).await?;
        plan.set_again(client, &mut remarks).await?;
    }
    let plan = residency::Plan::new(client, here.parse()?, &held, &rules, &remarks).await?;
    let has_rules = has_holders || plan.has_rules;
    if has_rules && plan.check(options, &file, &mut own, &earlier, &remarks)? {
        // All regions see the producer. A repeated import then finds the events by their ids.
        fingerprint = blake3::hash([(); 2].map(|()| seeds.next_u64().to_le_bytes()).as_flattened());
    }
    // With --region, each region brings its own events of a stream.
    if !options.accept_older && options.region.is_none() {
        order::check(options, client, events, &file, &own, &earlier).await?;
    }
    plan.set(client, &remarks).await?;
    let producer = producer_id(&fingerprint, options, &earlier.purged_lines);
    let mut sender = Sender::new(client.clone(), shards, producer, remarks);
    sender.may_overlap = has_rules;
    let stopped = import(options, client, &file, &own, &links, &earlier, &mut sender).await.err();
    Ok(Imported { tally: sender.tally, has_lost: sender.remarks.has_lost, stopped })
}

/// Runs the steps of an import. Another installation's homes come last: until then, this region may append to every stream.
async fn import(
    options: &Options,
    client: &Client,
    file: &Checked,
    own: &Own,
    links: &Links,
    earlier: &Earlier,
    sender: &mut Sender,
) -> Result<()> {
    let mut lost = None;
    if let Some(tail) = &earlier.tail {
        // A timer needs its home.
        own.declare_homes(client, &mut sender.remarks).await;
        lost = Some(Lines::begin(client, tail, file, options, &mut sender.remarks).await?);
    }
    let unsure = append_events(options, file, own, links, earlier, lost, sender).await?;
    let is_wanted = |line: &&Entry| options.wants_region(line) && !own.is_excluded(line);
    for schema in own.schemas().filter(is_wanted) {
        sender.send_alone(Step::alone(schema.clone())).await?;
    }
    for line in own.partitions.iter().filter(is_wanted) {
        crate::partitions::complete(client, line).await?;
    }
    aggregates::correct(client, file, own, &unsure, &mut sender.remarks).await?;
    own.settle(client, &mut sender.remarks).await;
    if earlier.tail.is_none() {
        own.declare_homes(client, &mut sender.remarks).await;
    }
    Ok(())
}

/// Refuses an event that no node would accept.
fn check(entry: &Entry) -> Result<(), String> {
    let mut event = Event::bare(entry.stream.clone(), &entry.kind, entry.payload.clone());
    event.metadata.clone_from(&entry.metadata);
    if !entry.lacks_time {
        // The time of the line replaces it.
        event.metadata.remove(TIME_KEY);
    }
    subject::check(&event.kind, &event.metadata)?;
    Append::check_event(&event).map_err(|wrong| wrong.to_string())
}

impl Options {
    fn appends(&self, entry: &Entry) -> bool {
        self.wants(entry) && Fate::of(entry) == Fate::Appended
    }

    fn wants(&self, entry: &Entry) -> bool {
        entry.line >= self.from_line && self.wants_region(entry)
    }

    fn wants_region(&self, entry: &Entry) -> bool {
        self.region.as_ref().is_none_or(|region| *region == entry.region)
    }
}

/// Appends the events. Returns the streams whose aggregates may have another value here.
async fn append_events(
    options: &Options,
    file: &Checked,
    own: &Own,
    links: &Links,
    earlier: &Earlier,
    mut lost: Option<Lines<'_>>,
    sender: &mut Sender,
) -> Result<BTreeSet<String>> {
    sender.remarks.tell(Remark::Begun { entries: file.entries });
    let mut replay = file.replay()?;
    let mut batch = Batch::default();
    let mut unsure = BTreeSet::new();
    let mut retries = 0;
    let mut forgotten = 0;
    let mut conflicts = 0;
    let mut ended = 0;
    let mut balances = Balances::default();
    while let Some(mut step) = replay.step()? {
        let fate = Fate::of(&step.entry);
        let other_id = step.has_twin.then_some(step.id);
        earlier.recall(&mut step);
        let is_lost = earlier.is_lost(&step.entry);
        let void = own.void(&step.entry);
        if void.is_all() {
            replay.leave_out(&step);
            ended += u64::from(options.appends(&step.entry));
            continue;
        }
        let is_excluded = own.is_excluded(&step.entry);
        let is_left_out = !is_lost && (is_excluded || earlier.is_left_out(&step.entry));
        let may_differ = !is_left_out
            && (own::carry(&mut step.entry) || step.is_concurrent || step.entry.is_forgotten());
        let has_aggregate = own.definition(category(&step.entry.stream)).is_some();
        void.remove_from(&mut step.entry);
        if has_aggregate && step.entry.kind == rights::EVENT_TYPE {
            if step.is_retry {
                balances.leave_out(&step.entry);
            } else {
                balances.carry(&mut step.entry);
            }
        }
        let entry = &step.entry;
        if may_differ && has_aggregate && entry.source.is_some() && options.region.is_none() {
            unsure.insert(entry.stream.clone());
        }
        match fate {
            _ if entry.line < options.from_line => {}
            _ if is_lost && options.wants_region(entry) && !step.is_retry => {
                sender.send(std::mem::take(&mut batch), sender.tally.last_line).await?;
                conflicts += u64::from(step.is_concurrent && fate == Fate::Appended);
                links.carry(&mut step.entry, &mut sender.remarks);
                let lost = lost.as_mut().expect("a tail has its replay");
                lost.push(step.entry, other_id, &mut sender.tally, &mut sender.remarks).await?;
            }
            Fate::Dropped if entry.is_forgotten() => forgotten += 1,
            Fate::Schema
            | Fate::Progress
            | Fate::Rule
            | Fate::Residency
            | Fate::Tombstone
            | Fate::Partitions
            | Fate::Dropped => {}
            Fate::Home => sender.tally.homes += 1,
            Fate::Appended if !options.wants_region(entry) => sender.tally.passed_over += 1,
            Fate::Appended if is_excluded && !step.is_stored && !earlier.is_left_out(entry) => {
                sender.tally.withheld += 1
            }
            Fate::Appended if is_left_out => sender.tally.known += 1,
            Fate::Appended if step.is_retry => retries += 1,
            Fate::Appended => {
                conflicts += u64::from(step.is_concurrent);
                links.carry(&mut step.entry, &mut sender.remarks);
                batch.add(step);
            }
        }
        if batch.is_full(options.batch as usize) {
            sender.send(std::mem::take(&mut batch), replay.line_done()).await?;
            let events = sender.tally.added + sender.tally.known;
            sender.remarks.tell(Remark::Progress { line: replay.line_done(), events });
        }
    }
    if let Some(lost) = lost {
        let incomplete = lost.finish(&mut sender.tally, &mut sender.remarks).await?;
        unsure.retain(|stream| !incomplete.contains(stream));
    }
    sender.send(batch, replay.line_done()).await?;
    sender.remarks.tell(Remark::Appended);
    sender.remarks.count(
        ended,
        "changes of bounded counters are left out, because their streams were deleted",
    );
    sender.remarks.count(
        balances.lowered,
        "changes of bounded counters have lower amounts here, because regions have spent an increment that was written twice",
    );
    sender.remarks.count(
        forgotten,
        "lines are marked $forgotten, and are left out; only an export brings such events",
    );
    sender.remarks.count(retries, "events were written by two regions, and are here once");
    sender.remarks.count(
        conflicts,
        "events were concurrent with the one before them; they are not conflicts here",
    );
    Ok(unsure)
}

/// Returns the hash of the file as it is on disk.
fn fingerprint(input: &Input) -> Result<blake3::Hash> {
    let failed = || format!("read {}", input.name.display());
    let mut hasher = blake3::Hasher::new();
    let mut reader = input.bytes();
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

fn producer_id(file: &blake3::Hash, options: &Options, left_out: &BTreeSet<u64>) -> ProducerId {
    // The number rises when a release makes other batches of the same file.
    let mut hasher = blake3::Hasher::new_derive_key("anabranch import producer 3");
    hasher.update(file.as_bytes()).update(&options.batch.to_le_bytes());
    hasher.update(&options.from_line.to_le_bytes());
    if let Some(region) = &options.region {
        hasher.update(region.as_bytes());
    }
    for line in left_out {
        hasher.update(&line.to_le_bytes());
    }
    ProducerId(half(&hasher.finalize()))
}

/// Returns a hash of the type and payload of an event.
fn content(kind: &str, payload: &[u8]) -> blake3::Hash {
    let payload = links::without_revision(kind, payload);
    blake3::Hasher::new().update(kind.as_bytes()).update(&[0]).update(&payload).finalize()
}

fn half(hash: &blake3::Hash) -> [u8; 16] {
    hash.as_bytes()[..16].try_into().expect("a hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn entry(line: u64, payload: &'static str) -> Entry {
        Entry {
            region: "eu".into(),
            stream: "s".into(),
            kind: "k".into(),
            payload: Bytes::from_static(payload.as_bytes()),
            line,
            ..Entry::default()
        }
    }

    #[test]
    fn ids_depend_on_line_and_content_and_on_nothing_else() {
        let file = blake3::hash(b"file");
        let event_id = |entry: &Entry, line| identity::Ids::of(entry).at(line);
        let id = |line, payload| event_id(&entry(line, payload), line);
        assert_eq!(id(1, "a"), id(1, "a"));
        assert_ne!(id(1, "a"), id(2, "a"));
        assert_ne!(id(1, "a"), id(1, "b"));
        let mut noted = entry(1, "a");
        noted.metadata.insert("by".into(), "x".into());
        assert_ne!(event_id(&noted, 1), id(1, "a"));

        let producer = |options: Options| producer_id(&file, &options, &BTreeSet::new());
        let usual = Options::default;
        assert_eq!(producer(usual()), producer(Options { is_attended: true, ..usual() }));
        for other in [
            Options { batch: 501, ..usual() },
            Options { region: Some("eu".to_owned()), ..usual() },
            Options { from_line: 2, ..usual() },
        ] {
            assert_ne!(producer(usual()), producer(other));
        }
    }
}
