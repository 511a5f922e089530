//! A sorted set of pairs of numbers, in the states.
//!
//! The store of states keeps its index in memory. So one row holds a page of many pairs. Its key is an upper bound of its
//! pairs, and a pair belongs to the first page whose bound is not below it.

use std::collections::BTreeMap;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_log::derived::states::{Change, StateError, States};
use bytes::Bytes;

pub(super) type Pair = (u64, u64);

/// Most pairs in a row.
const PAGE: usize = if cfg!(test) { 4 } else { 128 };
/// Bound of the last page.
const END: Pair = (u64::MAX, u64::MAX);

/// The set under a prefix, with the changes that are not written yet.
pub(super) struct Pairs<'a> {
    states: &'a dyn States,
    prefix: Vec<u8>,
    /// Changed pages, by their bounds.
    changed: BTreeMap<Pair, Vec<Pair>>,
}

impl<'a> Pairs<'a> {
    pub(super) fn new(states: &'a dyn States, prefix: Vec<u8>) -> Self {
        Self { states, prefix, changed: BTreeMap::new() }
    }

    /// Returns up to `limit` written pairs, from `first` on.
    pub(super) fn from(&self, first: Pair, limit: usize) -> Result<Vec<Pair>, StateError> {
        let mut found = Vec::new();
        let mut next = Some(first);
        while let Some(first) = next.filter(|_| found.len() < limit) {
            let (bound, page) = self.read(first)?;
            found.extend(page.into_iter().filter(|pair| *pair >= first));
            next = number(bound).checked_add(1).map(pair);
        }
        found.truncate(limit);
        Ok(found)
    }

    pub(super) fn insert(&mut self, pair: Pair) -> Result<(), StateError> {
        let page = self.page(pair)?;
        if let Err(at) = page.binary_search(&pair) {
            page.insert(at, pair);
        }
        Ok(())
    }

    /// Removes a pair. Returns false if it was not there.
    pub(super) fn remove(&mut self, pair: Pair) -> Result<bool, StateError> {
        let page = self.page(pair)?;
        Ok(page.binary_search(&pair).map(|at| page.remove(at)).is_ok())
    }

    /// Removes the pair with this first number, and returns its second one. No two pairs of the set may ever have had
    /// the same first number. Otherwise the bound that one has left could hide the other.
    pub(super) fn take(&mut self, first: u64) -> Result<Option<u64>, StateError> {
        let page = self.page((first, 0))?;
        Ok(page.binary_search_by_key(&first, |pair| pair.0).ok().map(|at| page.remove(at).1))
    }

    /// Returns the rows to write. A page that has grown too large is split evenly.
    pub(super) fn into_changes(self) -> Vec<Change> {
        let mut changes = Vec::new();
        for (bound, page) in &self.changed {
            let Some(last) = page.last() else {
                changes.push((self.key(*bound), None));
                continue;
            };
            for part in page.chunks(page.len().div_ceil(page.len().div_ceil(PAGE))) {
                let own = part[part.len() - 1];
                changes
                    .push((self.key(if own == *last { *bound } else { own }), Some(encode(part))));
            }
        }
        changes
    }

    fn page(&mut self, pair: Pair) -> Result<&mut Vec<Pair>, StateError> {
        let (bound, stored) = self.read(pair)?;
        Ok(self.changed.entry(bound).or_insert(stored))
    }

    /// Returns the written page that a pair belongs to, with its bound.
    fn read(&self, of: Pair) -> Result<(Pair, Vec<Pair>), StateError> {
        let after = number(of).checked_sub(1).map(|before| self.key(pair(before)));
        let Some((key, row)) = self.states.scan(&self.prefix, after.as_deref(), 1)?.pop() else {
            return Ok((END, Vec::new()));
        };
        let bound = key[self.prefix.len()..].try_into().ok().map(u128::from_be_bytes).map(pair);
        bound.zip(decode(row).ok()).ok_or(StateError::Damaged { key })
    }

    fn key(&self, bound: Pair) -> Vec<u8> {
        [&self.prefix[..], &number(bound).to_be_bytes()].concat()
    }
}

fn number((first, second): Pair) -> u128 {
    (u128::from(first) << 64) | u128::from(second)
}

fn pair(number: u128) -> Pair {
    ((number >> 64) as u64, number as u64)
}

/// Writes each number as the difference to that of the pair before, folded so that a small step back is short too.
fn encode(page: &[Pair]) -> Bytes {
    let mut out = Vec::new();
    let mut before = (0, 0);
    for pair in page {
        let step = pair.1.wrapping_sub(before.1).cast_signed();
        out.put_varint(pair.0 - before.0);
        out.put_varint(((step << 1) ^ (step >> 63)).cast_unsigned());
        before = *pair;
    }
    out.into()
}

fn decode(row: Bytes) -> Result<Vec<Pair>, DecodeError> {
    let mut reader = Reader::new(row);
    let mut page = Vec::new();
    let mut last = (0_u64, 0_u64);
    while !reader.is_empty() {
        let first = last.0.wrapping_add(reader.varint("first number")?);
        let folded = reader.varint("second number")?;
        last = (first, last.1.wrapping_add((folded >> 1) ^ (folded & 1).wrapping_neg()));
        page.push(last);
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use anabranch_log::derived::states::MemoryStates;

    use super::*;
    use crate::read::testing::Rng;

    #[test]
    fn it_holds_the_same_as_a_map() {
        let states = MemoryStates::new();
        let mut rng = Rng(7);
        let mut model = BTreeMap::new();
        for round in 0..400 {
            let mut pairs = Pairs::new(&states, b"p".into());
            for _ in 0..rng.below(20) {
                let first = rng.below(150);
                match model.get(&first).copied() {
                    None if round % 100 < 60 => {
                        let second = [0, first % 9, u64::MAX - 1][first as usize % 3];
                        model.insert(first, second);
                        pairs.insert((first, second)).unwrap();
                    }
                    Some(second) if first.is_multiple_of(2) => {
                        assert!(pairs.remove((first, second)).unwrap());
                        model.remove(&first);
                    }
                    _ => assert_eq!(pairs.take(first).unwrap(), model.remove(&first)),
                }
            }
            states.write(&pairs.into_changes()).unwrap();
            let from = rng.below(150);
            let found = Pairs::new(&states, b"p".into()).from((from, 0), 50).unwrap();
            assert_eq!(found, Vec::from_iter(model.range(from..).take(50).map(|(a, b)| (*a, *b))));
        }
    }
}
