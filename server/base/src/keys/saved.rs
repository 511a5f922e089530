//! A copy of keys that is replaced as a whole, as an object store requires. It has the format of a node's file.

use std::path::Path;

use anabranch_backup::{Place, Version};
use anabranch_log::disk::{Disk, OpenMode};
use bytes::Bytes;
use parking_lot::RwLock;

use super::table::Table;
use super::{FILE, KeyError, Keys, Master, file};

/// Largest object that is read. S3 takes no larger one in one write.
const BYTES_MAX: u64 = 5 << 30;

/// Reason why keys were not saved or read.
#[derive(Debug, thiserror::Error)]
pub enum SavedError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] anabranch_backup::Error),
    /// The keys or their copy cannot be read.
    #[error(transparent)]
    Keys(#[from] KeyError),
}

/// An object with keys. It need not exist yet.
pub struct SavedObject {
    /// Place that holds it.
    pub place: Place,
    /// Its name there.
    pub name: String,
}

/// Outcome of saving.
#[derive(Clone)]
pub struct Saved {
    /// Number of keys in the object.
    pub keys: usize,
    changes: usize,
    version: Version,
}

impl SavedObject {
    /// Returns its content.
    pub async fn read(&self) -> Result<Bytes, SavedError> {
        Ok(self.place.get(&self.name, BYTES_MAX).await?)
    }

    /// Adds the keys of this node, and drops those of forgotten subjects. Does nothing if neither side has changed
    /// since `last`. With many keys, it keeps its thread busy for seconds.
    pub async fn save(&self, keys: &Keys, last: Option<&Saved>) -> Result<Saved, SavedError> {
        self.save_table(&keys.table, &keys.master, last).await
    }

    /// Does as [`save`](Self::save), with the keys in the data folder of a node that may be running.
    pub async fn save_folder(&self, data: &dyn Disk, master: &Master) -> Result<Saved, SavedError> {
        let own = data.open(Path::new(FILE), OpenMode::Read).and_then(|it| file::content(&*it));
        let own = RwLock::new(file::read(&own.map_err(KeyError::Disk)?, master)?);
        self.save_table(&own, master, None).await
    }

    async fn save_table(
        &self,
        own: &RwLock<Table>,
        master: &Master,
        last: Option<&Saved>,
    ) -> Result<Saved, SavedError> {
        let changes = own.read().changes();
        let before = self.place.version(&self.name).await?;
        if let Some(last) = last
            && last.changes == changes
            && before.as_ref() == Some(&last.version)
        {
            return Ok(last.clone());
        }
        // Only the keys that this node lacks are decoded into memory a second time.
        let theirs = match before {
            Some(_) => file::parse(&self.read().await?, master, |key| own.read().is_news(key))?.0,
            None => Table::default(),
        };
        let (bytes, keys) = merge(own, &theirs, master);
        let version = self.place.replace(&self.name, before, bytes.into()).await?;
        Ok(Saved { keys, changes, version })
    }
}

/// Returns a file with the records of both tables, and the number of its keys. Appends wait only briefly for `own`.
fn merge(own: &RwLock<Table>, theirs: &Table, master: &Master) -> (Vec<u8>, usize) {
    let count = own.read().count();
    let ours = (0..count).map(|nth| own.read().record(nth));
    let all = ours.filter(|record| !theirs.has(record.name.id)).chain(theirs.records());
    let mut keys = 0;
    let all = all.map(|mut record| {
        let subject = &record.name.subject;
        record.secret.take_if(|_| theirs.is_forgotten(subject) || own.read().is_forgotten(subject));
        keys += usize::from(record.secret.is_some());
        record
    });
    (file::encode(all, master), keys)
}

#[cfg(test)]
mod tests {
    use super::super::record::{Name, Record};
    use super::*;

    #[tokio::test]
    async fn saving_loses_no_key_and_keeps_none_that_either_side_has_forgotten() {
        let folder = tempfile::tempdir().unwrap();
        let place = Place::open(folder.path().to_str().unwrap()).unwrap();
        let object = SavedObject { place, name: FILE.into() };
        let master = Master::from([1; 32]);
        let [first, second] = [("abcd", "c"), ("ace", "d")].map(|(subjects, forgotten)| {
            let mut table = Table::default();
            for subject in subjects.chars() {
                let id = [subject as u8; 16];
                let name = Name { subject: subject.to_string().into(), stream: "p-1".into(), id };
                table.insert(Record { name, secret: Some([2; 32]) }, 0);
            }
            table.forget(forgotten);
            RwLock::new(table)
        });
        let live = async || {
            let table = file::read(&object.read().await.unwrap(), &master).unwrap();
            assert_eq!(table.doomed().count(), 0, "no destroyed key is written");
            let keys = table.records().filter(|record| record.secret.is_some());
            keys.map(|key| key.name.subject.to_string()).collect::<String>()
        };
        object.save_table(&first, &master, None).await.unwrap();
        let saved = object.save_table(&second, &master, None).await.unwrap();
        assert_eq!((saved.keys, live().await), (3, "aeb".into()));

        let again = object.save_table(&second, &master, Some(&saved)).await.unwrap();
        assert_eq!(again.version, saved.version);
        second.write().forget("b");
        object.save_table(&second, &master, Some(&saved)).await.unwrap();
        assert!(object.save_table(&first, &[3; 32].into(), None).await.is_err());
        assert_eq!(live().await, "ae");
    }
}
