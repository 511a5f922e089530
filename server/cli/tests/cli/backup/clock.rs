//! Scheduled backups while the wall clock steps.

use std::time::Duration;

use anabranch_server::env::{Clock, SystemClock};
use tempfile::TempDir;
use tokio::time::sleep;

use super::scheduled::backed_up;
use super::*;

const YEAR_MS: i64 = 365 * 86_400_000;

/// Returns a region with one event in its backup, and the place of that.
async fn backed_up_region() -> (TempDir, Region, String) {
    let (dir, mut eu) = one_region();
    let place = place_in(dir.path());
    fs::create_dir(&place).unwrap();
    eu.stop();
    eu.configure(&format!("backup = {{ to = {place:?}, every = '200ms' }}"));
    eu.set_clock(0);
    eu.start();
    at(&eu, "append cart-1 Added");
    backed_up(&place).await;
    (dir, eu, place)
}

/// Waits until a run has begun at a time that `is_wanted`.
async fn marked(place: &str, is_wanted: impl Fn(u64) -> bool) {
    let place = anabranch_backup::Place::open(place).unwrap().child("eu");
    for _ in 0..2_400 {
        let last = place.restorable().await.unwrap().pop().and_then(|it| it.whole);
        if last.is_some_and(|whole| is_wanted(whole.until_ms)) {
            return;
        }
        sleep(Duration::from_millis(50)).await;
    }
    panic!("no run was noted");
}

/// Appends an event, and returns a time before the next one. Then destroys the region, with both in its backup.
async fn time_between_two_appends(eu: &mut Region, place: &str) -> String {
    eventually("it appends", || try_at(eu, "append cart-1 Added").is_ok());
    let time = utc(SystemClock::new().unix_ms());
    sleep(Duration::from_millis(5)).await;
    at(eu, "append cart-1 Later");
    let now_ms = SystemClock::new().unix_ms();
    marked(place, |ms| (now_ms..now_ms + 3_600_000).contains(&ms)).await;
    destroy(eu);
    time
}

fn events_until(eu: &mut Region, time: &str) -> usize {
    at(eu, &format!("restore --as installation --until {time}"));
    eu.start();
    at(eu, "read --stream cart-1").lines().count()
}

#[tokio::test]
async fn a_doubted_clock_begins_no_generation() {
    let (_dir, mut eu, place) = backed_up_region().await;
    eu.set_clock(YEAR_MS);
    sleep(Duration::from_secs(2)).await;
    eu.set_clock(0);
    let time = time_between_two_appends(&mut eu, &place).await;
    assert_eq!(events_until(&mut eu, &time), 2);
    assert_eq!(at(&eu, "backup verify").matches("generation").count(), 1);
}

#[tokio::test]
async fn a_time_is_restored_although_a_wrong_clock_was_trusted_after_a_restart() {
    for ahead_ms in [YEAR_MS, -YEAR_MS / 12] {
        let (_dir, mut eu, place) = backed_up_region().await;
        eu.stop();
        eu.set_clock(ahead_ms);
        eu.spawn(anabranch::<&str>([]));
        eventually("it is confirmed", || try_at(&eu, "confirm-clock").is_ok());
        let now_ms = SystemClock::new().unix_ms();
        marked(&place, |ms| ms.abs_diff(now_ms) > 86_400_000).await;
        sleep(Duration::from_secs(1)).await;
        eu.stop();
        eu.set_clock(0);
        eu.spawn(anabranch::<&str>([]));
        eventually("it is confirmed", || try_at(&eu, "confirm-clock").is_ok());
        let time = time_between_two_appends(&mut eu, &place).await;
        assert_eq!(events_until(&mut eu, &time), 2, "{ahead_ms}");
    }
}

#[tokio::test]
async fn events_that_are_stamped_in_the_future_are_not_left_out_unasked() {
    let (_dir, mut eu, place) = backed_up_region().await;
    eu.stop();
    eu.set_clock(YEAR_MS);
    eu.start();
    eu.set_clock(0);
    let time = time_between_two_appends(&mut eu, &place).await;
    let said = try_at(&eu, &format!("restore --as installation --until {time}")).unwrap_err();
    let (_, advice) = said.split_once("pass `--until ").expect(&said);
    assert_eq!(events_until(&mut eu, advice.split_once('`').unwrap().0), 1);
}

#[tokio::test]
async fn a_doubted_clock_purges_nothing() {
    let (_dir, mut eu) = one_region();
    eu.stop();
    eu.configure(
        r#"log = { segment-size = "64KiB", compact-every = "100ms", purge-after = "1h" }"#,
    );
    eu.set_clock(0);
    eu.start();
    let files = fs::read_dir(eu.data().join("shard-0/log")).unwrap();
    let mut files = files.map(|file| file.unwrap().path());
    let oldest = files.find(|path| path.extension().is_some_and(|it| it == "seg")).unwrap();
    let writer = client("eu", &eu);
    for _ in 0..10 {
        writer.append("brief-1", vec![event("Brief").payload(vec![7; 50]); 1_000]).await.unwrap();
    }
    at(&eu, "delete brief-1");
    eu.set_clock(YEAR_MS);
    sleep(Duration::from_secs(12)).await;
    assert!(oldest.exists(), "it has accepted appends for two seconds");
    at(&eu, "confirm-clock");
    eventually("the clock is trusted in the end", || !oldest.exists());
}
