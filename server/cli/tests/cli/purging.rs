//! Purging with real processes.

use anabranch_client::{Expect, event};

use crate::deleting::is_in_log;
use crate::groups::client;
use crate::lifecycle::{agree, at, try_at};
use crate::region::{Region, eventually, one_region, three_regions, two_regions};
use crate::{anabranch, run, text};

fn purge_eagerly(region: &mut Region) {
    region.stop();
    region.configure(
        r#"log = { segment-size = "64KiB", compact-every = "100ms", purge-after = "0s" }"#,
    );
    region.start();
}

/// Returns the first entry in the Raft log.
fn first_entry(region: &Region) -> u64 {
    let files = std::fs::read_dir(region.data().join("shard-0/log")).unwrap();
    let names = files.map(|file| file.unwrap().file_name());
    names.filter_map(|name| name.to_str()?.strip_suffix(".seg")?.parse().ok()).min().unwrap()
}

/// Writes more than a segment of small events.
async fn fill(region: &Region, stream: &str) {
    let events = vec![event("Noted").payload("secret".repeat(12)); 1_000];
    client("eu", region).append(stream, events).await.unwrap();
}

#[tokio::test]
async fn a_purge_waits_for_a_parked_region_and_the_order_goes_on_from_its_base() {
    let (_dir, [mut asia, mut eu, us]) = three_regions();
    purge_eagerly(&mut eu);
    at(&us, "append kept-1 Noted");
    agree(&eu);
    asia.kill();
    eventually("asia is parked", || try_at(&eu, "regions suspend asia").is_ok());
    // Each compaction shows that the round before it has ended.
    for stream in ["gone-1", "gone-2", "gone-3"] {
        fill(&eu, stream).await;
        at(&eu, &format!("delete {stream}"));
        eventually("the bytes are gone", || !is_in_log(&eu, "secret"));
    }
    assert_eq!(first_entry(&eu), 1);
    asia.start();
    eventually("asia returns", || try_at(&eu, "regions resume asia").is_ok());
    eventually("eu purges", || first_entry(&eu) > 1);

    for derived in [&[][..], &["checkpoints", "states", "shard-0/index"]] {
        eu.stop();
        derived.iter().for_each(|dir| std::fs::remove_dir_all(eu.data().join(dir)).unwrap());
        eu.start();
        // These pass a mark, which `verify` compares.
        fill(&eu, "kept-2").await;
        agree(&eu);
    }
    at(&eu, "conflicts policy gone keep-all");
    client("eu", &eu)
        .append("gone-1", event("Again"))
        .expect(Expect::Revision(1_000))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_removed_region_that_lacks_purged_events_is_recovered_without_a_false_warning() {
    let (_dir, [mut eu, mut us]) = two_regions();
    at(&eu, "append kept-1 Noted --regions 2");
    us.stop();
    at(&eu, "append lost-1 Noted");
    eu.kill();
    us.start();
    at(&us, "regions remove eu --accept-loss test");
    purge_eagerly(&mut us);
    for stream in ["gone-1", "gone-2"] {
        fill(&us, stream).await;
        at(&us, &format!("delete {stream}"));
    }
    eventually("us purges", || first_entry(&us) > 1);

    eu.spawn(anabranch::<&str>([]));
    let is_learner = |said: String| said.contains("learner");
    eventually("eu steps down", || try_at(&eu, "regions list").is_ok_and(is_learner));
    let said = run(["regions", "recover-events", "--from", &eu.endpoint, "-e", &us.endpoint]);
    assert!(text(&said.stdout).ends_with("appended: 1\n"), "{said:?}");
    assert!(!text(&said.stderr).contains("may still accept appends"), "{said:?}");
}

#[tokio::test]
async fn survivors_that_are_deleted_later_go_without_a_new_segment() {
    let (_dir, mut eu) = one_region();
    purge_eagerly(&mut eu);
    client("eu", &eu).append("late-1", vec![event("Noted"); 500]).await.unwrap();
    client("eu", &eu)
        .append("gone-1", vec![event("Noted").payload(vec![7; 50]); 4_000])
        .await
        .unwrap();
    at(&eu, "delete gone-1");
    eventually("eu purges", || first_entry(&eu) > 1);
    let files = std::fs::read_dir(eu.data().join("shard-0/snapshot")).unwrap();
    let generation = files.map(|file| file.unwrap().path()).find(|path| path.is_dir()).unwrap();
    at(&eu, "delete late-1");
    eventually("eu purges again", || !generation.exists());
    eu.kill();
    eu.start();
    let left = client("eu", &eu).read_stream("late-1").collect().await.unwrap();
    assert_eq!(Vec::from_iter(left.iter().map(|event| event.revision)), [500]);
}
