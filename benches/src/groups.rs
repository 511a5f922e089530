//! Measures consumer groups on one region of three nodes, beside a plain read of the same events.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anabranch_client::{Client, Outcome, event};
use clap::Args;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use crate::processes::Place;
use crate::target::{Target, scratch};

/// Events in one append, and in one fetch.
const BATCH: usize = 100;
const STREAMS: usize = 10_000;
const IDLE_GROUPS: usize = 10_000;

/// Size of the run.
#[derive(Debug, Clone, Args)]
pub struct GroupsArgs {
    /// Number of batches of 100 events, with 256 bytes each
    #[arg(long, default_value_t = 3_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub batches: u32,
}

/// Prints the figures of docs/groups.md.
///
/// # Errors
/// A call fails, or a node ends.
pub async fn run(args: &GroupsArgs) -> anyhow::Result<()> {
    let folder = scratch(None)?;
    let mut target = Target::start(1, 3, folder.path())?;
    target.ready().await?;
    let client = target.client(0)?;
    let events = args.batches as usize * BATCH;
    let stream = |nth| format!("job-{}", nth % STREAMS);
    let job = || event("Queued").payload(vec![b'1'; 256]);
    for first in (0..events).step_by(BATCH) {
        (first + 1..first + BATCH)
            .fold(client.append(stream(first), job()), |all, nth| all.and(stream(nth), job()))
            .await?;
    }

    println!(
        "| members | events/s | CPU of all nodes for an event | settle p50 |\n|---|---|---|---|"
    );
    for members in [0, 1, 8, 64] {
        let before = target.used()?;
        let began = Instant::now();
        let (name, took, settle) = if members == 0 {
            client.read_category("job").collect().await?;
            ("a plain read".to_owned(), began.elapsed(), String::new())
        } else {
            let (end, p50) = drain(&client, members, events).await?;
            (members.to_string(), end - began, format!("{p50:.1?}"))
        };
        let cpu_us = (target.used()? - before).each(events as u64).nodes;
        println!(
            "| {name} | {:.0} | {cpu_us:.1} µs | {settle} |",
            events as f64 / took.as_secs_f64()
        );
    }

    let before = target.processes()?.anonymous()?;
    for first in (0..IDLE_GROUPS).step_by(BATCH) {
        try_join_all(
            (first..first + BATCH)
                .map(|nth| client.group(format!("idle-{nth}")).create().into_future()),
        )
        .await?;
    }
    let grown_mib = target.processes()?.anonymous()?.saturating_sub(before) >> 20;
    println!("\n{IDLE_GROUPS} idle groups: {grown_mib} MiB more on all nodes together");
    println!(
        "the leader is killed: deliveries pause for {:.2?}",
        pause_after_kill(&mut target).await?
    );
    Ok(())
}

/// Lets a new group handle all events. Returns the time of the last settlement, and the median time of one.
async fn drain(
    client: &Client,
    members: usize,
    events: usize,
) -> anyhow::Result<(Instant, Duration)> {
    let group = client.group(format!("of-{members}"));
    group.create().category("job").await?;
    let handled = Cell::new(0);
    let end = Cell::new(Instant::now());
    let times = RefCell::new(Vec::new());
    let work = async |_| {
        let member = group.member();
        while handled.get() < events {
            let settled: Vec<_> = member
                .fetch(BATCH)
                .await?
                .into_iter()
                .map(|one| (one.receipt, Outcome::Done))
                .collect();
            if !settled.is_empty() {
                let began = Instant::now();
                let refused = member.settle(&settled).await?;
                anyhow::ensure!(refused.is_empty(), "{refused:?}");
                times.borrow_mut().push(began.elapsed());
                handled.update(|handled| handled + settled.len());
                end.set(Instant::now());
            }
        }
        Ok(())
    };
    try_join_all((0..members).map(work)).await?;
    let mut times = times.into_inner();
    times.sort_unstable();
    Ok((end.get(), times[times.len() / 2]))
}

/// Kills the leader while one member works. Returns the longest time between two deliveries.
async fn pause_after_kill(target: &mut Target) -> anyhow::Result<Duration> {
    let client = target.client(0)?;
    let node = client.status().await?.leader as usize - 1;
    let last = Cell::new(Instant::now());
    let longest = Cell::new(Duration::ZERO);
    let handler = async |_| {
        longest.set(longest.get().max(last.replace(Instant::now()).elapsed()));
        Outcome::Done
    };
    let consume =
        client.group("idle-0").consume(handler).at_once(1).until(sleep(Duration::from_secs(6)));
    let kill = async {
        sleep(Duration::from_secs(1)).await;
        target.processes()?.kill(Place { region: 0, node }).await
    };
    tokio::try_join!(async { Ok(consume.await?) }, kill)?;
    Ok(longest.get().max(last.get().elapsed()))
}
