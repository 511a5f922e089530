//! Numbers on their way through the commands, the client and a node.

use super::*;
use crate::done;

#[test]
fn every_digit_counts_in_operations_and_queries() {
    let (_dir, region) = one_region();
    let aggregates = Aggregates { at: &region.endpoint };
    let fields = json!({ "sum": "pn-counter", "large": "g-counter", "high": "max", "left": "bounded-counter" });
    let defined = aggregates.define(&json!({ "category": "c", "version": 1, "fields": fields }));
    assert!(defined.status.success());
    aggregates.done(&["do", "c-1", "sum += 20.0", "sum -= 0.01", "large += 1e20"]);
    aggregates.done(&["do", "c-1", "high offer 9.99", "high offer 10.000000000000000001"]);
    aggregates.done(&["do", "c-1", "left += 2.0"]);
    assert!(aggregates.refused(&["do", "c-1", "left -= 0.5"]).contains("takes whole numbers"));
    for args in [&["get", "c-1"][..], &["query", "c"], &["watch", "c-1", "--limit", "1"]] {
        for shown in [aggregates.done(args), aggregates.done(&[args, &["--json"]].concat())] {
            assert!(shown.contains("10.000000000000000001") && shown.contains("19.99"), "{shown}");
        }
    }
    for (condition, holds) in [
        ("sum < 50", true),
        ("sum > 100.5", false),
        ("sum == 19.990", true),
        ("high > 10", true),
        ("high < 10.000000000000000002", true),
        ("large > 5", true),
        ("large < 1e999999999", true),
        ("left > 1.5", true),
    ] {
        let found = aggregates.done(&["query", "c", "--where", condition]);
        assert_eq!(found.contains("c-1"), holds, "{condition}");
    }
}

#[test]
fn a_payload_is_printed_in_one_line_as_it_was_written() {
    let (_dir, region) = one_region();
    let data = r#"{"z":123456789012345678901,"a":[1.10,1e400,"cut \ud83d"]}"#;
    let spaced = data.replace(',', ",\n\t");
    done(["append", "c-1", "E", "--data", &spaced, "--endpoint", &region.endpoint]);
    let line = done(["read", "--stream", "c-1", "--json", "--endpoint", &region.endpoint]);
    assert!(line.starts_with(&format!(r#"{{"data":{data},"dot":"#)), "{line}");
}
