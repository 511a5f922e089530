//! Drills of docs/runbooks/lost-majority.md, with real processes.

use std::fs;

use tempfile::tempdir;

use crate::anabranch;
use crate::backup::{begins_with, destroy, start_when_asked};
use crate::lifecycle::{agree, at, refused, try_at};
use crate::page::{blocks, run_block, run_plan};
use crate::region::{Region, eventually, three_regions, two_regions};

fn follow(words: &str, node: &Region) {
    run_block(&block(words), &format!("export ANABRANCH_CONFIG={}", node.config()));
}

fn block(words: &str) -> String {
    blocks("docs/runbooks/lost-majority.md").into_iter().find(|it| it.contains(words)).expect(words)
}

fn spawn(node: &mut Region) {
    node.spawn(anabranch::<&str>([]));
}

#[test]
fn the_last_node_outlives_two_empty_ones_and_continues_with_its_keys() {
    let dir = tempdir().unwrap();
    let mut nodes: [Region; 4] = Region::nodes(dir.path());
    let key = dir.path().join("master.key");
    fs::write(&key, "ab".repeat(32)).unwrap();
    nodes.iter().for_each(|node| node.configure(&format!("master-key-file = {key:?}")));
    let [one, two, three, _] = &mut nodes;
    spawn(one);
    spawn(two);
    three.start();
    for _ in 0..10 {
        at(three, "append pay-1 Paid --subject ada --data 4711");
    }
    eventually("node 3 has all", || {
        at(three, "read --stream pay-1").matches("  4711").count() == 10
    });
    let saved = at(three, "read --all");
    refused(three, "recover --as installation", "in use by another process");
    three.kill();
    refused(three, "recover --as installation", "nodes [1, 2] still run");

    destroy(one);
    destroy(two);
    spawn(one);
    spawn(two);
    eventually("an empty node says why it shows nothing", || {
        try_at(one, "read --stream pay-1").unwrap_err().contains("holds no log")
    });
    spawn(three);
    for empty in [&*one, &*two] {
        eventually("an empty node names the remedy", || {
            try_at(empty, "read --stream pay-1").unwrap_err().contains("`anabranch recover`")
        });
    }
    one.kill();
    two.kill();
    refused(one, "recover --as installation", "holds no log");
    three.kill();

    follow("--dry-run", three);
    at(three, "recover --as installation");
    three.start();
    at(three, "append pay-1 Again --expect 9");
    spawn(one);
    spawn(two);
    at(three, "members --voters 1,2,3 --within 600");
    begins_with(one, "regional", &saved);
}

#[test]
fn a_recovered_region_returns_to_the_others() {
    let (_dir, [_asia, mut eu, us]) = three_regions();
    at(&eu, "append pay-1 Paid");
    eu.kill();
    run_plan(&block("--as region"), &format!("export ANABRANCH_CONFIG={}", eu.config()), || {
        start_when_asked(&mut eu);
        eventually("us has the event", || at(&us, "read --stream pay-1").contains("Paid"));
        at(&us, "regions rebuild eu --within 600");
    });
    at(&eu, "append probe Probed");
    agree(&us);
    assert_eq!(at(&eu, "read --stream pay-1").lines().count(), 1);
}

#[test]
fn renewing_at_once_gives_up_no_event_that_only_the_survivor_has() {
    let (dir, [mut eu, mut us]) = two_regions();
    at(&eu, "append pay-0 Paid --regions 2");
    us.kill();
    let file = dir.path().join("late.ndjson");
    let line = serde_json::json!({
        "region": "eu", "time": 1, "stream": "pay-1", "type": "Paid", "data": "x".repeat(2_000),
    });
    std::fs::write(&file, format!("{line}\n").repeat(5_000)).unwrap();
    at(&eu, &format!("import {}", file.display()));
    eu.kill();
    at(&eu, "recover --as region");
    spawn(&mut us);
    eventually("us accepts appends", || try_at(&us, "append probe Probed").is_ok());
    spawn(&mut eu);
    at(&us, "regions rebuild eu --within 600 --accept-loss test");
    assert!(at(&us, "streams pay-1").replace(',', "").contains("5000"));
}

#[test]
fn one_command_brings_a_region_of_three_back_and_continues_after_an_interruption() {
    let dir = tempdir().unwrap();
    let mut nodes: [Region; 3] = Region::nodes(dir.path());
    nodes.iter_mut().for_each(spawn);
    let [one, two, three] = &mut nodes;
    eventually("it appends", || try_at(three, "append pay-1 Paid").is_ok());
    eventually("node 3 has it", || at(three, "read --stream pay-1").contains("Paid"));
    destroy(one);
    two.kill();
    three.kill();
    let recover = "recover --as installation --complete";
    assert!(
        at(three, &format!("{recover} --dry-run")).contains("3. make nodes [1, 2, 3] the voters")
    );
    refused(three, &format!("{recover} --within 1"), "run the same command again");
    three.start();
    at(three, "append pay-1 Again");
    spawn(one);
    spawn(two);
    refused(three, &format!("{recover} --within 10"), "node 2");

    destroy(two);
    spawn(two);
    let said = at(three, recover);
    assert!(said.contains("equal: all ") && !said.contains("recovered region"), "{said}");
    three.kill();
    eventually("the others go on", || try_at(one, "append pay-1 Last --expect 1").is_ok());
}
