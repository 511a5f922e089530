//! Keys and graves in memory, without I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::record::{KeyId, Name, Record, Secret};

/// Durable keys and graves. It holds no secret of a forgotten subject.
#[derive(Default)]
pub(super) struct Table {
    /// Records in the order in which they came, each with its end in the file.
    records: Vec<(Record, u64)>,
    /// Number of records that have their secret.
    live: usize,
    by_id: BTreeMap<KeyId, usize>,
    names: BTreeSet<Name>,
    forgotten: BTreeSet<Arc<str>>,
    /// Number of graves of each stream that ever had a key.
    graves: BTreeMap<Arc<str>, u64>,
    /// Keys of forgotten subjects that are still in the file, each with its end there.
    doomed: Vec<(Name, u64)>,
}

impl Table {
    pub(super) fn records(&self) -> impl Iterator<Item = Record> {
        self.records.iter().map(|(record, _)| record.clone())
    }
    pub(super) fn count(&self) -> usize {
        self.records.len()
    }
    /// Returns one of the records. They never move.
    pub(super) fn record(&self, nth: usize) -> Record {
        self.records[nth].0.clone()
    }
    pub(super) fn live(&self) -> usize {
        self.live
    }
    /// Returns a number that rises with each new record and each forgotten subject.
    pub(super) fn changes(&self) -> usize {
        self.records.len() + self.forgotten.len()
    }
    pub(super) fn has(&self, id: KeyId) -> bool {
        self.by_id.contains_key(&id)
    }
    pub(super) fn secret(&self, id: KeyId) -> Option<Secret> {
        self.records[*self.by_id.get(&id)?].0.secret
    }
    pub(super) fn is_forgotten(&self, subject: &str) -> bool {
        self.forgotten.contains(subject)
    }
    /// Returns true if events with this key can neither be decrypted nor shown as forgotten.
    pub(super) fn misses(&self, name: &Name) -> bool {
        !self.has(name.id) && !self.is_forgotten(&name.subject)
    }
    pub(super) fn graves_of(&self, stream: &str) -> Option<u64> {
        self.graves.get(stream).copied()
    }
    /// Returns true if the record would change the table.
    pub(super) fn is_news(&self, Record { name, secret }: &Record) -> bool {
        !self.has(name.id) || (secret.is_none() && !self.is_forgotten(&name.subject))
    }

    /// Returns the names of a subject's keys, from a stream on.
    fn names_from(&self, subject: &str, stream: &str) -> impl Iterator<Item = &Name> {
        let first = Name { subject: subject.into(), stream: stream.into(), id: KeyId::default() };
        self.names.range(first..).take_while(move |name| *name.subject == *subject)
    }

    /// Returns the key for new payloads of a subject in a stream.
    pub(super) fn key_for(&self, subject: &str, stream: &str) -> Option<(KeyId, Secret)> {
        let name =
            self.names_from(subject, stream).next().filter(|name| *name.stream == *stream)?;
        Some((name.id, self.secret(name.id)?))
    }

    pub(super) fn streams_of(&self, subject: &str, limit: usize) -> Vec<String> {
        let mut last = None;
        let streams = self.names_from(subject, "").map(|name| &*name.stream);
        streams
            .filter(|stream| last.replace(*stream) != Some(*stream))
            .take(limit)
            .map(str::to_owned)
            .collect()
    }

    /// Returns the records with these names, and the `ahead` ones that came after them.
    pub(super) fn find(&self, names: &BTreeSet<Name>, ahead: usize) -> Vec<Record> {
        let mut places = BTreeSet::new();
        let mut found = Vec::new();
        for name in names {
            if let Some(at) = self.by_id.get(&name.id) {
                places.insert(*at);
            } else if self.is_forgotten(&name.subject) {
                found.push(Record::grave(name.clone()));
            }
        }
        let end = self.records.len();
        places.extend((places.last().map_or(end, |last| last + 1)..end).take(ahead));
        found.extend(places.into_iter().map(|at| self.records[at].0.clone()));
        found
    }

    /// Adds a record that ends at `end` in the file.
    pub(super) fn insert(&mut self, mut record: Record, end: u64) {
        // Each subject and each stream is in memory once.
        record.name.subject = self.shared(&record.name.subject);
        if let Some((stream, _)) = self.graves.get_key_value(&record.name.stream) {
            record.name.stream = Arc::clone(stream);
        }
        let name = record.name.clone();
        if record.secret.is_none() {
            self.bury(Arc::clone(&name.subject));
        } else if self.is_forgotten(&name.subject) {
            record.secret = None;
            self.doom(name.clone(), end);
        }
        if !self.has(name.id) {
            *self.graves.entry(Arc::clone(&name.stream)).or_default() +=
                u64::from(record.secret.is_none());
            self.live += usize::from(record.secret.is_some());
            self.by_id.insert(name.id, self.records.len());
            self.names.insert(name);
            self.records.push((record, end));
        }
    }

    fn shared(&self, subject: &str) -> Arc<str> {
        let known = self.names_from(subject, "").next();
        known.map_or_else(|| subject.into(), |name| Arc::clone(&name.subject))
    }

    pub(super) fn forget(&mut self, subject: &str) {
        self.bury(self.shared(subject));
    }

    fn bury(&mut self, subject: Arc<str>) {
        if !self.forgotten.insert(Arc::clone(&subject)) {
            return;
        }
        for name in self.names_from(&subject, "").cloned().collect::<Vec<_>>() {
            let (record, end) = &mut self.records[self.by_id[&name.id]];
            self.live -= usize::from(record.secret.take().is_some());
            *self.graves.entry(Arc::clone(&name.stream)).or_default() += 1;
            self.doomed.push((name, *end));
        }
    }

    /// Notes that the secret that ends at `end` in the file has to be overwritten.
    pub(super) fn doom(&mut self, name: Name, end: u64) {
        self.doomed.push((name, end));
    }
    /// Returns the grave and the end of each such secret, oldest first.
    pub(super) fn doomed(&self) -> impl Iterator<Item = (Record, u64)> {
        self.doomed.iter().map(|(name, end)| (Record::grave(name.clone()), *end))
    }
    /// Notes that the oldest `count` of them are overwritten.
    pub(super) fn destroyed(&mut self, count: usize) {
        self.doomed.drain(..count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_with_a_secret_are_live() {
        let mut table = Table::default();
        let key = Some([1; 32]);
        for (subject, id, secret, live) in [
            ("ada", 1, key, 1),
            ("ada", 1, key, 1),
            ("ada", 2, key, 2),
            ("bob", 3, key, 3),
            ("ada", 1, None, 1),
            ("ada", 4, key, 1),
        ] {
            let name = Name { subject: subject.into(), stream: "user-1".into(), id: [id; 16] };
            table.insert(Record { name, secret }, 0);
            assert_eq!(table.live(), live);
        }
        table.forget("bob");
        assert_eq!((table.live(), table.graves_of("user-1")), (0, Some(4)));
    }
}
