//! Flipped bits in the files of real nodes, and docs/runbooks/damaged-record.md.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anabranch_client::event;
use tempfile::{TempDir, tempdir};

use crate::anabranch;
use crate::backup::edit_config;
use crate::groups::client;
use crate::lifecycle::{at, try_at};
use crate::region::{Region, eventually, one_region};
use crate::slips::{await_appends, start_all};

fn three_nodes() -> (TempDir, [Region; 3]) {
    let dir = tempdir().unwrap();
    let mut nodes: [Region; 3] = Region::nodes(dir.path());
    for node in &nodes {
        edit_config(node, |config| {
            let small = config.replace("segment-size = \"64MiB\"", "segment-size = \"64KiB\"");
            small.replace("compress = true", "compress = false")
        });
    }
    start_all(&mut nodes);
    (dir, nodes)
}

/// Fills about one segment for each word, with events that repeat it.
async fn write(node: &Region, words: &[&str]) {
    let client = client("eu", node);
    for word in words {
        for _ in 0..5 {
            let payload = format!("{word} ").repeat(12_000 / (word.len() + 1));
            client.append(format!("{word}-1"), event("Noted").payload(payload)).await.unwrap();
        }
    }
}

/// Returns the first segment with a text, and the place of that.
pub fn find(node: &Region, text: &str) -> Option<(PathBuf, u64)> {
    let files = fs::read_dir(node.data().join("shard-0/log")).unwrap();
    let mut files = Vec::from_iter(files.map(|file| file.unwrap().path()));
    files.sort();
    files.into_iter().filter(|file| file.extension().is_some_and(|it| it == "seg")).find_map(
        |file| {
            let at =
                fs::read(&file).ok()?.windows(text.len()).position(|it| it == text.as_bytes())?;
            Some((file, at as u64))
        },
    )
}

pub fn flip(file: &Path, at: u64) {
    let file = File::options().read(true).write(true).open(file).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 0x20], at).unwrap();
}

/// Turns the first letter of a word's payload into a capital, on the disk.
fn rot(node: &Region, word: &str) {
    let (file, at) = find(node, &format!("{word} {word} ")).unwrap();
    flip(&file, at);
}

fn await_repair(node: &Region, word: &str) {
    let rotten = format!("{}{} {word}", word[..1].to_uppercase(), &word[1..]);
    eventually(&format!("{word} is repaired"), || find(node, &rotten).is_none());
    let read = format!("read --stream {word}-1");
    eventually("all is read", || try_at(node, &read).is_ok_and(|read| read.lines().count() == 5));
    eventually("it is healthy", || try_at(node, "health").is_ok());
}

fn await_everywhere(nodes: &[Region], word: &str) {
    for node in nodes {
        let read = format!("read --stream {word}-1");
        eventually("it has all", || try_at(node, &read).is_ok_and(|it| it.lines().count() == 5));
    }
}

#[tokio::test]
async fn all_three_nodes_repair_damage_in_different_places_while_they_serve() {
    let (_dir, mut nodes) = three_nodes();
    write(&nodes[0], &["alpha", "beta", "gamma"]).await;
    await_everywhere(&nodes, "gamma");
    for node in &mut nodes {
        node.stop();
        edit_config(node, |config| config.replace("scrub-every = \"7d\"", "scrub-every = \"1s\""));
    }
    start_all(&mut nodes);
    // This one is in the active segment.
    write(&nodes[0], &["delta"]).await;
    await_everywhere(&nodes, "delta");
    let damage = [(0, "alpha"), (1, "beta"), (2, "gamma"), (2, "delta")];
    damage.iter().for_each(|(nth, word)| rot(&nodes[*nth], word));
    damage.iter().for_each(|(nth, word)| await_repair(&nodes[*nth], word));
    nodes.iter().for_each(await_appends);
    assert!(nodes.iter_mut().all(|node| node.ended().is_none()));
    assert!(!at(&nodes[2], "status").contains("damaged"));
}

#[tokio::test]
async fn two_nodes_that_cannot_open_their_logs_get_the_records_from_the_third() {
    let (_dir, mut nodes) = three_nodes();
    write(&nodes[0], &["alpha", "beta", "gamma"]).await;
    await_everywhere(&nodes, "gamma");
    nodes[0].stop();
    nodes[1].stop();
    // One has a damaged header, and the other a damaged record in its last segment.
    flip(&find(&nodes[0], "alpha alpha").unwrap().0, 3);
    let files = fs::read_dir(nodes[1].data().join("shard-0/log")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    flip(&files.filter(|file| file.extension().is_some_and(|it| it == "seg")).max().unwrap(), 90);
    // The start may or may not read this one.
    rot(&nodes[1], "beta");
    start_all(&mut nodes[..2]);
    await_repair(&nodes[1], "beta");
    ["alpha", "gamma"].iter().for_each(|word| await_everywhere(&nodes, word));
}

#[tokio::test]
async fn a_lone_node_names_the_file_and_keeps_serving() {
    let (_dir, mut node) = one_region();
    node.stop();
    node.configure("log = { scrub-every = \"1s\" }");
    node.spawn(anabranch::<&str>([]));
    await_appends(&node);
    write(&node, &["alpha"]).await;
    rot(&node, "alpha");
    let named = "shard-0/log/00000000000000000001.seg";
    eventually("the status names the file", || {
        let status = try_at(&node, "status").unwrap_or_else(|error| error);
        status.contains(named) && status.contains("the region has no other node")
    });
    await_appends(&node);
}
