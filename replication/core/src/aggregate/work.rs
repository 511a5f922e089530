//! The operations that an event does under a definition.

use std::collections::BTreeSet;

use super::definition::{Definition, Kind};
use super::operation::{Action, BadOperation, EVENT_TYPE, Operation, Operations, RIGHTS_TYPE};
use super::statement::{BadPayload, ITEMS, Payload, Scope, Statement};
use super::value::Value;
use super::{BadEvent, Input};
use crate::context::Context;
use crate::event::Event;
use crate::happened::Happened;
use crate::id::Origin;
use crate::json::Number;
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

/// Operations that an event is to do, each with its number in the event.
#[derive(Default)]
pub(super) struct Work {
    pub(super) operations: Vec<(u32, Operation)>,
    pub(super) observed: Option<Context>,
    /// Numbers of the operations that are left out.
    pub(super) skipped: BTreeSet<u32>,
    /// Problems of those among them whose fields the definition has, and of the statements that are left out.
    pub(super) misfits: Vec<BadEvent>,
}

impl Work {
    /// Returns an error if the event has no effect at all.
    pub(super) fn of(definition: &Definition, input: &Input<'_>) -> Result<Self, BadEvent> {
        let sent = match input.kind {
            EVENT_TYPE => Operations::from_json(input.payload)?,
            RIGHTS_TYPE => Operations::of_rights(input.payload, input.is_marked)?,
            _ => return Ok(Self::of_statements(definition, input)),
        };
        // No client can have seen what its region did not hold.
        let observed = sent.observed.map(|observed| observed.meet(input.held));
        let mut work = Self { observed, ..Self::default() };
        // An operation was checked against the definition of its time. It must not depend on
        // whether the others of its event fit a later one.
        let operations = (0..).zip(sent.operations).flat_map(|(nth, operation)| {
            under_present_names(operation, definition).map(move |operation| (nth, operation))
        });
        for (nth, operation) in operations {
            match fitted(operation, definition, input) {
                Ok(operation) => work.operations.extend(operation.map(|fitted| (nth, fitted))),
                Err(bad) if planted::is(Bug::RetiredFieldDropsEvent) => return Err(bad.into()),
                Err(BadOperation::NoField { .. }) => drop(work.skipped.insert(nth)),
                Err(bad) => {
                    work.skipped.insert(nth);
                    work.misfits.push(bad.into());
                }
            }
        }
        Ok(work)
    }

    /// A statement that fails is left out, with its whole loop. It takes nothing from the others, which may be older.
    fn of_statements(definition: &Definition, input: &Input<'_>) -> Self {
        let mut work = Self::default();
        let payload = input.payload();
        let scope = input.scope(&payload, &[]);
        let statements = (0..).step_by(ITEMS).zip(definition.statements(input.kind));
        for (first, statement) in statements.filter(|(_, of)| of.ordered().is_none()) {
            let before = work.operations.len();
            if let Err(bad) = work.add(definition, statement, scope, first) {
                work.operations.truncate(before);
                work.misfits.push(bad);
            }
        }
        work
    }

    fn add(
        &mut self,
        definition: &Definition,
        statement: &Statement,
        scope: Scope<'_>,
        first: u32,
    ) -> Result<(), BadEvent> {
        let bad = |source| BadEvent::Statement { text: statement.text().to_owned(), source };
        for (nth, scope) in (first..).zip(statement.scopes(scope).map_err(bad)?) {
            if let Some(operation) = statement.evaluate(&scope).map_err(bad)? {
                operation.check(definition)?;
                self.operations.push((nth, operation));
            }
        }
        Ok(())
    }

    /// Returns for each operation whether a later one of the same event removes what it adds to a
    /// set.
    pub(super) fn undone(&self) -> Vec<bool> {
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

/// Returns an operation for each field that has its name, or had it. Returns the operation itself if there is none.
fn under_present_names(
    operation: Operation,
    definition: &Definition,
) -> impl Iterator<Item = Operation> + use<> {
    let rename = |field: &String| Operation { field: field.clone(), ..operation.clone() };
    let renamed = Vec::from_iter(definition.renamed(&operation.field).map(rename));
    let stays = renamed.is_empty() || definition.fields.contains_key(&operation.field);
    stays.then_some(operation).into_iter().chain(renamed)
}

impl Definition {
    /// Returns the problem of the first statement that would fail on an ordinary event, if `origin` wrote it at this time.
    ///
    /// A statement that reads ordered fields is tried on their starting values, and fails only for a payload that lacks a path.
    pub fn misfit(&self, event: &Event, origin: &Origin, now: Stamp) -> Option<BadEvent> {
        let happened = Happened::read(event.metadata.iter().map(|(key, value)| (&**key, &**value)));
        let scope = Scope {
            payload: &Payload::new(&event.payload),
            item: None,
            stream: &event.stream,
            kind: &event.kind,
            region: happened.region.unwrap_or(origin.region.as_str()),
            unix_ms: happened.unix_ms.unwrap_or(now.unix_ms()),
            ordered: &Vec::from_iter(self.ordered().map(|(_, first)| first.clone())),
        };
        self.statements(&event.kind).find_map(|statement| {
            if statement.ordered().is_none() {
                return Work::default().add(self, statement, scope, 0).err();
            }
            let tried = statement.scopes(scope).and_then(|mut scopes| {
                scopes.try_for_each(|scope| statement.change(&scope).map(drop))
            });
            let source = tried.err().filter(|source| {
                !statement.reads_field()
                    || matches!(source, BadPayload::NoJson(_) | BadPayload::NoPath(_))
            })?;
            Some(BadEvent::Statement { text: statement.text().to_owned(), source })
        })
    }
}

/// Returns an operation as the definition takes it, or `None` if it changes nothing there.
fn fitted(
    mut operation: Operation,
    definition: &Definition,
    input: &Input<'_>,
) -> Result<Option<Operation>, BadOperation> {
    let is_about_rights = operation.action.is_about_rights();
    let is_in_rights = input.kind == RIGHTS_TYPE;
    if is_in_rights && definition.fields.get(&operation.field) == Some(&Kind::PnCounter) {
        // The field was a bounded counter.
        let number = |amount: u64| Number::of_i128(amount.into());
        match operation.action {
            Action::Earn(amount) => operation.action = Action::Increment(number(amount)),
            Action::Spend(amount) => operation.action = Action::Increment(-number(amount)),
            Action::Pass { .. } | Action::Inherit { .. } => return Ok(None),
            _ => {}
        }
    }
    operation.check(definition)?;
    if is_about_rights == is_in_rights || (is_in_rights && input.is_marked) {
        return Ok(Some(operation));
    }
    let belongs = if is_about_rights { RIGHTS_TYPE } else { EVENT_TYPE };
    Err(BadOperation::Elsewhere {
        action: operation.action.name(),
        field: operation.field,
        belongs,
    })
}
