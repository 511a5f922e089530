//! Memory and time that the keys of subjects need.

use std::path::Path;
use std::time::Duration;

use anabranch_client::{Append, Client};
use anabranch_server::config::{Backup, Span};
use anyhow::{Context as _, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

use super::store::{MIB, Store, filler};
use super::{Figures, GrowthArgs, figures};
use crate::disasters::GIVE_UP_AFTER;
use crate::disk;
use crate::processes::Launch;
use crate::target::scratch;

/// Number of events in one append. Each has a subject of its own.
const BATCH: u64 = 1_000;
const PAYLOAD_BYTES: usize = 8;
/// Number of events that are read after the start.
const SAMPLES: usize = 1_000;

fn subject(nth: u64) -> String {
    format!("person-{nth}")
}

fn append(client: &Client, first: u64, end: u64) -> Append {
    let events = (first..end).map(|nth| filler(PAYLOAD_BYTES).subject(subject(nth)));
    let stream = format!("people-{}", first / BATCH % 1_000);
    client.append(stream, Vec::from_iter(events)).timeout(GIVE_UP_AFTER)
}

/// Waits until the saved copy in `folder` is as large as the node's file. Returns the seconds of that wait.
async fn saved(store: &Store, folder: &Path) -> anyhow::Result<f64> {
    let began = Instant::now();
    let bytes = store.data.join("keys").metadata()?.len();
    // A listing fails if the node replaces a part meanwhile.
    while !disk::files(folder).is_ok_and(|files| files.values().sum::<u64>() >= bytes) {
        ensure!(began.elapsed() < GIVE_UP_AFTER, "the keys were not saved");
        sleep(Duration::from_millis(200)).await;
    }
    Ok(began.elapsed().as_secs_f64())
}

/// Makes `count` keys on a node with scheduled backups.
pub async fn measure(args: &GrowthArgs, mut launch: Launch, count: u64) -> anyhow::Result<Figures> {
    let (to, keys_to) = (scratch(args.data.as_deref())?, scratch(args.data.as_deref())?);
    let address = |folder: &Path| folder.display().to_string();
    launch.common.master_key_command = vec!["echo".into(), "ab".repeat(32)];
    launch.common.backup = Some(Backup {
        to: address(to.path()),
        keys_to: Some(address(keys_to.path())),
        every: Span::millis(5_000),
        ..Backup::default()
    });
    let mut store = Store::start(args, launch).await?;
    let used = store.target.used()?;
    let firsts = stream::iter((0..count).step_by(BATCH as usize));
    let appends = firsts.map(|at| append(&store.client, at, count.min(at + BATCH)).into_future());
    appends.buffer_unordered(4).try_for_each(|_| async { Ok(()) }).await?;
    saved(&store, keys_to.path()).await?;
    store.rest().await?;
    let mut all = figures(&[
        ("an event with a new key, CPU µs", (store.target.used()? - used).each(count).nodes),
        ("peak of memory, MiB", store.peak()? / MIB),
        ("file of keys, B a key", store.data.join("keys").metadata()?.len() as f64 / count as f64),
        ("start after kill -9, s", store.crash().await?),
    ]);
    append(&store.client, count, count + BATCH).await?;
    all.push(("first saving after a start, s".into(), saved(&store, keys_to.path()).await?));
    store.rest().await?;
    all.push(("peak of memory after a start, MiB".into(), store.peak()? / MIB));

    let watch = store.stopwatch()?;
    let events = store.client.read_stream("people-0").limit(SAMPLES as u64).collect().await?;
    let us = watch.elapsed()?.as_secs_f64() * 1e6 / events.len() as f64;
    all.push(("read of an event with a cold key, CPU µs".into(), us));
    ensure!(events.iter().all(|it| it.payload[..] == [7; PAYLOAD_BYTES]), "a payload is wrong");
    store.client.forget(&subject(0)).await?;
    let events = store.client.read_stream("people-0").limit(2).collect().await?;
    let first = events.first().context("the first event is missing")?;
    ensure!(first.is_forgotten(), "a forgotten payload is readable");
    Ok(all)
}
