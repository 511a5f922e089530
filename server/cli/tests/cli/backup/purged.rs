//! Backups of a region that purges its log.

use anabranch_client::event;
use anabranch_server::utc::utc;

use super::{begins_with, destroy, place_in, second_node};
use crate::groups::client;
use crate::lifecycle::{at, refused, try_at};
use crate::region::{Region, eventually, one_region};
use crate::{anabranch, run};

/// Writes and deletes 10,000 events, and waits until the first segment is purged.
pub async fn purge(eu: &mut Region) {
    eu.stop();
    eu.configure(
        r#"log = { segment-size = "64KiB", compact-every = "100ms", purge-after = "1ms" }"#,
    );
    eu.start();
    let writer = client("eu", eu);
    let files = std::fs::read_dir(eu.data().join("shard-0/log")).unwrap();
    let mut files = files.map(|file| file.unwrap().path());
    let oldest = files.find(|path| path.extension().is_some_and(|it| it == "seg")).unwrap();
    for _ in 0..10 {
        writer.append("brief-1", vec![event("Brief").payload(vec![7; 50]); 1_000]).await.unwrap();
    }
    at(eu, "delete brief-1");
    eventually("the log is purged", || !oldest.exists());
}

#[tokio::test]
async fn a_backup_that_has_missed_purged_entries_restores_the_times_before_and_after_them() {
    let (dir, mut eu) = one_region();
    let place = place_in(dir.path());
    let create = format!("backup create --new {place}");
    let restore = format!("restore {place} --as installation");
    let writer = client("eu", &eu);
    let early_ms = writer.append("cart-1", event("Early")).await.unwrap().stamp.unix_ms();
    let early = at(&eu, "read --all");
    at(&eu, &create);

    let missed_ms = writer.append("cart-1", event("Missed")).await.unwrap().stamp.unix_ms();
    purge(&mut eu).await;
    let mut second = second_node(dir.path(), &eu);
    refused(&second, &format!("restore {place} --as node"), "back it up again");
    let created = run(["backup", "create", "--new", &place, "--config", &eu.config()]);
    assert!(
        String::from_utf8_lossy(&created.stderr).contains("began with a snapshot"),
        "{created:?}"
    );
    at(&second, &format!("restore {place} --as node"));
    at(&eu, "append cart-1 Late");
    at(&eu, &create);
    assert!(at(&eu, &format!("backup verify {place}")).starts_with("whole"));
    let all = at(&eu, "read --all");
    second.spawn(anabranch::<&str>([]));
    eventually("node 3 votes", || try_at(&second, "members --voters 1,3").is_ok());
    begins_with(&second, "regional", &all);
    at(&second, "members --voters 3");

    destroy(&mut eu);
    let as_first = format!("--node 1 --data-dir {}", eu.data().display());
    refused(&second, &format!("restore {place} --as node {as_first}"), "node id 1 was used");
    second.kill();
    refused(&eu, &format!("{restore} --until {}", utc(missed_ms)), &utc(early_ms));
    at(&eu, &restore);
    eu.start();
    begins_with(&eu, "regional", &all);
    eventually("revisions go on", || try_at(&eu, "append brief-1 Again --expect 10000").is_ok());
    at(&eu, &create);

    destroy(&mut eu);
    at(&eu, &format!("{restore} --until {}", utc(early_ms)));
    eu.start();
    begins_with(&eu, "regional", &early);
    assert_eq!(at(&eu, "read --stream cart-1").lines().count(), 1);
}
