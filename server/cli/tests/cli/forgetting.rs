//! Forgetting with real processes, and the commands of docs/manage-data/crypto-shredding.md.

use std::path::Path;

use anabranch_client::{AppendError, event};
use anabranch_core::EventId;
use serde_json::Value;

use crate::backup::{edit_config, renumber};
use crate::groups::client;
use crate::lifecycle::{agree, at, refused, try_at};
use crate::page::run_page;
use crate::region::{Region, eventually, one_region, three_regions, two_regions};
use crate::{anabranch, done, run, text};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples");

pub fn set_master_key(node: &Region) {
    node.configure(&format!("master-key-command = [\"echo\", \"{}\"]", "ab".repeat(32)));
}

pub fn restart_with_master_key(node: &mut Region) {
    node.stop();
    set_master_key(node);
    node.start();
}

/// Searches the files of a node that is stopped.
pub fn holds(path: &Path, bytes: &[u8]) -> bool {
    match std::fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| holds(&entry.unwrap().path(), bytes)),
        Err(_) => anabranch_log::compressed::expand(std::fs::read(path).unwrap())
            .windows(bytes.len())
            .any(|found| found == bytes),
    }
}

/// Returns the wrapped secret of the node's newest key.
fn newest_key(node: &Region) -> Vec<u8> {
    std::fs::read(node.data().join("keys")).unwrap().last_chunk::<48>().unwrap().to_vec()
}

fn change(node: &Region, subject: &str, author: &str) {
    let data = format!(r#"{{"commit":"1","author":"{author}","added":1,"deleted":0}}"#);
    at(node, &format!("append file-1 FileChanged --subject {subject} --data {data}"));
}

/// Waits until the command prints these words, and returns all that it prints.
fn shows(node: &Region, command: &str, words: &str) -> String {
    let mut said = String::new();
    eventually(&format!("{command}: {words}"), || {
        said = try_at(node, command).unwrap_or_default();
        said.contains(words)
    });
    said
}

fn is_unconfirmed(node: &Region, whom: &str) {
    let output = run(["forget", "p1", "--wait", "0", "--endpoint", &node.endpoint]);
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert!(text(&output.stdout).contains(&format!("{whom}: not confirmed")), "{output:?}");
}

#[tokio::test]
async fn the_guide_is_true_and_schemas_groups_and_transactions_see_plain_text() {
    let (_dir, mut eu) = one_region();
    refused(&eu, "append user-1 Named --subject p1", "no master key");
    refused(&eu, "forget p1", "no master key");
    let forged = event("Named").metadata("$forgotten", "p1").payload("Ada");
    let refusal = client("eu", &eu).append("user-1", forged).await.unwrap_err();
    assert!(refusal.to_string().contains("has a payload"), "{refusal}");
    restart_with_master_key(&mut eu);
    let exports =
        format!("export ANABRANCH_CONFIG={} ANABRANCH_ENDPOINT={}", eu.config(), eu.endpoint);
    assert!(run_page("docs/manage-data/crypto-shredding.md", &exports) > 5);

    done([
        "schemas",
        "set",
        "payment",
        &format!("{EXAMPLES}/schemas/payment.json"),
        "--endpoint",
        &eu.endpoint,
    ]);
    refused(&eu, "append payment-1 Received --subject p1", "euros");
    let pay = r#"append payment-1 Received --subject p1 --data {"euros":5,"by":"Lovelace"}"#;
    at(&eu, &format!("{pay} --prepare early"));
    at(&eu, &format!("{pay} --prepare late"));
    at(&eu, "transactions commit early");
    at(&eu, pay);
    at(&eu, "groups create clerks --category payment");
    let member = client("eu", &eu).group("clerks").member();
    let mut fetched = Vec::new();
    for _ in 0..60 {
        if fetched.is_empty() {
            fetched = member.fetch(1).await.unwrap();
        }
    }
    assert!(text(&fetched[0].event.payload).contains("Lovelace"));
    at(&eu, "forget p1");
    refused(&eu, "transactions commit late", "can only be aborted");
    at(&eu, "transactions abort late");
    assert!(!at(&eu, "read --all").contains("Lovelace"));
    eu.stop();
    assert!(!holds(&eu.data(), b"Lovelace"));
}

#[test]
fn a_subject_is_erased_in_all_regions_also_in_one_that_was_away_and_wrote_more() {
    let (_dir, mut regions) = three_regions();
    regions.iter_mut().for_each(restart_with_master_key);
    let [asia, eu, us] = &mut regions;
    for name in ["file", "account"] {
        done([
            "aggregate",
            "define",
            &format!("{EXAMPLES}/definitions/{name}.toml"),
            "--endpoint",
            &eu.endpoint,
        ]);
    }
    change(eu, "p1", "Lovelace");
    let first_key = newest_key(eu);
    change(us, "p2", "Babbage");
    at(eu, r#"append account-1 Deposited --subject p1 --data {"amount":7000}"#);
    at(eu, r#"append account-1 Deposited --subject p2 --data {"amount":42}"#);
    shows(asia, "aggregate get file-1", "Lovelace");
    shows(asia, "aggregate get account-1 --json", r#""settled":7042"#);
    asia.stop();
    assert!(holds(&asia.data(), &first_key));
    // This event reaches asia when its key is long gone.
    at(eu, "append note-1 Noted --subject p1");
    is_unconfirmed(eu, "asia, all nodes");

    eu.kill();
    us.kill();
    asia.start();
    shows(asia, "aggregate get file-1", "Lovelace");
    shows(asia, "aggregate get account-1 --json", r#""settled":7042"#);
    at(asia, r#"append user-1 Named --subject p1 --data "Lovelace""#);
    let second_key = newest_key(asia);
    eu.start();
    us.start();
    agree(eu);
    let receipt = shows(us, "forget p1 --check", "p1 is forgotten");
    assert!(
        receipt.contains("streams: 4\n  account-1\n  file-1\n  note-1\n  user-1\n"),
        "{receipt}"
    );
    assert_eq!(receipt.matches("keys destroyed").count(), 3, "{receipt}");
    for region in &regions {
        assert_eq!(shows(region, "read --all", "Babbage").matches("(forgotten)").count(), 4);
        assert!(!shows(region, "aggregate get file-1", "Babbage").contains("Lovelace"));
        shows(region, "aggregate get account-1 --json", r#""settled":42"#);
    }
    for region in &mut regions {
        region.stop();
        for bytes in [&b"Lovelace"[..], b"Babbage", &first_key, &second_key] {
            assert!(!holds(&region.data(), bytes), "{bytes:?}");
        }
    }
}

#[tokio::test]
async fn keys_outlive_their_region_and_a_retry_is_recognised_in_another() {
    let (_dir, mut regions) = two_regions();
    regions.iter_mut().for_each(restart_with_master_key);
    let [eu, us] = &mut regions;
    agree(eu);
    at(eu, "homes declare file eu --wait");
    agree(us);
    change(us, "p2", "Babbage");
    let id = EventId([1; 16]);
    let named = |name: &'static str| event("Named").id(id).subject("p1").payload(name);
    let first = client("eu", eu).append("user-1", named("Ada")).await.unwrap();
    shows(us, "streams", "user");
    eu.kill();
    assert!(at(us, "read --stream file-1").contains("Babbage"));
    let in_us = client("us", us);
    assert!(in_us.append("user-1", named("Ada")).await.unwrap().dots().eq(first.dots()));
    let other = in_us.append("user-1", named("Eve")).await.unwrap_err();
    assert!(other.to_string().contains("belongs to an event of another append"), "{other}");
    // These have the content hash of an event of the subject p1.
    let bare = event("Named").id(id).payload("p1");
    in_us.append("user-2", bare.clone()).await.unwrap();
    assert!(in_us.append("user-2", bare.clone()).await.unwrap().repeated);
    for (stream, other) in [("user-1", bare), ("user-2", named("Ada"))] {
        let refused = in_us.append(stream, other).await.unwrap_err();
        assert!(refused.to_string().contains("belongs to an event of another append"), "{refused}");
    }
    let unconfirmed = in_us.forget("p1").await.unwrap_err();
    assert!(matches!(unconfirmed, AppendError::RegionsShort { .. }), "{unconfirmed}");
    for guess in ["Ada", "Eve"] {
        assert!(in_us.append("user-1", named(guess)).await.unwrap().dots().eq(first.dots()));
    }
}

#[test]
fn keys_outlive_their_leader_and_reach_the_node_that_replaces_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: [Region; 4] = Region::nodes(dir.path());
    for node in &mut nodes {
        set_master_key(node);
        node.spawn(anabranch::<&str>([]));
    }
    for node in &nodes[..3] {
        shows(node, "append probe Probed", "probe");
    }
    change(&nodes[1], "p1", "Lovelace");
    change(&nodes[2], "p2", "Babbage");
    let mut leader = 0;
    eventually("the leader is known", || {
        let status: Value =
            serde_json::from_str(&shows(&nodes[0], "status --json", "")).unwrap_or_default();
        leader = status[0]["leader"].as_u64().unwrap_or_default() as usize;
        leader > 0
    });
    nodes[leader - 1].kill();
    let survivor = &nodes[leader % 3];
    shows(survivor, "append probe Probed", "probe");
    assert!(shows(survivor, "read --stream file-1", "Babbage").contains("Lovelace"));
    is_unconfirmed(survivor, &format!("eu, node {leader}"));
    let replace = format!("members --voters {},{},4", leader % 3 + 1, (leader + 1) % 3 + 1);
    eventually("the dead node is replaced", || try_at(survivor, &replace).is_ok());
    assert!(shows(&nodes[3], "read --stream file-1", "Babbage").contains("(forgotten)"));
    shows(survivor, "forget p1 --check", "eu, node 4: keys destroyed");
}

#[test]
fn the_master_key_is_rotated_one_node_at_a_time_and_the_old_one_opens_nothing() {
    let (dir, mut regions) = two_regions();
    let file = |node: &Region| Path::new(&node.config()).with_extension("key");
    let set = |node: &Region, digits: &str| {
        let lines = digits.chars().map(|digit| format!("{}\n", digit.to_string().repeat(64)));
        std::fs::write(file(node), lines.collect::<String>()).unwrap();
    };
    for node in &mut regions {
        set(node, "1");
        node.stop();
        node.configure(&format!("master-key-file = {:?}", file(node)));
        node.start();
    }
    change(&regions[0], "first", "Lovelace");
    let old = newest_key(&regions[0]);
    let save = format!("keys save {}", dir.path().join("saved").display());
    at(&regions[0], &save);
    set(&regions[0], "2");
    refused(&regions[0], "serve --check", "the master key is not the one");

    // The first step is skipped. The other region says why it waits.
    set(&regions[0], "21");
    regions[0].stop();
    regions[0].start();
    change(&regions[0], "early", "Babbage");
    eventually("the status names the cause", || {
        let status = try_at(&regions[1], "status").unwrap_or_else(|error| error);
        status.contains("the master key is not the one")
    });
    set(&regions[1], "12");
    regions[1].stop();
    regions[1].start();
    shows(&regions[1], "read --stream file-1", "Babbage");

    for keys in ["12", "21", "2"] {
        for nth in 0..2 {
            set(&regions[nth], keys);
            at(&regions[nth], "serve --check");
            regions[nth].stop();
            regions[nth].start();
            for (from, to) in [(0, 1), (1, 0)] {
                let subject = format!("p{keys}-{nth}-{from}");
                change(&regions[from], &subject, &format!("By{subject}"));
                shows(&regions[to], "read --stream file-1", &format!("By{subject}"));
            }
        }
        at(&regions[0], &save);
    }
    assert!(
        !holds(&regions[0].data().join("keys"), &old) && !holds(&dir.path().join("saved"), &old)
    );
    shows(&regions[1], "read --stream file-1", "Lovelace");
    at(&regions[1], "forget first");
    assert!(!at(&regions[0], "read --stream file-1").contains("Lovelace"));
    regions[0].stop();
    set(&regions[0], "1");
    refused(&regions[0], "serve", "the master key is not the one");
}

#[test]
fn saved_keys_are_restored_except_forgotten_ones_and_only_with_their_master_key() {
    let (dir, mut eu) = one_region();
    let set_master =
        |digit: &str| std::fs::write(dir.path().join("master.key"), digit.repeat(64)).unwrap();
    eu.stop();
    set_master("1");
    eu.configure("master-key-file = \"master.key\"");
    eu.start();
    change(&eu, "p1", "Lovelace");
    let key = newest_key(&eu);
    change(&eu, "p2", "Babbage");
    let saved = dir.path().join("saved").display().to_string();
    let restore = format!("keys restore {saved}");
    at(&eu, &format!("keys save {saved}"));
    at(&eu, "forget p1");
    let backup = dir.path().join("backup").display().to_string();
    at(&eu, &format!("backup create --new {backup} --without-keys"));
    assert!(!holds(Path::new(&backup), b"Babbage") && !holds(Path::new(&backup), &newest_key(&eu)));
    refused(&eu, &restore, "is in use");
    eu.stop();
    set_master("2");
    refused(&eu, "serve", "the master key is not the one");
    refused(&eu, &restore, "the master key is not the one");
    set_master("1");

    std::fs::remove_dir_all(eu.data()).unwrap();
    renumber(&eu, 2);
    assert!(at(&eu, &format!("restore {backup} --as installation")).contains("keys restore"));
    edit_config(&eu, |config| config.replace("master-key-file", "# master-key-file"));
    eu.start();
    eventually("no encrypted bytes are served", || {
        try_at(&eu, "read --all").unwrap_err().contains("lacks a key of subject")
    });
    eu.stop();
    edit_config(&eu, |config| config.replace("# master-key-file", "master-key-file"));
    eu.start();
    eventually("the key is missed", || {
        try_at(&eu, "read --stream file-1").unwrap_err().contains("lacks a key of subject p2")
    });
    let export = dir.path().join("all.ndjson").display().to_string();
    std::fs::write(&export, "an earlier export").unwrap();
    try_at(&eu, &format!("export {export}")).unwrap_err();
    assert_eq!(std::fs::read(&export).unwrap(), b"an earlier export");
    eu.stop();
    at(&eu, &restore);
    eu.start();
    assert!(shows(&eu, "read --stream file-1", "Babbage").contains("(forgotten)"));
    eventually("the old key is destroyed again", || !holds(&eu.data().join("keys"), &key));

    at(&eu, &format!("export {export}"));
    let (_dir, mut new) = one_region();
    restart_with_master_key(&mut new);
    at(&new, &format!("import {export}"));
    assert!(shows(&new, "read --all", "Babbage").contains("(forgotten)"));
    new.stop();
    assert!(!holds(&new.data(), b"Babbage"));
}

#[test]
fn recovering_lost_events_brings_back_nothing_that_was_deleted_or_forgotten() {
    let (_dir, mut regions) = three_regions();
    regions.iter_mut().for_each(restart_with_master_key);
    let [asia, eu, us] = &mut regions;
    at(eu, "append note-1 Noted");
    at(eu, "append note-2 Noted --regions 3");
    change(us, "p2", "Hopper");
    agree(us);
    asia.kill();
    us.kill();
    at(eu, "append note-1 Lost");
    at(eu, "append note-2 Lost");
    for (subject, author) in [("p2", "Babbage"), ("p1", "Lovelace"), ("p3", "Turing")] {
        change(eu, subject, author);
    }
    is_unconfirmed(eu, "us, all nodes");
    eu.kill();
    us.start();
    asia.start();
    eventually("eu is sealed", || try_at(us, "regions remove eu").is_ok());
    at(us, "delete note-1");
    at(us, "delete note-2 --tombstone");
    shows(us, "forget p2", "p2 is forgotten");

    eu.spawn(anabranch::<&str>([]));
    shows(us, &format!("regions recover-events --from {}", eu.endpoint), "that were appended");
    let all = shows(us, "read --all", "Turing");
    assert!(!all.contains("Lost") && all.matches("FileChanged").count() == 2, "{all}");
    refused(us, "append user-1 Named --subject p1", "p1 is forgotten");
}

#[test]
fn a_forgotten_event_keeps_its_tags_through_an_import_and_counts_in_no_aggregate() {
    let (dir, mut old) = one_region();
    restart_with_master_key(&mut old);
    let [definition, schema, export] = ["user.toml", "user.json", "all.ndjson"]
        .map(|name| dir.path().join(name).display().to_string());
    let counted =
        "category = 'user'\nversion = 1\nfields.n = 'pn-counter'\non.Claimed = ['n += 1']";
    std::fs::write(&definition, counted).unwrap();
    at(&old, &format!("aggregate define {definition}"));
    let claim = "append user-1 Claimed --data {} --tag name:ada --unless tag=name:ada";
    at(&old, &format!("{claim} --subject p1"));
    at(&old, "append user-1 Claimed --data {}");
    at(&old, "forget p1");
    at(&old, &format!("export {export}"));

    let (_dir, new) = one_region();
    std::fs::write(&schema, r#"{"types":{"Claimed":{"type":"object"}}}"#).unwrap();
    at(&new, &format!("schemas set user {schema}"));
    for is_repeated in [false, true] {
        let said = at(&new, &format!("import {export}"));
        assert_eq!(said.starts_with("0 events added"), is_repeated, "{said}");
        refused(&new, claim, "an event matches the query");
        assert!(at(&new, "read --tag name:ada").contains("(forgotten)"));
        assert!(at(&new, "aggregate get user-1 --json").contains(r#""n":1"#));
    }
}
