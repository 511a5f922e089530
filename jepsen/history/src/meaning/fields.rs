//! The right value of counters, registers, sets, flags and maps.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use serde_json::{Value as Json, json};

use super::{Operation, list, rights};

type All<'o, 'a> = [&'o Operation<'a>];

/// Compares a field with the operations on it. Operations that do not fit its type have no effect.
pub(super) fn check(kind: &str, all: &All<'_, '_>, shown: &Json) -> Result<(), String> {
    let fitting: Vec<_> = all.iter().copied().filter(|one| fits(kind, one)).collect();
    match kind.strip_prefix("map of ") {
        Some(inner) => check_map(inner, &fitting, shown),
        None => check_plain(kind, &fitting, Operation::observed, shown),
    }
}

fn fits(kind: &str, operation: &Operation<'_>) -> bool {
    let has_key = operation.json["key"].is_string();
    match kind.strip_prefix("map of ") {
        Some(inner) if has_key => operation.verb == "remove-key" || supports(inner, operation),
        Some(_) => operation.verb == "clear",
        None => !has_key && supports(kind, operation),
    }
}

fn supports(kind: &str, operation: &Operation<'_>) -> bool {
    let verbs: &[&str] = match without_option(kind) {
        "g-counter" => return operation.verb == "increment" && operation.by() >= 0,
        "pn-counter" if operation.verb == "set" => return value(operation).is_number(),
        "pn-counter" => &["increment", "earn", "spend", "clear"],
        "document" => &["merge", "clear"],
        rights::KIND => &["earn", "spend", "pass", "inherit"],
        "max" | "min" => &["offer", "clear"],
        "lww-register" | "mv-register" => &["set", "clear"],
        "g-set" => &["add"],
        "or-set" => &["add", "remove", "clear"],
        "flag" => &["enable", "disable", "clear"],
        "list" => &["insert", "delete", "move", "update", "clear"],
        other => panic!("the model does not know the type {other}"),
    };
    verbs.contains(&operation.verb)
}

fn without_option(kind: &str) -> &str {
    kind.split_once(", ").map_or(kind, |(kind, _)| kind)
}

/// Checks that a key is there exactly if a write under it counts, and checks its value.
fn check_map(inner: &str, all: &All<'_, '_>, shown: &Json) -> Result<(), String> {
    let keys: BTreeSet<&str> = all.iter().filter_map(|one| one.json["key"].as_str()).collect();
    let mut right = Vec::new();
    for key in keys {
        let mut under = all.to_vec();
        under.retain(|one| one.json["key"].is_null() || one.json["key"] == key);
        let (removals, mut writes): (Vec<_>, Vec<_>) = under
            .iter()
            .copied()
            .partition(|one| one.verb == "remove-key" || one.json["key"].is_null());
        if inner.ends_with(", remove-wins") {
            writes.retain(|write| removals.iter().all(|removal| write.held_request(removal)));
            under.clone_from(&writes);
        }
        let mut kept = writes.clone();
        kept.retain(|write| !removals.iter().any(|removal| removal.held(write)));
        if !whole(&writes, &kept).is_empty() {
            right.push(key);
            check_plain(inner, &under, Operation::held, &shown[key])
                .map_err(|why| format!("key {key}: {why}"))?;
        }
    }
    let keys = shown.as_object().map(|all| all.keys().map(|key| Json::from(&**key)).collect());
    same(&keys.unwrap_or_default(), &right.into())
}

/// Checks a field that is not a map. `saw` tells which additions a removal from a set or a register affects.
fn check_plain<'a>(
    kind: &str,
    all: &All<'_, 'a>,
    saw: fn(&Operation<'a>, &Operation<'a>) -> bool,
    shown: &Json,
) -> Result<(), String> {
    let kind = without_option(kind);
    let is_clear = |one: &&Operation<'_>| ["clear", "remove-key"].contains(&one.verb);
    let (clears, rest): (Vec<_>, Vec<_>) = all.iter().copied().partition(is_clear);
    let is_cleared = |one: &Operation<'a>| clears.iter().any(|clear| clear.held(one));
    let living = rest.iter().copied().filter(|one| !is_cleared(one));
    // Returns the values of the operations `adds` that no operation `takes` has seen.
    let members = |adds: &str, takes: &str| {
        let is_taken = |one: &Operation<'a>| {
            let is_about = |by: &Operation<'_>| takes != "remove" || value(by) == value(one);
            rest.iter().any(|by| saw(by, one) && by.verb == takes && is_about(by))
        };
        let kept: Vec<_> =
            living.clone().filter(|one| one.verb == adds && !is_taken(one)).collect();
        let counting =
            if adds == takes { whole_or_tied(&rest, kept, &clears) } else { whole(&rest, &kept) };
        let mut members: Vec<&Json> = counting.into_iter().map(value).collect();
        members.sort_by_key(|member| rank(member));
        members.dedup();
        members.into_iter().cloned().collect::<Vec<Json>>()
    };
    // Returns the best value. A write replaces the worse ones that its region held.
    let best_of = |rest: &All<'_, 'a>, order: fn(&Json, &Json) -> Ordering| {
        let is_replaced = |one: &Operation<'a>| {
            rest.iter().any(|by| by.held(one) && order(value(by), value(one)).is_ge())
        };
        let kept =
            rest.iter().copied().filter(|one| !is_cleared(one) && !is_replaced(one)).collect();
        let values = whole_or_tied(rest, kept, &clears).into_iter().map(value);
        Json::from(values.max_by(|one, other| order(one, other)).cloned())
    };
    let best = |order| best_of(&rest, order);
    let right = match kind {
        "g-counter" | "pn-counter" => {
            let (sets, changes): (Vec<_>, Vec<_>) =
                rest.iter().copied().partition(|one| one.verb == "set");
            let base = best_of(&sets, |_, _| Ordering::Equal).as_i64().unwrap_or_default();
            (base + count(&changes, &[&clears[..], &sets].concat())).into()
        }
        "document" => patched(all),
        rights::KIND => rights::value(all),
        "max" => best(|one, other| rank(one).cmp(&rank(other))),
        "min" => best(|one, other| rank(other).cmp(&rank(one))),
        "lww-register" => best(|_, _| Ordering::Equal),
        "mv-register" => members("set", "set").into(),
        "g-set" | "or-set" => members("add", "remove").into(),
        "flag" => (!members("enable", "disable").is_empty()).into(),
        _ => return list::check(&rest, &clears, shown),
    };
    same(shown, &right)
}

/// Returns the writes of which every copy among `all` is kept. A write is gone once any of its copies is.
fn whole<'o, 'a>(all: &All<'o, 'a>, kept: &All<'o, 'a>) -> Vec<&'o Operation<'a>> {
    let is_whole = |one: &&Operation<'a>| {
        let is_copy = |other: &&&Operation<'a>| {
            other.nth == one.nth && one.copies.iter().any(|copy| std::ptr::eq(*copy, other.event))
        };
        let is_kept = |copy: &&Operation<'a>| kept.iter().any(|it| std::ptr::eq(*it, *copy));
        one.copies.len() == 1 || all.iter().filter(is_copy).all(is_kept)
    };
    kept.iter().copied().filter(is_whole).collect()
}

/// Does the same for writes that replace each other. If retries in opposite orders leave none, the kept ones count,
/// unless a clear has seen one of their copies.
fn whole_or_tied<'o, 'a>(
    all: &All<'o, 'a>,
    mut kept: Vec<&'o Operation<'a>>,
    clears: &All<'o, 'a>,
) -> Vec<&'o Operation<'a>> {
    let whole = whole(all, &kept);
    kept.retain(|one| !clears.iter().any(|clear| clear.held_request(one)));
    if whole.is_empty() && kept.len() > 1 { kept } else { whole }
}

/// Adds up the requests, each once, unless a clear held one of its events.
fn count<'a>(changes: &All<'_, 'a>, clears: &All<'_, 'a>) -> i64 {
    let is_cleared = |one: &Operation<'a>| clears.iter().any(|clear| clear.held_request(one));
    let counting = changes.iter().filter(|one| one.is_first_among(changes) && !is_cleared(one));
    counting.map(|one| if one.verb == "spend" { -one.by() } else { one.by() }).sum()
}

/// Applies the patches in the order of their stamps, as if no request had been retried.
fn patched(all: &All<'_, '_>) -> Json {
    let mut document = json!({});
    for one in all.iter().filter(|one| one.is_first_among(all)) {
        match one.verb {
            "clear" => document = json!({}),
            _ => json_patch::merge(&mut document, value(one)),
        }
    }
    document
}

fn value<'a>(operation: &Operation<'a>) -> &'a Json {
    &operation.json["value"]
}

/// Returns the place of a whole number or a text in the order of values.
fn rank(value: &Json) -> (Option<&str>, Option<i64>) {
    (value.as_str(), value.as_i64())
}

pub(super) fn same(shown: &Json, right: &Json) -> Result<(), String> {
    if shown == right { Ok(()) } else { Err(format!("is {shown} instead of {right}")) }
}
