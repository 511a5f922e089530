//! Measures the rate of consumer groups in every store that has them, beside a plain read of the same events.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::{select_all, try_join_all};
use tokio::time::{Instant, sleep, timeout};

use super::append::end;
use super::peer::{JOBS, Member, Running, peers_folder, ready};
use super::{all, chosen, servers};
use crate::groups::GroupsArgs;
use crate::target::scratch;
use crate::writers::{Writer, empty, quantile};

/// Events in one append, and in one fetch.
pub const BATCH: usize = 100;
const STREAMS: usize = 10_000;
const STORES: [&str; 3] = ["Anabranch", "NATS", "Redis"];
const MEMBERS: [usize; 3] = [1, 8, 64];
/// Pause of a member that got no events.
const PAUSE: Duration = Duration::from_millis(10);
const DRAINED_WITHIN: Duration = Duration::from_secs(600);

/// Measures the stores one after another, and prints one table.
pub async fn print_rates(args: &GroupsArgs) -> anyhow::Result<()> {
    let mut peers = all(&args.peers.clone().unwrap_or_else(peers_folder));
    peers.retain(|peer| STORES.iter().any(|store| peer.name().starts_with(store)));
    let peers = chosen(peers, &args.only)?;
    println!("| store | members | events/s | CPU of all servers for an event | settle p50 |");
    println!("|---|---|---|---|---|");
    for peer in peers {
        let folder = scratch(None)?;
        let running = peer.start(folder.path()).await?;
        let events = args.batches as usize * BATCH;
        print_rows(peer.name(), running.as_ref(), events).await.context(peer.name())?;
        end(running, folder.path()).await?;
    }
    Ok(())
}

async fn print_rows(store: &str, running: &dyn Running, events: usize) -> anyhow::Result<()> {
    ready(running).await?;
    let groups = MEMBERS.map(|count| (format!("of-{count}"), count));
    for (group, _) in &groups {
        running.create_group(group).await?;
    }
    fill(running.writer().await?.as_mut(), events).await?;
    let start = Start::now(running)?;
    running.replay().await?;
    println!("| {store} | a plain read | {} | |", start.cells(running, events)?);
    for (group, count) in &groups {
        let members = try_join_all((0..*count).map(|_| running.member(group))).await?;
        let cells = timeout(DRAINED_WITHIN, drain(running, members, events)).await??;
        println!("| {store} | {count} | {cells} |");
    }
    Ok(())
}

/// Appends events of 256 bytes to all streams in turn.
pub async fn fill(writer: &mut dyn Writer, events: usize) -> anyhow::Result<()> {
    let streams: Vec<_> = (0..STREAMS).map(|nth| format!("{JOBS}-{nth}")).collect();
    for streams in streams.chunks(BATCH).cycle().take(events / BATCH) {
        writer.spread(streams, vec![b'1'; 256].into()).await?;
    }
    Ok(())
}

/// Lets the members handle all events, and returns the cells of the table. The measurement begins at the
/// first delivery, because a new group of Anabranch waits before it delivers.
async fn drain(
    running: &dyn Running,
    members: Vec<Box<dyn Member>>,
    events: usize,
) -> anyhow::Result<String> {
    let handled = Cell::new(0);
    let start = Cell::new(None);
    let times = RefCell::new(empty());
    let work = async |mut member: Box<dyn Member>| {
        while handled.get() < events {
            let receipts = member.fetch(BATCH).await?;
            let count = receipts.len();
            if count == 0 {
                sleep(PAUSE).await;
                continue;
            }
            if start.get().is_none() {
                start.set(Some(Start::now(running)?));
            }
            let began = Instant::now();
            member.settle(receipts).await?;
            times.borrow_mut().saturating_record(began.elapsed().as_micros() as u64);
            handled.update(|handled| handled + count);
        }
        anyhow::Ok(())
    };
    // The member that settles the last event ends first. The others hold no events then.
    select_all(members.into_iter().map(work).map(Box::pin)).await.0?;
    let cells = start.get().context("nothing was delivered")?.cells(running, events)?;
    Ok(format!("{cells} | {}", quantile(&times.borrow(), 0.5)))
}

/// Beginning of a measurement.
#[derive(Clone, Copy)]
struct Start {
    at: Instant,
    cpu: Duration,
}

impl Start {
    fn now(running: &dyn Running) -> anyhow::Result<Self> {
        Ok(Self { at: Instant::now(), cpu: servers::cpu(&running.pids()?)? })
    }

    /// Formats the rate since the start, and the servers' processor time for each event.
    fn cells(self, running: &dyn Running, events: usize) -> anyhow::Result<String> {
        let rate = events as f64 / self.at.elapsed().as_secs_f64();
        let cpu = servers::cpu(&running.pids()?)?.saturating_sub(self.cpu);
        Ok(format!("{rate:.0} | {:.1} µs", cpu.as_secs_f64() * 1e6 / events as f64))
    }
}
