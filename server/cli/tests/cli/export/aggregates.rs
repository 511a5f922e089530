//! Lists, merged definitions, losers, and bounded counters with retries and deletions, through an import.

use anabranch_client::EventId;

use super::*;

/// Declares a definition, and waits until the region serves it.
async fn define(region: &Region, definition: Value) {
    client("any", region).define(definition.to_string()).await.unwrap();
    eventually("the definitions are served", || {
        !at(region, "aggregate list --json").contains(r#""serving":false"#)
    });
}

async fn value(region: &Region, stream: &str) -> Value {
    client("any", region).aggregate(stream).get().await.unwrap().value.into()
}

/// Sends a request that has the same id in all regions.
async fn retry(region: &Region, stream: &str, operations: Vec<Operation>) {
    client("any", region).aggregate(stream).operate(operations).id(EventId([9; 16])).await.unwrap();
}

/// Imports an export twice. Returns all that the first import has said.
fn carry_twice(from: &Region, to: &Region, code: i32) -> String {
    agree(from);
    agree(to);
    let (first, said) = carry_over(from, to);
    assert_eq!(first, Some(code), "{said}");
    let (second, again) = carry_over(from, to);
    assert!(second == first && again.starts_with("0 events added"), "{again}");
    assert!(!again.contains("correct"), "{again}");
    said
}

#[tokio::test]
async fn lists_maps_merged_definitions_and_losers_keep_their_values() {
    let (_dir, [eu, us], link) = two_linked_regions();
    let board = |version: u32, own: &str| {
        let fields =
            json!({ "l": "list", "qty": "map of pn-counter, remove-wins", own: "pn-counter" });
        json!({ "category": "board", "version": version, "fields": fields })
    };
    define(&eu, board(1, "unused")).await;
    let fields = json!({ "holder": "lww-register", "tries": "pn-counter" });
    let on = json!({ "Taken": ["holder = $.by", "tries += 1"] });
    define(
        &eu,
        json!({ "category": "seat", "version": 1, "losers": "ignore", "fields": fields, "on": on }),
    )
    .await;
    at(&eu, "conflicts policy seat first-writer-wins");
    for stream in ["board-1", "board-2", "board-3"] {
        operate(&eu, stream, r#"l insert 1; l insert {"a": 2}; l insert 3; qty[tea] += 3"#);
    }
    // The last element lies beside a place that a move has made.
    for operation in ["l move at 2 to 0", "l insert 4 at 1", "l update a = 5 at 3"] {
        operate(&eu, "board-1", operation);
    }
    agree(&eu);
    link.cut();
    operate(&eu, "board-2", "qty[tea] remove-key; l move at 0 to 2; l update 7 at 0");
    operate(&us, "board-2", "qty[tea] -= 1; l move at 0 to 1; l delete at 2");
    operate(&us, "board-3", "l insert 0 at 0");
    for (region, name) in [(&eu, "ada"), (&us, "eve")] {
        retry(region, "board-3", vec![Operation::insert("l", 0, 8)]).await;
        at(region, &format!(r#"append seat-1 Taken --data {{"by":"{name}"}}"#));
        define(region, board(2, name)).await;
        operate(region, "board-2", &format!("{name} += 1"));
    }
    link.heal();

    let (_dir, [new, _us]) = two_regions();
    let said = carry_twice(&eu, &new, 0);
    assert!(said.contains("1 events were written by two regions"), "{said}");
    assert_eq!(value(&new, "board-1").await, value(&eu, "board-1").await, "also the ids");
    for stream in ["board-2", "board-3"] {
        let [new, old] = [&new, &eu].map(|region| at(region, &format!("aggregate get {stream}")));
        assert_eq!(Vec::from_iter(new.lines().skip(1)), Vec::from_iter(old.lines().skip(1)));
    }
    let merged = value(&new, "board-2").await;
    assert_eq!(
        [&merged["qty"], &merged["ada"], &merged["eve"]],
        [&json!({}), &json!(1), &json!(1)]
    );
    assert_eq!(value(&new, "seat-1").await, json!({ "holder": "ada", "tries": 1 }));
}

#[tokio::test]
async fn bounded_counters_keep_their_values_after_retries_and_deletions() {
    let (_dir, [eu, us], link) = two_linked_regions();
    let fields = json!({ "left": "bounded-counter", "sold": "pn-counter" });
    define(&eu, json!({ "category": "item", "version": 1, "fields": fields })).await;
    for stream in ["item-spent", "item-deleted", "item-closed", "item-crossed"] {
        operate(&eu, stream, "left spread 10");
        operate(&eu, stream, "left -= 1; sold += 1");
    }
    at(&eu, "delete item-deleted");
    operate(&eu, "item-deleted", "left += 3");
    at(&eu, "delete item-closed --tombstone");
    agree(&eu);
    link.cut();
    crate::lifecycle::stored_alone(&eu, "delete item-crossed");
    operate(&us, "item-crossed", "left -= 2; sold += 2");
    for region in [&eu, &us] {
        let [add, take] = [20, -2].map(|by| Operation::increment("left", by));
        retry(region, "item-spent", vec![take, Operation::increment("sold", 2)]).await;
        for stream in ["item-earned", "item-repaid", "item-oversold"] {
            retry(region, stream, vec![add.clone()]).await;
        }
        operate(region, "item-repaid", "left -= 15");
        operate(region, "item-oversold", "left -= 15");
    }
    link.heal();
    agree(&eu);
    operate(&eu, "item-repaid", "left += 14");

    let (_dir, [new, _us]) = two_regions();
    let said = carry_twice(&eu, &new, 1);
    assert_eq!(said.matches("error:").count(), 1, "{said}");
    assert!(said.contains("item-oversold: field left was oversold by 10"), "{said}");
    assert_eq!(value(&new, "item-oversold").await["left"], json!({ "value": 0, "rights": {} }));
    for (name, left, sold) in
        [("spent", 7, 3), ("earned", 20, 0), ("repaid", 4, 0), ("deleted", 3, 0), ("crossed", 0, 2)]
    {
        let stream = format!("item-{name}");
        let now = value(&new, &stream).await;
        assert_eq!(now, value(&eu, &stream).await, "{stream}");
        assert_eq!((&now["left"]["value"], &now["sold"]), (&json!(left), &json!(sold)), "{stream}");
    }
    refused(&new, "append item-closed Again", "deleted for good");
}
