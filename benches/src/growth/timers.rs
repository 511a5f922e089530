//! Timers: the memory for those that wait, and the time to fire many at once beside them.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::ensure;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep, sleep_until};

use super::store::{MIB, Store, filler};
use super::{Figures, GrowthArgs, figures};
use crate::disasters::GIVE_UP_AFTER;
use crate::processes::Launch;

/// Number of timers that are due at once.
const DUE: u64 = 10_000;
/// Time in which they are scheduled.
const LEAD: Duration = Duration::from_secs(10);
/// Number of timers in one append.
const BATCH: u64 = 1_000;
const YEAR: Duration = Duration::from_secs(365 * 86_400);

pub async fn measure(args: &GrowthArgs, launch: Launch, waiting: u64) -> anyhow::Result<Figures> {
    let mut store = Store::start(args, launch).await?;
    let region = store.client.status().await?.region;
    store.client.homes().declare("*", &region).await?;
    let event = filler(args.payload);
    let used = store.target.used()?;
    for first in (0..waiting).step_by(BATCH as usize) {
        // The due times are scattered over a year, which is the hardest case for their index.
        let later = |nth: u64| {
            let delay = YEAR + Duration::from_secs(nth * 7_654_321 % YEAR.as_secs());
            event.clone().schedule_after("later", delay)
        };
        let name = |nth| format!("waits-{nth}");
        let append = store.client.append(name(first), later(first)).timeout(GIVE_UP_AFTER);
        let others = first + 1..waiting.min(first + BATCH);
        others.fold(append, |all, nth| all.and(name(nth), later(nth))).await?;
    }
    store.rest().await?;
    let used = store.target.used()? - used;

    let due_here = Instant::now() + LEAD;
    let now_ms = store.client.append("clock-1", filler(0)).await?.stamp.unix_ms();
    let due = UNIX_EPOCH + Duration::from_millis(now_ms) + LEAD;
    store.fill(0..DUE, &event.clone().schedule_at("soon", due), |nth| format!("due-{nth}")).await?;
    // Each firing is an event and a record.
    let end = store.client.status().await?.position + 2 * DUE;
    ensure!(Instant::now() < due_here, "the timers were due before all were scheduled");
    sleep_until(due_here).await;
    while store.client.status().await?.position < end {
        ensure!(due_here.elapsed() < GIVE_UP_AFTER, "the timers do not fire");
        sleep(Duration::from_millis(5)).await;
    }
    let firing = due_here.elapsed().as_secs_f64();
    store.expect("due", DUE).await?;

    let mut singly = Vec::new();
    for at_once in [1, 64] {
        store.rest().await?;
        let began = Instant::now();
        let append = |nth| store.client.append(format!("single{at_once}-{nth}"), event.clone());
        let appends = stream::iter(0..DUE).map(|nth| append(nth).into_future());
        appends.buffer_unordered(at_once).map_ok(drop).try_collect::<()>().await?;
        singly.push(began.elapsed().as_secs_f64());
    }
    let peak = store.peak()?;
    Ok(figures(&[
        ("a new timer, CPU µs", used.each(waiting).nodes),
        ("peak of memory, MiB", peak / MIB),
        ("start after kill -9, s", store.crash().await?),
        ("10,000 fire, s", firing),
        ("over single appends, one at a time", firing / singly[0]),
        ("over single appends, 64 at a time", firing / singly[1]),
    ]))
}
