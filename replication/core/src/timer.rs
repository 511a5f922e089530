//! Timers: events that are appended at a later time, unless they are cancelled.
//!
//! A timer is the stream `$timer-STREAM/ID`. Its first record holds the event, and its second one ends it. Firing is one
//! append with the event and that second record. The timer has the shard and the home of its stream. So one sequencer
//! sees all its records, and lets just one ending in.
//!
//! Source: docs/adr/0055-timers.md.

pub mod holds;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::event::{Event, EventId};
use crate::planted::{self, Bug};
use crate::stamp::Stamp;
use crate::subject::SUBJECT;
use crate::system::is_marker;

/// Beginning of the names of these streams.
pub const PREFIX: &str = crate::event::TIMER_PREFIX;
/// Type of the record that holds the event.
pub const SCHEDULED: &str = "TimerScheduled";
/// Type of the record that is appended with the event.
pub const FIRED: &str = "TimerFired";
/// Type of the record by which a client ends a timer.
pub const CANCELLED: &str = "TimerCancelled";
/// Type of the record that ends a timer whose event can never be appended.
pub const DROPPED: &str = "TimerDropped";

/// Metadata key for the id of the timer, in a request and in the fired event.
pub const ID_KEY: &str = "$timer";
/// Metadata key for the type of the scheduled event.
pub const TYPE_KEY: &str = "$type";
/// Metadata key for the due time, in milliseconds since 1970.
pub const AT_KEY: &str = "$at";
/// Metadata key for the milliseconds from the stamp of the record to the due time.
pub const AFTER_KEY: &str = "$after";
/// Metadata key that marks a request as a cancellation.
pub const CANCEL_KEY: &str = "$cancel";
/// Id of the record that cancels timers only if they wait. Its [`CANCEL_KEY`] has the id of a timer, or this one for all.
pub const ANY: &str = "*";
/// Most timers that such records cancel in one append.
pub const CANCELLED_MAX: usize = 1_000;
/// Beginning of the event's own metadata keys in a record. Otherwise, a query would find the record by the event's tags.
const OWN_KEYS: &str = "event.";
/// Latest due time: the end of the year 9999.
pub const DUE_MS_MAX: u64 = 253_402_300_799_999;

/// Returns the stream of a timer's records.
pub fn stream_of(target: &str, id: &str) -> String {
    format!("{PREFIX}{target}/{id}")
}

/// Returns the stream of the scheduled event and the id, if `stream` is a timer.
#[inline]
pub fn parts(stream: &str) -> Option<(&str, &str)> {
    stream.strip_prefix(PREFIX)?.rsplit_once('/').filter(|(target, _)| !target.starts_with('$'))
}

/// Returns the stream that decides about shard, home and permissions: for a timer that of its event, or else `stream`.
#[inline]
pub fn target_of(stream: &str) -> &str {
    parts(stream).map_or(stream, |(target, _)| target)
}

/// Returns true if clients write the records of this type. The store writes the others.
pub fn is_of_clients(kind: &str) -> bool {
    kind == SCHEDULED || kind == CANCELLED
}

/// Returns the due time of a record with this metadata and stamp.
pub fn due_ms<'a>(
    mut metadata: impl Iterator<Item = (&'a str, &'a str)>,
    stamp: Stamp,
) -> Option<u64> {
    let (key, value) = metadata.find(|(key, _)| [AT_KEY, AFTER_KEY].contains(key))?;
    let ms: u64 = value.parse().ok().filter(|ms| *ms <= DUE_MS_MAX)?;
    let is_absolute = key == AT_KEY || planted::is(Bug::TimerDelayIgnored);
    Some(if is_absolute { ms } else { DUE_MS_MAX.min(stamp.unix_ms() + ms) })
}

/// Returns the id for the event of the timer `stream`, which was scheduled at `stamp`.
///
/// A firing that was lost with a region has the id of its repetition. An imported event may come from an earlier timer of
/// the same name, so the stamp counts too.
pub fn event_id(stream: &str, stamp: Stamp) -> EventId {
    EventId::of_hash(&[&stamp.0.to_be_bytes(), stream.as_bytes()].concat())
}

/// Returns the record that ends the timer `stream`.
pub fn ending(stream: &str, kind: &str, (key, value): (&str, String)) -> Event {
    let metadata = [(key.to_owned(), value)].into();
    Event { metadata, ..Event::bare(stream.to_owned(), kind, Bytes::new()) }
}

impl Event {
    /// Turns a request to schedule or cancel into its record. Other events stay as they are.
    ///
    /// Such a request has no type. So a release without timers refuses it, instead of appending the event at once.
    ///
    /// # Errors
    /// The fault of the metadata.
    #[inline]
    pub fn into_timer_record(self) -> Result<Self, &'static str> {
        if self.metadata.contains_key(ID_KEY) { self.read_timer_request() } else { Ok(self) }
    }

    /// Lets the delay of a timer's record count from `unix_ms`, instead of from its stamp. Other events stay as they are.
    pub fn count_delay_from(&mut self, unix_ms: u64) {
        if self.kind == SCHEDULED
            && self.stream.starts_with(PREFIX)
            && let Some(due_ms) = self.due_ms(Stamp::from_unix_ms(unix_ms))
        {
            self.metadata.remove(AFTER_KEY);
            self.metadata.insert(AT_KEY.to_owned(), due_ms.to_string());
        }
    }

    fn read_timer_request(mut self) -> Result<Self, &'static str> {
        let actions = [AT_KEY, AFTER_KEY, CANCEL_KEY];
        match actions.iter().filter(|key| self.metadata.contains_key(**key)).count() {
            // A copy of a fired event.
            0 if !self.kind.is_empty() => return Ok(self),
            1 if self.kind.is_empty() => {}
            1 => return Err("names a timer, so `type` must be empty; put the type into `$type`"),
            _ => return Err("names a timer, so it needs one of `$at`, `$after` and `$cancel`"),
        }
        let id = self.metadata.remove(ID_KEY).unwrap_or_default();
        if id.contains('/') {
            return Err("has a timer id with a '/'");
        }
        let stream = stream_of(&self.stream, &id);
        if self.metadata.contains_key(CANCEL_KEY) {
            if id != ANY {
                self.metadata.remove(CANCEL_KEY);
            }
            return Ok(Self { stream, kind: CANCELLED.to_owned(), ..self });
        }
        let stored = |(key, value): (String, String)| {
            let stays = [TYPE_KEY, AT_KEY, AFTER_KEY, SUBJECT].contains(&&*key);
            (if stays { key } else { [OWN_KEYS, &key].concat() }, value)
        };
        let metadata = self.metadata.into_iter().map(stored).collect();
        Ok(Self { stream, kind: SCHEDULED.to_owned(), metadata, ..self })
    }

    /// Returns the event that this record schedules, if it does.
    #[inline]
    pub fn scheduled(&self) -> Option<Self> {
        let (target, id) = parts(&self.stream).filter(|_| self.kind == SCHEDULED)?;
        let own = self.metadata.iter().filter_map(|(key, value)| {
            let key = if key == SUBJECT { key } else { key.strip_prefix(OWN_KEYS)? };
            Some((key.to_owned(), value.clone()))
        });
        let mut metadata = BTreeMap::from_iter(own);
        metadata.insert(ID_KEY.to_owned(), id.to_owned());
        Some(Self {
            stream: target.to_owned(),
            id: None,
            kind: self.metadata.get(TYPE_KEY).cloned().unwrap_or_default(),
            metadata,
            payload: self.payload.clone(),
        })
    }

    /// Returns the stream of the event that this record schedules, if it does.
    #[inline]
    pub fn scheduled_stream(&self) -> Option<&str> {
        parts(&self.stream).filter(|_| self.kind == SCHEDULED).map(|(target, _)| target)
    }

    /// Returns the largest number of timers that this event cancels if they wait.
    #[inline]
    pub fn may_cancel(&self) -> usize {
        match self.cancels_in().and_then(|_| self.metadata.get(CANCEL_KEY)) {
            Some(id) if id == ANY => CANCELLED_MAX,
            Some(_) => 1,
            None => 0,
        }
    }

    /// Returns the stream whose timers the [`CANCEL_KEY`] of this event names, if this is a record with the id [`ANY`] or a deletion.
    #[inline]
    pub fn cancels_in(&self) -> Option<&str> {
        match parts(&self.stream) {
            Some((stream, id)) => (id == ANY).then_some(stream),
            None => is_marker(&self.kind).then_some(&*self.stream),
        }
    }

    /// Returns the due time of a timer's record, if it gets this stamp.
    pub fn due_ms(&self, stamp: Stamp) -> Option<u64> {
        due_ms(self.metadata.iter().map(|(key, value)| (&**key, &**value)), stamp)
    }
}
