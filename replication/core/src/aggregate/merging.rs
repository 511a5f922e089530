//! The merge of definitions that regions have declared with the same version at the same time.
//!
//! A *part* is the type of a field, the statements about one field for one event type, or the choice for losers or bad
//! events. Each comes from the latest declaration that has changed it since the previous version. No field and no former name
//! is removed.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::definition::{Definition, Losers};
use super::statement::Statement;

/// Declarations of the highest version, the latest first, and those of the version before it.
#[derive(Clone, Copy)]
pub(super) struct Versions<'a> {
    pub(super) highest: &'a [&'a Arc<Definition>],
    pub(super) previous: &'a [&'a Arc<Definition>],
}

impl Definition {
    /// Returns the statements that events of exactly this type have for a field.
    fn about(&self, event: &str, field: &str) -> Vec<&Statement> {
        self.on.get(event).into_iter().flatten().filter(|one| one.field() == field).collect()
    }

    fn texts_about(&self, event: &str, field: &str) -> Vec<&str> {
        self.about(event, field).into_iter().map(Statement::text).collect()
    }

    /// Returns the pairs of event type and field that have statements.
    fn subjects(&self) -> impl Iterator<Item = (&str, &str)> {
        self.on.iter().flat_map(|(event, all)| all.iter().map(move |one| (&**event, one.field())))
    }

    /// Describes what `other` declares, and this definition does not.
    pub fn lacks_of(&self, other: &Self) -> Vec<String> {
        let fields = other.fields.keys().filter(|name| self.type_of(name) != other.type_of(name));
        let fields = fields.filter_map(|name| Some(format!("{name} = {:?}", other.type_of(name)?)));
        let subjects = BTreeSet::from_iter(other.subjects());
        let statements = subjects.into_iter().flat_map(|subject| self.lacks_about(other, subject));
        let losers = other.losers.filter(|_| self.ignores_losers() != other.ignores_losers());
        let losers = losers.map(|losers| format!("losers = {:?}", losers.name()));
        let bad_events = other.refuses_bad_events && !self.refuses_bad_events;
        let bad_events = bad_events.then(|| r#"bad_events = "refuse""#.to_owned());
        fields.chain(statements).chain(losers).chain(bad_events).collect()
    }

    fn lacks_about(&self, other: &Self, (event, field): (&str, &str)) -> Vec<String> {
        let own = self.texts_about(event, field);
        let lacking =
            other.texts_about(event, field).into_iter().filter(|text| !own.contains(text));
        lacking.map(|text| format!("{event}: {text}")).collect()
    }
}

impl<'a> Versions<'a> {
    /// Returns the merged definition. That is the latest declaration if the merge is not a valid definition.
    pub(super) fn merged(self) -> Arc<Definition> {
        let latest = self.highest[0];
        if self.highest.len() == 1 {
            return Arc::clone(latest);
        }
        let mut all = Definition::clone(latest);
        for name in BTreeSet::from_iter(self.highest.iter().flat_map(|one| one.fields.keys())) {
            let has_it = |one: &Definition| one.fields.contains_key(name);
            let Some(from) = self.choose(has_it, |one| one.type_of(name)) else { continue };
            all.fields.extend(from.fields.get(name).map(|kind| (name.clone(), kind.clone())));
            all.own_rights.remove(name);
            all.own_rights.extend(from.own_rights.get(name).cloned());
        }
        let subjects = self.highest.iter().flat_map(|one| one.subjects());
        for (event, field) in BTreeSet::from_iter(subjects) {
            let fits = |one: &Definition| one.fields.get(field) == all.fields.get(field);
            let texts = |one: &'a Definition| {
                Some(one.texts_about(event, field)).filter(|texts| !texts.is_empty())
            };
            let Some(from) = self.choose(fits, texts) else { continue };
            if texts(from) != texts(latest) {
                let statements = all.on.entry(event.to_owned()).or_default();
                statements.retain(|one| one.field() != field);
                statements.extend(from.about(event, field).into_iter().cloned());
            }
        }
        all.formerly.clear();
        for (field, names) in self.highest.iter().flat_map(|one| &one.formerly) {
            if all.fields.get(field).is_some_and(|kind| kind.obstacle_to_renaming().is_none()) {
                all.formerly.entry(field.clone()).or_default().extend(names.iter().cloned());
            }
        }
        let strictest = self.choose(|_| true, |one| one.refuses_bad_events.then_some(()));
        all.refuses_bad_events = strictest.is_some_and(|from| from.refuses_bad_events);
        all.losers = self.choose(|_| true, |one| one.losers).and_then(|from| from.losers);
        // A field with acknowledged operations matters more. The commands then warn that losers count.
        if all.has_bounded_counter() || all.has_ordered() {
            all.losers.take_if(|losers| *losers == Losers::Ignore);
        }
        // Statements are read again, against all fields.
        Definition::from_json(&all.to_json()).map_or_else(|_| Arc::clone(latest), Arc::new)
    }

    /// Returns the declaration that a part comes from, among those that `fit`. A change wins over what the previous version
    /// had, then something over nothing, then the later declaration.
    fn choose<T: PartialEq>(
        self,
        fits: impl Fn(&Definition) -> bool,
        part: impl Fn(&'a Definition) -> Option<T>,
    ) -> Option<&'a Definition> {
        let rank = |one: &&'a Definition| {
            let own = part(one);
            let is_changed = self.previous.iter().all(|old| part(old) != own);
            (is_changed, own.is_some())
        };
        self.highest.iter().rev().map(|one| &***one).filter(|one| fits(one)).max_by_key(rank)
    }

    /// Describes the statements that a declaration has added or changed, and that `merged` lacks.
    pub(super) fn dropped(self, merged: &Definition) -> Vec<String> {
        let mut dropped = BTreeSet::new();
        for one in self.highest {
            for subject in BTreeSet::from_iter(one.subjects()) {
                let texts = one.texts_about(subject.0, subject.1);
                let is_old =
                    |old: &&Arc<Definition>| old.texts_about(subject.0, subject.1) == texts;
                if self.previous.is_empty() || !self.previous.iter().all(is_old) {
                    dropped.extend(merged.lacks_about(one, subject));
                }
            }
        }
        dropped.into_iter().collect()
    }
}
