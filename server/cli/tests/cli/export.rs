//! Tests of exports, and of their import into another installation.

mod aggregates;

use std::path::Path;

use anabranch_client::{Client, Filter, Operation, ProducerId, event};
use anabranch_core::aggregate::Definition;
use anabranch_core::declared::Declare;
use serde_json::{Value, json};

use crate::groups::client;
use crate::lifecycle::{agree, at, refused};
use crate::page::run_page;
use crate::region::{Region, eventually, one_region, two_linked_regions, two_regions};
use crate::{done, run, text};

fn append(stream: &str, at: &Region) {
    done(["append", stream, "Added", "--endpoint", &at.endpoint]);
}

/// Returns the lines about streams of a category.
fn exported(file: &str, category: &str) -> usize {
    let text = std::fs::read_to_string(file).unwrap();
    text.lines().filter(|line| line.contains(&format!(r#""stream":"{category}-"#))).count()
}

#[test]
fn an_export_holds_all_that_the_region_holds_or_fails_and_says_what_is_missing() {
    let (dir, [eu, _us], link) = two_linked_regions();
    append("cart-1", &eu);
    eventually("eu knows that us holds it, too", || {
        let read = ["read", "--category", "cart", "--order", "global", "--endpoint", &eu.endpoint];
        !done(read).is_empty()
    });
    link.cut();
    append("cart-2", &eu);
    let file = dir.path().join("all.ndjson").display().to_string();
    let export = |flags: &[&str]| {
        run(["export", &file, "--json", "--endpoint", &eu.endpoint].iter().chain(flags))
    };
    let whole = export(&[]);
    assert!(whole.status.success(), "{}", text(&whole.stderr));
    assert_eq!(exported(&file, "cart"), 2);
    let final_only = export(&["--order", "global"]);
    assert_eq!(final_only.status.code(), Some(1));
    let told: Value = serde_json::from_slice(&final_only.stdout).unwrap();
    assert_eq!((&told["missing"], exported(&file, "cart")), (&1.into(), 1), "{told}");
    let said = text(&final_only.stderr);
    assert!(
        said.contains("the file lacks 1 of the events") && said.contains("--order regional"),
        "{said}"
    );
}

#[test]
fn homes_and_rights_of_several_regions_are_imported_into_one() {
    let (dir, [eu, us], _link) = two_linked_regions();
    let seats = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/definitions/seats.toml");
    let seats = seats.display().to_string();
    let at = |region: &Region, args: &[&str]| {
        done(args.iter().copied().chain(["--endpoint", &region.endpoint]))
    };
    at(&eu, &["aggregate", "define", &seats]);
    at(&eu, &["aggregate", "do", "seats-1", "left += 5"]);
    at(&eu, &["aggregate", "do", "seats-1", "left pass 5 to us"]);
    at(&eu, &["conflicts", "policy", "cart", "resolver"]);
    for (category, home) in [("account", "eu"), ("name", "us")] {
        at(&eu, &["homes", "declare", category, home, "--wait=60"]);
    }
    at(&eu, &["append", "account-1", "Opened"]);
    eventually("us holds the rights", || {
        let spend = ["aggregate", "do", "seats-1", "left -= 2", "--endpoint", &us.endpoint];
        run(spend).status.success()
    });
    let file = dir.path().join("us.ndjson").display().to_string();
    at(&us, &["export", &file]);

    let (_dir, alone) = one_region();
    let first = run(["import", &file, "--endpoint", &alone.endpoint]);
    let said = text(&first.stderr);
    assert_eq!(first.status.code(), Some(1), "{said}");
    assert!(
        said.contains("the home us of category name: ") && !said.contains("of category account"),
        "{said}"
    );
    let seats = at(&alone, &["aggregate", "get", "seats-1"]);
    assert!(seats.contains(r#"{"rights":{"eu":3},"value":3}"#), "{seats}");
    assert!(at(&alone, &["conflicts", "policy"]).starts_with("cart  resolver, version 1"));

    assert!(said.contains("seats-1: its rights cannot be passed on"), "{said}");

    let again = run(["import", &file, "--map-region", "us=eu", "--endpoint", &alone.endpoint]);
    assert!(again.status.success(), "{}", text(&again.stderr));
    assert!(text(&again.stdout).starts_with("0 events added"), "{}", text(&again.stdout));
    let homes = at(&alone, &["homes", "list"]);
    assert!(
        homes.contains("account  homed in eu") && homes.contains("name  homed in eu"),
        "{homes}"
    );
}

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples");

/// Runs operations, which are separated by `; `, as one event.
fn operate(region: &Region, stream: &str, operations: &str) {
    done(
        ["aggregate", "do", stream, "--endpoint", &region.endpoint]
            .into_iter()
            .chain(operations.split("; ")),
    );
}

/// Exports from one region and imports into another. Returns the exit code, and all that the import has said.
fn carry_over(from: &Region, to: &Region) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("all.ndjson.zst").display().to_string();
    done(["export", &file, "--endpoint", &from.endpoint]);
    let output = run(["import", &file, "--batch", "7", "--endpoint", &to.endpoint]);
    (output.status.code(), text(&output.stdout) + &text(&output.stderr))
}

/// Sets one of every setting, and writes the events that both regions know.
async fn write_together(eu: &Region) {
    for name in ["stock", "seats", "account"] {
        done([
            "aggregate",
            "define",
            &format!("{EXAMPLES}/definitions/{name}.toml"),
            "--endpoint",
            &eu.endpoint,
        ]);
    }
    let in_eu = client("eu", eu);
    let visits = json!({
        "category": "visit",
        "version": 1,
        "fields": { "count": "g-counter", "last": "max" },
        "on": { "*": ["count += 1", "last offer @time"] },
    });
    in_eu.define(visits.to_string()).await.unwrap();
    at(eu, "conflicts policy cart resolver");
    at(eu, "homes declare name eu --wait=60");
    at(eu, "homes move name-ada us --wait=60");
    at(eu, "append payment-1 BeforeTheSchema --meta time=noon --meta region=north");
    for name in ["payment", "payment-2"] {
        done([
            "schemas",
            "set",
            "payment",
            &format!("{EXAMPLES}/schemas/{name}.json"),
            "--endpoint",
            &eu.endpoint,
        ]);
    }
    in_eu
        .append("payment-1", event("ReceivedV2").payload(r#"{"amount":5,"currency":"EUR"}"#))
        .await
        .unwrap();
    at(eu, r#"append account-1 Deposited --data {"amount":50}"#);
    until_served(eu);
    operate(eu, "seats-1", "left += 10; left pass 4 to us");
    for operations in ["tags add 1; notes insert 1", "notes insert 2", "notes delete at 0"] {
        operate(eu, "stock-1", operations);
    }
    // A client removes only what it has seen.
    operate(eu, "stock-3", "tags add 1");
    let stock = in_eu.aggregate("stock-3");
    let seen = stock.get().await.unwrap().session_token;
    operate(eu, "stock-3", "tags add 1");
    let remove = Operation::remove("tags", 1);
    stock.operate([remove]).observed(seen).await.unwrap();
}

/// Writes while the regions are cut off. `us` writes first, so the order of `eu` is not the global one.
async fn write_apart(eu: &Region, us: &Region) {
    operate(
        us,
        "stock-1",
        "on_hand += 5; received += 5; largest_order offer 9; lowest_price offer 2",
    );
    operate(us, "stock-1", "name = 1; price = 1; seen_in add 1; tags add 1; for_sale enable");
    operate(us, "stock-1", "reserved[ada] += 2; notes insert 3");
    operate(us, "stock-2", "notes insert 1; notes insert 2; name = 1");
    operate(us, "seats-1", "left -= 1");
    at(us, r#"append account-1 Withdrawn --data {"amount":40}"#);
    at(us, r#"append account-2 Deposited --data {"amount":1}"#);
    operate(eu, "stock-1", "on_hand clear; received += 1; largest_order clear; lowest_price clear");
    operate(eu, "stock-1", "name = 2; price = 2; seen_in add 2; tags remove 1; for_sale disable");
    operate(eu, "stock-1", "reserved[ada] remove-key; notes insert 4");
    operate(eu, "stock-2", "notes clear; name clear");
    operate(eu, "seats-1", "left -= 2");
    at(eu, r#"append account-1 Withdrawn --data {"amount":30}"#);
    for (name, region) in [("us", us), ("eu", eu)] {
        let producer = client(name, region).producer_with(ProducerId([7; 16]), 1, 1);
        producer.append("visit-1", event("Retried")).await.unwrap();
    }
    at(us, "append visit-2 Made");
}

fn until_served(region: &Region) {
    eventually("the four definitions are served", || {
        at(region, "aggregate list --json").matches(r#""serving":true"#).count() == 4
    });
}

/// Returns all that must be equal after an import, as lines.
async fn contents(region: &Region) -> Vec<String> {
    agree(region);
    until_served(region);
    eventually("the policy applies", || {
        at(region, "conflicts policy").starts_with("cart  resolver, version 1")
    });
    let client = client("any", region);
    let mut lines = vec![at(region, "schemas show payment")];
    for stream in ["stock-1", "stock-3", "seats-1", "account-1", "account-2", "visit-1", "visit-2"]
    {
        for (name, value) in client.aggregate(stream).get().await.unwrap().value {
            lines.push(format!("{stream} {name} {}", value.get("tentative").unwrap_or(&value)));
        }
    }
    // This text has no ids of elements. They change if a list needs a correction.
    lines.extend(at(region, "aggregate get stock-2").lines().skip(1).map(str::to_owned));
    let classes = client.homes();
    lines.push(format!("{:?}", classes.get("name").await.unwrap().unwrap().home));
    lines.push(format!("{:?}", classes.handed_over("name", "").await.unwrap()));
    lines.extend(events(&client).await);
    lines
}

async fn events(client: &Client) -> Vec<String> {
    let filter = Filter::new().stream_prefixes(["account", "payment", "$definition"]);
    let mut lines = Vec::new();
    for mut one in client.read_all().filter(filter).collect().await.unwrap() {
        let time = one.happened_ms();
        let origin = one.metadata.remove("$origin").unwrap_or(one.dot.to_string());
        one.metadata.retain(|key, _| !key.starts_with('$'));
        lines.push(format!(
            "{:?}",
            (origin, one.id(), time, one.stream, one.kind, one.metadata, one.payload)
        ));
    }
    lines.sort();
    lines
}

#[track_caller]
fn assert_same(new: &[String], old: &[String]) {
    assert_eq!(Vec::from_iter(new.iter().zip(old).filter(|(new, old)| new != old)), []);
    assert_eq!(new.len(), old.len());
}

#[tokio::test]
async fn a_store_with_everything_in_it_is_equal_after_an_import() {
    let (_dir, [eu, us], link) = two_linked_regions();
    agree(&eu);
    write_together(&eu).await;
    agree(&eu);
    until_served(&us);
    link.cut();
    write_apart(&eu, &us).await;
    link.heal();
    let old = contents(&eu).await;
    for line in ["stock-1 price [1,2]", "stock-1 tags [1]", "stock-3 tags [1]", "visit-1 count 1"] {
        assert!(old.iter().any(|found| found == line), "{line}: {old:#?}");
    }

    let (_dir, [new_eu, new_us]) = two_regions();
    agree(&new_eu);
    let (code, said) = carry_over(&eu, &new_eu);
    assert!(code == Some(0) && said.contains("1 events were written by two regions"), "{said}");
    assert_same(&contents(&new_us).await, &old);

    // The export of the other region has another order, and adds nothing.
    let (code, said) = carry_over(&us, &new_eu);
    assert!(
        code == Some(0) && said.starts_with("0 events added") && !said.contains("correct"),
        "{said}"
    );

    let (_dir, [third_eu, _third_us]) = two_regions();
    agree(&third_eu);
    let (code, said) = carry_over(&new_us, &third_eu);
    assert_eq!(code, Some(0), "{said}");
    assert_same(&contents(&third_eu).await, &old);

    // A later import does not undo what was written since.
    operate(&new_eu, "stock-1", "price = 3");
    let (_, said) = carry_over(&eu, &new_eu);
    assert!(said.contains("stock-1 is not corrected"), "{said}");
    assert!(at(&new_eu, "aggregate get stock-1 --json").contains(r#""price":[3]"#));
}

#[test]
fn a_value_that_no_operation_can_make_is_named() {
    let (dir, region) = one_region();
    let line = |dot: &str, nth: u64, stream: &str, kind: &str, data: Value| {
        let source = json!({ "dot": dot, "stamp": nth.to_string(), "context": [], "identity": format!("{nth:032}") });
        json!({ "region": "eu", "time": 1, "stream": stream, "type": kind, "data": data, "source": source }).to_string()
    };
    let definition =
        json!({ "category": "shop", "version": 1, "fields": { "prices": "map of mv-register" } });
    let set =
        |value| json!({ "do": [{ "field": "prices", "key": "tea", "do": "set", "value": value }] });
    let lines = [
        line("eu/1/0:1", 1, "$definition-shop", Definition::EVENT_TYPE, definition),
        line("eu/1/0:2", 2, "shop-1", "$operations", set(1)),
        line("us/1/0:1", 3, "shop-1", "$operations", set(2)),
    ];
    let file = dir.path().join("shop.ndjson");
    std::fs::write(&file, lines.join("\n")).unwrap();
    refused(
        &region,
        &format!("import {}", file.display()),
        "shop-1: no operation gives field prices its old value",
    );
}

#[tokio::test]
async fn the_page_shows_what_happens_and_reads_select_by_time() {
    let (_dir, old) = one_region();
    let (_dir, new) = one_region();
    let exports = format!("export ANABRANCH_ENDPOINT={} NEW={}", old.endpoint, new.endpoint);
    assert!(run_page("docs/migrate/export-and-import.md", &exports) > 5);
    for (command, events) in [
        ("read --all --from 2015-03-10 --to 2015-03-11", 2),
        ("read --all --from 2015-03-10T00:00:00.001Z --to 2015-03-11", 1),
        ("read --stream ship-1 --backwards --from 2015-03-10", 2),
        ("read --category ship --to 2015-03-10", 1),
        ("read --stream probe --from 2020-01-01 --limit 1", 1),
        ("export - --to 2015-03-11", 3),
        ("export - --to 1999-01-01", 0),
    ] {
        assert_eq!(at(&old, command).lines().count(), events, "{command}");
    }
    refused(&old, "read --all --from 2015-03-10 --to 2015-03-10", "is not after the start");
    refused(&old, "append ship-1 Sank --meta $time=noon", "not a number of milliseconds");
    let group = client("eu", &old).group("late");
    let error = group.create().filter(Filter::new().since(1)).await.unwrap_err();
    assert!(error.to_string().contains("selects by time"), "{error}");
}

#[test]
fn a_log_topic_keeps_its_partitions_when_its_events_are_deleted() {
    let (dir, old) = one_region();
    at(&old, "kafka create clicks --partitions 3");
    at(&old, "retention set --category clicks --max-events 1 --yes");
    eventually("retention has deleted", || {
        at(&old, "read --stream clicks-partitions").lines().count() == 1
    });
    append("clicks-2", &old);
    let file = dir.path().join("all.ndjson").display().to_string();
    at(&old, &format!("export {file}"));
    let (_dir, new) = one_region();
    for _ in 0..2 {
        at(&new, &format!("import {file}"));
        assert_eq!(at(&new, "read --stream clicks-partitions").lines().count(), 3);
    }
    for command in [&["delete", "clicks-partitions"][..], &["append", "clicks-partitions", "Other"]]
    {
        let said = run(command.iter().copied().chain(["--endpoint", &old.endpoint]));
        assert!(text(&said.stderr).contains("counts the partitions"), "{said:?}");
    }
}

#[test]
fn an_earlier_part_of_an_export_is_refused_after_a_later_one() {
    let (dir, [eu, us]) = two_regions();
    for (region, event) in [
        (&eu, "order-1 Placed"),
        (&eu, "order-2 Placed"),
        (&eu, "order-1 Paid"),
        (&us, "order-2 Paid"),
    ] {
        at(region, &format!("append {event}"));
        agree(region);
    }
    let file = |name: &str| dir.path().join(name).display().to_string();
    at(&eu, &format!("export {}", file("all")));
    let all = std::fs::read_to_string(file("all")).unwrap();
    for (name, words) in
        [("paid", ["order", "Paid"]), ("1", ["order-1", "Placed"]), ("2", ["order-2", "Placed"])]
    {
        let lines = all.lines().filter(|line| words.iter().all(|word| line.contains(word)));
        std::fs::write(file(name), Vec::from_iter(lines).join("\n")).unwrap();
    }
    let import = |name| format!("import {}", file(name));

    let (_dir, new) = one_region();
    at(&new, &import("paid"));
    for name in ["1", "2", "all"] {
        refused(&new, &import(name), "is older than an event that was imported into order-");
    }
    assert!(!at(&new, "read --all").contains("Placed"));
    assert!(at(&new, &(import("1") + " --accept-older")).starts_with("1 events added"));

    let (_dir, new) = one_region();
    for name in ["1", "2", "paid", "1", "all"] {
        at(&new, &import(name));
    }
    assert_eq!(at(&new, "read --category order").matches("order-").count(), 4);
}
