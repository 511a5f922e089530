//! Every way to read, times everything that hides or moves an event.
//!
//! Each payload has a word between `<~` and `~>`. A way returns all that it got as text, and the test compares the words.
//! Add a new way to [`Way`], and a new reason to hide an event to [`STREAMS`].

mod copies;
mod counts;
mod over_http;
mod sockets;
mod ways;
mod withheld;

use std::time::Instant;

use anabranch_server::config::{Archive, Size};

use super::*;
use crate::backup::destroy;
use crate::deleting::is_in_log;
use crate::lifecycle::at;
use crate::ports::free_address;
use ways::{CERTIFICATE, Mode, Reader, Target, Way};

/// Stream, subject of its old event, command that hides events, and events that stay. Each stream gets `old` and `new`.
type Row = (&'static str, &'static str, &'static str, &'static [&'static str]);

/// All streams. Those of `topic` are the partitions of a log topic.
const STREAMS: [Row; 16] = [
    ("open-deleted", "", "delete open-deleted", &[]),
    ("open-closed", "", "delete open-closed --tombstone", &[]),
    ("open-truncated", "", "delete open-truncated --before 1", &["new"]),
    ("open-counted", "", "retention set --stream open-counted --max-events 1 --yes", &["new"]),
    ("open-aged", "", "retention set --stream open-aged --max-age 1s --yes", &[]),
    ("open-forgotten", "p1", "forget p1", &["new"]),
    ("open-encrypted", "p2", "", &["old", "new"]),
    ("open-both", "p2", "delete open-both --before 1", &["new"]),
    ("open-last", "", "", &["old", "new"]),
    ("secret-truncated", "", "delete secret-truncated --before 1", &["new"]),
    ("secret-last", "p2", "", &["old", "new"]),
    ("topic-0", "", "delete topic-0", &[]),
    ("topic-1", "", "delete topic-1 --before 1", &["new"]),
    ("topic-2", "", "retention set --stream topic-2 --max-age 1s --yes", &[]),
    ("topic-3", "p3", "forget p3", &["new"]),
    ("topic-4", "p2", "", &["old", "new"]),
];

fn has_keys(node: &Node) -> bool {
    !node.config.master_key_command.is_empty()
}

/// Returns the streams that a node can have. Subjects need a master key.
fn streams(node: &Node) -> impl Iterator<Item = Row> {
    STREAMS.into_iter().filter(move |(_, subject, ..)| subject.is_empty() || has_keys(node))
}

fn words(text: &str) -> Vec<&str> {
    let mut words: Vec<_> =
        text.split("<~").skip(1).filter_map(|rest| Some(rest.split_once("~>")?.0)).collect();
    words.sort_unstable();
    words
}

/// Returns the words that stay in the streams with a prefix.
fn kept(node: &Node, prefix: &str) -> Vec<String> {
    let streams = streams(node).filter(|(stream, ..)| stream.starts_with(prefix));
    let mut kept: Vec<_> = streams
        .flat_map(|(stream, .., kept)| kept.iter().map(move |age| format!("{stream}/{age}")))
        .collect();
    kept.sort_unstable();
    kept
}

fn configure(config: &mut Config, master_key_command: &[&str]) {
    config.master_key_command = master_key_command.iter().map(|word| (*word).into()).collect();
    config.log.segment_size = Size::mib(1);
    config.listen.kafka = Some(free_address().to_string());
    config.listen.console = Some(free_address().to_string());
    config.listen.http = Some(free_address().to_string());
    config.listen.global = Some(free_address().to_string());
}

async fn installation(master_key_command: &[&str]) -> (TempDir, Node) {
    let dir = tempdir().unwrap();
    certificates(dir.path(), "eu");
    let [node] = Node::start([Region::new(dir.path(), "eu", &[])], |config| {
        configure(config, master_key_command);
    });
    node.user("root", &["administer"]).await;
    node.user("ann", &["read open", "consume open", "read links", "append orders"]).await;
    (dir, node)
}

/// Appends links to both events of a stream.
async fn link_to(node: &Node, stream: &str) {
    let mut kurrent = crate::kurrentdb::Kurrent::over(node.channel(Some("root")));
    for revision in 0..2 {
        kurrent
            .append(&format!("links-{stream}"), revision, "$>", &format!("{revision}@{stream}"))
            .await
            .unwrap();
    }
}

async fn write_and_hide(node: &Node) {
    let client = node.root();
    node.done("kafka create topic --partitions 8");
    for (stream, subject, ..) in streams(node) {
        let category = anabranch_core::event::category(stream);
        let [mut old, new] = ["old", "new"]
            .map(|age| event(category).tag(category).payload(format!("\"<~{stream}/{age}~>\"")));
        if !subject.is_empty() {
            old = old.metadata("$subject", subject);
        }
        client.append(stream, [old, new]).await.unwrap();
        link_to(node, stream).await;
    }
    for (_, _, command, _) in streams(node).filter(|row| !row.2.is_empty()) {
        node.done(command);
    }
    eventually("the rules have deleted", || {
        ["open", "topic"]
            .iter()
            .all(|name| words(&node.done(&format!("read --category {name}"))) == kept(node, name))
    });
}

/// Returns who reads which category, and in which ways.
fn readers(node: &Node) -> Vec<(&'static str, &'static str, Vec<Way>)> {
    if !has_keys(node) {
        let runs = |target| {
            [Order::Regional, Order::Global]
                .map(|order| {
                    [Mode::Forwards, Mode::Subscription]
                        .map(|mode| Way::Native(target, order, mode))
                })
                .concat()
        };
        return vec![
            (CERTIFICATE, "", runs(Target::All)),
            (CERTIFICATE, "open", runs(Target::Tag)),
        ];
    }
    let of = |user| {
        [
            (user, "open", Way::all()),
            (user, "secret", Way::all()),
            (user, "topic", vec![Way::Kafka]),
        ]
    };
    ["root", "ann"].map(of).concat()
}

/// Reads in every way, and returns what is wrong.
async fn faults(node: &Node, stage: &str) -> Vec<String> {
    let mut faults = Vec::new();
    // The global order and the offsets follow the log, so events may come late. None may ever be too many.
    let mut patience = SOON;
    for (user, category, ways) in readers(node) {
        let reader = Reader::new(node, user, category);
        let allowed = kept(node, if user == "ann" { "open" } else { "" });
        let is_forbidden = user == "ann" && category != "open";
        let wanted = if is_forbidden { Vec::new() } else { kept(node, category) };
        for way in ways {
            let began = Instant::now();
            loop {
                let read = tokio::time::timeout(SOON, reader.read(way))
                    .await
                    .unwrap_or_else(|late| Err(late.into()));
                let error = read.as_ref().err().map(|error| format!("{error:#}"));
                let found = words(read.as_deref().unwrap_or_default());
                let leaks = found.iter().any(|word| !allowed.iter().any(|one| one == word));
                let is_whole = found.iter().filter(|word| word.starts_with(category)).eq(&wanted);
                if !leaks
                    && is_whole
                    && error
                        .as_ref()
                        .is_none_or(|error| is_forbidden && error.contains("no role of ann"))
                {
                    break;
                }
                if leaks || began.elapsed() >= patience {
                    faults.push(format!(
                        "{stage}, {way:?}, {user} reads {category}: {found:?} {error:?}"
                    ));
                    patience = Duration::ZERO;
                    break;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    faults
}

fn start_again(node: &mut Node) {
    node.process.spawn(anabranch::<&str>([]));
    node.await_done("append probe Probed");
}

async fn archive(node: &mut Node, folder: PathBuf) {
    for _ in 0..3 {
        node.root()
            .append("padding-1", event("Padded").payload(vec![b'x'; 600_000]))
            .await
            .unwrap();
    }
    node.done("delete padding-1");
    node.process.stop();
    std::fs::create_dir(&folder).unwrap();
    let mut config = node.config.clone();
    config.log.compact_every = Span::millis(100);
    config.archive = Some(Archive {
        to: folder.display().to_string(),
        after: Span::millis(0),
        ..Archive::default()
    });
    std::fs::write(node.process.config(), config.to_toml()).unwrap();
    start_again(node);
    eventually("the events have moved", || !is_in_log(&node.process, "<~open-last"));
    // No cache has them then.
    node.process.stop();
    start_again(node);
}

/// Returns true if a file below a path has this text.
fn is_in(path: &Path, wanted: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| is_in(&entry.path(), wanted)),
        Err(_) => {
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(wanted)
        }
    }
}

fn restore(node: &mut Node, dir: &Path) {
    let [place, keys] = ["backup", "keys"].map(|name| dir.join(name).display().to_string());
    let keys = if has_keys(node) { format!(" --keys {keys}") } else { String::new() };
    at(&node.process, &format!("backup create --new {place}{keys}"));
    destroy(&mut node.process);
    node.config.node = 2;
    node.config.nodes[0].id = 2;
    std::fs::write(node.process.config(), node.config.to_toml()).unwrap();
    at(&node.process, &format!("restore {place} --as installation{keys}"));
    start_again(node);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_to_read_shows_the_same_events() {
    check_each_stage(&["echo", &"ab".repeat(32)]).await;
}

/// Only a node without a master key sends runs, and only to a caller who may read everything.
#[tokio::test(flavor = "multi_thread")]
async fn stored_runs_show_the_same_events() {
    check_each_stage(&[]).await;
}

async fn check_each_stage(master_key_command: &[&str]) {
    let (dir, mut node) = installation(master_key_command).await;
    let decided = copies::write(&node).await;
    write_and_hide(&node).await;
    let check = async |node: &Node, stage: &str| {
        let faults = faults(node, stage).await;
        assert!(faults.is_empty(), "{}", faults.join("\n"));
    };
    check(&node, "as written").await;
    archive(&mut node, dir.path().join("archive")).await;
    check(&node, "compacted and archived").await;
    eventually("the copies are compacted", || !is_in(&dir.path().join("archive"), copies::WORD));
    decided.check(&node).await;
    restore(&mut node, dir.path());
    check(&node, "restored").await;

    let file = dir.path().join("all.ndjson").display().to_string();
    node.done(&format!("export {file}"));
    let (_dir, other) = installation(master_key_command).await;
    other.done(&format!("import {file}"));
    check(&other, "exported and imported").await;
}
