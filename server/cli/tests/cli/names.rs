//! Tests of the words that commands use.

use serde_json::{Value, json};

use crate::done;
use crate::lifecycle::at;
use crate::region::one_region;

/// Beginnings of words for which the field has a standard term.
const OWN_WORDS: [&str; 16] = [
    "authorit",
    "bundle",
    "classes",
    "folder",
    "guest",
    "hand-over",
    "handed",
    "heir",
    "lane",
    "renew",
    "seal",
    "settle",
    "stamp",
    "standing",
    "ticket",
    "withdraw",
];

#[test]
fn the_help_of_every_command_uses_the_standard_terms() {
    let all = anabranch_cli::definition();
    let mut commands = vec![(String::new(), &all)];
    let mut seen = 0;
    while let Some((command, defined)) = commands.pop() {
        let help = done(command.split_whitespace().chain(["--help"]));
        for word in help.to_lowercase().split(|c: char| !c.is_alphabetic() && c != '-') {
            let word = word.trim_start_matches('-');
            let is_own = OWN_WORDS.iter().any(|own| word.starts_with(own));
            assert!(!is_own, "the help of `anabranch{command}` has the word `{word}`");
        }
        let longest = help.lines().max_by_key(|line| line.chars().count()).unwrap();
        assert!(longest.chars().count() <= 100 || longest.starts_with("Usage:"), "{longest}");
        let inner = defined.get_subcommands();
        commands.extend(inner.map(|inner| (format!("{command} {}", inner.get_name()), inner)));
        seen += 1;
    }
    assert!(seen > 100, "only {seen} commands were found");
}

#[test]
fn every_listing_has_json() {
    let (_dir, eu) = one_region();
    for command in [
        "homes declare seat eu --wait",
        "append seat-7 HoldExpired --timer hold-1 --at 2100-01-01T00:00:00Z",
        "append total-1 Counted --prepare counter",
        "retention set --category log --max-events 5 --yes",
        "access allow shop read order",
        "access assign ada shop",
        "access quota user ada streams 7",
    ] {
        at(&eu, command);
    }
    let listed = |what: &str| -> Vec<Value> {
        let lines = at(&eu, &format!("{what} list --json"));
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let due = "2100-01-01T00:00:00.000Z";
    let timer = json!({"stream": "seat-7", "id": "hold-1", "type": "HoldExpired", "due": due});
    assert_eq!(listed("timers"), [timer]);
    assert_eq!(listed("transactions")[0]["name"], "counter");
    let policy =
        json!({"category": "log", "max_events": 5, "max_age_ms": null, "max_idle_ms": null});
    assert_eq!(listed("retention"), [policy]);
    let user =
        json!({"user": "ada", "has_password": false, "roles": ["shop"], "quotas": {"streams": 7}});
    let role = json!({"role": "shop", "permissions": [{"verb": "read", "streams": "order"}], "quotas": {}});
    assert_eq!(listed("access"), [user, role]);
}
