//! Copies of the wrapped keys of subjects, which are not in the log.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_log::disk::{Disk, Lock};
use anabranch_server::identity::LOCK_FILE;
use anabranch_server::keys::{
    FILE, KeyError, Keys, Master, Reader, SavedObject, Sizes, part_name, part_number,
};
use anabranch_server::node::Environment;
use anyhow::{Context, Result, bail, ensure};

use super::Needed;

/// A file or an object with a copy of keys. It need not exist yet.
pub struct SavedKeys {
    pub file: PathBuf,
    store: Store,
    master: Master,
    sizes: Sizes,
    environment: Environment,
}

enum Store {
    /// A file, in which destroyed keys are overwritten.
    File {
        folder: Arc<dyn Disk>,
        name: String,
    },
    Object(SavedObject),
}

impl SavedKeys {
    /// Names a file, or an object such as `s3://bucket/keys`.
    pub fn at(file: &Path, master: Master, sizes: Sizes, environment: Environment) -> Result<Self> {
        let store = if let Some(address) = file.to_str().filter(|it| it.contains("://")) {
            let (place, name) = address
                .rsplit_once('/')
                .filter(|(place, name)| place.contains("://") && !name.is_empty())
                .context("name an object for the keys, such as s3://bucket/keys")?;
            Store::Object(SavedObject {
                place: environment.storage.backups(place)?,
                name: name.into(),
            })
        } else {
            let whole = std::path::absolute(file)?;
            let name = whole.file_name().and_then(OsStr::to_str);
            let (folder, name) = whole.parent().zip(name).context("name a file for the keys")?;
            Store::File { folder: environment.storage.disk(folder), name: name.into() }
        };
        Ok(Self { file: file.to_owned(), store, master, sizes, environment })
    }

    /// Opens a part of the copy. A small copy has only part 0.
    pub async fn part(&self, nth: usize) -> Result<Reader> {
        let failed = || format!("read {}", self.name_of(nth));
        match &self.store {
            Store::File { folder, name } => {
                let path = part_name(name, nth);
                Reader::open(&**folder, Path::new(&path), &self.master).with_context(failed)
            }
            Store::Object(object) => object.part(nth, &self.master).await.with_context(failed),
        }
    }

    /// Gives `take` each part that can be opened. Fails at the end if one was not taken.
    async fn read(&self, mut take: impl FnMut(&Reader) -> Result<()>) -> Result<()> {
        let mut failures = Vec::new();
        let mut parts = 0;
        loop {
            let read = self.part(parts).await.and_then(|part| {
                take(&part).with_context(|| format!("use the keys in {}", self.name_of(parts)))?;
                Ok(part.continues())
            });
            parts += 1;
            let continues = match read {
                Ok(continues) => continues,
                Err(error) => {
                    failures.push(error);
                    self.has_part_from(parts).await
                }
            };
            if !continues {
                break;
            }
        }
        let failed = failures.len();
        match failures.into_iter().next() {
            None => Ok(()),
            Some(error) if parts == 1 => Err(error),
            Some(error) => Err(error.context(format!(
                "{failed} of {parts} parts of the saved keys cannot be used; another region may have saved the same keys"
            ))),
        }
    }

    /// Returns true if a listing shows this part or a later one.
    async fn has_part_from(&self, nth: usize) -> bool {
        let (name, files) = match &self.store {
            Store::File { folder, name } => (name, folder.list(Path::new("")).ok()),
            Store::Object(object) => (&object.name, object.place.files().await.ok()),
        };
        files.iter().flatten().any(|file| part_number(name, file) >= Some(nth))
    }

    fn name_of(&self, nth: usize) -> String {
        part_name(&self.file.to_string_lossy(), nth)
    }

    fn open(&self, disk: &Arc<dyn Disk>, name: &str) -> Result<Keys, KeyError> {
        let master = self.master.clone();
        Keys::open(
            Arc::clone(disk),
            Path::new(name),
            master,
            Arc::clone(&self.environment.seeds),
            self.sizes,
        )
    }

    /// Adds the keys of a node to the file. Returns the number of keys in the file.
    pub async fn save(&self, data_dir: &Path) -> Result<usize> {
        let data = self.environment.storage.disk(data_dir);
        let failed =
            || format!("save the keys of {} to {}", data_dir.display(), self.file.display());
        match &self.store {
            Store::File { folder, name } => {
                let _lock = lock(&**folder, name, &self.file, "another command is saving to it")?;
                let own = Reader::open(&*data, Path::new(FILE), &self.master);
                own.and_then(|own| self.open(folder, name)?.add(&own)).with_context(failed)
            }
            Store::Object(object) => {
                object.save_folder(&data, &self.master).await.with_context(failed)
            }
        }
    }

    /// Adds the content of the copy to a stopped node. Returns the number of its keys.
    pub async fn restore(&self, data_dir: &Path) -> Result<usize> {
        let data = self.environment.storage.disk(data_dir);
        let _lock = lock(&*data, LOCK_FILE, data_dir, "stop the node first")?;
        let (mut keys, mut count) = (None, 0);
        let read = self.read(|part| {
            let keys = match &keys {
                Some(keys) => keys,
                None => keys.insert(self.open(&data, FILE)?),
            };
            count = keys.add(part)?;
            Ok(())
        });
        match read.await {
            Err(error) if count > 0 => {
                Err(error.context(format!("not all keys were restored; the node now has {count}")))
            }
            read => read.map(|()| count),
        }
    }

    /// Checks that the copy has all keys that are needed. The error lists the subjects of the others.
    pub async fn check(&self, needed: &Needed) -> Result<()> {
        let file = self.file.display();
        self.read(|part| Ok(needed.keys.find_in(part)?)).await?;
        let subjects = needed.subjects(usize::MAX);
        ensure!(
            subjects.is_empty(),
            "{file} lacks keys, so the events of these subjects cannot be read: {subjects}"
        );
        Ok(())
    }
}

/// Locks the file `name`, which guards `guarded`.
fn lock(disk: &dyn Disk, name: &str, guarded: &Path, if_in_use: &str) -> Result<Lock> {
    let guarded = guarded.display();
    match disk.lock(Path::new(name)) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            bail!("{guarded} is in use; {if_in_use}")
        }
        locked => locked.with_context(|| format!("{guarded} cannot be written")),
    }
}
