//! Files that carry state from one command to the next.

use std::fs::OpenOptions;
use std::io;
use std::path::{Path, PathBuf};

use anabranch_client::Session;
use anabranch_server::text;
use anyhow::{Context, Result};

/// Session that several commands share
#[derive(Debug, clap::Args)]
pub struct KeptSession {
    /// Remember in this file what you have written and read, for the next command in any region.
    /// That command then sees these events, appends after them, and takes `--expect N` for the revision
    /// that you have read
    #[arg(long = "session", env = "ANABRANCH_SESSION", value_name = "FILE")]
    session_file: Option<PathBuf>,
    #[arg(skip)]
    session: Session,
}

impl KeptSession {
    /// Returns the session. Its state is saved when `self` is dropped.
    pub fn open(&self) -> Result<Session> {
        if let Some(file) = &self.session_file {
            check_writable(file)?;
            self.load(file)?;
        }
        Ok(self.session.clone())
    }

    /// Returns true if the session is kept in a file.
    pub fn has_file(&self) -> bool {
        self.session_file.is_some()
    }

    /// Returns the file of the session.
    pub fn file(&self) -> Option<&Path> {
        self.session_file.as_deref()
    }

    /// Saves the session as it is, also if the file covers more.
    pub fn overwrite(&self) -> Result<()> {
        self.session_file.iter().try_for_each(|file| replace(file, &self.session.token()))
    }

    fn load(&self, file: &Path) -> Result<()> {
        load(file, "session", |token| Ok(self.session.merge(token)?)).map(drop)
    }
}

impl Drop for KeptSession {
    fn drop(&mut self) {
        let Some(file) = &self.session_file else { return };
        if self.session.token() == Session::new().token() {
            return;
        }
        // Another command may have saved the file since. Both states are merged.
        let kept = self.load(file).and_then(|()| replace(file, &self.session.token()));
        if let Err(error) = kept {
            eprintln!("error: the session file was not updated: {error:#}");
        }
    }
}

/// Checks that a file can be written, before any work is done.
pub fn check_writable(file: &Path) -> Result<()> {
    let new = beside(file);
    let open = OpenOptions::new().write(true).create(true).truncate(false).open(&new);
    drop(open.with_context(|| format!("write {}, next to the file to keep", new.display()))?);
    std::fs::remove_file(&new).with_context(|| format!("remove {}", new.display()))
}

/// Decodes a file that holds a `thing`. Returns `None` if it does not exist, or is empty, as after `mktemp`.
pub fn load<T>(file: &Path, thing: &str, decode: impl Fn(&[u8]) -> Result<T>) -> Result<Option<T>> {
    match std::fs::read(file) {
        Ok(bytes) if text::decode(&bytes).is_ok_and(|text| text.trim().is_empty()) => Ok(None),
        Ok(bytes) => {
            // The content is not text, but an editor may have added the end of a line.
            let mut shorter =
                ["\n", "\r\n"].iter().filter_map(|end| bytes.strip_suffix(end.as_bytes()));
            let found = decode(&bytes)
                .or_else(|error| shorter.find_map(|bytes| decode(bytes).ok()).ok_or(error));
            found.map(Some).with_context(|| format!("{} does not hold a {thing}", file.display()))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("read {}", file.display())),
    }
}

/// Replaces the file in one step. Half a cursor or half a session would be useless.
pub fn replace(file: &Path, bytes: &[u8]) -> Result<()> {
    let new = beside(file);
    let written = std::fs::write(&new, bytes).and_then(|()| std::fs::rename(&new, file));
    written.with_context(|| format!("write {}", file.display()))
}

/// Returns the path where a new version of the file is written, before it replaces the old one.
fn beside(file: &Path) -> PathBuf {
    let mut new = file.as_os_str().to_owned();
    new.push(".new");
    new.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_written_is_found_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cursor");
        check_writable(&file).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "and nothing is left there");
        let nowhere = dir.path().join("no/such/folder");
        let error = format!("{:#}", check_writable(&nowhere).unwrap_err());
        assert!(error.contains("next to the file to keep"), "{error}");
    }
}
