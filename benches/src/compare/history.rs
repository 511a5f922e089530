//! Measures a long history: its disk space and memory, the time of a start after kill -9, and the speed of
//! one reader that reads all of it.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tokio::time::sleep;

use super::append::writers;
use super::peer::{Peer, ready, takes_a_write};
use super::{Run, remove, servers};
use crate::writers::{Load, write_by};
use crate::{cpu, disk};

/// Number of events in one append of the history.
const BATCH: usize = 1_000;
const CLIENTS: usize = 4;
/// Size of a payload in bytes.
pub const PAYLOAD: usize = 256;
/// Longest time for writing the history.
const WRITTEN_WITHIN: Duration = Duration::from_secs(600);
/// Pause between the last write and the measurement of files and memory.
const SETTLES: Duration = Duration::from_millis(500);

/// Results for the history of one store.
pub struct History {
    /// Name of the store.
    pub name: &'static str,
    /// Number of nodes.
    pub nodes: u16,
    /// Disk space for each event in bytes, over all nodes, without the space of an empty store.
    pub disk: f64,
    /// Memory after writing in MB, over all nodes.
    pub written_mb: f64,
    /// Starts, one for each round.
    pub starts: Vec<Start>,
}

/// Start with a history, and a replay of it.
#[derive(Debug, Clone, Copy)]
pub struct Start {
    /// Seconds from the start of the processes to the first accepted write.
    pub ready_s: f64,
    /// Number of replayed events a second.
    pub rate: f64,
    /// Processor microseconds of all servers for each replayed event.
    pub servers_us: f64,
    /// Processor microseconds of the reader for each replayed event.
    pub reader_us: f64,
    /// Memory after the replay in MB, over all nodes.
    pub mb: f64,
}

impl Run<'_> {
    /// Writes all histories, and then starts and reads them in turn.
    pub async fn histories(&self) -> anyhow::Result<Vec<History>> {
        let mut histories = Vec::new();
        for peer in &self.peers {
            let history = self.written(peer.as_ref()).await.with_context(|| peer.name())?;
            eprintln!("  {:<22} {:>6.0} bytes/event on disk", history.name, history.disk);
            histories.push(history);
        }
        for round in 1..=self.rounds {
            for (peer, history) in self.peers.iter().zip(&mut histories) {
                let start = self.started(peer.as_ref()).await;
                let start = start.with_context(|| format!("{}, round {round}", peer.name()))?;
                eprintln!(
                    "  {round} {:<22} started in {:.2} s, {:>9.0} events/s {:>8.2} + {:.2} µs",
                    history.name, start.ready_s, start.rate, start.servers_us, start.reader_us
                );
                history.starts.push(start);
            }
        }
        for peer in &self.peers {
            remove(&self.place(peer.name()))?;
        }
        Ok(histories)
    }

    async fn written(&self, peer: &dyn Peer) -> anyhow::Result<History> {
        let place = self.place(peer.name());
        let running = peer.start(&place).await?;
        ready(running.as_ref()).await?;
        sleep(SETTLES).await;
        let empty = disk::allocated(&place)?;
        let at_most = self.events.div_ceil(BATCH as u64);
        let within = WRITTEN_WITHIN;
        let load = Load { batch: BATCH, clients: CLIENTS, payload: PAYLOAD, within, at_most };
        let written = write_by(writers(running.as_ref(), CLIENTS).await?, load).await?;
        ensure!(
            written.events >= self.events,
            "only {} events were written in time",
            written.events
        );
        sleep(SETTLES).await;
        let pids = running.pids()?;
        let written_mb = servers::resident(&pids)? as f64 / 1e6;
        let grown = disk::allocated(&place)?.saturating_sub(empty);
        servers::kill(&pids).await?;
        let disk = grown as f64 / written.events as f64;
        let name = peer.name();
        let nodes = peer.nodes();
        Ok(History { name, nodes, disk, written_mb, starts: Vec::new() })
    }

    async fn started(&self, peer: &dyn Peer) -> anyhow::Result<Start> {
        let running = peer.start(&self.place(peer.name())).await?;
        let ready_s = takes_a_write(running.as_ref()).await?.as_secs_f64();
        let pids = running.pids()?;
        let before = (Instant::now(), servers::cpu(&pids)?, cpu::used()?);
        let read = running.replay().await.context("replay")?;
        let took = before.0.elapsed();
        let reader = cpu::used()? - before.2;
        let spent = servers::cpu(&pids)? - before.1;
        ensure!(read >= self.events, "only {read} of {} events were read", self.events);
        let mb = servers::resident(&pids)? as f64 / 1e6;
        servers::kill(&pids).await?;
        let each = |time: Duration| time.as_secs_f64() * 1e6 / read as f64;
        let rate = read as f64 / took.as_secs_f64();
        Ok(Start { ready_s, rate, servers_us: each(spent), reader_us: each(reader), mb })
    }
}
