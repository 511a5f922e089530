//! `anabranch salvage`, with the steps of docs/runbooks/damaged-record.md.

use std::fs;
use std::path::PathBuf;

use anabranch_client::event;

use crate::damage::{find, flip};
use crate::groups::client;
use crate::lifecycle::{agree, at, refused, try_at};
use crate::page::{blocks, fits, run_block};
use crate::region::{Region, eventually, one_region, regions_down, two_regions_down};
use crate::{run, text};

const STOCK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/definitions/stock.toml");

/// Returns the exit code, the lines of the file, and the messages.
fn salvage(node: &Region) -> (i32, Vec<String>, String) {
    let output = run(["salvage", "-", "--config", &node.config()]);
    (output.status.code().unwrap(), sorted(&text(&output.stdout)), text(&output.stderr))
}

fn sorted(lines: &str) -> Vec<String> {
    let mut lines = Vec::from_iter(lines.lines().map(str::to_owned));
    lines.sort();
    lines
}

fn largest(folders: &[PathBuf], extension: &str) -> PathBuf {
    let files =
        folders.iter().flat_map(|it| fs::read_dir(it).unwrap()).map(|it| it.unwrap().path());
    let files = files.filter(|file| file.extension().is_some_and(|it| it == extension));
    files.max_by_key(|file| file.metadata().unwrap().len()).unwrap()
}

fn restart_with(node: &mut Region, settings: &str) {
    node.stop();
    node.configure(settings);
    node.start();
}

#[tokio::test]
async fn a_whole_node_gives_the_lines_of_its_export() {
    let (dir, mut regions) = two_regions_down();
    let archive = dir.path().join("archive");
    fs::create_dir(&archive).unwrap();
    for node in &mut regions {
        node.configure(&format!(
            "master-key-command = [\"echo\", {:?}]\ndisk-key-command = [\"echo\", {:?}]\n\
             log = {{ segment-size = \"64KiB\", compact-every = \"100ms\" }}\narchive = {{ to = {archive:?}, after = \"0s\" }}",
            "ab".repeat(32),
            "cd".repeat(32),
        ));
        node.start();
    }
    let [eu, us] = &mut regions;
    for nth in 0..8 {
        let events = vec![event("Noted").payload(nth.to_string().repeat(1_000)); 80];
        client("eu", eu).append(format!("note-{nth}"), events).await.unwrap();
    }
    at(us, r#"append user-1 Named --subject ada --data "Lovelace""#);
    at(us, r#"append user-1 Named --subject grace --data "Hopper""#);
    at(eu, &format!("aggregate define {STOCK}"));
    at(eu, "kafka create clicks --partitions 3");
    agree(eu);
    at(eu, "forget grace");
    at(eu, "delete note-1");
    at(eu, "retention set --category clicks --max-events 1 --yes");
    eventually("retention has deleted", || {
        at(eu, "read --stream clicks-partitions").lines().count() == 1
    });
    agree(eu);
    eventually("segments have moved", || !at(eu, "archive verify").contains("has 0 objects"));
    us.stop();
    refused(eu, "salvage -", "is in use by another process");
    let exported = sorted(&at(eu, "export -"));
    eu.kill();

    let (code, lines, said) = salvage(eu);
    assert!(code == 0 && lines == exported, "{} of {}: {said}", lines.len(), exported.len());
    let has = |word: &str| lines.iter().any(|line| line.contains(word));
    assert!(
        has("Lovelace")
            && has("$kafka.partitions-clicks")
            && !has("Hopper")
            && !has("111111111111")
    );
}

#[test]
fn each_shard_is_read() {
    let (_dir, [mut node]) = regions_down(["eu"]);
    node.configure("shards = 2");
    node.start();
    (0..8).for_each(|nth| drop(at(&node, &format!("append note-{nth} Noted"))));
    let exported = sorted(&at(&node, "export -"));
    node.stop();
    assert_eq!(salvage(&node).1, exported);
    assert!(["/0:", "/1:"].iter().all(|shard| exported.concat().contains(shard)));
}

#[tokio::test]
async fn a_node_that_does_not_start_gives_all_other_events_and_no_deleted_one() {
    let (dir, mut node) = one_region();
    for word in ["first", "secret", "rotten", "last"] {
        at(&node, &format!("append {word}-1 Noted --data \"{word}.payload\""));
    }
    at(&node, "delete secret-1");
    at(&node, "append last-1 Noted");
    node.stop();
    for word in ["rotten.payload", "$stream-deleted"] {
        let (file, at) = find(&node, word).unwrap();
        flip(&file, at);
    }
    fs::remove_dir_all(node.data().join("shard-0/index")).ok();
    refused(&node, "serve", "is damaged");

    let [salvage, import] = &blocks("docs/runbooks/damaged-record.md")[..] else { panic!() };
    let file = dir.path().join("saved").display().to_string();
    let (command, shown) = salvage.strip_prefix("$ anabranch ").unwrap().split_once('\n').unwrap();
    let said = try_at(&node, &command.replace("saved", &file)).unwrap_err();
    assert!(fits(&said, shown), "{said}");
    fs::rename(node.data(), dir.path().join("damaged")).unwrap();
    node.start();
    let exports = format!("export ANABRANCH_ENDPOINT={}", node.endpoint);
    run_block(&import.replace("saved", &file), &exports);
    let events = at(&node, "read --all");
    assert!(events.contains("first.payload") && events.contains("last-1@1"), "{events}");
    assert!(!events.contains("secret") && !events.contains("rotten"), "{events}");
}

#[tokio::test]
async fn no_damage_to_heads_or_snapshot_costs_more_than_its_own_events() {
    let (_dir, mut node) = one_region();
    let small = r#"segment-size = "64KiB", heads-cache-size = "64KiB", compress = false"#;
    restart_with(
        &mut node,
        &format!(r#"log = {{ {small}, compact-every = "100ms", purge-after = "0s" }}"#),
    );
    let client = client("eu", &node);
    let fill = async |stream: &str, events| {
        let payload = format!("\"{stream}.payload\"");
        client.append(stream, vec![event("Noted").payload(payload); events]).await.unwrap();
    };
    // This event has a compressed block of its own, and takes most of its part.
    let noise =
        String::from_iter((0..600_u64).map(|nth| blake3::hash(&nth.to_le_bytes()).to_string()));
    client.append("kept-1", event("Noted").payload(format!("\"{noise}\""))).await.unwrap();
    fill("gone-1", 4_000).await;
    fill("kept-2", 1).await;
    client.delete("gone-1").await.unwrap();
    fill("later-1", 4_000).await;
    let shard = node.data().join("shard-0");
    eventually("it purges", || !shard.join("log/00000000000000000001.seg").exists());
    let exported = sorted(&at(&node, "export -"));
    node.stop();

    let generations = fs::read_dir(shard.join("snapshot")).unwrap().map(|it| it.unwrap().path());
    let generations = Vec::from_iter(generations.filter(|path| path.is_dir()));
    let base = generations.iter().map(|it| it.join("base")).find(|it| it.exists()).unwrap();
    let heads = largest(&[shard.join("heads")], "heads");
    for file in [heads, base, shard.join("snapshot/current")] {
        flip(&file, 9);
        let (code, lines, said) = salvage(&node);
        assert!(code == 0 && lines == exported, "{file:?}: {} lines: {said}", lines.len());
        flip(&file, 9);
    }
    let kept = largest(&generations, "seg");
    flip(&kept, kept.metadata().unwrap().len() / 2);
    let (code, lines, said) = salvage(&node);
    assert!(code == 1 && said.contains(&kept.display().to_string()), "{said}");
    let others = exported.into_iter().filter(|line| !line.contains("kept-1"));
    assert_eq!(lines, Vec::from_iter(others));
}
