//! Replay of a file: each event is written in its own region, and each stream keeps its order.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anabranch_client::event;
use anabranch_core::RegionName;
use anabranch_core::event::part_of;
use anyhow::ensure;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::ledger::Ids;
use super::proof::FileCounts;
use super::wan::DEFAULT_REGIONS;
use super::workload::{Batch, Refused, Writer};
use crate::history::{Entry, HistoryFile};
use crate::input::Input;

/// Most events in one append.
const BATCH_EVENTS: usize = 500;
/// Most payload bytes in one append. This is well below the limit of a node.
const BATCH_BYTES: usize = 1024 * 1024;
/// Most streams in one append. This is the limit of a node.
const BATCH_STREAMS: usize = 1_000;
/// Number of writers in each region. A hash assigns each stream to one writer, so each stream keeps its
/// order.
const LANES: u16 = 4;
/// Least number of appends that a writer makes when the replay has a duration.
const PACED_APPENDS: usize = 60;

/// Events of a file, by region and writer.
pub struct History {
    /// Regions, in the order in which they first occur in the file.
    pub regions: Vec<RegionName>,
    /// Expected counts at the end.
    pub counts: FileCounts,
    /// Number of all events.
    pub events: u64,
    lanes: BTreeMap<(RegionName, u16), Vec<Entry>>,
}

impl History {
    /// Reads a whole file into memory.
    ///
    /// # Errors
    /// If the file cannot be read, has a line that is not an event, or has no events.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let mut regions = Vec::new();
        let mut counts = FileCounts::default();
        let mut lanes = BTreeMap::<_, Vec<Entry>>::new();
        let mut events = 0;
        let mut file = HistoryFile::open(&Input::open(path)?, DEFAULT_REGIONS[0]);
        while let Some(entry) = file.next().transpose()? {
            let region =
                RegionName::new(&entry.region).map_err(|wrong| file.bad_line(wrong.to_string()))?;
            if !regions.contains(&region) {
                regions.push(region.clone());
            }
            *counts.regions.entry(region.clone()).or_default() += 1;
            *counts.streams.entry(entry.stream.clone()).or_default() += 1;
            counts.folds.add(&entry.stream, &entry.kind, &entry.payload);
            lanes.entry((region, part_of(&entry.stream, LANES))).or_default().push(entry);
            events += 1;
        }
        ensure!(events > 0, "{} holds no events", path.display());
        Ok(Self { regions, counts, events, lanes })
    }

    /// Returns the parts of the file, each for one writer of its region.
    pub fn into_lanes(self) -> impl Iterator<Item = (RegionName, Vec<Entry>)> {
        self.lanes.into_iter().map(|((region, _), entries)| (region, entries))
    }
}

/// Writes one part in order. Spreads it evenly over the time `over`, or writes as fast as possible if
/// `over` is zero.
///
/// # Errors
/// [`Refused`].
pub async fn write_lane(
    writer: Writer,
    mut ids: Ids,
    entries: Vec<Entry>,
    over: Duration,
    stop: CancellationToken,
) -> Result<(), Refused> {
    let began = Instant::now();
    let total = entries.len().max(1);
    let events_max = batch_events(total, over);
    let mut left = &entries[..];
    while !left.is_empty() {
        let (batch, taken) = batch(&mut ids, left, events_max);
        left = &left[taken..];
        writer.write(&batch).await?;
        let done = 1.0 - left.len() as f64 / total as f64;
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            () = sleep_until(began + over.mul_f64(done)) => {}
        }
    }
    Ok(())
}

/// Returns the size of an append. If there is time, appends are smaller, so that the regions progress
/// steadily.
fn batch_events(total: usize, over: Duration) -> usize {
    if over.is_zero() { BATCH_EVENTS } else { (total / PACED_APPENDS).clamp(50, BATCH_EVENTS) }
}

/// Returns the next append, and the number of entries in it.
fn batch(ids: &mut Ids, entries: &[Entry], events_max: usize) -> (Batch, usize) {
    let mut batch = Batch::default();
    let mut bytes = 0;
    let mut streams = std::collections::BTreeSet::new();
    for entry in entries.iter().take(events_max) {
        bytes += entry.payload.len();
        streams.insert(entry.stream.as_str());
        if batch.events() > 0 && (bytes > BATCH_BYTES || streams.len() > BATCH_STREAMS) {
            break;
        }
        let mut new = event(entry.kind.clone());
        if !entry.lacks_time {
            new = new.happened_ms(entry.unix_ms);
        }
        for (key, value) in &entry.metadata {
            new = new.metadata(key.clone(), value.clone());
        }
        batch.add(ids, &entry.stream, &entry.kind, new, &entry.payload);
    }
    let taken = batch.events();
    (batch, taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(region: &str, stream: &str, nth: usize) -> String {
        format!(
            r#"{{"region":"{region}","time":{nth},"stream":"{stream}","type":"T","data":{{"n":{nth}}}}}"#
        )
    }

    #[test]
    fn a_file_is_split_by_region_and_stream_and_keeps_their_order() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("history.ndjson");
        let lines: Vec<String> = (0..400)
            .map(|nth| line(["eu", "us", "asia"][nth % 3], &format!("s-{}", nth % 7), nth))
            .collect();
        std::fs::write(&path, lines.join("\n")).unwrap();
        let history = History::read(&path).unwrap();
        let names: Vec<&str> = history.regions.iter().map(RegionName::as_str).collect();
        assert_eq!((names, history.events), (vec!["eu", "us", "asia"], 400));
        assert_eq!(history.counts.regions.values().sum::<u64>(), 400);
        assert_eq!(history.counts.streams["s-0"], 58);
        let mut of_stream: BTreeMap<(String, String), (usize, u64)> = BTreeMap::new();
        for (lane, (region, entries)) in history.into_lanes().enumerate() {
            for entry in entries {
                assert_eq!(entry.region, region.as_str());
                let key = (entry.region, entry.stream);
                let seen = of_stream.insert(key, (lane, entry.unix_ms));
                if let Some((before, time)) = seen {
                    assert_eq!(before, lane, "a stream has one writer in a region");
                    assert!(time < entry.unix_ms, "in the order of the file");
                }
            }
        }
        assert_eq!(of_stream.len(), 21);
    }

    #[test]
    fn appends_are_bounded_in_events_and_bytes_but_never_empty() {
        let entry = |bytes: usize| Entry {
            region: "eu".into(),
            stream: "s-1".into(),
            kind: "T".into(),
            payload: vec![b'1'; bytes].into(),
            metadata: BTreeMap::new(),
            ..Entry::default()
        };
        let mut ids = Ids::new(1, 1);
        let small = vec![entry(1); 700];
        assert_eq!(batch(&mut ids, &small, BATCH_EVENTS).1, 500);
        let large = vec![entry(600 * 1024); 3];
        assert_eq!(batch(&mut ids, &large, BATCH_EVENTS).1, 1);
        assert_eq!(batch(&mut ids, &[entry(2 * BATCH_BYTES)], BATCH_EVENTS).1, 1);
        assert_eq!(batch_events(8_000, Duration::ZERO), 500);
        assert_eq!(batch_events(8_000, Duration::from_secs(20)), 133);
        assert_eq!(batch_events(10, Duration::from_secs(20)), 50);
    }

    #[test]
    fn a_file_without_events_or_with_a_bad_region_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("history.ndjson");
        let refused = |text: &str| {
            std::fs::write(&path, text).unwrap();
            format!("{:#}", History::read(&path).err().expect("refused"))
        };
        assert!(refused("").contains("holds no events"));
        let bad = refused(&format!("{}\n{}", line("eu", "s", 1), line("Not A Region", "s", 2)));
        assert!(bad.contains("line 2"), "{bad}");
    }
}
