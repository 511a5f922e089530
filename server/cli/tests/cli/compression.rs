//! Compressed segments, with real processes.

use anabranch_client::event;
use anabranch_server::config::{Config, Size, Span};

use crate::anabranch;
use crate::backup::{begins_with, destroy, renumber};
use crate::deleting::is_in_log;
use crate::groups::client;
use crate::lifecycle::at;
use crate::region::{Region, eventually, one_region};

/// Bytes of each large event. It fills a segment.
const LARGE: u64 = 600_000;

/// Appends large events, and waits until the node has compressed them.
async fn fill(node: &Region) {
    let client = client("eu", node);
    for text in ["secret", "public"] {
        let large = event("Noted").payload(text.repeat(LARGE as usize / 6) + "!");
        client.append(format!("{text}-1"), large).await.unwrap();
    }
    client.append("last-1", event("Noted")).await.unwrap();
    eventually("the node has all", || at(node, "read --stream last-1").contains("Noted"));
    eventually("the segments shrink", || large_segments(node) == 0);
}

fn large_segments(node: &Region) -> usize {
    let files = std::fs::read_dir(node.data().join("shard-0/log")).unwrap().flatten();
    let segments = files.filter(|file| file.path().extension() == Some("seg".as_ref()));
    segments.filter(|file| file.metadata().is_ok_and(|file| file.len() > LARGE / 4)).count()
}

#[tokio::test]
async fn compressed_segments_are_compacted_indexed_and_backed_up() {
    let (dir, mut eu) = one_region();
    eu.stop();
    eu.configure("log = { segment-size = \"64KiB\", compact-every = \"100ms\" }");
    eu.start();
    fill(&eu).await;
    assert!(is_in_log(&eu, "secretsecret!"));
    at(&eu, "delete secret-1");
    eventually("the bytes are gone", || !is_in_log(&eu, "secretsecret"));
    assert!(client("eu", &eu).status().await.unwrap().log_bytes < LARGE / 4);
    let events = at(&eu, "read --all");
    eu.kill();
    for derived in ["checkpoints", "shard-0/index"] {
        std::fs::remove_dir_all(eu.data().join(derived)).unwrap();
    }
    eu.start();
    begins_with(&eu, "regional", &events);
    let backup = dir.path().join("backup");
    for _ in 0..2 {
        at(&eu, "append chunk-1 Noted");
        at(&eu, &format!("backup create --new {}", backup.display()));
    }
    destroy(&mut eu);
    renumber(&eu, 2);
    at(&eu, &format!("restore {} --as installation", backup.display()));
    assert_eq!(large_segments(&eu), 0, "a restore compresses all but its last chunk");
    eu.start();
    begins_with(&eu, "regional", &events);
    assert!(is_in_log(&eu, "publicpublic!") && !is_in_log(&eu, "secretsecret"));
}

#[tokio::test]
async fn an_encrypted_survivor_gives_its_compressed_history_to_a_new_node() {
    let dir = tempfile::tempdir().unwrap();
    let [mut one, mut two, mut three, mut four] = Region::nodes(dir.path());
    let mut config = Config::read(std::path::Path::new(&three.config())).unwrap();
    config.log.segment_size = Size(64 * 1024);
    config.log.compact_every = Span::millis(100);
    std::fs::write(three.config(), config.to_toml()).unwrap();
    let key = dir.path().join("disk.key");
    std::fs::write(&key, "ab".repeat(32)).unwrap();
    three.configure(&format!("disk-key-file = {key:?}"));
    one.spawn(anabranch::<&str>([]));
    two.spawn(anabranch::<&str>([]));
    three.start();
    fill(&three).await;
    assert!(!is_in_log(&three, "secret"));
    let events = at(&three, "read --all");
    three.stop();
    one.kill();
    two.kill();
    at(&three, "recover --as installation");
    three.start();
    four.spawn(anabranch::<&str>([]));
    at(&four, "members --voters 3,4");
    begins_with(&four, "regional", &events);
    assert!(is_in_log(&four, "secretsecret!"));
}
