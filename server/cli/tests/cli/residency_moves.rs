//! Moves of categories whose holders have changed.

use std::fs;

use crate::lifecycle::{agree, at, refused};
use crate::region::{Region, two_regions};
use crate::{anabranch, text};

/// Runs a command that succeeds. Returns its notes, and then its result.
#[track_caller]
fn noted(region: &Region, command: &str) -> String {
    let output =
        anabranch(command.split(' ')).env("ANABRANCH_ENDPOINT", &region.endpoint).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stderr) + &text(&output.stdout)
}

fn types(region: &Region, stream: &str) -> Vec<String> {
    let kind = |line: &str| {
        let event: serde_json::Value = serde_json::from_str(line).unwrap();
        event["type"].as_str().unwrap().to_owned()
    };
    at(region, &format!("read --stream {stream} --json --payloads-required=false"))
        .lines()
        .map(kind)
        .collect()
}

#[test]
fn each_event_arrives_once_and_only_in_its_own_holders() {
    let (dir, [eu, us]) = two_regions();
    let (_new, [new_eu, new_us]) = two_regions();
    let [of_eu, of_us] = ["of-eu", "of-us"].map(|name| dir.path().join(name).display().to_string());
    agree(&eu);
    at(&eu, "residency set mv eu --wait=60");
    at(&eu, "append mv-1 A");
    at(&eu, "residency set mv us --keep-existing --wait=60");
    at(&us, "append mv-1 B");
    at(&us, "append open-1 Shared");
    agree(&eu);
    // Each file has the probes, the shared event, and one of mv.
    let lines = types(&eu, "probe").len() + 2;
    let added = |new: usize| format!("{new} events added, {} already there", lines - new);
    let exported = noted(&eu, &format!("export {of_eu} --skip-withheld"));
    at(&us, &format!("export {of_us} --skip-withheld"));
    let [first, second] =
        [&of_eu, &of_us].map(|file| format!("import {file} --skip-withheld --batch 1"));

    agree(&new_eu);
    refused(&new_eu, &first, "residency set mv eu --keep-existing`");
    assert!(exported.contains("1 events of mv are left out; export them in us"), "{exported}");
    assert!(exported.contains("only a part of mv"), "{exported}");
    assert!(at(&new_eu, "residency list").starts_with("rules: 0"));
    // An existing rule is not a permission to widen the holders.
    at(&new_us, "residency set mv us --wait=60");
    refused(&new_us, &first, "was held in eu, and would now reach us");

    at(&new_eu, "residency set mv eu --keep-existing --wait=60");
    let skipped = noted(&new_us, &first);
    assert!(
        skipped.contains("mv is left out; import it in eu") && skipped.contains("; 1 left out"),
        "{skipped}"
    );
    agree(&new_eu);
    assert!(at(&new_eu, &first).starts_with(&added(1)));
    refused(&new_us, &second, "residency set mv us --keep-existing`");
    at(&new_eu, "residency set mv us --keep-existing --wait=60");
    assert!(at(&new_us, &second).starts_with(&added(1)));
    agree(&new_eu);
    for region in [&new_eu, &new_us] {
        for import in [&first, &second, &format!("import {of_eu}")] {
            assert!(at(region, import).starts_with(&added(0)), "{import}");
        }
    }
    assert_eq!(types(&new_eu, "mv-1"), ["A", "$withheld"]);
    assert_eq!(types(&new_us, "mv-1"), ["$withheld", "B"]);
    assert_eq!(types(&new_us, "open-1"), ["Shared"]);

    // The export of release 0.2 writes such lines.
    fs::write(&of_eu, r#"{"stream":"old-1","type":"C","data":1,"metadata":{"$holders":"eu"}}"#)
        .unwrap();
    refused(&new_us, &first, "was held in eu, and would now reach all regions");
    let widened = noted(&new_us, &format!("{first} --widen-holders"));
    assert!(
        widened.contains("1 events of old were held in eu, and go to all regions"),
        "{widened}"
    );
    assert_eq!(types(&new_us, "old-1"), ["C"]);
}
