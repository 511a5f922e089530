//! Salvage of a log with flipped bits.

use std::io;

use super::*;
use crate::compressed::Compressor;
use crate::disk::OpenMode;
use crate::segment;

/// Returns the entries with events that a salvage finds, and its losses.
fn salvaged(disk: &MemoryDisk, history: &History) -> (Vec<u64>, Losses) {
    let salvage = Salvage::new(Arc::new(disk.clone()), Path::new(""), &LogOptions::new(LOG_ID));
    let mut entries = Vec::new();
    let mut take = |entry, command: Command| -> io::Result<()> {
        entries.extend(command.position().map(|_| entry));
        Ok(())
    };
    let losses = salvage.unwrap().read(history.known.len() as u64, &mut take).unwrap();
    (entries, losses)
}

fn entries_with_events(history: &History) -> Vec<u64> {
    let mut entries = Vec::from_iter(history.known.iter().map(|known| known.entry));
    entries.dedup();
    entries
}

fn flip(disk: &MemoryDisk, path: &Path, at: u64) {
    let file = disk.open(path, OpenMode::ReadWrite).unwrap();
    let mut byte = [0];
    file.read_exact_at(at, &mut byte).unwrap();
    file.write_all_at(at, &[&[byte[0] ^ 4]]).unwrap();
}

#[test]
fn a_flipped_bit_costs_only_the_events_of_its_record() {
    let mut history = History::with_entries(1, 120);
    for entry in history.entries.iter_mut().filter(|it| matches!(it, Entry::Refused(_))) {
        *entry = Entry::Blank;
    }
    let disk = MemoryDisk::new(1);
    let segments = open_log(&disk, &history.entries).segments();
    let all = entries_with_events(&history);
    let mut with_loss = 0;
    for first in segments.iter().map(|segment| segment.first_index) {
        let path = segment::path(Path::new("log"), first);
        for at in (0..8 * 1024).step_by(397).filter(|at| *at < disk.content(&path).unwrap().len()) {
            flip(&disk, &path, at as u64);
            let (found, losses) = salvaged(&disk, &history);
            flip(&disk, &path, at as u64);
            let lost = Vec::from_iter(all.iter().filter(|entry| !found.contains(entry)));
            let events = history.known.iter().filter(|known| lost.contains(&&known.entry)).count();
            assert!(lost.len() <= 1, "byte {at} of {path:?} costs {lost:?}");
            assert_eq!((found.len() + lost.len(), losses.events), (all.len(), events as u64));
            if !lost.is_empty() {
                assert_eq!(losses.records, [(path.clone(), 1)].into());
                with_loss += 1;
            }
        }
    }
    assert!(with_loss > 20, "{with_loss}");
}

#[test]
fn a_refused_command_right_behind_a_damaged_record_stays_out() {
    let mut tried = 0;
    for seed in [0, 1, 21, 50] {
        let history = History::with_entries(seed, 200);
        let disk = MemoryDisk::new(1);
        let segments = open_log(&disk, &history.entries).segments();
        let all = entries_with_events(&history);
        for (entry, pair) in (1..).zip(history.entries[..160].windows(2)) {
            let [Entry::Accepted(command), Entry::Refused(_)] = pair else { continue };
            let segment = segments.iter().rfind(|segment| segment.first_index <= entry).unwrap();
            let path = segment::path(Path::new("log"), segment.first_index);
            let encoded = command.encode();
            let content = disk.content(&path).unwrap();
            let at = content.windows(encoded.len()).position(|it| *it == *encoded).unwrap();
            flip(&disk, &path, at as u64);
            let (found, losses) = salvaged(&disk, &history);
            flip(&disk, &path, at as u64);
            // A refused repetition of the damaged command rightly stands in for it.
            let is_other = |other: &&u64| match &history.entries[**other as usize - 1] {
                Entry::Accepted(it) | Entry::Refused(it) => it != command,
                Entry::Blank => true,
            };
            let [found, all] = [&found, &all].map(|it| Vec::from_iter(it.iter().filter(is_other)));
            assert_eq!(found, all, "seed {seed}, entry {entry}");
            assert_eq!(losses.records, [(path, 1)].into());
            tried += 1;
        }
    }
    assert!(tried > 30, "{tried}");
}

#[test]
fn refused_commands_stay_out_before_and_after_a_lost_segment() {
    let history = History::with_entries(2, 300);
    let disk = MemoryDisk::new(1);
    let segments = log_of(&disk, &history.entries).segments();
    let mut all = entries_with_events(&history);
    assert_eq!(salvaged(&disk, &history), (all.clone(), Losses::default()));

    let lost = segments[1..].iter().find(|segment| all.contains(&segment.end_index)).unwrap();
    disk.remove(&segment::path(Path::new("log"), lost.first_index)).unwrap();
    all.retain(|entry| !(lost.first_index..lost.end_index).contains(entry));
    let (found, losses) = salvaged(&disk, &history);
    assert_eq!(found, all);
    assert_eq!(losses.records.values().sum::<u64>(), lost.end_index - lost.first_index);
}

#[test]
fn a_compressed_segment_is_read_despite_a_damaged_header() {
    let history = History::with_entries(3, 300);
    let disk = MemoryDisk::new(1);
    let log = log_of(&disk, &history.entries);
    let path = segment::path(Path::new("log"), 1);
    let plain = disk.content(&path).unwrap();
    log.save_committed(300, Default::default()).unwrap();
    Compressor::new(log).compress_all().unwrap();
    assert_ne!(disk.content(&path).unwrap(), plain);
    flip(&disk, &path, 3);
    assert_eq!(salvaged(&disk, &history), (entries_with_events(&history), Losses::default()));
}
