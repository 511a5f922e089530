//! Old segments in a folder that stands for an object store, with a real process.

mod encrypted;
mod lost;
mod shared;

use std::path::Path;
use std::time::Duration;

use anabranch_client::event;
use anabranch_log::compressed::expand;
use anabranch_server::config::{Config, Size, Span};

use crate::backup::{begins_with, destroy, edit_config, renumber};
use crate::deleting::is_in_log;
use crate::groups::client;
use crate::lifecycle::{at, try_at};
use crate::region::{Region, eventually, one_region};

/// Returns true if a file below `path` has the text. Files may vanish in the meantime.
///
/// Payloads end in `!end`. A shorter mark would by chance also follow the name of a category in an index.
fn holds(path: &Path, text: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(files) => files.flatten().any(|file| holds(&file.path(), text)),
        Err(_) => {
            String::from_utf8_lossy(&expand(std::fs::read(path).unwrap_or_default())).contains(text)
        }
    }
}

#[tokio::test]
async fn old_events_leave_the_disk_and_only_their_readers_need_the_archive() {
    let (dir, mut eu) = one_region();
    let archive = dir.path().join("archive");
    std::fs::create_dir(&archive).unwrap();
    eu.stop();
    eu.configure(r#"log = { segment-size = "64KiB", compact-every = "100ms", purge = false, purge-after = "0s" }"#);
    eu.configure(&format!("archive = {{ to = {archive:?}, after = \"0s\" }}"));
    eu.start();
    let client = client("eu", &eu);
    for text in ["secret", "public", "newer", "newest"] {
        client
            .append(
                format!("{text}-1"),
                vec![event("Noted").payload(text.repeat(10) + "!end"); 1_100],
            )
            .await
            .unwrap();
    }
    client.truncate("public-1", 1).await.unwrap();
    eventually("the old events have moved", || !is_in_log(&eu, "public!end"));
    assert!(holds(&archive, "secret!end") && at(&eu, "status").contains("moved to the archive"));
    let read =
        async |stream| client.read_stream(stream).timeout(Duration::from_secs(5)).collect().await;

    eu.stop();
    let aside = dir.path().join("aside");
    std::fs::rename(archive.join("eu"), &aside).unwrap();
    std::fs::write(archive.join("eu"), "nothing can be read or written below a file").unwrap();
    eu.start();
    client.append("public-1", event("Noted")).await.unwrap();
    assert_eq!(
        client.read_stream("public-1").backwards().limit(1).collect().await.unwrap()[0].revision,
        1_100
    );
    assert_eq!(read("newest-1").await.unwrap().len(), 1_100);
    let error = anyhow::Error::from(read("public-1").await.unwrap_err());
    assert!(format!("{error:#}").contains("from the archive"), "{error:#}");

    eu.kill();
    std::fs::remove_file(archive.join("eu")).unwrap();
    std::fs::rename(&aside, archive.join("eu")).unwrap();
    for derived in ["checkpoints", "shard-0/index"] {
        std::fs::remove_dir_all(eu.data().join(derived)).unwrap();
    }
    eu.start();
    let backups = ["before", "after"].map(|name| dir.path().join(name));
    at(&eu, &format!("backup create --new {}", backups[0].display()));
    client.delete("secret-1").await.unwrap();
    eventually("the deleted bytes leave the archive", || !holds(&archive, "secret!end"));
    assert!(!holds(&eu.data(), "secret!end"), "nor are they in the cache");
    assert_eq!(read("public-1").await.unwrap().len(), 1_100);

    // The older backup still has the deleted bytes. A restore must not show them.
    let events = at(&eu, "read --all");
    for backup in &backups {
        at(&eu, &format!("backup create --new {}", backup.display()));
    }
    assert!(holds(&backups[0], "secret!end"));
    renumber(&eu, 2);
    edit_config(&eu, |config| config.replace("archive = ", "# archive = "));
    for backup in &backups {
        destroy(&mut eu);
        at(&eu, &format!("restore {} --as installation", backup.display()));
        eu.start();
        begins_with(&eu, "regional", &events);
    }
}

#[tokio::test]
async fn after_a_purge_the_archive_is_checked_and_not_needed_for_a_start() {
    let (dir, mut eu) = one_region();
    let archive = dir.path().join("archive");
    std::fs::create_dir(&archive).unwrap();
    eu.stop();
    eu.configure(
        r#"log = { segment-size = "64KiB", compact-every = "100ms", purge-after = "0s" }"#,
    );
    eu.start();
    let client = client("eu", &eu);
    let fill = async |text: &str| {
        let events = vec![event("Noted").payload(text.repeat(10) + "!end"); 1_100];
        client.append(format!("{text}-1"), events).await.unwrap();
    };
    fill("secret").await;
    client.delete("secret-1").await.unwrap();
    fill("public").await;
    eventually("it purges", || !eu.data().join("shard-0/log/00000000000000000001.seg").exists());
    eu.stop();
    eu.configure(&format!("archive = {{ to = {archive:?}, after = \"0s\" }}"));
    eu.start();
    for text in ["middle", "newer", "newest"] {
        fill(text).await;
    }
    eventually("the old events have moved", || !is_in_log(&eu, "middle!end"));
    assert!(!at(&eu, "archive verify").contains("has 0 objects"));
    let events = at(&eu, "read --category public") + &at(&eu, "read --category middle");

    eu.stop();
    std::fs::remove_dir_all(eu.data().join("checkpoints")).unwrap();
    eu.start();
    assert_eq!(at(&eu, "read --category public") + &at(&eu, "read --category middle"), events);

    eu.stop();
    std::fs::rename(archive.join("eu"), dir.path().join("aside")).unwrap();
    eu.start();
    assert!(try_at(&eu, "archive verify").unwrap_err().contains("it is missing"));
    edit_config(&eu, |config| config.replace("archive = ", "# archive = "));
    let check = crate::run(["serve", "--check", "--config", &eu.config()]);
    assert!(crate::text(&check.stderr).contains("this node has used an archive"));
}

#[tokio::test]
async fn a_folder_that_is_not_mounted_gets_no_segments_and_the_status_says_so() {
    let (dir, mut eu) = one_region();
    let [archive, share] = ["archive", "share"].map(|name| dir.path().join(name));
    eu.stop();
    eu.configure("log = { segment-size = \"64KiB\", compact-every = \"100ms\" }");
    eu.configure(&format!("archive = {{ to = {archive:?}, after = \"0s\" }}"));
    eu.start();
    eventually("the folder is missed", || {
        at(&eu, "status").contains("failed to open the directory")
    });
    std::fs::create_dir(&archive).unwrap();
    eventually("the folder is found", || !at(&eu, "status").contains("moves no segments"));

    eu.stop();
    std::fs::rename(&archive, &share).unwrap();
    std::fs::create_dir(&archive).unwrap();
    eu.start();
    let client = client("eu", &eu);
    for text in ["first", "second", "third", "fourth"] {
        client
            .append("note-1", event("Noted").payload(text.repeat(20_000) + "!end"))
            .await
            .unwrap();
    }
    eventually("the share is missed", || at(&eu, "status").contains("is it mounted?"));
    // This fails unless the mount point is still empty.
    std::fs::rename(&share, &archive).unwrap();
    eventually("the old events have moved", || !is_in_log(&eu, "first!end"));
    assert_eq!(client.read_stream("note-1").collect().await.unwrap().len(), 4);
}

#[test]
fn a_new_node_does_not_take_an_empty_mount_point_for_the_archive_of_its_region() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: [Region; 4] = Region::nodes(dir.path());
    let [share, empty] = ["share", "empty"].map(|name| dir.path().join(name));
    for (node, to) in nodes.iter_mut().zip([&share, &share, &share, &empty]) {
        std::fs::create_dir_all(to).unwrap();
        edit_config(node, |config| {
            let often = |line| {
                if str::starts_with(line, "compact-every") {
                    "compact-every = \"200ms\""
                } else {
                    line
                }
            };
            config.lines().map(often).collect::<Vec<_>>().join("\n")
        });
        node.configure(&format!("archive = {{ to = {to:?}, after = \"0s\" }}"));
        node.spawn(crate::anabranch::<&str>([]));
    }
    eventually("the region begins its archive", || share.join("eu/marker").exists());
    let new = &nodes[3];
    eventually("node 4 votes", || try_at(new, "members --voters 1,2,3,4").is_ok());
    eventually("the share is missed", || {
        assert!(!empty.join("eu").exists(), "the mount point is no longer empty");
        at(new, "status").contains("is it mounted?")
    });
    std::fs::remove_dir(&empty).unwrap();
    std::os::unix::fs::symlink(&share, &empty).unwrap();
    eventually("the share is found", || !at(new, "status").contains("moves no segments"));
}

#[tokio::test]
async fn nodes_that_join_a_restored_region_leave_the_folder_of_its_former_life_alone() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup").display().to_string();
    let archive = dir.path().join("archive");
    std::fs::create_dir(&archive).unwrap();
    let mut nodes: [Region; 3] = Region::nodes(dir.path());
    for node in &mut nodes {
        let mut config = Config::read(node.config().as_ref()).unwrap();
        config.log.segment_size = Size(64 * 1024);
        config.log.compact_every = Span::millis(100);
        // A busy machine must not cause elections.
        config.raft.election_min = Span::millis(1_000);
        config.raft.election_max = Span::millis(2_000);
        edit_config(node, |_| config.to_toml());
        node.spawn(crate::anabranch::<&str>([]));
    }
    eventually("the region serves", || try_at(&nodes[0], "health").is_ok());
    let client = client("eu", &nodes[0]);
    for _ in 0..100 {
        client.append("note-1", event("Noted").payload("x".repeat(200_000))).await.unwrap();
    }
    eventually("it is copied", || {
        try_at(&nodes[0], &format!("backup create --new {backup}")).is_ok()
    });
    nodes.iter_mut().for_each(destroy);

    at(&nodes[0], &format!("restore {backup} --as installation"));
    for node in &mut nodes {
        node.configure(&format!("archive = {{ to = {archive:?}, after = \"0s\" }}"));
        node.spawn(crate::anabranch::<&str>([]));
    }
    eventually("the region begins its archive", || archive.join("eu/marker").exists());
    eventually("all vote", || try_at(&nodes[0], "members --voters 1,2,3").is_ok());
    for node in &nodes {
        eventually("segments move", || {
            try_at(node, "status").is_ok_and(|status| status.contains("moved to the archive"))
        });
    }
    let all = std::fs::read_dir(archive.join("eu")).unwrap().flatten();
    assert_eq!(all.filter(|it| it.path().is_dir()).count(), 1);
}
