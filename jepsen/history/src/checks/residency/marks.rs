//! Marked payloads, and the places where they were found.

use std::collections::{BTreeMap, BTreeSet};

const START: &str = "~marked:";
const DIGITS: usize = 6;

/// Returns the payload with this number. It has its mark twice, so one is whole wherever a chunk ends.
pub fn payload(number: usize) -> String {
    format!("{START}{number:0DIGITS$}").repeat(2)
}

/// Returns the numbers of the marks in any bytes.
pub fn find(bytes: &[u8]) -> impl Iterator<Item = usize> {
    let start = START.as_bytes();
    bytes.split(move |byte| *byte == start[0]).skip(1).filter_map(move |rest| {
        str::from_utf8(rest.strip_prefix(&start[1..])?.get(..DIGITS)?).ok()?.parse().ok()
    })
}

/// Kind of bytes that are searched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Medium {
    /// Frames, blocks, questions and answers that came from other regions.
    Frames,
    /// Data folders, decompressed, and objects of the archive.
    Files,
    /// Snapshots for backups and new nodes.
    Backups,
    /// Answers to clients.
    Answers,
}

/// Marks that were ever found, by region and medium.
#[derive(Debug, Default, Clone)]
pub struct Sightings(BTreeMap<(String, Medium), BTreeSet<usize>>);

impl Sightings {
    /// Records the marks in `bytes`.
    pub fn search(&mut self, region: &str, medium: Medium, bytes: &[u8]) {
        self.0.entry((region.to_owned(), medium)).or_default().extend(find(bytes));
    }

    /// Returns the places where a mark was found.
    pub fn of(&self, number: usize) -> impl Iterator<Item = (&str, Medium)> {
        let places = self.0.iter().filter(move |(_, marks)| marks.contains(&number));
        places.map(|((region, medium), _)| (region.as_str(), *medium))
    }

    /// Returns true if a mark was found in this place.
    pub fn has(&self, number: usize, region: &str, medium: Medium) -> bool {
        self.of(number).any(|place| place == (region, medium))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_is_found_wherever_it_is_cut() {
        let bytes = format!("~~{}7", payload(120)).into_bytes();
        for at in 0..bytes.len() {
            let found: BTreeSet<_> = find(&bytes[..at]).chain(find(&bytes[at..])).collect();
            assert_eq!(found, [120].into(), "cut at {at}");
        }
    }
}
