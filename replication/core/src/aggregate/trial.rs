//! Trials of a new definition on stored events: what counts now, and would not count any more.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;

use super::definition::Definition;
use super::operation::{EVENT_TYPE, RIGHTS_TYPE};
use super::ordered::Ordered;
use super::statement::Statement;
use super::tag::Origins;
use super::work::Work;
use super::{BadEvent, Input};

/// Number of losses after which a trial ends.
const LOSSES_MAX: u64 = 10_000;
/// Number of streams whose ordered fields are tried. Their states are in memory.
const ORDERED_STREAMS_MAX: usize = 100_000;

/// Operations and events that a new definition would drop.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Dropped {
    /// Numbers of operations, by field.
    operations: BTreeMap<String, u64>,
    /// Numbers of events that would be bad, by the statement or operation that fails.
    events: BTreeMap<String, u64>,
}

impl Dropped {
    /// Returns the number of operations and events.
    pub fn count(&self) -> u64 {
        self.operations.values().chain(self.events.values()).sum()
    }

    /// Adds the result of another trial.
    pub fn add(&mut self, other: Self) {
        for (own, other) in
            [(&mut self.operations, other.operations), (&mut self.events, other.events)]
        {
            other.into_iter().for_each(|(name, count)| *own.entry(name).or_default() += count);
        }
    }
}

/// Lists the losses. The text quotes only the definition, because its reader may not be allowed to read events.
impl fmt::Display for Dropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = |count: &u64| if *count == 1 { "" } else { "s" };
        let operations = self.operations.iter();
        let operations = operations
            .map(|(field, count)| format!("{count} operation{} on {field}", plural(count)));
        let events = self.events.iter();
        let events = events.map(|(what, count)| format!("{count} event{} {what}", plural(count)));
        let least = if self.count() >= LOSSES_MAX { "at least " } else { "" };
        write!(f, "{least}{}", operations.chain(events).collect::<Vec<_>>().join(", "))
    }
}

/// Trial of a new definition against the one that counts.
pub struct Trial {
    definitions: [Definition; 2],
    ordered: HashMap<String, [Ordered; 2]>,
    origins: Origins,
    dropped: Dropped,
}

impl Trial {
    /// Begins a trial. Returns `None` if the definitions alone show that nothing can be dropped.
    pub fn of(old: &Definition, new: &Definition) -> Option<Self> {
        let keeps_fields = old.fields.iter().all(|(name, kind)| new.fields.get(name) == Some(kind))
            && old.formerly == new.formerly;
        let adds_statements = new.on.iter().any(|(event, statements)| {
            let known = old.on.get(event).into_iter().flatten();
            statements.iter().any(|new| known.clone().all(|old| old.text() != new.text()))
        });
        (!keeps_fields || adds_statements).then(|| Self {
            definitions: [old.clone(), new.clone()],
            ordered: HashMap::new(),
            origins: Origins::default(),
            dropped: Dropped::default(),
        })
    }

    /// Returns true if it compares these definitions.
    pub fn is_of(&self, old: &Definition, new: &Definition) -> bool {
        self.definitions.each_ref() == [old, new]
    }

    /// Tries the next event of the category.
    pub fn take(&mut self, input: &Input<'_>) {
        let [mut before, mut after] = self.take_ordered(input);
        // Operations that cannot be read are bad under every definition.
        let [Ok(old), Ok(new)] = self.definitions.each_ref().map(|of| Work::of(of, input)) else {
            return;
        };
        if [EVENT_TYPE, RIGHTS_TYPE].contains(&input.kind) {
            let next = &self.definitions[1];
            let kept =
                BTreeSet::from_iter(new.operations.iter().map(|(nth, one)| (*nth, &*one.field)));
            let lost = old.operations.into_iter().filter(|(nth, one)| {
                // The field stays, but no longer has the former name that this operation was sent with.
                let is_unclaimed = next.fields.contains_key(&one.field)
                    && !one.action.is_about_rights()
                    && !kept.contains(&(*nth, &*one.field));
                new.skipped.contains(nth) || is_unclaimed
            });
            lost.for_each(|(_, lost)| *self.dropped.operations.entry(lost.field).or_default() += 1);
            return;
        }
        before.extend(old.misfits);
        after.extend(new.misfits);
        // Of an event that is bad already, only the statements that count now can be lost.
        let [old, new] = &self.definitions;
        let has_failed = |text: &str| before.iter().any(|bad| bad.statement() == Some(text));
        let is_loss = |bad: &BadEvent| {
            let mut failed =
                new.statements(input.kind).filter(|one| bad.statement() == Some(one.text()));
            let field = failed.next().map(Statement::field);
            let mut known =
                old.statements(input.kind).filter(|one| Some(one.field()) == field).peekable();
            before.is_empty()
                || (known.peek().is_some() && !known.any(|one| has_failed(one.text())))
        };
        let bad = after.into_iter().find(is_loss);
        let what = match bad {
            Some(BadEvent::Statement { text, .. }) => format!("on which {text:?} fails"),
            Some(BadEvent::Operation(bad)) => format!("because {bad}"),
            None => return,
        };
        *self.dropped.events.entry(what).or_default() += 1;
    }

    /// Returns the problems of an event for the old and the new ordered fields.
    fn take_ordered(&mut self, input: &Input<'_>) -> [Vec<BadEvent>; 2] {
        let [old, new] = &self.definitions;
        let has_room = self.ordered.len() < ORDERED_STREAMS_MAX;
        if new.has_ordered() && has_room && !self.ordered.contains_key(input.stream) {
            self.ordered.insert(input.stream.to_owned(), [old, new].map(Ordered::new));
        }
        let Some([before, after]) = self.ordered.get_mut(input.stream) else {
            return Default::default();
        };
        // A copy of a request is as good or bad as the first, so no record of it is needed.
        let stable = input.held;
        [(before, old), (after, new)]
            .map(|(fields, of)| fields.apply_all(of, input, stable, &mut self.origins))
    }

    /// Returns true once further events need not be tried.
    pub fn is_over(&self) -> bool {
        self.dropped.count() >= LOSSES_MAX
    }

    /// Returns the result so far.
    pub fn dropped(&self) -> &Dropped {
        &self.dropped
    }
}
