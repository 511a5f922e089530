//! Counts the bytes of all packets between the regions, while these write a real history.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::Duration;

use anabranch_client::{Client, EventId, NewEvent, event};
use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until};

use super::{DistanceArgs, SETTLES_WITHIN, print_row};

/// Time after a start in which the sessions open.
const OPENING: Duration = Duration::from_secs(3);

struct Line {
    stream: String,
    event: NewEvent,
    /// Size of its stream, type, id and payload.
    bytes: usize,
}

pub(super) async fn measure(args: &DistanceArgs) -> anyhow::Result<()> {
    let lines = read(args.file.as_deref().context("--file is missing")?, 1_000 * args.seconds)?;
    let mut ratios = Vec::new();
    for (regions, batch, rate) in [(3, 50, 1_000), (3, 1, 700), (5, 50, 1_000)] {
        let lines = &lines[..(rate * args.seconds) as usize];
        let sent = send(args, regions, lines, batch).await?;
        let own = lines.iter().map(|line| line.bytes).sum::<usize>() as f64 / lines.len() as f64;
        let figure =
            format!("traffic of {regions} regions, {rate} events a second in appends of {batch}");
        print_row(&figure, sent / own, &format!("{sent:.0} and {own:.0} bytes"));
        ratios.push(sent / own);
    }
    print_row("traffic of five regions over three", ratios[2] / ratios[0], "");
    Ok(())
}

/// Returns the first lines of a history. Each event gets a random id.
fn read(file: &Path, count: u64) -> anyhow::Result<Vec<Line>> {
    let opened = File::open(file).with_context(|| format!("open {}", file.display()))?;
    let mut random = SmallRng::seed_from_u64(1);
    let mut lines = Vec::new();
    for line in BufReader::new(zstd::Decoder::new(opened)?).lines().take(count as usize) {
        let line: Value = serde_json::from_str(&line.context("the file is not NDJSON in zstd")?)?;
        let text =
            |name: &str| line[name].as_str().with_context(|| format!("a line has no {name}"));
        let (stream, kind, payload) = (text("stream")?, text("type")?, line["data"].to_string());
        let id = EventId(random.random());
        lines.push(Line {
            stream: stream.to_owned(),
            bytes: stream.len() + kind.len() + id.0.len() + payload.len(),
            event: event(kind).id(id).payload(payload),
        });
    }
    ensure!(lines.len() as u64 == count, "the file has {} events, not {count}", lines.len());
    Ok(lines)
}

/// Lets the regions append in turn, at a steady pace. Returns the bytes for each event and receiving region.
async fn send(
    args: &DistanceArgs,
    regions: usize,
    lines: &[Line],
    batch: usize,
) -> anyhow::Result<f64> {
    let running = args.start(regions, 1, true).await?;
    let bytes = || running.links.iter().map(|(_, links)| links.bytes()).sum::<u64>();
    sleep(OPENING).await;
    let (began, before) = (Instant::now(), bytes());
    let pause = args.writing().div_f64(lines.chunks(batch).len() as f64);
    let write = async |region: usize| {
        let client = running.target.client(region)?;
        let turns = (0..).zip(lines.chunks(batch)).skip(region).step_by(regions);
        try_join_all(turns.map(|(nth, lines)| append(&client, began + pause * nth, lines))).await
    };
    try_join_all((0..regions).map(write)).await?;
    running.target.settled(lines.len() as u64, SETTLES_WITHIN).await?;
    Ok((bytes() - before) as f64 / (lines.len() * (regions - 1)) as f64)
}

async fn append(client: &Client, at: Instant, lines: &[Line]) -> anyhow::Result<()> {
    sleep_until(at).await;
    let first = client.append(&lines[0].stream, lines[0].event.clone());
    lines[1..].iter().fold(first, |all, line| all.and(&line.stream, line.event.clone())).await?;
    Ok(())
}
