//! Imports of files: revisions and offsets in them, and lines that would be stored wrongly.

use std::path::Path;

use serde_json::{Value, json};

use super::Kurrent;
use crate::lifecycle::{at, try_at};
use crate::region::{Region, one_region};

fn import(dir: &Path, region: &Region, text: &str) -> Result<String, String> {
    let file = dir.join("events.ndjson");
    std::fs::write(&file, text).unwrap();
    try_at(region, &format!("import {} --batch 2", file.display()))
}

fn line(stream: &str, time: u64) -> String {
    format!(
        "{}\n",
        json!({ "region": "eu", "time": time, "stream": stream, "type": "T", "data": 1 })
    )
}

/// Returns an export as an earlier release wrote it.
fn without_pins(export: &str) -> String {
    let unpin = |line| {
        let mut line: Value = serde_json::from_str(line).unwrap();
        if let Some(Value::Object(metadata)) = line.get_mut("metadata") {
            metadata.remove("kurrentdb-target");
        }
        line.to_string() + "\n"
    };
    export.lines().map(unpin).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_link_keeps_its_event_or_is_named() {
    let (dir, old) = one_region();
    let mut there = Kurrent::of(&old);
    // These two come before their events, so only the export can pin them.
    there.append("best-1", 0, "$>", "4@ex-1").await.unwrap();
    there.append("best-1", 1, "$>", "0@ex-1").await.unwrap();
    for id in 0..6 {
        there.append("ex-1", id, "Added", &id.to_string()).await.unwrap();
    }
    there.append("best-1", 2, "$>", "3@ex-1").await.unwrap();
    there.append("best-1", 3, "$>", "1@ex-1").await.unwrap();
    let whole = at(&old, "export -");
    there.append("$$ex-1", 0, "$metadata", r#"{"$tb":2,"by":"ada"}"#).await.unwrap();
    let export = at(&old, "export -");

    let (_new_dir, new) = one_region();
    let mut here = Kurrent::of(&new);
    import(dir.path(), &new, &export).unwrap();
    assert_eq!(here.data("best-1").await, ["4", "3"]);
    assert_eq!(here.read("best-1").await.unwrap().remove(2).link.unwrap().data, "1@ex-1");
    assert_eq!(here.data("$$ex-1").await, [r#"{"by":"ada"}"#]);
    assert!(import(dir.path(), &new, &export).unwrap().starts_with("0 events added"));
    let said = import(dir.path(), &new, &without_pins(&export)).unwrap_err();
    assert!(said.contains("the link in best-1 to 3@ex-1"), "{said}");

    let (_used_dir, used) = one_region();
    at(&used, "append ex-1 Earlier");
    import(dir.path(), &used, &without_pins(&whole)).unwrap();
    assert_eq!(Kurrent::of(&used).data("best-1").await, ["4", "0", "3", "1"]);
}

#[test]
fn offsets_and_transactions_of_other_protocols_stay_behind() {
    let (dir, region) = one_region();
    for kind in [
        "kafka.staged",
        "kafka.commit",
        "kafka.group",
        "kafka.transaction",
        "kafka.home",
        "subscription",
    ] {
        let said = import(dir.path(), &region, &line(&format!("${kind}-g/eu"), 1)).unwrap();
        assert!(said.starts_with("0 events added"), "{kind}: {said}");
    }
}

#[test]
fn a_bad_line_is_named_before_anything_is_written() {
    let (dir, region) = one_region();
    for (bad, words) in [
        (line("half-1", 1_425_888_000_000), "line 3: time must be in seconds"),
        (line("", 1), "line 3: stream: is empty"),
        (line("half-1", 1).replace('T', "\\n"), "line 3: type: holds a control character"),
    ] {
        let said = import(dir.path(), &region, &(line("half-1", 1).repeat(2) + &bad)).unwrap_err();
        assert!(said.contains(words), "{said}");
    }
    assert_eq!(at(&region, "read --category half"), "");
}

#[test]
fn blank_lines_and_a_byte_order_mark_add_no_event_twice() {
    let (dir, region) = one_region();
    let text = line("order-1", 1).repeat(3);
    assert!(import(dir.path(), &region, &text).unwrap().starts_with("3 events added"));
    for same in [format!("\n{text}"), text.replace('\n', "\r\n\r\n"), format!("\u{feff}{text}")] {
        let said = import(dir.path(), &region, &same).unwrap();
        assert!(said.starts_with("0 events added"), "{said}");
    }
    // A blank line may take the place of an event.
    import(dir.path(), &region, &(line("order-1", 1) + &line("order-2", 1))).unwrap();
    let said = import(dir.path(), &region, &format!("\n{}", line("order-2", 1))).unwrap();
    assert!(said.starts_with("0 events added, 1 already there"), "{said}");
    // Equal lines are different events.
    let said = import(dir.path(), &region, &format!("\n{}", line("order-3", 1).repeat(5))).unwrap();
    assert!(said.starts_with("5 events added"), "{said}");
}

#[test]
fn lines_that_have_moved_are_not_added_again() {
    let (dir, region) = one_region();
    // The second round reads stream by stream, because the region is large by then.
    for stream in ["moved-1", "moved-2"] {
        for (times, added) in [
            (vec![1, 2, 2, 3], 4),
            (vec![9, 1, 2, 2, 3], 1),
            (vec![9, 1, 2, 2, 3], 0),
            (vec![7, 8, 2, 2, 2, 3], 3),
            (vec![3, 2, 1], 0),
        ] {
            let text = String::from_iter(times.iter().map(|time| line(stream, *time)));
            let said = import(dir.path(), &region, &text).unwrap();
            assert!(said.starts_with(&format!("{added} events added")), "{times:?}: {said}");
        }
        assert_eq!(at(&region, &format!("read --stream {stream}")).lines().count(), 8);
        import(dir.path(), &region, &line("filler-1", 1).repeat(100)).unwrap();
    }
}

#[test]
fn deleted_events_do_not_come_back_when_their_lines_move() {
    let (dir, region) = one_region();
    let adds = |text: &str, added: u64| {
        let file = dir.path().join("events.ndjson");
        std::fs::write(&file, text).unwrap();
        let said = at(&region, &format!("import {}", file.display()));
        assert!(said.starts_with(&format!("{added} events added")), "{said}");
    };
    // More than one page of ids, and more lines than are searched in full.
    let long = String::from_iter((1..=2_100).map(|time| line("long-1", time)));
    let equal = line("cut-1", 1).repeat(3);
    let closed = line("closed-1", 1);
    adds(&format!("{long}{equal}{closed}"), 2_104);
    at(&region, "delete long-1");
    at(&region, "delete cut-1 --before 2");
    adds(&format!("{}{long}{equal}", "\n".repeat(1_500)), 0);
    at(&region, "delete closed-1 --tombstone");
    adds(&format!("{closed}{equal}{}{}", line("cut-1", 1), line("long-1", 9_000)), 2);
    assert_eq!(at(&region, "read --stream cut-1").lines().count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_adds_nothing_to_its_own_store() {
    let (dir, region) = one_region();
    for stream in ["kept-1", "deleted-1"] {
        at(&region, &format!("append {stream} T"));
    }
    Kurrent::of(&region).append("best-1", 0, "$>", "0@kept-1").await.unwrap();
    let export = at(&region, "export -");
    at(&region, "delete deleted-1");
    let before = at(&region, "export -");
    let said = import(dir.path(), &region, &export).unwrap();
    assert!(said.starts_with("0 events added"), "{said}");
    assert_eq!(at(&region, "export -"), before);
    let said = import(dir.path(), &region, &export.replace("deleted-1", "copy-1")).unwrap();
    assert!(said.starts_with("1 events added"), "{said}");
}
