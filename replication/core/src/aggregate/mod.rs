//! Aggregates: states computed from the events of a stream. They are the same in every region that
//! holds the same events.
//!
//! A [`Definition`] belongs to a category. It names the fields of the category's aggregates and
//! says what changes them: [`Operations`], which are events sent for that purpose, and
//! [`Statement`]s about ordinary events.
//!
//! A [`State`] takes the events of one stream in any causal order, such as that of a region's log,
//! and always reaches the same value. The effect of an operation depends on the operation itself,
//! on its identity, and on what its region held when it was made. It never depends on when the
//! operation arrived.
//!
//! To merge concurrent operations, a state keeps records of them, but only while they can matter.
//! An event that every region holds is *stable*: the region of every later event holds it. So a stable
//! event needs no record, and [`State::settle`] drops what is left of it. Sets need no such records
//! in the first place (docs/adr/0009-aggregates.md).
//!
//! Besides these merged fields there are ordered fields. The same kind of statement changes them,
//! but one event after the other, in the global order. [`Ordered`] holds the ordered fields of a
//! stream.

mod best;
mod bounded;
mod catalog;
mod copies;
mod counter;
mod definition;
mod document;
mod ends;
mod field;
mod list;
mod map;
mod memory;
mod merging;
mod operation;
mod ordered;
mod removals;
mod renames;
mod repeats;
mod selection;
mod set;
mod statement;
mod steps;
mod tag;
#[cfg(test)]
mod tests;
mod trial;
mod twins;
mod value;
mod work;

pub(crate) use bounded::Amount;
pub use catalog::Catalog;
pub(crate) use copies::{Attempt, Copies, Stored, Unstable};
pub use definition::{ANY_TYPE, BadDefinition, DEFINITION_BYTES, Definition, Kind, Losers, Wins};
pub use ends::Ends;
pub use list::{ELEMENT_ID_BYTES, ElementId, NoElementId};
pub use operation::{Action, BadOperation, EVENT_TYPE, OPERATIONS, Operation, Operations};
pub(crate) use operation::{RIGHTS_TYPE, context_of_hex, hex_of_context};
pub use ordered::Ordered;
pub use selection::{SELECTED_MAX, Selection};
pub use statement::{BadPayload, BadStatement, Statement};
pub(crate) use tag::Mark;
pub use tag::Origins;
pub use trial::{Dropped, Trial};
pub use value::{BadValue, VALUE_BYTES, Value};

use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::event::{EventId, ProducerTag};
use crate::happened::Happened;
use crate::id::Dot;
use crate::json::{Json, Map};
use crate::planted::{self, Bug};
use crate::stamp::Stamp;
use field::Field;
use list::{Ids, List};
use statement::{Payload, Scope};
use tag::{Loader, Place, Writer};
use work::Work;

/// Event of the aggregate's stream, with what was known where it was written.
#[derive(Debug, Clone, Copy)]
pub struct Input<'a> {
    /// Identity of the event.
    pub dot: &'a Dot,
    /// Stamp of the event.
    pub stamp: Stamp,
    /// All events that its region held before it.
    pub held: &'a Context,
    /// Identity of the request, which is the same for a retry in another region. See [`identity`].
    pub identity: u128,
    /// Stream of the event.
    pub stream: &'a str,
    /// Type of the event.
    pub kind: &'a str,
    /// Payload of the event.
    pub payload: &'a [u8],
    /// Time and region that the event names itself, for `@time` and `@region`.
    pub happened: Happened<'a>,
    /// True if the event changes rights or deletes its stream, and [is marked](crate::rights::is_marked).
    pub is_marked: bool,
}

impl Input<'_> {
    /// Returns the place of its `nth` operation.
    fn place(&self, nth: u32, origins: &mut Origins) -> Place<'_> {
        Place {
            tag: origins.tag(self.dot, nth),
            mark: Mark { identity: self.identity, nth },
            stamp: self.stamp,
            held: self.held,
            observed: None,
            undone: false,
            is_marked: self.is_marked,
            may_repeat: self.may_repeat(),
        }
    }

    /// Returns false if the client gave no id, so that no other event can be the same request.
    fn may_repeat(&self) -> bool {
        self.identity != u128::from_be_bytes(EventId::of_dot(self.dot).0)
    }

    fn payload(&self) -> Payload<'_> {
        Payload::new(self.payload)
    }

    /// Returns the parts of the event that statements can read.
    fn scope<'a>(&'a self, payload: &'a Payload<'a>, ordered: &'a [Value]) -> Scope<'a> {
        Scope {
            payload,
            item: None,
            stream: self.stream,
            kind: self.kind,
            region: self.happened.region.unwrap_or(self.dot.origin.region.as_str()),
            unix_ms: self.happened.unix_ms.unwrap_or(self.stamp.unix_ms()),
            ordered,
        }
    }
}

/// Returns the identity that an event shares with its retry in another region.
///
/// This is the event's id, if the client gave one. Otherwise it is made of the producer's sequence
/// and the event's place in the request. Without a producer it is made of the dot, which no other
/// event has.
pub fn identity(
    id: Option<EventId>,
    producer: Option<&ProducerTag>,
    nth_of_request: u64,
    dot: &Dot,
) -> u128 {
    if planted::is(Bug::RetryCountedTwice) {
        return u128::from_be_bytes(EventId::of_dot(dot).0);
    }
    if let Some(id) = id {
        return u128::from_be_bytes(id.0);
    }
    let Some(tag) = producer else { return u128::from_be_bytes(EventId::of_dot(dot).0) };
    let mut bytes = Vec::with_capacity(36);
    bytes.put(&tag.id.0);
    bytes.put_u32(tag.epoch);
    bytes.put_u64(tag.sequence);
    bytes.put_u64(nth_of_request);
    xxhash_rust::xxh3::xxh3_128(&bytes)
}

/// Returns true if the payload of events of this type is a list of operations.
pub fn has_operations(kind: &str) -> bool {
    kind == EVENT_TYPE || kind == RIGHTS_TYPE
}

/// Reason why a statement or operation of an event was left out. It is the same in every region.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadEvent {
    /// One of its operations is not possible.
    #[error(transparent)]
    Operation(#[from] BadOperation),
    /// A statement about events of its type cannot be applied to it.
    #[error("{text:?}: {source}")]
    Statement {
        /// Text of the statement.
        text: String,
        /// Problem with the event.
        source: BadPayload,
    },
}

impl BadEvent {
    /// Returns the text of the statement that failed.
    fn statement(&self) -> Option<&str> {
        if let Self::Statement { text, .. } = self { Some(text) } else { None }
    }
}

/// Numbers of an event's operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Applied {
    /// Operations that were done.
    pub done: usize,
    /// Operations on fields that the definition lacks.
    pub skipped: usize,
}

/// Aggregate of one stream, under one definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    /// Fields in the order of the definition. Ordered fields are not among them.
    fields: Vec<Field>,
    ends: Ends,
    events: u64,
    bad: u64,
    has_live_events: bool,
}

impl State {
    /// Returns the aggregate of a stream without events.
    pub fn new(definition: &Definition) -> Self {
        let fields = definition.merged().map(|(_, kind)| Field::new(kind)).collect();
        Self { fields, ends: Ends::default(), events: 0, bad: 0, has_live_events: false }
    }

    /// Applies the next event of the stream. Events may come in any order that puts an event after
    /// everything that its region held. `stable` is a cut that every region held before it wrote
    /// any event that is still to come.
    ///
    /// An operation that does not fit the definition is skipped, and so is a statement that fails. The others count.
    ///
    /// # Errors
    /// [`BadEvent`], for the first one that was skipped.
    pub fn apply(
        &mut self,
        definition: &Definition,
        input: &Input<'_>,
        stable: &Context,
        origins: &mut Origins,
    ) -> Result<Applied, BadEvent> {
        self.events += 1;
        self.has_live_events = true;
        let mut work = Work::of(definition, input).inspect_err(|_| self.bad += 1)?;
        self.carry_out(definition, &mut work, input, stable, origins);
        self.bad += u64::from(!work.misfits.is_empty());
        let applied = Applied { done: work.operations.len(), skipped: work.skipped.len() };
        work.misfits.into_iter().next().map_or(Ok(applied), Err)
    }

    /// Counts an event that is deleted, or deletes. Only bounded counters notice it: rights are
    /// changed also by a deleted event, and end with a marker that [is marked](crate::rights::is_marked).
    pub fn apply_deleted(&mut self, definition: &Definition, input: &Input<'_>, stable: &Context) {
        self.events += 1;
        if !definition.has_bounded_counter() {
            return;
        }
        if input.is_marked && input.kind != RIGHTS_TYPE {
            if self.ends.take(input.dot.clone(), input.held) {
                let fields = definition.merged().zip(&mut self.fields);
                let bounded = fields.filter(|((_, kind), _)| **kind == Kind::BoundedCounter);
                bounded.for_each(|((_, kind), field)| *field = Field::new(kind));
            }
        } else if input.kind == RIGHTS_TYPE {
            let mut work = Work::of(definition, input).unwrap_or_default();
            work.operations.retain(|(_, operation)| operation.action.is_about_rights());
            self.carry_out(definition, &mut work, input, stable, &mut Origins::default());
        }
    }

    /// Counts an event that has lost a conflict. It changes no value. But its places in lists stay,
    /// because events that count may be placed beside them.
    pub fn apply_lost(&mut self, definition: &Definition, input: &Input<'_>) {
        self.events += 1;
        self.has_live_events = true;
        let work = definition.has_list().then(|| Work::of(definition, input).ok()).flatten();
        for (nth, Operation { field, key, action }) in work.unwrap_or_default().operations {
            let mut fields = definition.merged().zip(&mut self.fields);
            let list = match fields.find(|((name, kind), _)| **name == field && kind.is_list()) {
                Some((_, Field::Map(map))) => key.map(|key| map.field_mut(&Kind::List, &key)),
                named => named.map(|(_, field)| field),
            };
            if let Some(Field::List(list)) = list {
                list.reserve(&action, Mark { identity: input.identity, nth });
            }
        }
    }

    fn carry_out(
        &mut self,
        definition: &Definition,
        work: &mut Work,
        input: &Input<'_>,
        stable: &Context,
        origins: &mut Origins,
    ) {
        if !self.ends.is_current(input.held) {
            work.operations.retain(|(_, operation)| !operation.action.is_about_rights());
        }
        for ((nth, operation), undone) in work.operations.iter().zip(work.undone()) {
            let observed = work.observed.as_ref();
            let place = Place { observed, undone, ..input.place(*nth, origins) };
            let mut fields = definition.merged().zip(&mut self.fields);
            let named = fields.find(|((name, _), _)| **name == operation.field);
            let ((_, kind), field) = named.expect("the operation was checked");
            field.apply(kind, operation.key.as_deref(), &operation.action, &place, stable);
        }
    }

    /// Rewrites an operation of a request that names a place in a list, by index or by neighbour,
    /// into the form that events have. Leaves other operations as they are.
    ///
    /// # Errors
    /// A text that says why the list has no such place.
    pub fn place(&self, definition: &Definition, operation: &mut Json) -> Result<(), String> {
        self.place_with(definition, operation, Ids::Slots)
    }

    /// Does the same as [`place`](Self::place), as releases before format 4 did. Logs still hold such events.
    #[cfg(test)]
    fn place_for_earlier_releases(
        &self,
        definition: &Definition,
        operation: &mut Json,
    ) -> Result<(), String> {
        self.place_with(definition, operation, Ids::Paths)
    }

    fn place_with(&self, definition: &Definition, json: &mut Json, ids: Ids) -> Result<(), String> {
        let text = |name: &str| json.get(name).and_then(Json::as_str);
        let mut fields = definition.merged().zip(&self.fields);
        let named =
            fields.find(|((name, kind), _)| Some(&***name) == text("field") && kind.is_list());
        let field = match named.map(|(_, field)| field) {
            Some(Field::Map(map)) => text("key").and_then(|key| map.field(key)),
            field => field,
        };
        match (field, json) {
            (Some(Field::List(list)), Json::Object(operation)) => list.place(operation, ids),
            (_, Json::Object(operation)) if named.is_some() => {
                List::default().place(operation, ids)
            }
            _ => Ok(()),
        }
    }

    /// Counts events that are deleted. They have no effect.
    pub fn skip(&mut self, events: u64) {
        self.events += events;
    }

    /// Drops records that no later event can need.
    pub fn settle(&mut self, definition: &Definition, stable: &Context) {
        self.ends.settle(stable);
        for ((_, kind), field) in definition.merged().zip(&mut self.fields) {
            field.settle(kind, stable);
        }
    }

    /// Returns the value that readers see: an object with every merged field.
    pub fn value(&self, definition: &Definition) -> Map {
        let fields = definition.merged().zip(&self.fields);
        fields.map(|((name, kind), field)| (name.clone(), field.value(kind))).collect()
    }

    /// Returns the selected parts of the [`value`](Self::value). The cost does not depend on the other keys of a map.
    pub fn select(&mut self, definition: &Definition, selection: &Selection) -> Map {
        let of = |((name, kind), field): ((&String, &Kind), &mut Field)| {
            Some((name.clone(), selection.of(name, kind, field)?))
        };
        definition.merged().zip(&mut self.fields).filter_map(of).collect()
    }

    /// Returns the number of events applied, including bad ones.
    pub fn events(&self) -> u64 {
        self.events
    }
    /// Returns true if the stream has an event that is not deleted, or if a bounded counter has rights left.
    pub fn exists(&self) -> bool {
        let has_rights = |field: &Field| matches!(field, Field::Bounded(_)) && !field.is_blank();
        self.has_live_events || self.fields.iter().any(has_rights)
    }
    /// Returns the number of bad events.
    pub fn bad(&self) -> u64 {
        self.bad
    }
    /// Returns the approximate number of bytes of memory in use.
    pub fn memory(&self) -> usize {
        let fields = self.fields.len() * size_of::<Field>();
        size_of::<Self>() + fields + self.fields.iter().map(Field::memory).sum::<usize>()
    }

    /// Returns bytes that are equal in all regions that hold the same events of the stream.
    pub fn canonical(&self, definition: &Definition) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_varint(self.events);
        out.put_varint(self.bad);
        for ((_, kind), field) in definition.merged().zip(&self.fields) {
            field.canonical(kind, &mut out);
        }
        out
    }

    /// Appends the whole state. [`decode`](Self::decode) reads it back.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut writer = Writer::default();
        self.fields.iter().for_each(|field| field.encode(&mut writer));
        self.ends.encode(&mut writer.bytes);
        writer.bytes.put_byte(self.has_live_events.into());
        writer.finish_state(VERSION, [self.events, self.bad], out);
    }

    /// Reads what [`encode`](Self::encode) wrote under the same definition.
    ///
    /// # Errors
    /// Any [`DecodeError`].
    pub fn decode(
        definition: &Definition,
        reader: Reader,
        origins: &mut Origins,
    ) -> Result<Self, DecodeError> {
        let ([events, bad], mut loader) = Loader::of_state(VERSION, reader, origins)?;
        let fields = definition.merged().map(|(_, kind)| Field::decode(kind, &mut loader));
        let fields = fields.collect::<Result<_, _>>()?;
        let ends = Ends::decode(&mut loader.reader)?;
        let has_live_events = loader.reader.byte("presence of live events")? != 0;
        loader.reader.finish("state")?;
        Ok(Self { fields, ends, events, bad, has_live_events })
    }
}

const VERSION: u8 = 6;
