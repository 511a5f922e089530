//! Differences between two values of an aggregate, and the operations that remove them.
//!
//! The caller compares again afterwards. So a value that no operation can make is simply left out here.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use anabranch_core::Context;
use anabranch_core::aggregate::{
    Action, Definition, Kind, OPERATIONS, Operation, Operations, Value,
};
use anabranch_core::json::{Json, Map, Number};

/// Field that does not have its old value.
pub struct Field<'a> {
    pub name: &'a str,
    kind: &'a Kind,
    old: Json,
    now: Json,
}

/// Returns the fields that differ. `now` is the value as a node shows it.
pub fn fields<'a>(definition: &'a Definition, old: &Map, now: &Map) -> Vec<Field<'a>> {
    let fields = definition.fields.iter().map(|(name, kind)| {
        let now = now.get(name).unwrap_or(&Json::Null);
        let now = if matches!(kind, Kind::Ordered(_)) { &now["tentative"] } else { now };
        Field { name, kind, old: without_ids(kind, &old[name]), now: without_ids(kind, now) }
    });
    fields.filter(|field| field.old != field.now).collect()
}

/// Drops the ids of list elements, because a correction gives them new ones.
fn without_ids(kind: &Kind, value: &Json) -> Json {
    match kind {
        Kind::List => members(value).map(|element| element["value"].clone()).collect(),
        Kind::Map(inner, _) => {
            Json::object(entries(value).map(|(key, value)| (key, without_ids(inner, value))))
        }
        _ => value.clone(),
    }
}

/// Renames the regions in the value of a bounded counter. Rights of regions that get the same name add up.
pub fn move_rights(counter: &mut Json, rename: impl Fn(&str) -> String) {
    let mut moved = BTreeMap::<String, Number>::new();
    for (region, amount) in entries(&counter["rights"]) {
        let sum = moved.entry(rename(region)).or_default();
        let Some(more) = amount.as_total().and_then(|amount| sum.checked_add(&amount)) else {
            return;
        };
        *sum = more;
    }
    let rights = Json::object(moved.iter().map(|(region, sum)| (region, Json::from_total(sum))));
    *counter = Json::object([("value", counter["value"].clone()), ("rights", rights)]);
}

/// Returns the payloads by which region `here` gives other regions the rights that they lack.
pub fn passes(fields: &[Field<'_>], here: &str) -> Vec<Operations> {
    let counters = fields.iter().filter(|field| *field.kind == Kind::BoundedCounter);
    let passes = counters.flat_map(|field| {
        let others = entries(&field.old["rights"]).filter(|(region, _)| *region != here);
        others.filter_map(|(region, old)| {
            let now = field.now["rights"][region].as_u64().unwrap_or(0);
            let amount = old.as_u64()?.checked_sub(now).filter(|amount| *amount > 0)?;
            Some(field.operation(None, Action::Pass { amount, to: region.parse().ok()? }))
        })
    });
    payloads(&passes.collect::<Vec<_>>())
}

/// Returns the payloads that give the merged fields their old values.
pub fn operations(fields: &[Field<'_>]) -> Vec<Operations> {
    fields.iter().flat_map(Field::payloads).collect()
}

impl Field<'_> {
    fn operation(&self, key: Option<&str>, action: Action) -> Operation {
        Operation { field: self.name.to_owned(), key: key.map(Into::into), action }
    }

    fn payloads(&self) -> Vec<Operations> {
        if let Kind::Map(inner, _) = self.kind {
            let keys: BTreeSet<_> =
                entries(&self.old).chain(entries(&self.now)).map(|(key, _)| key).collect();
            let keys = keys.into_iter().filter(|key| self.old.get(key) != self.now.get(key));
            let operations = keys.flat_map(|key| {
                let actions = match self.old.get(key) {
                    Some(old) => actions(inner, old, &self.now[key]),
                    None => vec![Action::RemoveKey],
                };
                actions.into_iter().map(|action| self.operation(Some(key), action))
            });
            return payloads(&operations.collect::<Vec<_>>());
        }
        let actions = actions(self.kind, &self.old, &self.now).into_iter();
        let operations = actions.map(|action| self.operation(None, action));
        if *self.kind == Kind::MvRegister {
            // Values stand side by side only if each is set by an event that has seen no other.
            let blind = |one| Operations { operations: vec![one], observed: Some(Context::new()) };
            return operations.map(blind).collect();
        }
        payloads(&operations.collect::<Vec<_>>())
    }
}

/// Returns the actions that turn `now` into `old`. `now` is null under a key that is missing.
fn actions(kind: &Kind, old: &Json, now: &Json) -> Vec<Action> {
    let value = |json: &Json| Value::from_json(json).ok();
    let anew = |values: Vec<&Json>, action: fn(Value) -> Action| {
        let actions = values.into_iter().filter_map(value).map(action);
        std::iter::once(Action::Clear).chain(actions).collect()
    };
    let single = || if old.is_null() { Vec::new() } else { vec![old] };
    let mut actions: Vec<Action> = match kind {
        Kind::GCounter | Kind::PnCounter => {
            let now = if now.is_null() { Some(Number::ZERO) } else { now.as_total() };
            let by = old.as_total().zip(now).and_then(|(old, now)| old.checked_add(&-now));
            by.map(Action::Increment).into_iter().collect()
        }
        Kind::GSet | Kind::OrSet if members(old).next().is_none() => vec![Action::Clear],
        Kind::GSet | Kind::OrSet => {
            let added = only_in(old, now).filter_map(value).map(Action::Add);
            added.chain(only_in(now, old).filter_map(value).map(Action::Remove)).collect()
        }
        Kind::Flag => vec![if *old == Json::Bool(true) { Action::Enable } else { Action::Disable }],
        Kind::Max | Kind::Min => anew(single(), Action::Offer),
        Kind::LwwRegister => anew(single(), Action::Set),
        Kind::Document => patches(old, now).iter().filter_map(value).map(Action::Merge).collect(),
        Kind::MvRegister => anew(members(old).collect(), Action::Set),
        // Insertions at one place keep their order only within one event.
        Kind::List if members(old).count() < OPERATIONS => anew(members(old).collect(), |value| {
            Action::Insert { after: None, before: None, value }
        }),
        Kind::List | Kind::BoundedCounter | Kind::Map(..) | Kind::Ordered(_) => Vec::new(),
    };
    actions.retain(|action| kind.admits(action));
    actions
}

/// Returns patches that turn the object `now` into `old`. Each changes one key, so it fits the limit of a value.
fn patches(old: &Json, now: &Json) -> Vec<Json> {
    let keys: BTreeSet<_> = entries(old).chain(entries(now)).map(|(key, _)| key).collect();
    let of_key = |key: &str| {
        let below = if entries(&old[key]).next().is_some()
            || (old[key].as_object().is_some() && now[key].as_object().is_some())
        {
            patches(&old[key], &now[key])
        } else {
            vec![old[key].clone()]
        };
        Vec::from_iter(below.into_iter().map(|patch| Json::object([(key, patch)])))
    };
    keys.into_iter().filter(|key| old[key] != now[key]).flat_map(of_key).collect()
}

fn payloads(operations: &[Operation]) -> Vec<Operations> {
    let parts = operations.chunks(OPERATIONS);
    parts.map(|part| Operations { operations: part.to_vec(), observed: None }).collect()
}

fn only_in<'a>(one: &'a Json, other: &'a Json) -> impl Iterator<Item = &'a Json> {
    let other: HashSet<_> = members(other).map(Json::to_string).collect();
    members(one).filter(move |member| !other.contains(&member.to_string()))
}

fn members(array: &Json) -> impl Iterator<Item = &Json> {
    array.as_array().into_iter().flatten()
}

fn entries(object: &Json) -> impl Iterator<Item = (&str, &Json)> {
    object.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn patches_give_a_document_its_old_value() {
        let old =
            json!({ "a": { "b": 1, "c": {} }, "d": {}, "e": { "f": [null] }, "g": 1, "same": 1 });
        let mut now = json!({ "a": { "b": 2, "x": 1 }, "d": { "x": 1 }, "e": 5, "g": { "x": 1 }, "x": 1, "same": 1 });
        let patches = patches(&old.clone().into(), &now.clone().into());
        patches.iter().for_each(|patch| json_patch::merge(&mut now, &patch.rounded()));
        assert_eq!((now, patches.len()), (old, 7));
    }
}
