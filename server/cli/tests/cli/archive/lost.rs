//! An object that the archive has lost.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anabranch_client::{Change, ChangePage, event};
use anabranch_server::config::{Config, Span};
use futures_util::future::join_all;

use super::holds;
use super::shared::{files_in, fill, has_moved, tier};
use crate::backup::{begins_with, destroy, edit_config};
use crate::groups::client;
use crate::lifecycle::{at, refused, try_at};
use crate::region::{Region, eventually, one_region, two_regions};

fn object_with(archive: &Path, text: &str) -> PathBuf {
    files_in(&archive.join("eu")).into_iter().find(|file| holds(file, text)).unwrap()
}

fn name_of(archive: &Path, object: &Path) -> String {
    object.strip_prefix(archive).unwrap().display().to_string()
}

#[tokio::test]
async fn the_leader_writes_it_again_from_the_backup() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let archive = tier(&eu, dir.path(), |_| ());
    let place = dir.path().join("backups");
    std::fs::create_dir(&place).unwrap();
    eu.configure(&format!("backup = {{ to = {place:?}, every = \"1s\", keep = \"2s\" }}"));
    eu.start();
    fill(&eu, &["first", "second", "third", "newer", "newest"]).await;
    eventually("the backup has the parts", || holds(&place.join("eu/parts"), "third!end"));
    let events = at(&eu, "read --all");
    eu.stop();
    std::fs::remove_file(object_with(&archive, "first!end")).unwrap();
    std::fs::write(object_with(&archive, "third!end"), "not the object").unwrap();
    eu.start();
    eventually("the archive is whole", || try_at(&eu, "archive verify").is_ok());
    begins_with(&eu, "regional", &events);
    eventually("nothing is reported", || !at(&eu, "status").contains("from the archive"));
}

#[tokio::test]
async fn a_generation_that_began_before_the_move_has_its_events_too() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let archive = tier(&eu, dir.path(), |_| ());
    let place = dir.path().join("backups");
    std::fs::create_dir(&place).unwrap();
    eu.configure(&format!("backup = {{ to = {place:?}, every = \"1s\" }}"));
    edit_config(&eu, |config| config.replace(r#", after = "0s""#, r#", after = "1h""#));
    eu.start();
    fill(&eu, &["first", "second", "third", "newer", "newest"]).await;
    eventually("the backup has the events", || holds(&place, "newest!end"));
    eu.stop();
    edit_config(&eu, |config| config.replace(r#", after = "1h""#, r#", after = "0s""#));
    eu.start();
    eventually("the old events have moved", || has_moved(&eu, "third!end"));
    assert!(!place.join("eu/parts").exists());
    let events = at(&eu, "read --all");
    eu.stop();
    let lost = object_with(&archive, "first!end");
    std::fs::remove_file(&lost).unwrap();
    std::fs::remove_file(object_with(&archive, "third!end")).unwrap();
    eu.start();
    eventually("the archive is whole", || {
        let give_up = format!("archive give-up {} --yes", name_of(&archive, &lost));
        assert!(try_at(&eu, &give_up).is_err());
        try_at(&eu, "archive verify").is_ok()
    });
    begins_with(&eu, "regional", &events);
}

#[tokio::test]
async fn a_node_joins_without_it_and_an_operator_gives_its_events_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: [Region; 4] = Region::nodes(dir.path());
    let [archive, ..] = nodes.each_ref().map(|node| tier(node, dir.path(), |_| ()));
    nodes[..3].iter_mut().for_each(|node| node.spawn(crate::anabranch::<&str>([])));
    fill(&nodes[0], &["first", "second", "third", "newer", "newest"]).await;
    for node in &nodes[..3] {
        eventually("the old events have moved", || has_moved(node, "third!end"));
    }
    let lost = object_with(&archive, "third!end");
    let content = anabranch_log::compressed::expand(std::fs::read(&lost).unwrap());
    let is_lost = |stream: &str| String::from_utf8_lossy(&content).contains(stream);
    let streams = ["first-1", "second-1", "third-1", "newer-1", "newest-1"];
    let read = |node: &Region, order: &str| at(node, &format!("read --all --order {order}"));
    let rest = |events: String| {
        let is_kept = |line: &&str| !streams.iter().any(|it| line.contains(it) && is_lost(it));
        Vec::from_iter(events.lines().filter(is_kept).map(str::to_owned))
    };
    let before = ["regional", "global"].map(|order| rest(read(&nodes[0], order)));
    let give_up = format!("archive give-up {}", name_of(&archive, &lost));
    refused(&nodes[0], &give_up, "the object is whole");
    refused(&nodes[0], "archive give-up eu/other", "has no part eu/other");

    std::fs::remove_file(lost).unwrap();
    nodes[3].spawn(crate::anabranch::<&str>([]));
    eventually("node 4 votes", || try_at(&nodes[0], "members --voters 1,2,3,4").is_ok());
    assert!(at(&nodes[0], &give_up).contains("add --yes"));
    refused(&nodes[0], "archive verify", "it is missing");
    assert!(at(&nodes[0], &format!("{give_up} --yes")).contains("are given up"));
    for (id, node) in (1..).zip(&nodes) {
        let verify = format!("archive verify --from-node {id}");
        eventually("the node has switched", || try_at(node, &verify).is_ok());
    }
    nodes[3].kill();
    nodes[3].spawn(crate::anabranch::<&str>([]));
    eventually("it serves", || try_at(&nodes[3], "health").is_ok());
    for (order, before) in ["regional", "global"].into_iter().zip(&before) {
        assert_eq!(&Vec::from_iter(read(&nodes[3], order).lines().map(str::to_owned)), before);
    }
    assert!(!at(&nodes[0], "read --stream third-1").contains("third!end"));
    fill(&nodes[0], &["third"]).await;
    assert_eq!(at(&nodes[0], "read --stream third-1").matches("third-1").count(), 120);
}

#[tokio::test]
async fn nothing_is_given_up_while_a_node_may_have_its_own_copy() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: [Region; 4] = Region::nodes(dir.path());
    let [archive, ..] = [0, 1, 2].map(|nth| tier(&nodes[nth], dir.path(), |_| ()));
    // Node 4 has no archive.
    let read = |node: &Region| Config::read(node.config().as_ref()).unwrap();
    let config = Config { raft: read(&nodes[0]).raft, ..read(&nodes[3]) };
    edit_config(&nodes[3], |_| config.to_toml());
    nodes.iter_mut().for_each(|node| node.spawn(crate::anabranch::<&str>([])));
    eventually("node 4 votes", || try_at(&nodes[0], "members --voters 1,2,3,4").is_ok());
    fill(&nodes[0], &["first", "second", "third", "newer", "newest"]).await;
    for node in &nodes[..3] {
        eventually("the old events have moved", || has_moved(node, "third!end"));
    }
    let lost = object_with(&archive, "third!end");
    std::fs::remove_file(&lost).unwrap();
    let give_up = format!("archive give-up {} --yes", name_of(&archive, &lost));
    refused(&nodes[0], &give_up, "node 4 has not switched to the object");
    nodes[3].kill();
    refused(&nodes[0], &give_up, "node 4 may still have the events; start it");
    at(&nodes[0], "members --voters 1,2,3");
    assert!(at(&nodes[0], &give_up).contains("are given up"));
}

#[tokio::test]
async fn aggregates_and_their_copies_lose_the_events_that_are_given_up() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let archive = tier(&eu, dir.path(), |_| ());
    eu.start();
    let file = dir.path().join("note.toml");
    let definition = r#"category = "note"
        version = 1
        fields = { n = "pn-counter", m = "ordered from 0" }
        on.Noted = ["n += 1", "m += 1"]"#;
    std::fs::write(&file, definition).unwrap();
    eventually("the region serves", || try_at(&eu, "health").is_ok());
    at(&eu, &format!("aggregate define {}", file.display()));
    let client = client("eu", &eu);
    let note = async |streams: &[&str]| {
        for stream in streams {
            client.append(*stream, [event("Noted").payload("{}")]).await.unwrap();
        }
    };
    note(&["note-first", "note-gone", "note-half"]).await;
    fill(&eu, &["first", "second", "third"]).await;
    note(&["note-half", "note-ends"]).await;
    fill(&eu, &["fourth", "fifth", "sixth"]).await;
    note(&["note-ends", "note-last"]).await;
    fill(&eu, &["seventh", "eighth", "newer", "newest"]).await;
    eventually("the old events have moved", || has_moved(&eu, "eighth!end"));
    let counts = |page: &ChangePage| {
        let row = |change: &Change| {
            let value = &change.aggregate.as_ref()?.value;
            Some(format!("{} {} {}", change.stream, value["n"], value["m"].get("tentative")?))
        };
        Vec::from_iter(page.changes.iter().filter_map(row))
    };
    let before = client.changes("note").page().await.unwrap();
    assert_eq!(counts(&before)[..3], ["note-ends 2 2", "note-first 1 1", "note-gone 1 1"]);

    // The definition is in the first of these objects.
    for text in ["note-gone", "note-last"] {
        let lost = object_with(&archive, text);
        std::fs::remove_file(&lost).unwrap();
        at(&eu, &format!("archive give-up {} --yes", name_of(&archive, &lost)));
    }
    let rest = ["note-ends 1 1", "note-half 1 1"];
    let after = client.changes("note").after(before.cursor).page().await.unwrap();
    assert!(after.reset);
    assert_eq!(counts(&after), rest);
    assert!(!client.changes("note").after(after.cursor).page().await.unwrap().reset);

    eu.stop();
    std::fs::remove_dir_all(eu.data().join("states")).unwrap();
    eu.start();
    assert_eq!(counts(&client.changes("note").page().await.unwrap()), rest);
    note(&["note-ends", "note-gone"]).await;
    let now = counts(&client.changes("note").page().await.unwrap());
    assert_eq!(now, ["note-ends 2 2", "note-gone 1 1", "note-half 1 1"]);
}

#[tokio::test]
async fn a_copy_begins_again_although_the_node_is_stuck_before_its_definition() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let archive = tier(&eu, dir.path(), |_| ());
    eu.start();
    eventually("the region serves", || try_at(&eu, "health").is_ok());
    let client = client("eu", &eu);
    let define = async |category: &str| {
        let rest = r#""version": 1, "fields": {"n": "pn-counter"}, "on": {"Noted": ["n += 1"]}"#;
        client.define(format!(r#"{{"category": "{category}", {rest}}}"#)).await.unwrap();
    };
    // Without its states, the node stops at the lost event of this category.
    define("other").await;
    fill(&eu, &["first", "second", "third"]).await;
    let noted = || event("Noted").payload("{}");
    client.append("note-gone", noted()).and("other-1", noted()).await.unwrap();
    fill(&eu, &["fourth", "fifth", "sixth", "newer", "newest"]).await;
    define("note").await;
    client.append("note-kept", noted()).await.unwrap();
    eventually("the old events have moved", || has_moved(&eu, "sixth!end"));
    let before = client.changes("note").page().await.unwrap();
    assert_eq!(before.changes.len(), 2);

    eu.stop();
    let lost = object_with(&archive, "note-gone");
    std::fs::remove_file(&lost).unwrap();
    std::fs::remove_dir_all(eu.data().join("states")).unwrap();
    eu.start();
    let give_up = format!("archive give-up {} --yes", name_of(&archive, &lost));
    eventually("the events are given up", || try_at(&eu, &give_up).is_ok());
    let after = client.changes("note").after(before.cursor).page().await.unwrap();
    assert!(after.reset);
    let kept = after.changes.iter().filter(|change| change.aggregate.is_some());
    assert_eq!(Vec::from_iter(kept.map(|change| &*change.stream)), ["note-kept"]);
}

#[tokio::test]
async fn a_backup_after_giving_up_can_be_restored() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let archive = tier(&eu, dir.path(), |_| ());
    eu.start();
    fill(&eu, &["first", "second", "third", "newer", "newest"]).await;
    eventually("the old events have moved", || has_moved(&eu, "third!end"));
    let lost = object_with(&archive, "first!end");
    std::fs::remove_file(&lost).unwrap();
    at(&eu, &format!("archive give-up {} --yes", name_of(&archive, &lost)));
    let (events, backup) = (at(&eu, "read --all"), dir.path().join("backup"));
    assert!(!events.contains("first-1") && events.contains("newest-1"));
    let updated = client("eu", &eu).update("first-1", |_| vec![event("Noted")]).await;
    assert_eq!(updated.unwrap().unwrap().revision_of("first-1"), Some(120));
    at(&eu, &format!("backup create --new {}", backup.display()));
    destroy(&mut eu);
    at(&eu, &format!("restore {} --as installation", backup.display()));
    eu.start();
    begins_with(&eu, "regional", &events);
}

#[tokio::test]
async fn events_that_another_region_may_hold_are_not_given_up() {
    let (dir, [mut eu, _us]) = two_regions();
    eu.stop();
    let archive = tier(&eu, dir.path(), |_| ());
    eu.start();
    fill(&eu, &["first", "second", "newer", "newest"]).await;
    eventually("the old events have moved", || has_moved(&eu, "first!end"));
    let lost = object_with(&archive, "first!end");
    std::fs::remove_file(&lost).unwrap();
    let give_up = format!("archive give-up {} --yes", name_of(&archive, &lost));
    refused(&eu, &give_up, "`anabranch regions rebuild`");
}

#[tokio::test]
async fn reads_that_wait_for_an_object_leave_their_turns_to_a_read_of_recent_events() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let archive = tier(&eu, dir.path(), |it| it.log.purge_after = Span::millis(3_600_000));
    eu.start();
    fill(&eu, &["first", "second", "newer", "newest"]).await;
    eventually("the old events have moved", || has_moved(&eu, "first!end"));
    eu.stop();
    // Nobody writes into this pipe, so the node waits for it as for a store that does not answer.
    let silent = object_with(&archive, "first!end");
    std::fs::remove_file(&silent).unwrap();
    assert!(Command::new("mkfifo").arg(&silent).status().unwrap().success());
    eu.start();
    let client = client("eu", &eu);
    client.append("hot-1", event("Noted")).await.unwrap();
    let cold = join_all((0..20).map(|_| client.read_stream("first-1").collect()));
    let hot = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let read = client.read_stream("hot-1").collect();
        // The cold reads give up after twice as long.
        tokio::time::timeout(Duration::from_secs(5), read).await.expect("the read has a turn")
    };
    tokio::select! {
        _ = cold => panic!("the archive has answered"),
        hot = hot => assert_eq!(hot.unwrap().len(), 1),
    }
}
