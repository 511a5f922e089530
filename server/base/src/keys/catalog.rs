//! Knows the content of a [saved copy](super::saved), so that saving touches only the parts that change.

use std::collections::BTreeSet;
use std::io;

use super::index::{Index, Pace};
use super::reader::Reader;
use super::record::{KeyId, Record, SubjectHash, hash_of_id};

const LOWER: u128 = u64::MAX as u128;

pub(super) struct Catalog {
    /// The hash of each id. For each key, also half the hash of its subject, followed by the number of its part.
    index: Index,
    /// Subjects that have graves in the copy, but that the node did not know to be forgotten.
    forgotten: BTreeSet<SubjectHash>,
    /// Number of the node's forgotten subjects whose keys were looked for.
    searched: usize,
    /// Parts that have to be written again.
    pub(super) stale: BTreeSet<usize>,
}

impl Catalog {
    pub(super) fn new(index: Index) -> Self {
        Self { index, forgotten: BTreeSet::new(), searched: 0, stale: BTreeSet::new() }
    }

    /// Notes a record of a part.
    pub(super) fn insert(&mut self, Record { name, secret }: &Record, part: usize, pace: Pace) {
        let key = secret.map(|_| SubjectHash::of(&name.subject).0 & !LOWER | part as u128);
        if self.index.insert([hash_of_id(name.id)].into_iter().chain(key)) {
            self.index.try_to_merge(pace);
        }
    }

    /// Prepares for many look-ups.
    pub(super) fn merge(&self) {
        self.index.try_to_merge(Pace::Alternating);
    }

    pub(super) fn has(&self, id: KeyId) -> io::Result<bool> {
        let hash = hash_of_id(id);
        Ok(!self.index.find(&(hash..=hash), 1)?.is_empty())
    }

    /// Returns true if the copy or the node knows that a subject is forgotten.
    pub(super) fn is_forgotten(&self, subject: SubjectHash, own: &Reader) -> bool {
        self.forgotten.contains(&subject) || own.is_forgotten(subject)
    }

    /// Returns the number of subjects that have graves in the copy, and that the node has not forgotten.
    pub(super) fn foreign_graves(&self, own: &Reader) -> usize {
        self.forgotten.iter().filter(|subject| !own.is_forgotten(**subject)).count()
    }

    /// Notes that a subject has a grave. Its keys in the parts so far make these stale.
    pub(super) fn bury(&mut self, subject: SubjectHash, own: &Reader) -> io::Result<()> {
        if !self.is_forgotten(subject, own) {
            self.doom(subject)?;
            self.forgotten.insert(subject);
        }
        Ok(())
    }

    /// Makes the parts stale that have keys of the subjects that the node has forgotten since the last call.
    pub(super) fn follow(&mut self, own: &Reader) -> io::Result<()> {
        while let Some(subject) = own.forgotten_after(self.searched) {
            self.doom(subject)?;
            self.searched += 1;
        }
        Ok(())
    }

    fn doom(&mut self, SubjectHash(hash): SubjectHash) -> io::Result<()> {
        let keys = self.index.find(&(hash & !LOWER..=hash & !LOWER | LOWER >> 32), usize::MAX)?;
        self.stale.extend(keys.into_iter().map(|key| (key & LOWER) as usize));
        Ok(())
    }
}
