//! Random definitions and operations.

use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use serde_json::{Value as Json, json};

use crate::world::NAMES;

/// Types of fields that can also be in a map.
pub const PLAIN: [&str; 10] = [
    "g-counter",
    "pn-counter",
    "max",
    "min",
    "lww-register",
    "mv-register",
    "g-set",
    "or-set",
    "flag",
    "list",
];

/// Returns every type that merges.
pub fn kinds() -> Vec<String> {
    let forms = |kind: &str| {
        [kind.to_owned(), format!("map of {kind}"), format!("map of {kind}, remove-wins")]
    };
    PLAIN.into_iter().flat_map(forms).chain(["bounded-counter".into(), "document".into()]).collect()
}

/// Returns a definition. All have the field `f` of this type. They differ in the other fields, in the type of
/// `g`, and in what ordinary events do.
pub fn definition(rng: &mut SmallRng, version: u32, kind: &str) -> Json {
    let other = ["pn-counter", "bounded-counter", "or-set"].choose(rng);
    let mut json =
        json!({ "category": "c", "version": version, "fields": { "f": kind, "g": other } });
    if kind.ends_with("remove-wins") {
        json["format"] = 4.into();
    }
    if kind == "document" {
        json["format"] = 5.into();
    }
    let mut statements = Vec::new();
    for name in ["m", "n"] {
        if rng.random_bool(0.6) {
            json["fields"][name] = "pn-counter".into();
            statements.push(format!("{name} += {}", rng.random_range(1..100)));
        }
    }
    if !statements.is_empty() {
        json["on"] = json!({ "Noted": statements });
    }
    json
}

/// Returns an operation on a field that has this type, and this value in the region `at`.
pub fn operation(rng: &mut SmallRng, kind: &str, shown: &Json, at: usize, regions: usize) -> Json {
    if let Some(inner) = kind.strip_prefix("map of ") {
        let key = *["ada", "bob"].choose(rng).unwrap();
        let mut json = match rng.random_range(0..30) {
            0 => return json!({ "do": "clear" }),
            1..4 => json!({ "do": "remove-key" }),
            _ => operation(rng, inner.trim_end_matches(", remove-wins"), &shown[key], at, regions),
        };
        json["key"] = key.into();
        return json;
    }
    let by = rng.random_range(1..10);
    let value = [json!(1), json!(-7), json!(30), json!("a"), json!("b")].choose(rng).cloned();
    let takes_back = rng.random_bool(0.4);
    let rights = shown["rights"][NAMES[at]].as_i64().unwrap_or(0).min(2 * by);
    match kind {
        "g-counter" => json!({ "do": "increment", "by": by }),
        "g-set" => json!({ "do": "add", "value": value }),
        "bounded-counter" if rights == 0 || by > 7 => json!({ "do": "earn", "by": by }),
        "bounded-counter" if takes_back => {
            let to = NAMES[(at + rng.random_range(1..regions)) % regions];
            json!({ "do": "pass", "by": rights, "to": to })
        }
        "bounded-counter" => json!({ "do": "spend", "by": rights }),
        _ if rng.random_bool(0.04) => json!({ "do": "clear" }),
        "pn-counter" if by == 1 => json!({ "do": "set", "value": rng.random_range(0..99) }),
        "pn-counter" => json!({ "do": "increment", "by": by - 4 }),
        "document" => json!({ "do": "merge", "value": patch(rng, 3) }),
        "max" | "min" => json!({ "do": "offer", "value": value }),
        "lww-register" | "mv-register" => json!({ "do": "set", "value": value }),
        "or-set" => json!({ "do": if takes_back { "remove" } else { "add" }, "value": value }),
        "flag" => json!({ "do": if takes_back { "disable" } else { "enable" } }),
        _ => of_list(rng, shown.as_array().map_or(0, Vec::len)),
    }
}

/// Returns a patch with few different keys, so that changes and removals meet at every level.
fn patch(rng: &mut SmallRng, levels: u32) -> Json {
    let member = |_| {
        let value = match rng.random_range(0..6) {
            0 => Json::Null,
            1 => json!([null]),
            2.. if levels > 1 && rng.random_bool(0.8) => patch(rng, levels - 1),
            _ => rng.random_range(0..99).into(),
        };
        (*["a", "b"].choose(rng).unwrap(), value)
    };
    (0..2).map(member).collect()
}

/// Returns an operation on a list. Insertions at the ends make runs.
pub fn of_list(rng: &mut SmallRng, length: usize) -> Json {
    let mut any = || rng.random_range(0..length.max(1));
    let (at, to) = (any(), any());
    let number: u16 = rng.random();
    let value = json!({ "a": number });
    let member = ["a", "b"].choose(rng);
    match rng.random_range(0..14) {
        0 | 1 if length > 0 => json!({ "do": "delete", "at": at }),
        2 | 3 if length > 0 => json!({ "do": "move", "at": at, "to": to }),
        4 if length > 0 => json!({ "do": "update", "at": at, "value": value }),
        5 if length > 0 => json!({ "do": "update", "at": at, "member": member, "value": number }),
        6..9 => json!({ "do": "insert", "value": value }),
        9..12 => json!({ "do": "insert", "at": length.min(1), "value": value }),
        _ => json!({ "do": "insert", "at": at, "value": value }),
    }
}
