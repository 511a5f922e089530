//! Finds the records of a node's file of keys (ADR 0026).
//!
//! The index has three numbers for each record. Each has a hash in its upper half, and the record's offset in the lower:
//!
//! ```text
//!   hash of the id (64 bits)
//!   hash of the stream (64 bits)
//!   hash of the subject (40 bits) | hash of the stream (24 bits)
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use anabranch_core::errors::causes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::SetOnce;

use super::KeyError;
use super::index::Index;
use super::reader::{Kind, RECORD_BYTES, Reader, Stored};
use super::record::{KeyId, Name, Record, Secret, SubjectHash, hash_of_id, hash_of_stream};

const STREAM_BITS: u32 = 24;

/// Durable keys and graves. It gives no secret of a forgotten subject.
pub(super) struct Table {
    pub(super) reader: Reader,
    pub(super) index: Index,
    /// Records that were used lately, by the hash that finds them.
    cache: RwLock<BTreeMap<u64, Stored>>,
    cached_max: usize,
    /// Number of keys in the file that are not overwritten.
    keys: AtomicUsize,
    /// Number of records whose subjects were forgotten since the start, by 16 bits of their stream's hash.
    erasures: Mutex<BTreeMap<u16, u64>>,
    /// Forgotten subjects that may still have keys in the file.
    doomed: Mutex<BTreeSet<SubjectHash>>,
    /// Causes of the first look-up that has failed.
    failure: SetOnce<Arc<str>>,
}

fn upper(hash: u128) -> u64 {
    (hash >> 64) as u64
}

/// Returns the hashes of all pairs of a subject and a stream.
fn pairs_of(subject: SubjectHash) -> RangeInclusive<u64> {
    let first = upper(subject.0) >> STREAM_BITS << STREAM_BITS;
    first..=first | ((1 << STREAM_BITS) - 1)
}

fn pair(subject: SubjectHash, stream: u64) -> u64 {
    pairs_of(subject).start() | (stream & ((1 << STREAM_BITS) - 1))
}

fn hashes(Stored { record, subject, .. }: &Stored) -> [u64; 3] {
    let stream = upper(hash_of_stream(&record.name.stream));
    [upper(hash_of_id(record.name.id)), stream, pair(*subject, stream)]
}

impl Table {
    /// Returns a table in which no record is [inserted](Self::insert) yet.
    pub(super) fn new(reader: Reader, index: Index, cached_max: usize) -> Self {
        Self {
            reader,
            index,
            cache: RwLock::default(),
            cached_max,
            keys: AtomicUsize::new(0),
            erasures: Mutex::default(),
            doomed: Mutex::default(),
            failure: SetOnce::new(),
        }
    }

    /// Does as [`insert`](Self::insert), for a record whose events are about to be written.
    pub(super) fn insert_new(&self, stored: Stored) -> bool {
        let hashes @ [id, _, pair] = hashes(&stored);
        let is_due = self.insert_under(hashes, &stored);
        self.remember(id, stored.clone());
        self.remember(pair, stored);
        is_due
    }

    /// Adds a record of the file. Returns true if the index should be merged.
    pub(super) fn insert(&self, stored: &Stored) -> bool {
        self.insert_under(hashes(stored), stored)
    }

    fn insert_under(&self, hashes: [u64; 3], Stored { subject, kind, place, .. }: &Stored) -> bool {
        let is_due =
            self.index.insert(hashes.map(|hash| u128::from(hash) << 64 | u128::from(place.start)));
        self.keys.fetch_add(matches!(kind, Kind::Key | Kind::Doomed).into(), Relaxed);
        if *kind == Kind::Doomed {
            self.doomed.lock().insert(*subject);
        }
        is_due
    }

    pub(super) fn keys(&self) -> usize {
        self.keys.load(Relaxed)
    }
    pub(super) fn is_forgotten(&self, subject: &str) -> bool {
        self.reader.is_forgotten(SubjectHash::of(subject))
    }
    pub(super) fn has(&self, id: KeyId) -> Result<bool, KeyError> {
        Ok(self.by_id(id)?.is_some())
    }
    pub(super) fn secret(&self, id: KeyId) -> Result<Option<Secret>, KeyError> {
        Ok(self.by_id(id)?.and_then(|found| found.record.secret))
    }
    /// Returns true if events with this key can neither be decrypted nor shown as forgotten.
    pub(super) fn misses(&self, name: &Name) -> bool {
        !self.is_forgotten(&name.subject) && !self.has(name.id).unwrap_or(false)
    }
    /// Returns true if the record would change the table.
    pub(super) fn is_news(&self, Record { name, secret }: &Record) -> Result<bool, KeyError> {
        Ok((secret.is_none() && !self.is_forgotten(&name.subject)) || !self.has(name.id)?)
    }

    pub(super) fn erasures_of(&self, stream: &str) -> Option<u64> {
        let stream = upper(hash_of_stream(stream));
        let may_have_key = !self.numbers(&(stream..=stream), 1).is_ok_and(|found| found.is_empty());
        may_have_key.then(|| self.erasures.lock().get(&(stream as u16)).copied().unwrap_or(0))
    }

    /// Returns a key for new payloads of a subject in a stream.
    pub(super) fn key_for(
        &self,
        subject: &str,
        stream: &str,
    ) -> Result<Option<(KeyId, Secret)>, KeyError> {
        let hash = pair(SubjectHash::of(subject), upper(hash_of_stream(stream)));
        let found =
            self.first(hash, |name| *name.subject == *subject && *name.stream == *stream)?;
        Ok(found.and_then(|Stored { record, .. }| Some((record.name.id, record.secret?))))
    }

    pub(super) fn streams_of(&self, subject: &str, limit: usize) -> Result<Vec<String>, KeyError> {
        let records = self.of_subject(SubjectHash::of(subject))?;
        let streams = BTreeSet::from_iter(records.iter().map(|found| &*found.record.name.stream));
        Ok(streams.into_iter().take(limit).map(str::to_owned).collect())
    }

    /// Returns the records with these names, and the `ahead` ones that came after them.
    pub(super) fn find(
        &self,
        names: &BTreeSet<Name>,
        ahead: usize,
    ) -> Result<Vec<Record>, KeyError> {
        let mut by_end = BTreeMap::new();
        let mut found = Vec::new();
        for name in names {
            match self.by_id(name.id)? {
                Some(stored) => drop(by_end.insert(stored.place.end, stored.record)),
                None if self.is_forgotten(&name.subject) => found.push(Record::grave(name.clone())),
                None => {}
            }
        }
        let after =
            by_end.keys().next_back().map(|end| self.reader.from(*end, ahead * RECORD_BYTES));
        found.extend(by_end.into_values());
        for stored in after.into_iter().flatten().take(ahead) {
            found.push(self.checked(stored)?.record);
        }
        Ok(found)
    }

    /// Returns the name of a subject that has a record.
    pub(super) fn name_of(&self, subject: SubjectHash) -> Result<Option<Arc<str>>, KeyError> {
        Ok(self.of_subject(subject)?.pop().map(|found| found.record.name.subject))
    }

    /// Puts the keys of a subject out of use. Returns false if it was forgotten before.
    pub(super) fn forget(&self, subject: SubjectHash) -> bool {
        // A second caller returns only after the first one has counted the erasures.
        let mut doomed = self.doomed.lock();
        if !self.reader.forget(subject) {
            return false;
        }
        doomed.insert(subject);
        self.cache.write().retain(|_, cached| cached.subject != subject);
        // After a failure, the node stops.
        for number in self.numbers(&pairs_of(subject), usize::MAX).unwrap_or_default() {
            *self.erasures.lock().entry(upper(number) as u16).or_default() += 1;
        }
        true
    }

    /// Returns the subjects that may have keys to overwrite, and these keys.
    pub(super) fn doomed(&self) -> Result<(BTreeSet<SubjectHash>, Vec<Stored>), KeyError> {
        let subjects = self.doomed.lock().clone();
        let mut keys = Vec::new();
        for subject in &subjects {
            keys.extend(
                self.of_subject(*subject)?.into_iter().filter(|it| it.kind == Kind::Doomed),
            );
        }
        Ok((subjects, keys))
    }
    /// Notes that the keys of these subjects are overwritten.
    pub(super) fn destroyed(&self, subjects: &BTreeSet<SubjectHash>, keys: usize) {
        self.doomed.lock().retain(|subject| !subjects.contains(subject));
        self.keys.fetch_sub(keys, Relaxed);
    }

    /// Waits until a look-up has failed.
    pub(super) async fn failure(&self) -> KeyError {
        KeyError::Unreadable(Arc::clone(self.failure.wait().await))
    }

    fn by_id(&self, id: KeyId) -> Result<Option<Stored>, KeyError> {
        self.first(upper(hash_of_id(id)), |name| name.id == id)
    }

    fn first(&self, hash: u64, is_it: impl Fn(&Name) -> bool) -> Result<Option<Stored>, KeyError> {
        let cached = self.cache.read().get(&hash).cloned();
        if let Some(cached) = cached
            && is_it(&cached.record.name)
            && !self.reader.is_forgotten(cached.subject)
        {
            return Ok(Some(cached));
        }
        for number in self.numbers(&(hash..=hash), usize::MAX)? {
            let stored = self.checked(self.reader.at(number as u64))?;
            if is_it(&stored.record.name) {
                self.remember(hash, stored.clone());
                return Ok(Some(stored));
            }
        }
        Ok(None)
    }

    fn remember(&self, hash: u64, stored: Stored) {
        let mut cache = self.cache.write();
        // The hashes are random, so this drops a random record.
        if cache.len() >= self.cached_max
            && let Some((&next, _)) = cache.range(hash..).chain(&*cache).next()
        {
            cache.remove(&next);
        }
        cache.insert(hash, stored);
    }

    fn of_subject(&self, subject: SubjectHash) -> Result<Vec<Stored>, KeyError> {
        let mut found = Vec::new();
        for number in self.numbers(&pairs_of(subject), usize::MAX)? {
            let stored = self.checked(self.reader.at(number as u64))?;
            found.extend((stored.subject == subject).then_some(stored));
        }
        Ok(found)
    }

    fn numbers(&self, hashes: &RangeInclusive<u64>, limit: usize) -> Result<Vec<u128>, KeyError> {
        let [first, last] = [hashes.start(), hashes.end()].map(|hash| u128::from(*hash) << 64);
        let found = self.index.find(&(first..=last | u128::from(u64::MAX)), limit);
        self.checked(found.map_err(KeyError::Disk))
    }

    fn checked<T>(&self, found: Result<T, KeyError>) -> Result<T, KeyError> {
        found.map_err(|error| self.fail(causes(&error).into()))
    }

    /// Returns the error of a failed look-up, and stops the node.
    pub(super) fn fail(&self, causes: Arc<str>) -> KeyError {
        let _ = self.failure.set(Arc::clone(&causes));
        KeyError::Unreadable(causes)
    }
}
