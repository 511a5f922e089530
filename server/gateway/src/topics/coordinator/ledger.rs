//! Ledgers: states that are kept as events, and that one region at a time changes.
//!
//! Each region writes a stream of its own, `NAME/REGION`, and expects the revision that it has read. So of two leaders in one
//! region, only one can write. A region that takes a ledger over copies the state into its stream, under the next *epoch*.
//! The stream with the highest epoch counts; if two regions took over at once, the one whose name sorts last.
//!
//! An event holds the whole state as JSON, or the changes to it as a merge patch (RFC 7396). A large one is compressed
//! with zstd. This is a stored format.

use std::sync::Arc;

use anabranch_core::claim::Owned;
use anabranch_core::kafka::WHOLE_EVERY;
use anabranch_core::region::Region;
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::{Event, RegionName, Request};
use anabranch_log::store::PlacedEvent;
use anabranch_shard::ShardState;
use anabranch_views::read::revisions;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::{ANSWER_WITHIN, Trouble};
use crate::{Call, Failed, Gateway, Pass};

const STATE: &str = "State";
const CHANGE: &str = "Change";
const EPOCH: &str = "epoch";
const HOME: &str = "home";
/// Bytes of JSON that may be compressed. A state must also fit into an answer to another region.
const UNPACKED_BYTES: usize = 7 * 1024 * 1024 + 512 * 1024;
/// First bytes of a zstd frame.
const PACKED: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Last event of the stream that counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Head {
    pub(super) epoch: u32,
    pub(super) writer: RegionName,
    pub(super) revision: u64,
    /// Region that may write next.
    pub(super) home: RegionName,
}

pub(super) fn stream_of(name: &str, region: impl std::fmt::Display) -> String {
    format!("{name}/{region}")
}

pub(super) fn events_in(state: &ShardState, stream: &str) -> u64 {
    state.region(|region| revisions(region, stream))
}

pub(super) fn read(
    state: &ShardState,
    stream: &str,
    revision: u64,
) -> Result<PlacedEvent, Trouble> {
    // If the event is purged, the ledger has moved on since the caller found its head.
    state
        .store()
        .read_revision(stream, revision)?
        .filter(|one| !one.event.is_stub())
        .ok_or(Trouble::Elsewhere)
}

impl Head {
    /// Finds the head of a ledger, if this node knows the ledger. May wait for the disk.
    pub(super) fn of(state: &ShardState, name: &str) -> Result<Option<Self>, Trouble> {
        let regions: Vec<_> = state.region(|region| {
            region.membership().statuses().map(|(name, _)| name.clone()).collect()
        });
        regions
            .into_iter()
            .try_fold(None, |best, writer| Ok(best.max(Self::in_stream_of(state, name, writer)?)))
    }

    /// Finds the last event that one region has written.
    pub(super) fn in_stream_of(
        state: &ShardState,
        name: &str,
        writer: RegionName,
    ) -> Result<Option<Self>, Trouble> {
        let stream = stream_of(name, &writer);
        let Some(revision) = events_in(state, &stream).checked_sub(1) else { return Ok(None) };
        let metadata = read(state, &stream, revision)?.event.metadata();
        let value =
            |key: &str| metadata.iter().find(|(name, _)| **name == *key).map(|(_, value)| value);
        let head = || {
            Some(Self {
                epoch: value(EPOCH)?.parse().ok()?,
                writer,
                revision,
                home: value(HOME)?.parse().ok()?,
            })
        };
        head().map(Some).ok_or(Trouble::Damaged(stream))
    }
}

/// Ledger that was read.
pub(super) struct Ledger<T> {
    pub(super) state: T,
    pub(super) head: Option<Head>,
    name: String,
    /// The state as it is in the log.
    stored: Value,
    /// Number of events in the stream of this region.
    own_events: u64,
}

/// Things that go with a change of a ledger.
#[derive(Default)]
pub(super) struct Along {
    /// Events of other streams.
    pub(super) events: Vec<Event>,
    /// Caller whose quotas they count on, and the author of a new ledger.
    pub(super) pass: Option<Arc<Pass>>,
    /// Next home.
    pub(super) home: Option<RegionName>,
    /// Epoch to begin, if the old home was not asked.
    pub(super) epoch: Option<u32>,
}

impl<T: Default + Serialize + DeserializeOwned> Ledger<T> {
    /// Reads a ledger up to its head. May wait for the disk.
    pub(super) fn load(gateway: &Gateway, name: &str, head: Option<Head>) -> Result<Self, Trouble> {
        let log = gateway.first_shard().state();
        let own = gateway.identity().region();
        let mut stored = Value::Object(Map::new());
        if let Some(head) = &head {
            let stream = stream_of(name, &head.writer);
            for revision in head.revision - head.revision % WHOLE_EVERY..=head.revision {
                let event = read(log, &stream, revision)?.event;
                fold(&mut stored, &event.kind, &event.payload)
                    .ok_or_else(|| Trouble::Damaged(stream.clone()))?;
            }
        }
        let own_events = match &head {
            Some(head) if head.writer == *own => head.revision + 1,
            // An append of this region that is on its way, or has just come, has a higher epoch than the head.
            _ => Head::in_stream_of(log, name, own.clone())?
                .filter(|mine| Some(mine) < head.as_ref())
                .map_or(0, |mine| mine.revision + 1),
        };
        let state = T::deserialize(&stored).map_err(|_| Trouble::Damaged(name.to_owned()))?;
        Ok(Self { state, head, name: name.to_owned(), stored, own_events })
    }

    /// Appends the state. After an error, or if the future is dropped, the ledger must be loaded again.
    pub(super) async fn store(&mut self, gateway: &Gateway, along: Along) -> Result<(), Trouble> {
        let own = gateway.identity().region();
        let state =
            serde_json::to_value(&self.state).expect("states have only texts and numbers as keys");
        let whole = pack(gateway, &state).ok_or(Trouble::TooLarge)?;
        let continued = self.head.as_ref().filter(|head| head.writer == *own);
        let change = continued
            .filter(|_| !self.own_events.is_multiple_of(WHOLE_EVERY))
            .and_then(|_| pack(gateway, &difference(&self.stored, &state)));
        let (kind, payload) = change.map_or((STATE, whole), |change| (CHANGE, change));
        let epoch = along.epoch.unwrap_or(
            self.head
                .as_ref()
                .map_or(0, |head| head.epoch)
                .saturating_add(continued.is_none().into()),
        );
        let head = Head {
            epoch,
            writer: own.clone(),
            revision: self.own_events,
            home: along.home.unwrap_or_else(|| own.clone()),
        };
        let stream = stream_of(&self.name, own);
        let mut record = Event::bare(stream.clone(), kind, payload.into());
        record.metadata =
            [(EPOCH.to_owned(), epoch.to_string()), (HOME.to_owned(), head.home.to_string())]
                .into();
        if let Some(pass) = along.pass.as_ref().filter(|_| self.head.is_none()) {
            record.metadata.extend(pass.authorship());
        }
        let expected =
            self.own_events.checked_sub(1).map_or(Expected::NoStream, Expected::Revision);
        let mut expectations = vec![Expectation { stream, expected }];
        if self.head.is_none() && along.epoch.is_none() {
            expectations.extend(self.become_owner(gateway).await?);
        }
        let events = along.events.into_iter().chain([record]).collect();
        let submission = Submission { expectations, ..Request { producer: None, events }.into() };
        // The state was decided here, so a node that no longer leads must not pass it on.
        let call = Call {
            is_forwarded: true,
            ..Call::new(along.pass.unwrap_or_else(|| gateway.access().own_pass()), None).checked()
        };
        gateway.appends().submit(call, submission.into()).await?;
        self.head = Some(head);
        self.stored = state;
        self.own_events += 1;
        Ok(())
    }

    /// Waits until no other region can write the first state. Returns the expectations for writing it.
    async fn become_owner(&self, gateway: &Gateway) -> Result<Vec<Expectation>, Trouble> {
        let name = &self.name;
        let exists = |region: &Region| {
            let mut writers = region.membership().statuses();
            writers.any(|(writer, _)| region.stream(&stream_of(name, writer)).is_some())
        };
        let owned = Owned { stream: name.clone(), life: 0 };
        let claimed =
            gateway.appends().become_owner(&owned, &exists, Instant::now() + ANSWER_WITHIN).await;
        claimed.map_err(Failed::from)?.ok_or(Trouble::Elsewhere)
    }
}

/// Applies an event of a ledger to its state. Returns `None` if no coordinator has written it.
pub(in crate::topics) fn fold(state: &mut Value, kind: &str, payload: &[u8]) -> Option<()> {
    if kind == STATE {
        *state = Value::Null;
    }
    unpack(payload).map(|patch| apply(state, patch))
}

/// Returns the payload for a state or a change, if it fits into an event.
fn pack(gateway: &Gateway, json: &Value) -> Option<Vec<u8>> {
    let room = gateway.settings().limits.payload_bytes;
    let mut payload = serde_json::to_vec(json).ok()?;
    if (room + 1..=UNPACKED_BYTES).contains(&payload.len()) {
        payload = zstd::bulk::compress(&payload, 1).ok()?;
    }
    (payload.len() <= room).then_some(payload)
}

fn unpack(payload: &[u8]) -> Option<Value> {
    if payload.starts_with(&PACKED) {
        serde_json::from_slice(&zstd::bulk::decompress(payload, UNPACKED_BYTES).ok()?).ok()
    } else {
        serde_json::from_slice(payload).ok()
    }
}

/// Returns the merge patch that makes `new` of `old`. Null and a missing field mean the same.
fn difference(old: &Value, new: &Value) -> Value {
    let (Value::Object(old), Value::Object(new)) = (old, new) else { return new.clone() };
    let removed =
        old.keys().filter(|key| !new.contains_key(*key)).map(|key| (key.clone(), Value::Null));
    let before = |key: &String| old.get(key).unwrap_or(&Value::Null);
    let changed = new.iter().filter(|(key, value)| before(key) != *value);
    changed
        .map(|(key, value)| (key.clone(), difference(before(key), value)))
        .chain(removed)
        .collect()
}

fn apply(state: &mut Value, patch: Value) {
    match (state, patch) {
        (Value::Object(state), Value::Object(patch)) => {
            for (key, value) in patch {
                if value.is_null() {
                    state.remove(&key);
                } else {
                    apply(state.entry(key).or_insert(Value::Null), value);
                }
            }
        }
        (state, patch) => *state = patch,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_change_names_only_what_differs_and_leads_to_the_new_state() {
        let mut state =
            json!({"a": {"0": 1, "1": 2, "2": 3}, "b": [1], "c": {"x": 1}, "same": {"y": 1}});
        let new =
            json!({"a": {"0": 1, "1": 5}, "b": [], "c": {}, "d": {"z": {}}, "same": {"y": 1}});
        let patch = difference(&state, &new);
        assert_eq!(
            patch,
            json!({"a": {"1": 5, "2": null}, "b": [], "c": {"x": null}, "d": {"z": {}}})
        );
        apply(&mut state, patch);
        assert_eq!(state, new);
    }
}
