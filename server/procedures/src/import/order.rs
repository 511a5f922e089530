//! Stops an import that would put an exported event behind a later one, which another part of the export has brought.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anabranch_client::{Client, EventId, Read, ReadError};
use anabranch_core::happened::ORIGIN_KEY;
use anyhow::{Result, bail};
use tonic::Code;

use super::Options;
use super::earlier::{EVENTS_OF_A_CALL, Earlier};
use super::own::Own;
use super::replay::{Checked, Step};
use crate::history::Entry;

/// Events that imports of exports have brought into a stream.
#[derive(Default)]
struct Imported {
    ids: BTreeSet<EventId>,
    /// Last event of each origin, unless the file has it too. Then its line tells more.
    last: BTreeMap<String, Last>,
    /// First line of each origin that is not stored yet.
    new: BTreeMap<String, Entry>,
}

struct Last {
    id: EventId,
    seq: u64,
    unix_ms: u64,
}

/// Fails for a new line of an export that is older than an imported event of its stream. The region holds `events` events.
pub async fn check(
    options: &Options,
    client: &Client,
    events: u64,
    file: &Checked,
    own: &Own,
    earlier: &Earlier,
) -> Result<()> {
    let mut streams = imported(client, events, &earlier.exported_streams).await?;
    if streams.is_empty() {
        return Ok(());
    }
    let mut replay = file.replay()?;
    while let Some(mut step) = replay.step()? {
        let Some(stream) = streams.get_mut(&step.entry.stream) else { continue };
        earlier.recall(&mut step);
        let Step { entry, id, is_stored, is_retry, .. } = step;
        if is_retry {
            continue;
        }
        if stream.ids.contains(&id) {
            stream.last.retain(|_, last| last.id != id);
            stream.new.values().find(|new| has_held(&entry, new)).map_or(Ok(()), refuse)?;
        } else if !is_stored
            && options.appends(&entry)
            && !own.is_excluded(&entry)
            && !own.void(&entry).is_all()
            && !earlier.is_left_out(&entry)
            // Earlier releases have dropped these.
            && !entry.is_forgotten()
            && let Some((origin, _)) = first_dot(&entry)
        {
            stream.new.entry(origin).or_insert(Entry { payload: Default::default(), ..entry });
        }
    }
    let older = streams.values().flat_map(|Imported { last, new, .. }| {
        new.values().filter(|new| last.iter().any(|(origin, last)| is_before(new, origin, last)))
    });
    older.min_by_key(|entry| entry.line).map_or(Ok(()), refuse)
}

fn refuse(Entry { line, stream, .. }: &Entry) -> Result<()> {
    bail!(
        "line {line}: is older than an event that was imported into {} before, so nothing was imported. Import the \
         parts of an export in their order, or pass --accept-older to append such lines after the newer events",
        stream
    )
}

/// Returns true if the region of a `later` line held the `other` one.
fn has_held(later: &Entry, other: &Entry) -> bool {
    let sources = later.source.as_ref().zip(other.source.as_ref());
    sources.is_some_and(|(later, other)| later.held().covers_dot(&other.dot))
}

/// Returns true if a line was written before the last imported event of an origin.
fn is_before(entry: &Entry, origin: &str, last: &Last) -> bool {
    let Some((source, (own, seq))) = entry.source.as_ref().zip(first_dot(entry)) else {
        return false;
    };
    if own == origin {
        return seq < last.seq;
    }
    if entry.metadata.contains_key(ORIGIN_KEY) {
        // Its source is that of another import.
        return entry.unix_ms < last.unix_ms;
    }
    let has_held =
        source.context.iter().any(|(held, seq)| seq.0 >= last.seq && held.to_string() == origin);
    !has_held && source.stamp.unix_ms() < last.unix_ms
}

/// Returns origin and number of an event in the installation that first had it.
fn first_dot(entry: &Entry) -> Option<(String, u64)> {
    let dot = entry.source.as_ref()?.dot.to_string();
    split(entry.metadata.get(ORIGIN_KEY).unwrap_or(&dot))
}

fn split(dot: &str) -> Option<(String, u64)> {
    let (origin, seq) = dot.rsplit_once(':')?;
    Some((origin.to_owned(), seq.parse().ok()?))
}

/// Reads the imported events of these streams, as far as the user may.
async fn imported(
    client: &Client,
    events: u64,
    streams: &BTreeSet<String>,
) -> Result<HashMap<String, Imported>> {
    let mut found = HashMap::new();
    let is_small = events / EVENTS_OF_A_CALL < streams.len() as u64;
    if !(is_small
        && try_read(client.read_all().payloads_required(false), streams, &mut found).await?)
    {
        for stream in streams {
            try_read(client.read_stream(stream).payloads_required(false), streams, &mut found)
                .await?;
        }
    }
    found.retain(|_, stream| !stream.last.is_empty());
    Ok(found)
}

/// Returns false if the user may not read these events.
async fn try_read(
    read: Read,
    streams: &BTreeSet<String>,
    found: &mut HashMap<String, Imported>,
) -> Result<bool> {
    let mut events = read.events();
    while let Some(event) = events.next().await {
        let event = match event {
            Err(ReadError::Refused { code: Code::PermissionDenied, .. }) => return Ok(false),
            event => event?,
        };
        let Some(id) = event.own_id.filter(|_| streams.contains(&event.stream)) else { continue };
        let stream = found.entry(event.stream.clone()).or_default();
        stream.ids.insert(id);
        if let Some((origin, seq)) = event.metadata.get(ORIGIN_KEY).and_then(|dot| split(dot))
            && stream.last.get(&origin).is_none_or(|last| last.seq < seq)
        {
            stream.last.insert(origin, Last { id, seq, unix_ms: event.happened_ms() });
        }
    }
    Ok(true)
}
