//! Encryption at rest, with real processes.

use tempfile::tempdir;

use crate::backup::renumber;
use crate::forgetting::holds;
use crate::lifecycle::{at, refused};
use crate::region::{Region, eventually, one_region};
use crate::{certificates, done};

const STOCK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/definitions/stock.toml");

fn does_not_start(node: &Region, words: &str) {
    refused(node, "serve --check", words);
    refused(node, "serve", words);
}

#[test]
fn no_file_shows_an_event_and_the_key_changes_while_the_node_runs() {
    let dir = tempdir().unwrap();
    certificates(dir.path(), "eu");
    let mut node = Region::new(dir.path(), "eu", &[]);
    let without_key = std::fs::read(node.config()).unwrap();
    let [old, new] = ["ab", "cd"].map(|byte| byte.repeat(32));
    let set_keys = |keys: &str| std::fs::write(dir.path().join("disk.key"), keys).unwrap();
    set_keys(&old);
    node.configure("disk-key-file = \"disk.key\"");
    node.start();
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.pid())).unwrap();
    assert!(limits.replace(' ', "").contains("Maxcorefilesize00bytes"), "{limits}");
    at(&node, r#"append wages-of-ann WageRaised --data {"bonus":"a-company-car"}"#);
    at(&node, &format!("aggregate define {STOCK}"));
    done(["aggregate", "do", "stock-1", "tags add \"contraband\"", "--endpoint", &node.endpoint]);
    assert!(at(&node, "aggregate get stock-1").contains("contraband"));

    let wrapped = || std::fs::read(node.data().join("data-keys")).unwrap();
    let before = wrapped();
    set_keys(&format!("{new}\n{old}\n"));
    eventually("the node takes the new key", || wrapped() != before);
    let backup = dir.path().join("backup").display().to_string();
    done(["backup", "create", "--new", &backup, "--config", &node.config()]);
    assert_eq!(node.stop(), Some(0));
    let is_hidden = |node: &Region| {
        ["wages-of-ann", "WageRaised", "a-company-car", "contraband"]
            .map(|secret| !holds(&node.data(), secret.as_bytes()))
    };
    assert_eq!(is_hidden(&node), [true; 4]);

    set_keys(&old);
    does_not_start(&node, "none of the disk keys");
    let with_key = std::fs::read(node.config()).unwrap();
    std::fs::write(node.config(), without_key).unwrap();
    does_not_start(&node, "the data directory is encrypted");
    std::fs::write(node.config(), with_key).unwrap();
    set_keys(&new);
    node.start();
    assert!(at(&node, "aggregate get stock-1").contains("contraband"));

    node.kill();
    std::fs::remove_dir_all(node.data()).unwrap();
    renumber(&node, 2);
    done(["restore", &backup, "--config", &node.config(), "--as", "installation"]);
    assert_eq!(is_hidden(&node), [true; 4]);
    node.start();
    assert!(at(&node, "read --stream wages-of-ann").contains("a-company-car"));
}

#[test]
fn a_folder_with_plain_events_is_refused_and_a_check_shows_no_key() {
    let (_dir, mut node) = one_region();
    node.stop();
    assert!(holds(&node.data(), b"Probed"));
    let key = "ab".repeat(32);
    node.configure(&format!("disk-key-command = [\"echo\", \"{key}\"]"));
    refused(&node, "serve", "only a new node can begin to encrypt");
    let checked = done(["serve", "--check", "--config", &node.config()]);
    assert!(checked.contains("echo") && !checked.contains(&key), "{checked}");
}

#[test]
fn a_folder_that_is_set_back_does_not_use_a_key_stream_again() {
    let dir = tempdir().unwrap();
    certificates(dir.path(), "eu");
    let mut node = Region::new(dir.path(), "eu", &[]);
    node.configure(&format!("disk-key-command = [\"echo\", \"{}\"]", "ab".repeat(32)));
    node.start();
    node.stop();
    let snapshot = dir.path().join("snapshot");
    std::fs::rename(node.data(), &snapshot).unwrap();
    let [first, second] = ["a", "b"].map(|letter| {
        let copied =
            std::process::Command::new("cp").arg("-R").arg(&snapshot).arg(node.data()).status();
        assert!(copied.unwrap().success());
        node.start();
        at(&node, &format!("append note-1 Noted --data \"{}\"", letter.repeat(20_000)));
        node.stop();
        let files = std::fs::read_dir(node.data().join("shard-0/log")).unwrap();
        let segments = files
            .map(|file| file.unwrap().path())
            .filter(|path| path.extension() == Some("seg".as_ref()));
        let newest = std::fs::read(segments.max().unwrap()).unwrap();
        std::fs::remove_dir_all(node.data()).unwrap();
        newest
    });
    let xor: Vec<u8> = first.iter().zip(second).map(|(one, other)| one ^ other).collect();
    assert!(xor.len() > 20_000 && !xor.windows(16).any(|part| part == [b'a' ^ b'b'; 16]));
}
