//! A node with more streams than its memory for heads holds.

use std::fs;
use std::path::PathBuf;

use anabranch_client::{Expect, event};

use crate::groups::client;
use crate::lifecycle::{at, refused};
use crate::region::{Region, eventually, one_region, regions_down};

const STREAMS: usize = 24;

fn newest_file(region: &Region) -> PathBuf {
    let files = fs::read_dir(region.data().join("shard-0/heads")).unwrap();
    files.map(|file| file.unwrap().path()).max().unwrap()
}

async fn append_to_each(region: &Region, expect: Expect) {
    let client = client("eu", region);
    for nth in 0..STREAMS {
        client.append(format!("cart-{nth}"), event("Added")).expect(expect).await.unwrap();
    }
    assert_eq!(at(region, "streams cart").matches("cart-").count(), STREAMS);
}

#[tokio::test]
async fn revisions_continue_after_a_crash_and_after_files_of_heads_are_damaged_or_lost() {
    let (_dir, mut eu) = one_region();
    append_to_each(&eu, Expect::NoStream).await;
    eu.stop();
    assert!(!eu.data().join("shard-0/heads").exists(), "heads that fit need no file");
    eu.configure("log = { heads-cache-size = \"2KiB\" }");
    eu.start();
    append_to_each(&eu, Expect::Revision(0)).await;
    eu.stop();

    let file = newest_file(&eu);
    let mut damaged = fs::read(&file).unwrap();
    damaged[3] ^= 1;
    fs::write(&file, &damaged).unwrap();
    eu.start();
    assert_eq!(at(&eu, "streams").matches("cart-").count(), STREAMS);
    eventually("the file is rebuilt", || !fs::read(&file).is_ok_and(|now| now == damaged));
    append_to_each(&eu, Expect::Revision(1)).await;

    eu.kill();
    eu.start();
    append_to_each(&eu, Expect::Revision(2)).await;
    eu.stop();
    fs::remove_file(newest_file(&eu)).unwrap();
    eu.start();
    append_to_each(&eu, Expect::Revision(3)).await;
}

#[tokio::test]
async fn a_node_that_cannot_rebuild_its_heads_says_so_when_it_exits() {
    let (_dir, [mut eu]) = regions_down(["eu"]);
    eu.configure(
        r#"log = { heads-cache-size = "2KiB", segment-size = "64KiB", compact-every = "100ms", purge-after = "1ms" }"#,
    );
    eu.start();
    append_to_each(&eu, Expect::NoStream).await;
    for _ in 0..10 {
        let events = vec![event("Brief").payload(vec![7; 50]); 1_000];
        client("eu", &eu).append("brief-1", events).await.unwrap();
    }
    at(&eu, "delete brief-1");
    eventually("the log is purged", || eu.data().join("shard-0/snapshot/current").exists());
    append_to_each(&eu, Expect::Revision(0)).await;
    eu.kill();
    let files = fs::read_dir(eu.data().join("shard-0/heads")).unwrap();
    let oldest = files.map(|file| file.unwrap().path()).min().unwrap();
    let mut damaged = fs::read(&oldest).unwrap();
    damaged[3] ^= 1;
    fs::write(&oldest, damaged).unwrap();
    refused(&eu, "serve", "a file of stream heads is damaged");
}
