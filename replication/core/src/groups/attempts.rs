//! A set of attempts, of any groups. The events of a settlement are mostly neighbours in the log, so 64 share a key.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use super::{Outcome, Receipt};
use crate::id::Origin;

/// Attempts with one number, for 64 consecutive events.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    start: u64,
    origin: Origin,
    attempt: u32,
    word: u64,
}

/// One bit for each attempt. Only searched, never listed in order.
#[derive(Debug, Default)]
pub(crate) struct Attempts(HashMap<Key, u64>);

impl Attempts {
    /// Returns the attempts that end.
    pub(crate) fn of(settled: &[(Receipt, Outcome)]) -> Self {
        let mut all = Self::default();
        for (key, run) in runs(settled) {
            *all.0.entry(key).or_default() |= run.iter().fold(0, |bits, (one, _)| bits | bit(one));
        }
        all
    }

    /// Returns the first receipt whose attempt is in this set, or is named twice.
    pub(crate) fn first_repeated<'a>(
        &self,
        settled: &'a [(Receipt, Outcome)],
    ) -> Option<&'a Receipt> {
        let mut named = HashMap::new();
        runs(settled).find_map(|(key, run)| {
            let bits =
                named.entry(key).or_insert_with_key(|key| self.0.get(key).copied().unwrap_or(0));
            run.iter().map(|(one, _)| one).find(|one| {
                let before = *bits;
                *bits |= bit(one);
                *bits == before
            })
        })
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (key, bits) in &other.0 {
            *self.0.entry(key.clone()).or_default() |= bits;
        }
    }

    pub(crate) fn remove(&mut self, other: &Self) {
        for (key, bits) in &other.0 {
            if let Entry::Occupied(mut known) = self.0.entry(key.clone()) {
                *known.get_mut() &= !bits;
                if *known.get() == 0 {
                    known.remove();
                }
            }
        }
    }
}

/// Splits settlements into neighbours that share a key.
fn runs(settled: &[(Receipt, Outcome)]) -> impl Iterator<Item = (Key, &[(Receipt, Outcome)])> {
    // The low bits name a filter, and an attempt is the same under all of them.
    let numbers = |one: &Receipt| (one.start >> u8::BITS, one.attempt, one.dot.seq.0 / 64);
    let runs = settled.chunk_by(move |(one, _), (next, _)| {
        numbers(one) == numbers(next) && one.dot.origin == next.dot.origin
    });
    runs.map(move |run| {
        let (start, attempt, word) = numbers(&run[0].0);
        (Key { start, origin: run[0].0.dot.origin.clone(), attempt, word }, run)
    })
}

fn bit(receipt: &Receipt) -> u64 {
    1 << (receipt.dot.seq.0 % 64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Dot, Seq};
    use crate::sample::origin;

    fn done(region: &str, seq: u64, attempt: u32, start: u64) -> (Receipt, Outcome) {
        let dot = Dot { origin: origin(region), seq: Seq(seq) };
        (Receipt { dot, attempt, from: Seq(seq), lane: 0, start: start << 8 }, Outcome::Done)
    }

    #[test]
    fn holds_exactly_what_was_added_and_not_removed() {
        let first = [done("eu", 63, 1, 7), done("eu", 64, 1, 7)];
        let second = [done("eu", 65, 1, 7)];
        let mut all = Attempts::of(&first);
        all.add(&Attempts::of(&second));
        let others = [
            done("eu", 66, 1, 7),
            done("eu", 128, 1, 7),
            done("eu", 64, 2, 7),
            done("eu", 64, 1, 8),
            done("us", 64, 1, 8),
            done("us", 64, 1, 7),
        ];
        assert_eq!(all.first_repeated(&others), None);
        assert_eq!(all.first_repeated(&[&others[..], &first[1..]].concat()), Some(&first[1].0));
        assert_eq!(all.first_repeated(&[&others[..], &others[..1]].concat()), Some(&others[0].0));

        all.remove(&Attempts::of(&first));
        assert_eq!(all.first_repeated(&first), None);
        assert_eq!(all.first_repeated(&second), Some(&second[0].0));
        all.remove(&Attempts::of(&second));
        assert!(all.0.is_empty());
    }
}
