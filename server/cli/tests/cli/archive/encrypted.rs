//! The archive and the backups of nodes that have disk keys.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::holds;
use super::shared::{fill, tier};
use crate::backup::{backed_up, begins_with, destroy, edit_config};
use crate::lifecycle::{at, refused, try_at};
use crate::region::{Region, eventually, one_region};
use crate::{anabranch, certificates, text, tool};

/// Writes a file of keys, each of which repeats one of these bytes.
fn set_keys(file: &Path, bytes: &[&str]) {
    let draft = file.with_extension("new");
    fs::write(&draft, String::from_iter(bytes.iter().map(|byte| byte.repeat(32) + "\n"))).unwrap();
    fs::rename(draft, file).unwrap();
}

/// Returns the words that ask for a key, with the id that the manual's command computes.
fn needs(byte: &str) -> String {
    let page = include_str!("../../../../../docs/secure/encryption-at-rest.md");
    let line = page.lines().find(|line| line.contains("sha256sum")).unwrap();
    let id = tool("sh").args(["-c", line]).env("KEY", byte.repeat(32)).output().unwrap().stdout;
    assert_eq!(id.len(), 17);
    format!("needs the disk key with the id {};", text(&id).trim())
}

fn has_moved(node: &Region) -> bool {
    try_at(node, "status").is_ok_and(|status| status.contains("moved to the archive"))
}

#[tokio::test]
async fn no_copy_shows_an_event_and_the_newest_key_opens_the_archive_and_the_scheduled_backups() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path(), "eu");
    let mut eu = Region::new(dir.path(), "eu", &[]);
    let archive = tier(&eu, dir.path(), |_| ());
    let [key, to, aside, by_hand] =
        ["disk.key", "backups", "aside", "by-hand"].map(|name| dir.path().join(name));
    let shows_an_event = || {
        [&archive, &to, &by_hand]
            .map(|place| holds(place, "secret!end") || holds(place, "secret-1"))
    };
    set_keys(&key, &["01"]);
    eu.configure(&format!("disk-key-file = {key:?}"));
    eu.start();
    fill(&eu, &["secret", "more", "newer", "newest", "last"]).await;
    eventually("the old events have moved", || has_moved(&eu));
    eu.stop();
    fs::create_dir(&to).unwrap();
    eu.configure(&format!("backup = {{ to = {to:?}, every = '300ms' }}"));
    eu.start();
    backed_up(to.to_str().unwrap()).await;
    assert!(to.join("eu/parts").exists());
    at(&eu, &format!("backup create --new {}", by_hand.display()));
    assert_eq!(shows_an_event(), [false; 3]);

    eu.stop();
    let data_keys = eu.data().join("data-keys");
    let before = fs::read(&data_keys).unwrap();
    fs::rename(&to, &aside).unwrap();
    set_keys(&key, &["02", "01"]);
    eu.start();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(fs::read(&data_keys).unwrap(), before, "the backups still need the old key");
    fs::rename(&aside, &to).unwrap();
    eventually("the new key is in use", || fs::read(&data_keys).unwrap() != before);
    eu.stop();
    set_keys(&key, &["02"]);
    eu.start();
    let events = at(&eu, "read --all");
    assert!(events.contains("secret-1"));
    backed_up(to.to_str().unwrap()).await;
    refused(&eu, &format!("backup create {}", by_hand.display()), &needs("01"));

    destroy(&mut eu);
    fs::remove_dir_all(archive.join("eu")).unwrap();
    for wrong in ["01", "03"] {
        set_keys(&key, &[wrong]);
        refused(&eu, "backup verify", &needs("02"));
        refused(&eu, "restore --as installation", &needs("02"));
        assert!(!eu.data().exists());
    }
    set_keys(&key, &["02"]);
    let generation =
        fs::read_dir(to.join("eu")).unwrap().map(|it| it.unwrap().path()).min().unwrap();
    at(&eu, &format!("backup verify {}", generation.display()));
    at(&eu, "restore --as installation");
    assert!(archive.join("eu").exists());
    assert_eq!(shows_an_event(), [false; 3]);
    eu.start();
    begins_with(&eu, "regional", &events);

    edit_config(&eu, |config| config.replace("disk-key-file", "# disk-key-file"));
    refused(&eu, &format!("backup create --new {}", aside.display()), "set disk-key-file");
    destroy(&mut eu);
    refused(&eu, "restore --as installation", &needs("02"));
}

#[tokio::test]
async fn a_node_with_another_key_keeps_its_events_and_names_the_key_that_it_needs() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: [Region; 3] = Region::nodes(dir.path());
    let to = dir.path().join("backups");
    fs::create_dir(&to).unwrap();
    let bytes = ["01", "02", "03"];
    let file = |byte: &str| dir.path().join(format!("{byte}.key"));
    for (node, byte) in nodes.iter_mut().zip(bytes) {
        tier(node, dir.path(), |_| ());
        set_keys(&file(byte), &[byte]);
        node.configure(&format!("disk-key-file = {:?}", file(byte)));
        node.configure(&format!("backup = {{ to = {to:?}, every = '300ms' }}"));
        node.spawn(anabranch::<&str>([]));
    }
    fill(&nodes[0], &["secret", "more", "newer", "newest", "last"]).await;
    eventually("the leader has moved old events", || nodes.iter().any(has_moved));
    let leader = nodes.iter().position(has_moved).unwrap();
    let needed = needs(bytes[leader]);
    let events = at(&nodes[leader], "read --all");
    for node in [1, 2].map(|nth| &nodes[(leader + nth) % 3]) {
        eventually("the archive and the backup ask for the key", || {
            at(node, "status").matches(&needed).count() == 2
        });
        assert!(!has_moved(node));
        begins_with(node, "regional", &events);
    }

    bytes.iter().for_each(|byte| set_keys(&file(byte), &["04", byte]));
    for node in &nodes {
        eventually("a common key mends both", || {
            has_moved(node) && !at(node, "status").contains("disk key")
        });
        begins_with(node, "regional", &events);
    }
}

#[test]
fn a_plain_backup_goes_on_with_encrypted_chunks() {
    let (dir, mut eu) = one_region();
    let place = dir.path().join("backup");
    let create = format!("backup create --new {}", place.display());
    at(&eu, "append plain-1 Noted");
    at(&eu, &create);
    at(&eu, "append secret-1 Noted");
    let events = at(&eu, "read --all");
    let without_key = fs::read_to_string(eu.config()).unwrap();
    let with_key = format!("disk-key-command = ['echo', '{}']\n{without_key}", "01".repeat(32));
    edit_config(&eu, |_| with_key.clone());
    at(&eu, &create);
    assert_eq!(["plain-1", "secret-1"].map(|name| holds(&place, name)), [true, false]);
    edit_config(&eu, |_| without_key);
    refused(&eu, &create, &needs("01"));

    destroy(&mut eu);
    edit_config(&eu, |_| with_key);
    at(&eu, &format!("restore {} --as installation", place.display()));
    eu.start();
    begins_with(&eu, "regional", &events);
}
