//! Limits and rules that an append must keep before it is let in.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use anabranch_core::atlas::members;
use anabranch_core::event::Event;
use anabranch_core::happened::{
    RECOVERED_KEY, RECOVERY_BYTES, RECOVERY_KEYS, TIME_KEY, parse_time,
};
use anabranch_core::limits::{
    EVENT_TAGS, ITEM_ENTRIES, QUERY_BYTES, QUERY_ENTRIES, QUERY_ITEMS, TAG_BYTES,
};
use anabranch_core::planted::{self, Bug};
use anabranch_core::query::{CONDITION_KEY, Condition, Query, Within, drop_condition};
use anabranch_core::refusal::Invalid;
use anabranch_core::residency::WITHHELD;
use anabranch_core::sequencer::{Expectation, Submission};
use anabranch_core::system::SystemStream;
use anabranch_core::{Limits, groups, kafka, timer};

use super::{subjects, timers};
use crate::Append;

/// Key of the metadata in which a read with sources names the holders of a resident event.
///
/// Appends refuse it, so a program that copies events and ignores it cannot spread their payloads.
pub const HOLDERS_KEY: &str = "$holders";

/// Facts about an append that may be let in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checked {
    /// Bytes of its events.
    pub bytes: usize,
    /// Bytes of memory that it takes, about.
    pub weight: usize,
}

/// Bytes of memory that an event takes besides its texts and payload: its parts, and their allocations.
const EVENT_WEIGHT: usize = 256;
/// Bytes of memory that a pair of metadata takes besides its texts: two allocations, and their place in a
/// map that is half full. With keys of two bytes that is eighty times the texts, so a limit on bytes alone
/// would not do.
const ENTRY_WEIGHT: usize = 160;

/// Checks an append against the limits. Every refusal names the field, the limit and what was found. Fields
/// are named as in `anabranch.v1`.
pub fn check(append: &Append, limits: &Limits) -> Result<Checked, Invalid> {
    let Submission { request, expectations, condition, .. } = &append.submission;
    let events = &request.events;
    if events.is_empty() {
        return Err(Invalid::of("events", "is empty"));
    }
    at_most("events", "events", limits.append_events, events.len())?;
    at_most("expectations", "expectations", limits.append_streams, expectations.len())?;
    let mut bytes = 0;
    let repeated = first_repeated_id(events);
    for (nth, event) in events.iter().enumerate() {
        bytes += check_event(nth, event, limits)?;
        if repeated == Some(nth) {
            let field = format!("events[{nth}].id");
            let problem = "is the id of another event of its stream in this append";
            return Err(Invalid::of(field, problem));
        }
    }
    at_most("events", "bytes", limits.append_bytes, bytes)?;
    check_expectations(expectations, limits)?;
    if request.producer.is_some_and(|producer| producer.sequence == 0) {
        return Err(Invalid::of("producer.sequence", "is 0, the first is 1"));
    }
    check_streams(&append.submission, limits)?;
    let entries: usize = events.iter().map(|event| event.metadata.len()).sum();
    let mut weight = bytes + EVENT_WEIGHT * events.len() + ENTRY_WEIGHT * entries;
    if let Some(condition) = condition {
        check_condition(condition, limits)?;
        if events[0].metadata.contains_key(CONDITION_KEY) {
            let problem = "has the key `$condition`, under which the node stores the condition";
            return Err(Invalid::of("events[0].metadata", problem));
        }
        weight += condition.query.names().map(|name| name.len() + ENTRY_WEIGHT).sum::<usize>();
    }
    Ok(Checked { bytes, weight })
}

/// Returns the place of the first event whose id an earlier event of its stream has.
fn first_repeated_id(events: &[Event]) -> Option<usize> {
    let mut ids: Vec<_> = (events.iter().enumerate())
        .filter_map(|(nth, event)| Some((u128::from_be_bytes(event.id?.0), &event.stream, nth)))
        .collect();
    ids.sort_unstable();
    let repeats = ids.windows(2).filter(|two| two[0].0 == two[1].0 && two[0].1 == two[1].1);
    repeats.map(|two| two[1].2).min()
}

impl Append {
    /// Checks one event by itself, for tools that check their input before they send any.
    ///
    /// # Errors
    /// [`Invalid`] names the field of the event that no node would accept.
    pub fn check_event(event: &Event) -> Result<(), Invalid> {
        let mut event = Cow::Borrowed(event);
        if event.metadata.contains_key(CONDITION_KEY) {
            // A node does so too.
            drop_condition(&mut event.to_mut().metadata);
        }
        check_event(0, &event, &Limits::DEFAULT).map(drop).map_err(|wrong| Invalid {
            field: wrong.field.trim_start_matches("events[0].").to_owned(),
            ..wrong
        })
    }
}

/// Checks the condition of an append.
pub fn check_condition(condition: &Condition, limits: &Limits) -> Result<(), Invalid> {
    check_query("condition.query", &condition.query, &condition.within, limits)?;
    let within = match &condition.within {
        Within::All => None,
        Within::Category(name) | Within::Stream(name) => Some(name),
    };
    if let Some(name) = within.filter(|name| name.starts_with('$')) {
        let problem = format!("names {name}, but a condition cannot look into system streams");
        return Err(Invalid::of("condition.query", problem));
    }
    if !condition.fits_cursor() {
        let problem = "is the cursor of a narrower read, which may have passed over matching events; read with the query and the streams of the condition";
        return Err(Invalid::of("condition.after", problem));
    }
    Ok(())
}

/// Checks the query of a read or a condition.
pub fn check_query(
    field: &str,
    query: &Query,
    within: &Within,
    limits: &Limits,
) -> Result<(), Invalid> {
    at_most(format_args!("{field}.items"), "items", QUERY_ITEMS, query.items.len())?;
    for (nth, item) in query.items.iter().enumerate() {
        let types = format_args!("{field}.items[{nth}].types");
        at_most(types, "types", ITEM_ENTRIES, item.types.len())?;
        item.types.iter().try_for_each(|kind| check_text(types, kind, limits))?;
        let tags = format_args!("{field}.items[{nth}].tags");
        at_most(tags, "tags", ITEM_ENTRIES, item.tags.len())?;
        item.tags.iter().try_for_each(|tag| check_tag(tags, tag))?;
    }
    at_most(field, "types and tags", QUERY_ENTRIES, query.names().count())?;
    at_most(field, "bytes", QUERY_BYTES, query.names().map(str::len).sum())?;
    match within {
        Within::All => Ok(()),
        Within::Category(name) if name.contains('-') => {
            let problem = "has a '-', so no stream belongs to it";
            Err(Invalid::of(format!("{field}.category"), problem))
        }
        Within::Category(name) => check_text(format_args!("{field}.category"), name, limits),
        Within::Stream(name) => check_text(format_args!("{field}.stream"), name, limits),
    }
}

fn check_tag(field: impl fmt::Display, tag: &str) -> Result<(), Invalid> {
    if tag.is_empty() || tag.contains(char::is_control) {
        let problem = "has a tag that is empty or holds a control character";
        return Err(Invalid::of(field.to_string(), problem));
    }
    at_most(field, "bytes in a tag", TAG_BYTES, tag.len())
}

fn check_tags(field: fmt::Arguments<'_>, event: &Event) -> Result<(), Invalid> {
    let mut tags = 0;
    for tag in event.tags() {
        check_tag(field, tag)?;
        tags += 1;
    }
    at_most(field, "tags", EVENT_TAGS, tags)
}

/// Checks the name of something that is asked for.
pub fn check_name(field: &str, name: String, limits: &Limits) -> Result<String, Invalid> {
    if name.is_empty() {
        return Err(Invalid::of(field, "is empty"));
    }
    at_most(field, "bytes", limits.name_bytes, name.len())?;
    Ok(name)
}

/// Checks the name of a consumer group, a savepoint, a transaction or a subject.
pub fn check_group<'a>(field: &str, name: &'a str) -> Result<&'a str, Invalid> {
    if groups::is_name(name) {
        return Ok(name);
    }
    let problem = format!("must have 1 to {} letters, digits, '-', '_' or '.'", groups::NAME_BYTES);
    Err(Invalid::new(field, problem, groups::NAME_BYTES as u64, name.len() as u64))
}

/// Checks a number. The field's name is put together only for a refusal: this is asked for every field of
/// every event.
pub fn at_most(
    field: impl fmt::Display,
    unit: &str,
    limit: usize,
    actual: usize,
) -> Result<(), Invalid> {
    if actual <= limit {
        Ok(())
    } else {
        let problem = format!("has {actual} {unit}, at most {limit} are allowed");
        Err(Invalid::new(field.to_string(), problem, limit as u64, actual as u64))
    }
}

/// Checks the `nth` event of an append, and returns its bytes.
fn check_event(nth: usize, event: &Event, limits: &Limits) -> Result<usize, Invalid> {
    if event.stream.starts_with(timer::PREFIX)
        && let Some(scheduled) = timers::check(nth, event, limits)?
    {
        check_event(nth, &scheduled, limits)?;
    }
    check_text(format_args!("events[{nth}].stream"), &event.stream, limits)?;
    if event.stream == members::STREAM {
        let problem = "is the stream in which regions vote; clients cannot append to it";
        return Err(Invalid::of(format!("events[{nth}].stream"), problem));
    }
    check_text(format_args!("events[{nth}].type"), &event.kind, limits)?;
    SystemStream::of(&event.stream).map_or(Ok(()), |system| super::names::check(system, event))?;
    let payload = format_args!("events[{nth}].payload");
    at_most(payload, "bytes", limits.payload_bytes, event.payload.len())?;
    let metadata = format_args!("events[{nth}].metadata");
    if !event.metadata.is_empty() {
        check_tags(metadata, event)?;
    }
    let bytes: usize = event.metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
    // The key and the headers of a Kafka record may fill the room that its value leaves, in base64.
    let spare = if event.kind == kafka::RECORD {
        (limits.payload_bytes - event.payload.len()) / 3 * 4
    } else {
        0
    };
    let (added_entries, added_bytes) = added_by_recovery(event);
    at_most(metadata, "bytes", limits.metadata_bytes + spare, bytes - added_bytes)?;
    at_most(metadata, "entries", limits.metadata_entries, event.metadata.len() - added_entries)?;
    if event.metadata.keys().any(|key| key.is_empty() || key.chars().any(char::is_control)) {
        let problem = "has a key that is empty or holds a control character";
        return Err(Invalid::of(metadata.to_string(), problem));
    }
    if event.metadata.get(TIME_KEY).is_some_and(|time| parse_time(time).is_none()) {
        let problem = "has a `$time` that is not a number of milliseconds since 1970";
        return Err(Invalid::of(metadata.to_string(), problem));
    }
    subjects::check(nth, event)?;
    if event.kind == WITHHELD || event.metadata.contains_key(WITHHELD) {
        let part = if event.kind == WITHHELD { "type" } else { "metadata" };
        let problem = "has `$withheld`, which marks a placeholder; read the event in a region that holds its payload";
        return Err(Invalid::of(format!("events[{nth}].{part}"), problem));
    }
    if event.metadata.contains_key(HOLDERS_KEY) {
        let problem = "has `$holders`, which marks a copy of a resident event; only a residency rule chooses holders";
        return Err(Invalid::of(metadata.to_string(), problem));
    }
    Ok(event.stream.len() + event.kind.len() + bytes + event.payload.len())
}

/// Returns the entries and the bytes of metadata that do not count, because a recovery has added them.
fn added_by_recovery(event: &Event) -> (usize, usize) {
    if !event.metadata.contains_key(RECOVERED_KEY) {
        return (0, 0);
    }
    let sizes = RECOVERY_KEYS.map(|key| Some(key.len() + event.metadata.get(key)?.len()));
    (sizes.iter().flatten().count(), RECOVERY_BYTES.min(sizes.iter().flatten().sum()))
}

/// Checks the name of a stream or of a type that is written.
fn check_text(field: impl fmt::Display, name: &str, limits: &Limits) -> Result<(), Invalid> {
    if name.is_empty() {
        return Err(Invalid::of(field.to_string(), "is empty"));
    }
    let limit = limits.name_bytes + usize::from(planted::is(Bug::LimitOneMore));
    at_most(&field, "bytes", limit, name.len())?;
    match name.chars().position(char::is_control) {
        None => Ok(()),
        Some(at) => {
            let problem = format!("holds a control character, as character {at}");
            Err(Invalid::of(field.to_string(), problem))
        }
    }
}

fn check_expectations(expectations: &[Expectation], limits: &Limits) -> Result<(), Invalid> {
    let mut named = BTreeSet::new();
    for (nth, expectation) in expectations.iter().enumerate() {
        let field = format_args!("expectations[{nth}].stream");
        check_text(field, &expectation.stream, limits)?;
        if !named.insert(&*expectation.stream) {
            let problem = format!("{} is named twice", expectation.stream);
            return Err(Invalid::of(field.to_string(), problem));
        }
    }
    Ok(())
}

/// Checks the number of streams that the append names.
fn check_streams(submission: &Submission, limits: &Limits) -> Result<(), Invalid> {
    // Sorting a thousand names is costly, and here no name can matter.
    if submission.request.events.len() + submission.expectations.len() <= limits.append_streams {
        return Ok(());
    }
    // Most events of an append are of the stream of the one before.
    let written = submission.request.events.chunk_by(|a, b| a.stream == b.stream);
    let written = written.map(|events| &*events[0].stream);
    let expected = submission.expectations.iter().map(|expectation| &*expectation.stream);
    let streams: BTreeSet<&str> = written.chain(expected).collect();
    at_most("events", "streams", limits.append_streams, streams.len())
}
