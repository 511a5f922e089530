//! Backups whose events need the keys of subjects.

use std::sync::Arc;

use anabranch_backup::Place;
use anabranch_server::env::{OsSeeds, RealStorage, Storage};
use anabranch_server::keys::{FILE, Keys, Saved, SavedObject, Sizes};
use tempfile::TempDir;

use super::*;
use crate::{run, text};

/// Returns a region, a place for its backup, and a file with the key of p42. The file lacks p43, and p44 is forgotten.
fn with_old_keys() -> (TempDir, Region, String, String) {
    let (dir, mut eu) = one_region();
    eu.stop();
    eu.configure(&format!("master-key-command = [\"echo\", \"{}\"]", "ab".repeat(32)));
    eu.start();
    let keys = dir.path().join("saved").display().to_string();
    at(&eu, "append p-1 Named --subject p42");
    at(&eu, &format!("keys save {keys}"));
    at(&eu, r#"append p-2 Named --subject p43 --data "Lovelace""#);
    at(&eu, "append p-3 Named --subject p44");
    at(&eu, "forget p44");
    let place = place_in(dir.path());
    (dir, eu, place, keys)
}

#[test]
fn subjects_without_keys_are_named_before_and_after_a_restore() {
    let (_dir, mut eu, place, keys) = with_old_keys();
    at(&eu, &format!("backup create --new {place} --without-keys"));
    let said = at(&eu, &format!("backup verify {place}"));
    assert!(!said.contains("whole") && said.trim().ends_with(": p42, p43"), "{said}");
    refused(&eu, &format!("backup verify {place} --keys {keys}"), "cannot be read: p43");
    destroy(&mut eu);
    renumber(&eu, 2);
    let restore = format!("restore {place} --as installation");
    refused(&eu, &format!("{restore} --keys {keys}"), "cannot be read: p43");
    assert!(at(&eu, &restore).contains(": p42, p43\n"));
    eu.start();
    assert!(at(&eu, "status").contains(": p42, p43 ("));
    eu.stop();
    at(&eu, &format!("keys restore {keys}"));
    eu.start();
    assert!(at(&eu, "status").contains(": p43 ("));
    eventually("health warns", || {
        text(&run(["health", "--endpoint", &eu.endpoint]).stderr).contains(": p43 (")
    });
    at(&eu, "forget p43");
    assert!(!at(&eu, "status").contains("lacks keys"));
}

#[tokio::test]
async fn subjects_without_keys_are_named_if_their_events_are_in_a_snapshot() {
    let (_dir, mut eu, place, _) = with_old_keys();
    purged::purge(&mut eu).await;
    at(&eu, &format!("backup create --new {place} --without-keys"));
    destroy(&mut eu);
    renumber(&eu, 2);
    assert!(at(&eu, &format!("restore {place} --as installation")).contains(": p42, p43\n"));
    eu.start();
    assert!(at(&eu, "status").contains(": p42, p43 ("));
}

#[test]
fn one_command_saves_events_and_keys_and_one_restores_them() {
    let (_dir, mut eu, place, keys) = with_old_keys();
    refused(&eu, &format!("backup create --new {place} --keys {place}/keys"), "outside the backup");
    at(&eu, &format!("backup create --new {place} --keys {keys}"));
    assert!(at(&eu, &format!("backup verify {place} --keys {keys}")).starts_with("whole"));
    destroy(&mut eu);
    renumber(&eu, 2);
    at(&eu, &format!("restore {place} --as installation --keys {keys}"));
    eu.start();
    assert!(at(&eu, "read --all").contains("Lovelace"));
    assert!(!at(&eu, "status").contains("lacks keys"));
}

#[tokio::test]
async fn keys_in_several_parts_are_restored_and_a_missing_part_is_named() {
    let (dir, mut eu, place, _) = with_old_keys();
    (0..8).for_each(|nth| {
        drop(at(&eu, &format!(r#"append p-{nth} Named --subject q{nth} --data 7"#)))
    });
    at(&eu, &format!("backup create --new {place} --without-keys"));
    eu.stop();
    let (disk, master) = (RealStorage.disk(&eu.data()), [0xab; 32].into());
    let own = Keys::open(disk, FILE.as_ref(), master, Arc::new(OsSeeds), Sizes::TINY).unwrap();
    let folder = Place::open(dir.path().to_str().unwrap()).unwrap();
    let object = SavedObject { place: folder, name: "parts".into() };
    assert_eq!(object.save(&own, &mut Saved::default()).await.unwrap(), 10);

    let [keys, middle, aside] = ["parts", "parts.1", "aside"].map(|name| dir.path().join(name));
    refused(&eu, &format!("keys save {}", keys.display()), "only the first part");
    drop(own);
    eu.start();
    destroy(&mut eu);
    renumber(&eu, 2);
    let restore = format!("restore {place} --as installation --keys {}", keys.display());
    std::fs::rename(&middle, &aside).unwrap();
    refused(&eu, &restore, "1 of 3 parts");
    let other = tempfile::tempdir().unwrap();
    let partly = format!("keys restore {} --data-dir {}", keys.display(), other.path().display());
    refused(&eu, &partly, "the node now has 5");
    std::fs::rename(&aside, &middle).unwrap();
    assert!(at(&eu, &restore).contains(": 10\n"));
    eu.start();
    assert!(at(&eu, "read --all").contains("Lovelace"));
    assert!(!at(&eu, "status").contains("lacks keys"));
}

#[test]
fn a_backup_that_leaves_out_the_keys_is_refused() {
    let (dir, eu, place, keys) = with_old_keys();
    let create = format!("backup create {place}");
    refused(&eu, &format!("{create} --new"), "Save them with --keys");
    let with_key = fs::read_to_string(eu.config()).unwrap();
    edit_config(&eu, |config| config.replace("master-key-command", "# master-key-command"));
    refused(&eu, &format!("{create} --new"), "Save them with --keys");
    assert!(!Path::new(&place).exists());

    edit_config(&eu, |_| with_key);
    at(&eu, &format!("{create} --new --keys {keys}"));
    refused(&eu, &create, "Save them with --keys");
    let unmounted = dir.path().join("unmounted");
    refused(&eu, &format!("{create} --keys {}", unmounted.display()), "is it mounted?");
    assert!(!unmounted.exists());
    at(&eu, &format!("{create} --keys {keys}"));
}
