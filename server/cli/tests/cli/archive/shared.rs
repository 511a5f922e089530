//! The archive of a region whose nodes are replaced, recovered, copied and restored.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_client::event;
use anabranch_server::config::{Config, Size, Span};
use serde_json::json;

use super::holds;
use crate::backup::{begins_with, copy_of, destroy, edit_config, roll_back, save_disk};
use crate::groups::client;
use crate::lifecycle::{at, refused, try_at};
use crate::region::{Region, eventually, one_region, two_regions};

/// Gives a node small segments, and an archive that takes them at once. Returns that archive.
pub(super) fn tier(node: &Region, dir: &Path, edit: impl FnOnce(&mut Config)) -> PathBuf {
    let archive = dir.join("archive");
    std::fs::create_dir_all(&archive).unwrap();
    let mut config = Config::read(node.config().as_ref()).unwrap();
    config.log.segment_size = Size(64 * 1024);
    config.log.compact_every = Span::millis(100);
    config.log.purge_after = Span::millis(0);
    // A busy machine must not cause elections.
    config.raft.election_min = Span::millis(1_000);
    config.raft.election_max = Span::millis(2_000);
    edit(&mut config);
    edit_config(node, |_| config.to_toml());
    node.configure(&format!("archive = {{ to = {archive:?}, after = \"0s\" }}"));
    archive
}

/// Fills one segment for each text, in a stream of that name.
pub(super) async fn fill(node: &Region, texts: &[&str]) {
    eventually("the region serves", || try_at(node, "health").is_ok());
    let client = client("eu", node);
    for text in texts {
        let events = vec![event("Noted").payload(text.repeat(600 / text.len()) + "!end"); 120];
        client.append(format!("{text}-1"), events).await.unwrap();
    }
}

fn bytes_in(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(files) => files.flatten().map(|file| bytes_in(&file.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

fn has_in_snapshot(node: &Region, text: &str) -> bool {
    holds(&node.data().join("shard-0/snapshot"), text)
}

pub(super) fn has_moved(node: &Region, text: &str) -> bool {
    !crate::deleting::is_in_log(node, text) && !has_in_snapshot(node, text)
}

#[tokio::test]
async fn purged_events_leave_the_archive_and_a_new_node_stores_none_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: [Region; 4] = Region::nodes(dir.path());
    let [archive, ..] = nodes.each_ref().map(|node| tier(node, dir.path(), |_| ()));
    nodes[..3].iter_mut().for_each(|node| node.spawn(crate::anabranch::<&str>([])));
    fill(&nodes[0], &[&["kept"][..], &["gone"; 30], &["newer", "newest", "last"]].concat()).await;
    for node in &nodes[..3] {
        eventually("the old events have moved", || has_moved(node, "gone!end"));
    }
    let full = bytes_in(&archive);
    let listed = bytes_in(&nodes[0].data().join("shard-0/snapshot/current"));

    // A node that is away keeps the replaced objects from being removed.
    nodes[2].kill();
    eventually("it deletes", || try_at(&nodes[0], "delete gone-1").is_ok());
    eventually("the parts are replaced", || {
        bytes_in(&nodes[0].data().join("shard-0/snapshot/current")) < listed / 2
    });
    std::thread::sleep(Duration::from_secs(1));
    assert!(holds(&archive, "gone!end"));
    nodes[2].spawn(crate::anabranch::<&str>([]));
    eventually("the archive shrinks", || {
        !holds(&archive, "gone!end") && bytes_in(&archive) < full / 4
    });

    let events = at(&nodes[0], "read --all");
    nodes[3].spawn(crate::anabranch::<&str>([]));
    eventually("node 4 votes", || try_at(&nodes[0], "members --voters 1,2,3,4").is_ok());
    assert!(has_moved(&nodes[3], "kept!end"));
    begins_with(&nodes[3], "regional", &events);
    at(&nodes[3], "archive verify --from-node 4");
}

/// Returns the files below a folder, sorted.
pub(super) fn files_in(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(path) else { return vec![path.to_owned()] };
    let mut files = Vec::from_iter(entries.flatten().flat_map(|entry| files_in(&entry.path())));
    files.sort();
    files
}

#[tokio::test]
async fn a_new_node_gets_keys_and_aggregates_without_reading_the_archived_events() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: [Region; 4] = Region::nodes(dir.path());
    let [archive, ..] = nodes.each_ref().map(|node| tier(node, dir.path(), |_| ()));
    nodes.iter().for_each(crate::forgetting::set_master_key);
    nodes[..3].iter_mut().for_each(|node| node.spawn(crate::anabranch::<&str>([])));
    fill(&nodes[0], &[]).await;
    let texts = || (0..15).map(|nth| format!("text{nth}"));
    let copies: Vec<String> = texts().map(|text| format!("{text} = $.text")).collect();
    let mut definition = json!({"category": "stock", "version": 1, "fields": {"on_hand": "pn-counter"},
        "on": {"Received": ["on_hand += $.count"], "Described": copies}});
    texts().for_each(|text| definition["fields"][text] = json!("lww-register"));
    let client = client("eu", &nodes[0]);
    client.define(definition.to_string()).await.unwrap();
    let receive = || client.append("stock-1", event("Received").payload(r#"{"count": 21}"#));
    receive().await.unwrap();
    for subject in ["stays", "goes"] {
        at(
            &nodes[0],
            &format!("append user-1 Named --subject {subject} --data \"name-{subject}\""),
        );
    }
    eventually("it forgets", || try_at(&nodes[0], "forget goes").is_ok());
    fill(&nodes[0], &["first", "second"]).await;
    // These states are too large for one chunk.
    let described = event("Described").payload(format!(r#"{{"text": "{}"}}"#, "x".repeat(4_000)));
    for nth in 2..42 {
        client.append(format!("stock-{nth}"), described.clone()).await.unwrap();
    }
    // Large states are written only after many changes.
    let changes = vec![event("Received").payload(r#"{"count": 1}"#); 500];
    for _ in 0..4 {
        client.append("stock-42", changes.clone()).await.unwrap();
    }
    fill(&nodes[0], &["third", "newer", "newest"]).await;
    for node in &nodes[..3] {
        eventually("the old events have moved", || has_moved(node, "third!end"));
    }
    // The views are written every two seconds.
    std::thread::sleep(Duration::from_secs(3));
    let oldest = files_in(&archive).into_iter().find(|file| holds(file, "first!end")).unwrap();
    let whole = std::fs::read(&oldest).unwrap();
    std::fs::write(&oldest, [&[0; 200], &whole[200..]].concat()).unwrap();

    nodes[3].spawn(crate::anabranch::<&str>([]));
    eventually("node 4 votes", || try_at(&nodes[0], "members --voters 1,2,3,4").is_ok());
    receive().await.unwrap();
    for _ in 0..2 {
        eventually("node 4 has the aggregate", || {
            try_at(&nodes[3], "aggregate get stock-1").is_ok_and(|it| it.contains("on_hand  42"))
        });
        nodes[3].kill();
        nodes[3].spawn(crate::anabranch::<&str>([]));
    }
    std::fs::write(&oldest, whole).unwrap();
    // No other node can bring the keys later.
    nodes[..3].iter_mut().for_each(Region::kill);
    eventually("node 4 reads the subjects", || {
        let read = try_at(&nodes[3], "read --stream user-1").unwrap_or_default();
        read.lines().count() == 2 && read.contains("name-stays") && !read.contains("name-goes")
    });
}

#[tokio::test]
async fn without_the_archive_and_its_index_a_node_checks_conditions_and_reads_recent_events() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let archive = tier(&eu, dir.path(), |config| config.log.purge = false);
    eu.start();
    // The first incarnation writes no more, so its last event will be far back in the archive.
    fill(&eu, &["old", "old", "old"]).await;
    eu.stop();
    at(&eu, "recover --as installation");
    eu.start();
    fill(&eu, &["old"; 9]).await;
    at(&eu, "retention set --category old --max-age 1s --yes");
    eventually("they expire", || at(&eu, "read --category old").is_empty());
    at(&eu, "retention set --category old --max-age 30days --yes");
    fill(&eu, &["middle"; 24]).await;
    // The global order begins with its last 1,024 events.
    client("eu", &eu).append("filler-1", vec![event("Noted"); 1_100]).await.unwrap();
    at(&eu, "append old-2 Noted --data {}");
    let copies = || {
        let files = files_in(&eu.data().join("shard-0/snapshot"));
        files.iter().filter(|file| file.extension().is_some_and(|it| it == "idx")).count()
    };
    let parts = || files_in(&archive).iter().filter(|file| holds(file, "middle!end")).count();
    eventually("index files leave the disk", || parts() > 20 && copies() < 19);
    // Each start writes one more event.
    let recent = ["--all --limit 3", "--all --order global --limit 3", "--category old --limit 1"];
    let recent = recent.map(|what| format!("read {what} --backwards"));
    eventually("the order is final", || at(&eu, &recent[1]).contains("old-2"));
    let cursor = dir.path().join("cursor").display().to_string();

    eu.stop();
    std::fs::rename(archive.join("eu"), dir.path().join("aside")).unwrap();
    std::fs::write(archive.join("eu"), "nothing can be read or written below a file").unwrap();
    eu.start();
    for read in recent {
        let found = try_at(&eu, &read).unwrap_or_else(|error| error);
        assert!(found.contains("old-2"), "{read}: {found}");
    }
    for order in ["regional", "global"] {
        assert!(at(&eu, &format!("read --stream old-2 --order {order}")).contains("old-2"));
    }
    let error = try_at(&eu, "append user-1 Claimed --data {} --unless type=Noted").unwrap_err();
    assert!(error.contains("from the archive"), "{error}");
    assert!(!at(&eu, "read --category old --from end").contains("old-2"));
    let claim = "append user-1 Claimed --data {} --tag name:ada --unless tag=name:ada";
    at(&eu, claim);
    at(&eu, &format!("read --tag name:ada --save-cursor {cursor}"));
    at(&eu, &format!("{claim} --after {cursor}"));
    assert!(!try_at(&eu, claim).unwrap_err().contains("archive"));
}

#[tokio::test]
async fn generations_of_a_backup_share_parts_and_restore_a_region_without_its_archive() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let archive = tier(&eu, dir.path(), |_| ());
    eu.start();
    fill(&eu, &["public", "secret", "more", "newer", "newest"]).await;
    eventually("the old events have moved", || has_moved(&eu, "more!end"));
    eu.stop();
    let to = dir.path().join("backups");
    std::fs::create_dir(&to).unwrap();
    eu.configure(&format!("backup = {{ to = {to:?}, every = \"1s\", keep = \"1s\" }}"));
    eu.start();
    let (place, parts) = (to.join("eu"), to.join("eu/parts"));
    eventually("the parts are copied", || parts.exists() && holds(&parts, "secret!end"));
    let public =
        || Vec::from_iter(files_in(&parts).into_iter().filter(|it| holds(it, "public!end")));
    eventually("it deletes", || try_at(&eu, "delete secret-1").is_ok());
    let events = at(&eu, "read --all");
    let first = public();
    eventually("the deleted payloads leave the backups", || !holds(&place, "secret!end"));
    assert!(first.len() == 1 && public() == first);
    destroy(&mut eu);
    at(&eu, "backup verify");

    std::fs::remove_dir_all(archive.join("eu")).unwrap();
    let restore = format!("restore {} --as installation", place.display());
    std::fs::write(archive.join("eu"), "nothing can be read or written below a file").unwrap();
    assert!(try_at(&eu, &restore).unwrap_err().contains("change `archive.to`"));
    std::fs::remove_file(archive.join("eu")).unwrap();
    let remains = eu.data().join("restoring/shard-0");
    std::fs::create_dir_all(&remains).unwrap();
    let served = crate::run(["serve", "--check", "--config", &eu.config()]);
    assert!(crate::text(&served.stderr).contains("has an unfinished restore"));
    std::fs::remove_dir_all(eu.data()).unwrap();
    at(&eu, &restore);
    assert!(holds(&archive, "public!end") && !holds(&eu.data(), "public!end"));
    let uploaded =
        || Vec::from_iter(files_in(&archive).into_iter().filter(|it| holds(it, "public!end")));
    let first = uploaded();
    eu.start();
    begins_with(&eu, "regional", &events);
    fill(&eu, &["later", "newer", "newest"]).await;
    eventually("newer events follow", || has_moved(&eu, "later!end"));
    assert!(uploaded() == first && !at(&eu, "status").contains("no replaced objects"));
}

#[tokio::test]
async fn a_recovered_region_copies_its_parts_and_leaves_those_of_its_former_life() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let archive = tier(&eu, dir.path(), |_| ());
    eu.start();
    fill(&eu, &["secret", "public", "newer", "newest"]).await;
    eventually("the old events have moved", || has_moved(&eu, "public!end"));
    let mut lives = std::fs::read_dir(archive.join("eu")).unwrap().flatten();
    let former = lives.find(|it| it.path().is_dir()).unwrap().path();
    eu.stop();
    at(&eu, "recover --as installation");
    eu.start();
    let lives = || std::fs::read_dir(archive.join("eu")).unwrap().flatten().map(|it| it.path());
    let is_new = |life: &PathBuf| *life != former && life.join("shard-0/0/manifests").exists();
    eventually("the new life has a manifest", || lives().any(|life| is_new(&life)));
    let new = lives().find(is_new).unwrap();
    eventually("it deletes", || try_at(&eu, "delete secret-1").is_ok());
    let events = at(&eu, "read --all");
    eventually("the deleted bytes leave the new life", || !holds(&new, "secret!end"));
    assert!(holds(&former, "secret!end") && former.join("shard-0/0/forked").exists());
    eventually("it asks for a prune", || at(&eu, "status").contains("`anabranch archive prune`"));
    assert!(at(&eu, "archive prune").contains("unused: eu/") && holds(&former, "secret!end"));
    assert!(
        at(&eu, "archive prune --yes").contains("removed eu/") && !holds(&archive, "secret!end")
    );
    eventually("it asks no more", || !at(&eu, "status").contains("archive prune"));
    at(&eu, "archive verify");
    eu.kill();
    eu.start();
    begins_with(&eu, "regional", &events);
}

#[tokio::test]
async fn older_disks_leave_the_branch_that_their_lost_future_has_written() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let archive = tier(&eu, dir.path(), |config| config.log.purge_after = Span::millis(3_600_000));
    eu.start();
    fill(&eu, &["first", "second", "third"]).await;
    eventually("the old events have moved", || has_moved(&eu, "first!end"));
    eu.stop();
    save_disk(&eu);
    eu.start();
    fill(&eu, &["lost", "later", "latest"]).await;
    eventually("the future has moved", || holds(&archive, "lost!end"));
    roll_back(&mut eu);
    eu.start();
    fill(&eu, &["other", "newer", "newest"]).await;
    let events = at(&eu, "read --all");
    eventually("the new history has moved", || has_moved(&eu, "other!end"));
    eu.kill();
    eu.start();
    begins_with(&eu, "regional", &events);
    assert!(events.contains("first-1") && !events.contains("lost-1"));
}

#[tokio::test]
async fn a_lost_object_keeps_no_newer_segment_on_the_disk() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let archive = tier(&eu, dir.path(), |_| ());
    eu.start();
    fill(&eu, &["first", "second", "third"]).await;
    eventually("the old events have moved", || has_moved(&eu, "first!end"));
    eu.stop();
    let mut lives = std::fs::read_dir(archive.join("eu")).unwrap().flatten();
    let parts = lives.find(|it| it.path().is_dir()).unwrap().path().join("shard-0/0/parts-000000");
    // The parts of an earlier incarnation are due to be copied.
    at(&eu, "recover --as installation");
    std::fs::remove_dir_all(parts).unwrap();
    eu.start();
    fill(&eu, &["fourth", "newer", "newest"]).await;
    eventually("newer events have moved", || has_moved(&eu, "fourth!end"));
    assert!(at(&eu, "status").contains("it is missing"));
    let read = client("eu", &eu).read_stream("first-1").timeout(Duration::from_secs(2));
    let error = anyhow::Error::from(read.collect().await.unwrap_err());
    assert!(format!("{error:#}").contains("it is missing"), "{error:#}");
}

#[tokio::test]
async fn shards_are_archived_replaced_backed_up_and_restored() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup").display().to_string();
    let mut nodes: [Region; 3] = Region::nodes(dir.path());
    for node in &mut nodes {
        tier(node, dir.path(), |config| config.shards = 2);
        node.spawn(crate::anabranch::<&str>([]));
    }
    eventually("the region serves", || try_at(&nodes[0], "health").is_ok());
    let client = client("eu", &nodes[0]);
    for nth in 0..24 {
        let events = vec![event("Noted").payload("x".repeat(7_000)); 10];
        client.append(format!("note-{nth}"), events).await.unwrap();
    }
    let has_snapshots = |node: &Region| {
        (0..2).all(|shard| node.data().join(format!("shard-{shard}/snapshot/copy")).exists())
    };
    nodes.iter().for_each(|node| eventually("both shards have moved", || has_snapshots(node)));
    let counts =
        |node: &Region| try_at(node, "read --all --order global").map(|it| it.lines().count());
    eventually("all events are final", || counts(&nodes[0]) == Ok(240));

    destroy(&mut nodes[2]);
    nodes[2].spawn(crate::anabranch::<&str>([]));
    eventually("the node is back", || has_snapshots(&nodes[2]) && counts(&nodes[2]) == Ok(240));

    eventually("it is copied", || {
        try_at(&nodes[0], &format!("backup create --new {backup}")).is_ok()
    });
    nodes.iter_mut().for_each(destroy);
    std::fs::remove_dir_all(dir.path().join("archive/eu")).unwrap();
    at(&nodes[0], &format!("restore {backup} --as installation"));
    nodes.iter_mut().for_each(|node| node.spawn(crate::anabranch::<&str>([])));
    eventually("all vote", || try_at(&nodes[0], "members --voters 1,2,3").is_ok());
    for node in &nodes {
        eventually("all is back", || has_snapshots(node) && counts(node).is_ok_and(|it| it >= 240));
    }
}

/// Returns a stopped region whose oldest events are only in its archive.
async fn archived(edit: impl FnOnce(&mut Config)) -> (tempfile::TempDir, Region, PathBuf) {
    let (dir, mut eu) = one_region();
    eu.stop();
    let archive = tier(&eu, dir.path(), edit);
    eu.start();
    fill(&eu, &["first", "second", "third"]).await;
    eventually("the old events have moved", || has_moved(&eu, "first!end"));
    eu.stop();
    (dir, eu, archive)
}

#[tokio::test]
async fn a_copy_of_the_disks_removes_no_object_until_it_takes_over() {
    let (dir, eu, archive) = archived(|it| it.log.purge_after = Span::millis(3_600_000)).await;
    let (_own, mut copy) = copy_of(&eu);
    tier(&copy, dir.path(), |_| ());
    let before = files_in(&archive);
    copy.start();
    at(&copy, "delete first-1");
    fill(&copy, &["other", "newer", "newest"]).await;
    eventually("it says why", || at(&copy, "status").contains("is a copy of their disks"));
    assert_eq!(files_in(&archive), before);

    // The original's grace period still counts.
    at(&copy, "backup take-over");
    eventually("it replaces the part", || has_moved(&copy, "other!end"));
    std::thread::sleep(Duration::from_secs(1));
    assert!(holds(&archive, "first!end"));
}

#[tokio::test]
async fn the_check_fails_for_an_address_that_lacks_the_archive() {
    let (_dir, eu, archive) = archived(|_| ()).await;
    at(&eu, "serve --check");
    let typo = archive.with_file_name("archvie");
    edit_config(&eu, |text| text.replace("/archive", "/archvie"));
    refused(&eu, "serve --check", "failed to open the directory");
    std::fs::create_dir(typo).unwrap();
    refused(&eu, "serve --check", "it lacks eu/marker");
    let other = archive.with_file_name("archvie").join("eu");
    std::fs::create_dir(&other).unwrap();
    std::fs::write(other.join("marker"), "").unwrap();
    std::fs::write(other.join("claim-1"), "staging\nother:1 other:2\n").unwrap();
    refused(&eu, "serve --check --strict", "belongs to the nodes at other:2");
}

#[tokio::test]
async fn a_node_scrubs_the_archive_once_it_leads() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: [Region; 3] = Region::nodes(dir.path());
    // A purge would read the parts too.
    let no_purge = |it: &mut Config| it.log.purge_after = Span::millis(3_600_000);
    let [archive, ..] = nodes.each_ref().map(|node| tier(node, dir.path(), no_purge));
    nodes.iter_mut().for_each(|node| node.spawn(crate::anabranch::<&str>([])));
    fill(&nodes[0], &["first", "second", "third"]).await;
    for node in &nodes {
        eventually("the old events have moved", || has_moved(node, "first!end"));
    }
    // Each node makes its first pass by then.
    tokio::time::sleep(Duration::from_secs(8)).await;
    let part = files_in(&archive).into_iter().find(|file| holds(file, "first!end")).unwrap();
    let mut bytes = std::fs::read(&part).unwrap();
    bytes[100] ^= 1;
    std::fs::write(part, bytes).unwrap();
    let status: serde_json::Value = serde_json::from_str(&at(&nodes[0], "members --json")).unwrap();
    let leader = status["leader"].as_u64().unwrap() as usize - 1;
    nodes[leader].kill();
    eventually("the next leader finds the damage", || {
        nodes.iter().any(|node| try_at(node, "status").is_ok_and(|it| it.contains("it is damaged")))
    });
}

#[tokio::test]
async fn a_copy_that_hears_another_region_writes_nothing_to_the_archive() {
    let (dir, [mut eu, _us]) = two_regions();
    eu.stop();
    let archive = tier(&eu, dir.path(), |_| ());
    eu.start();
    fill(&eu, &["first", "second", "third"]).await;
    eventually("the old events have moved", || has_moved(&eu, "first!end"));
    eu.stop();
    let (_own, mut copy) = copy_of(&eu);
    let addresses = Config::read(copy.config().as_ref()).unwrap().nodes;
    let mut config = Config::read(eu.config().as_ref()).unwrap();
    (config.nodes, config.data_dir) = (addresses, copy.data());
    edit_config(&copy, |_| config.to_toml());
    eu.start();
    at(&eu, "append cart-1 Later --regions 2");
    eu.stop();

    let before = files_in(&archive);
    copy.spawn(crate::anabranch::<&str>([]));
    eventually("it says why", || {
        let status = try_at(&copy, "status").unwrap_or_default();
        status.contains("learner") && status.contains("is a copy of their disks")
    });
    assert_eq!(files_in(&archive), before);
}
