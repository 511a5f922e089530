//! Ordered fields: for rules that cannot be merged, such as *a withdrawal counts only if there is
//! enough money*.
//!
//! Ordered fields are computed from the events of the stream, one after the other, in the order of
//! (place, stamp, origin, number). This is the global order. So nothing has to be merged, and a statement
//! can read the values that were there before.
//!
//! Values are *settled* if they come from the part of the order where no event can be inserted any
//! more. They are *tentative* if they also include later events that this region holds. An event
//! that is still on its way may come before some of these.
//!
//! All statements of an event see the fields as they were before the event. So of two conditions
//! that exclude each other only one is true, whatever their order, and one event moves a state by
//! one step.

use super::definition::Definition;
use super::repeats::Repeats;
use super::statement::{BadPayload, Change, Scope, Statement};
use super::tag::{Loader, Origins, Writer};
use super::value::Value;
use super::{BadEvent, Input};
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::json::{Map, Number};

const VERSION: u8 = 3;

/// Ordered fields of one stream's aggregate, under one definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ordered {
    /// Values, in the order of the definition's ordered fields.
    values: Vec<Value>,
    repeats: Repeats,
    events: u64,
    bad: u64,
}

impl Ordered {
    /// Returns the ordered fields of a stream without events.
    pub fn new(definition: &Definition) -> Self {
        let values = definition.ordered().map(|(_, first)| first.clone()).collect();
        Self { values, repeats: Repeats::default(), events: 0, bad: 0 }
    }

    /// Applies the next event of the stream, in the global order. `stable` is a
    /// cut that every region held before it wrote any event that is still to come in this order.
    ///
    /// A statement that fails is left out, and the others count. An event has no effect if it repeats a request
    /// that was already applied, from another region that did not know of it.
    ///
    /// # Errors
    /// [`BadEvent`], for the first statement that failed.
    pub fn apply(
        &mut self,
        definition: &Definition,
        input: &Input<'_>,
        stable: &Context,
        origins: &mut Origins,
    ) -> Result<(), BadEvent> {
        self.apply_all(definition, input, stable, origins).into_iter().next().map_or(Ok(()), Err)
    }

    /// Does the same as [`apply`](Self::apply), and returns the problems of all statements.
    pub(super) fn apply_all(
        &mut self,
        definition: &Definition,
        input: &Input<'_>,
        stable: &Context,
        origins: &mut Origins,
    ) -> Vec<BadEvent> {
        self.events += 1;
        // Operations only change merged fields.
        let statements = definition.statements(input.kind);
        let mut statements = statements.filter(|of| of.ordered().is_some()).peekable();
        if statements.peek().is_none() || self.is_repeat(input, stable, origins) {
            return Vec::new();
        }
        let (payload, before) = (input.payload(), self.values.clone());
        let scope = input.scope(&payload, &before);
        let mut misfits = Vec::new();
        for statement in statements {
            let at = statement.ordered().expect("the statement is about an ordered field");
            match changed(self.values[at].clone(), statement, scope) {
                Ok(value) => self.values[at] = value,
                Err(source) => {
                    misfits.push(BadEvent::Statement { text: statement.text().to_owned(), source });
                }
            }
        }
        self.bad += u64::from(!misfits.is_empty());
        misfits
    }

    fn is_repeat(&mut self, input: &Input<'_>, stable: &Context, origins: &mut Origins) -> bool {
        input.may_repeat() && self.repeats.take(&input.place(0, origins), stable)
    }

    /// Counts events that are deleted. They have no effect.
    pub fn skip(&mut self, events: u64) {
        self.events += events;
    }

    /// Drops records that no later event can need.
    pub fn settle(&mut self, stable: &Context) {
        self.repeats.settle(stable);
    }

    /// Returns the value that readers see, field by field.
    pub fn value(&self, definition: &Definition) -> Map {
        let fields = definition.ordered().zip(&self.values);
        fields.map(|((name, _), value)| (name.clone(), value.to_json())).collect()
    }

    /// Returns the number of events applied, including bad ones.
    pub fn events(&self) -> u64 {
        self.events
    }
    /// Returns the number of bad events.
    pub fn bad(&self) -> u64 {
        self.bad
    }
    /// Returns the approximate number of bytes of memory in use.
    pub fn memory(&self) -> usize {
        let values = self.values.iter().map(|value| size_of::<Value>() + value.bytes());
        size_of::<Self>() + values.sum::<usize>() + self.repeats.memory()
    }

    /// Appends the whole state. [`decode`](Self::decode) reads it back.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut writer = Writer::default();
        writer.bytes.put_varint(self.values.len() as u64);
        self.values.iter().for_each(|value| value.encode(&mut writer.bytes));
        self.repeats.encode(&mut writer);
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
        let count = loader.reader.count("ordered fields", 1)?;
        if count != definition.ordered().count() {
            let what = "number of ordered fields";
            let value = count as u64;
            return Err(DecodeError::Invalid { what, value });
        }
        let values = (0..count).map(|_| Value::decode(&mut loader.reader));
        let values = values.collect::<Result<_, _>>()?;
        let repeats = Repeats::decode(&mut loader)?;
        loader.reader.finish("ordered fields")?;
        Ok(Self { values, repeats, events, bad })
    }
}

/// Returns the value of a field after a statement. `value` has what earlier statements of the same event have added.
fn changed(mut value: Value, statement: &Statement, scope: Scope<'_>) -> Result<Value, BadPayload> {
    for scope in statement.scopes(scope)? {
        match statement.change(&scope)? {
            None => {}
            Some(Change::Set(new)) => value = new,
            Some(Change::Add(by)) => value = add(statement.field(), &value, &by)?,
        }
    }
    Ok(value)
}

fn add(field: &str, to: &Value, by: &Number) -> Result<Value, BadPayload> {
    match to {
        Value::Number(number) => {
            let sum = number.checked_add(by);
            sum.map(Value::Number).ok_or_else(|| BadPayload::Overflow(format!("{field} + {by}")))
        }
        other => Err(BadPayload::Kind {
            what: field.to_owned(),
            found: other.kind(),
            wanted: "a number",
        }),
    }
}

#[cfg(test)]
mod tests;
