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
mod counter;
mod definition;
mod field;
mod list;
mod memory;
mod operation;
mod ordered;
mod repeats;
mod set;
mod statement;
mod tag;
#[cfg(test)]
mod tests;
mod value;

use std::collections::BTreeSet;

pub use definition::{ANY_TYPE, BadDefinition, DEFINITION_BYTES, Definition, Kind};
pub use list::{ELEMENT_ID_BYTES, ElementId, NoElementId};
pub use operation::{Action, BadOperation, EVENT_TYPE, OPERATIONS, Operation, Operations};
pub(crate) use operation::{RIGHTS_TYPE, context_of_hex, hex_of_context};
pub use ordered::Ordered;
pub use statement::{BadPayload, BadStatement, Statement};
pub use tag::Origins;
pub use value::{BadValue, VALUE_BYTES, Value};

use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::event::{EventId, ProducerTag};
use crate::happened::Happened;
use crate::id::Dot;
use crate::json::Map;
use crate::planted::{self, Bug};
use crate::stamp::Stamp;
use field::Field;
use statement::{Payload, Scope};
use tag::{Loader, Mark, Place, Writer};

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
        }
    }

    /// Returns the parts of the event that statements can read.
    fn scope<'a>(&'a self, ordered: &'a [Value]) -> Scope<'a> {
        Scope {
            payload: Payload::new(self.payload),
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

/// Reason why an event was left out of its aggregate. It is the same in every region.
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

/// Aggregate of one stream, under one definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    /// Fields in the order of the definition. Ordered fields are not among them.
    fields: Vec<Field>,
    events: u64,
    bad: u64,
}

impl State {
    /// Returns the aggregate of a stream without events.
    pub fn new(definition: &Definition) -> Self {
        let fields = definition.merged().map(|(_, kind)| Field::new(kind)).collect();
        Self { fields, events: 0, bad: 0 }
    }

    /// Applies the next event of the stream. Events may come in any order that puts an event after
    /// everything that its region held. `stable` is a cut that every region held before it wrote
    /// any event that is still to come.
    ///
    /// An event has its whole effect or none. Returns the number of operations done.
    ///
    /// # Errors
    /// [`BadEvent`]. The event is counted, but has no effect.
    pub fn apply(
        &mut self,
        definition: &Definition,
        input: &Input<'_>,
        stable: &Context,
        origins: &mut Origins,
    ) -> Result<usize, BadEvent> {
        self.events += 1;
        if input.kind == RIGHTS_TYPE {
            return self.apply_rights(definition, input, stable, origins);
        }
        let work = Work::of(definition, input).inspect_err(|_| self.bad += 1)?;
        let undone = work.undone();
        for ((nth, operation), undone) in work.operations.iter().zip(undone) {
            let observed = work.observed.as_ref();
            let place = Place { observed, undone, ..input.place(*nth, origins) };
            self.carry_out(definition, operation, &place, stable);
        }
        Ok(work.operations.len())
    }

    /// Does an operation that was checked.
    fn carry_out(
        &mut self,
        definition: &Definition,
        operation: &Operation,
        place: &Place<'_>,
        stable: &Context,
    ) {
        let mut fields = definition.merged().zip(&mut self.fields);
        let named = fields.find(|((name, _), _)| **name == operation.field);
        let ((_, kind), field) = named.expect("the operation was checked");
        field.apply(kind, operation.key.as_deref(), &operation.action, place, stable);
    }

    /// Applies an event that changes rights, operation by operation. A region that could spend
    /// rights has spent them, whatever else the event was to do.
    fn apply_rights(
        &mut self,
        definition: &Definition,
        input: &Input<'_>,
        stable: &Context,
        origins: &mut Origins,
    ) -> Result<usize, BadEvent> {
        let sent = Operations::of_rights(input.payload).inspect_err(|_| self.bad += 1)?;
        let mut done = 0;
        let mut wrong = None;
        for (nth, operation) in (0..).zip(&sent.operations) {
            if let Err(bad) = operation.check_rights(definition) {
                wrong = wrong.or(Some(bad));
                continue;
            }
            self.carry_out(definition, operation, &input.place(nth, origins), stable);
            done += 1;
        }
        match wrong {
            None => Ok(done),
            Some(bad) => {
                self.bad += 1;
                Err(bad.into())
            }
        }
    }

    /// Counts events that are deleted. They have no effect.
    pub fn skip(&mut self, events: u64) {
        self.events += events;
    }

    /// Drops records that no later event can need.
    pub fn settle(&mut self, definition: &Definition, stable: &Context) {
        for ((_, kind), field) in definition.merged().zip(&mut self.fields) {
            field.settle(kind, stable);
        }
    }

    /// Returns the value that readers see: an object with every merged field.
    pub fn value(&self, definition: &Definition) -> Map {
        let fields = definition.merged().zip(&self.fields);
        fields.map(|((name, kind), field)| (name.clone(), field.value(kind))).collect()
    }

    /// Returns the number of events applied, including bad ones.
    pub fn events(&self) -> u64 {
        self.events
    }
    /// Returns the number of events that were left out because they are bad.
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
        loader.reader.finish("state")?;
        Ok(Self { fields, events, bad })
    }
}

const VERSION: u8 = 3;

/// Operations that an event is to do.
struct Work {
    operations: Vec<(u32, Operation)>,
    observed: Option<Context>,
}

impl Work {
    fn of(definition: &Definition, input: &Input<'_>) -> Result<Self, BadEvent> {
        if input.kind == EVENT_TYPE {
            let sent = Operations::from_json(input.payload)?;
            sent.operations.iter().try_for_each(|operation| operation.check_plain(definition))?;
            // No client can have seen what its region did not hold.
            let observed = sent.observed.map(|observed| observed.meet(input.held));
            return Ok(Self { operations: (0..).zip(sent.operations).collect(), observed });
        }
        let mut work = Self { operations: Vec::new(), observed: None };
        let statements = definition.statements(input.kind);
        let scope = input.scope(&[]);
        for (nth, statement) in (0..).zip(statements).filter(|(_, of)| of.ordered().is_none()) {
            let bad = |source| BadEvent::Statement { text: statement.text().to_owned(), source };
            if let Some(operation) = statement.evaluate(&scope).map_err(bad)? {
                operation.check(definition)?;
                work.operations.push((nth, operation));
            }
        }
        Ok(work)
    }

    /// Returns for each operation whether a later one of the same event removes what it adds to a
    /// set.
    fn undone(&self) -> Vec<bool> {
        let mut taken: BTreeSet<(&str, Option<&Value>)> = BTreeSet::new();
        let undone = self.operations.iter().rev().map(|(_, Operation { field, key, action })| {
            let field = field.as_str();
            let all = taken.contains(&(field, None));
            let undone = match action {
                Action::Add(value) => all || taken.contains(&(field, Some(value))),
                Action::Set(_) | Action::Enable => all,
                _ => false,
            };
            match action {
                Action::Remove(value) => drop(taken.insert((field, Some(value)))),
                Action::Set(_) | Action::Disable => drop(taken.insert((field, None))),
                _ => {}
            }
            undone && key.is_none()
        });
        let mut undone: Vec<bool> = undone.collect();
        undone.reverse();
        undone
    }
}
