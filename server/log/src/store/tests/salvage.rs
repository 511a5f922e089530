//! Salvage of a log with flipped bits.

use std::io;
use std::path::PathBuf;

use super::*;
use crate::compressed::Compressor;
use crate::disk::OpenMode;
use crate::segment;

/// Returns a salvage whose saved state has applied this many entries.
fn salvage_after(disk: &MemoryDisk, history: &History, applied: usize) -> Salvage {
    let mut frontier = crate::index::Frontier::default();
    for entry in &history.entries[..applied] {
        if let Entry::Accepted(command) = entry {
            frontier.advance(command);
        }
    }
    let saved = (applied > 0).then_some((applied as u64, frontier));
    Salvage::new(Arc::new(disk.clone()), Path::new(""), &LogOptions::new(LOG_ID), saved).unwrap()
}

/// Returns the entries with events that a salvage finds, and its losses.
fn read(salvage: &Salvage) -> (Vec<u64>, Losses) {
    let mut entries = Vec::new();
    let mut take = |entry, command: Command| -> io::Result<()> {
        entries.extend(command.position().map(|_| entry));
        Ok(())
    };
    let losses = salvage.read(&mut take).unwrap();
    (entries, losses)
}

/// Does as [`read`], after an orderly stop.
fn salvaged(disk: &MemoryDisk, history: &History) -> (Vec<u64>, Losses) {
    read(&salvage_after(disk, history, history.entries.len()))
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

/// Returns a function that damages the record of an accepted entry, or mends it again, and returns its segment.
fn flip_entry(disk: &MemoryDisk, history: &History, entry: u64) -> impl Fn() -> PathBuf {
    let Entry::Accepted(command) = &history.entries[entry as usize - 1] else { panic!("{entry}") };
    let firsts = crate::repair::firsts(disk, Path::new("log")).unwrap();
    let path = segment::path(Path::new("log"), *firsts.iter().rfind(|it| **it <= entry).unwrap());
    let encoded = command.encode();
    let content = disk.content(&path).unwrap();
    let at = content.windows(encoded.len()).position(|it| *it == *encoded).unwrap();
    move || {
        flip(disk, &path, at as u64);
        path.clone()
    }
}

/// Returns the entries whose command is another one than that of `lost`. A refused repetition rightly stands in for it.
fn others(history: &History, lost: u64, entries: &[u64]) -> Vec<u64> {
    let command = |entry: u64| match &history.entries[entry as usize - 1] {
        Entry::Accepted(command) | Entry::Refused(command) => Some(command),
        Entry::Blank => None,
    };
    entries.iter().copied().filter(|entry| command(*entry) != command(lost)).collect()
}

/// Returns the accepted entries that a refused one follows.
fn before_refused(history: &History) -> Vec<u64> {
    let pairs = (1..).zip(history.entries.windows(2));
    let pairs = pairs.filter(|(_, pair)| matches!(pair, [Entry::Accepted(_), Entry::Refused(_)]));
    pairs.map(|(entry, _)| entry).collect()
}

#[test]
fn a_refused_command_right_behind_a_damaged_record_stays_out() {
    let mut tried = 0;
    for seed in [0, 1, 21, 50] {
        let history = History::with_entries(seed, 200);
        let disk = MemoryDisk::new(1);
        open_log(&disk, &history.entries);
        let all = entries_with_events(&history);
        for entry in before_refused(&history) {
            let flip = flip_entry(&disk, &history, entry);
            let path = flip();
            // Far from the end, the later commands decide without a saved state.
            for applied in [200, if entry < 160 { 0 } else { 200 }] {
                let salvage = salvage_after(&disk, &history, applied);
                let (found, losses) = read(&salvage);
                assert_eq!(others(&history, entry, &found), others(&history, entry, &all));
                assert_eq!(losses.records, [(path.clone(), 1)].into());
                assert!(!found.iter().any(|found| salvage.is_unconfirmed(*found)), "{entry}");
            }
            flip();
            tried += 1;
        }
    }
    assert!(tried > 30, "{tried}");
}

#[test]
fn at_the_end_of_a_log_the_saved_state_decides_or_the_doubt_is_reported() {
    let (mut taken_wrongly, mut displaced) = (0, 0);
    for (seed, after) in (0..12).flat_map(|seed| [1, 2, 4].map(|after| (seed, after))) {
        for entry in before_refused(&History::with_entries(seed, 60)) {
            let case = format!("seed {seed}, entry {entry} and {after} more");
            let history = History::with_entries(seed, entry as usize + after);
            let disk = MemoryDisk::new(1);
            open_log(&disk, &history.entries);
            flip_entry(&disk, &history, entry)();
            let all = others(&history, entry, &entries_with_events(&history));
            assert_eq!(others(&history, entry, &salvaged(&disk, &history).0), all, "{case}");

            let after_crash = salvage_after(&disk, &history, entry as usize / 2);
            let (found, losses) = read(&after_crash);
            let found = others(&history, entry, &found);
            for wrong in found.iter().filter(|found| !all.contains(found)) {
                assert!(after_crash.is_unconfirmed(*wrong), "{case}");
                taken_wrongly += 1;
            }
            let is_missing = |entry: u64| all.contains(&entry) && !found.contains(&entry);
            let missing = history.known.iter().filter(|known| is_missing(known.entry)).count();
            assert!(losses.events >= missing as u64, "{case}");
            displaced += missing;
        }
    }
    assert!(taken_wrongly > 0 && displaced > 0, "{taken_wrongly} {displaced}");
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
