//! Encrypted files. Each byte keeps its place, so a crash tears a write exactly as it does without encryption.
//!
//! ```text
//!   number of the data key (4) | salt (16) | ChaCha20 of the content
//! ```
//!
//! A salted block within a file has the same layout, with a head of its own.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anabranch_log::disk::{Disk, DiskFile, Lock, OpenMode, SALT_BYTES_MAX};
use parking_lot::Mutex;

use super::{AtRest, Purpose, random, turn};

const HEAD_BYTES: u64 = 20;
const _: () = assert!(HEAD_BYTES as usize <= SALT_BYTES_MAX);

type Head = [u8; HEAD_BYTES as usize];

pub(super) struct EncryptedDisk(pub(super) Arc<AtRest>);

impl Disk for EncryptedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let plain = self.0.plain.open(path, mode)?;
        Ok(Arc::new(EncryptedFile { keys: Arc::clone(&self.0), plain, head: Mutex::default() }))
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.plain.list(dir)
    }
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.plain.create_dir(dir)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.plain.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.plain.remove(path)
    }
    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.plain.remove_dir(dir)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.plain.sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<Lock> {
        self.0.plain.lock(path)
    }
}

/// File whose head is written together with its first bytes. A file without a whole head is empty.
struct EncryptedFile {
    keys: Arc<AtRest>,
    plain: Arc<dyn DiskFile>,
    /// The head, once it was needed.
    head: Mutex<Option<Head>>,
}

impl EncryptedFile {
    fn head(&self) -> io::Result<Head> {
        let mut known = self.head.lock();
        if let Some(head) = *known {
            return Ok(head);
        }
        let mut head = Head::default();
        self.plain.read_exact_at(0, &mut head)?;
        Ok(*known.insert(head))
    }

    /// Draws a new key, so that a new content shares nothing with an earlier one.
    fn new_head(&self) -> Head {
        let mut head: Head = random(&*self.keys.seeds);
        head[..4].copy_from_slice(&self.keys.newest());
        head
    }

    /// Encrypts or decrypts the bytes at an offset.
    fn turn(&self, head: &Head, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let (number, salt) = head.split_first_chunk().expect("a head begins with the number");
        turn(&self.keys.derive(*number, Purpose::File, salt), offset, bytes)
    }
}

impl DiskFile for EncryptedFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.plain.len()?.saturating_sub(HEAD_BYTES))
    }

    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if buf.is_empty() {
            return Ok(());
        }
        self.plain.read_exact_at(offset.saturating_add(HEAD_BYTES), buf)?;
        self.turn(&self.head()?, offset, buf)
    }

    fn write_all_at(&self, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        let len = self.len()?;
        let head = if len == 0 { *self.head.lock().insert(self.new_head()) } else { self.head()? };
        // A gap must read as zeroes.
        let start = offset.min(len);
        // After a failed sync, callers write a file again from its beginning. The head needs that too.
        let mut bytes = if start == 0 { head.to_vec() } else { Vec::new() };
        let skipped = bytes.len();
        bytes.resize(skipped + (offset - start) as usize, 0);
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        self.turn(&head, start, &mut bytes[skipped..])?;
        self.plain.write_all_at(HEAD_BYTES + start - skipped as u64, &[&bytes])
    }

    fn write_salted(&self, offset: u64, block: &[u8]) -> io::Result<()> {
        let head = self.new_head();
        let mut bytes = [&head[..], block].concat();
        self.turn(&head, 0, &mut bytes[head.len()..])?;
        self.plain.write_all_at(HEAD_BYTES + offset, &[&bytes])
    }

    fn read_salted(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let mut head = Head::default();
        self.plain.read_exact_at(HEAD_BYTES + offset, &mut head)?;
        self.plain.read_exact_at(2 * HEAD_BYTES + offset, buf)?;
        self.turn(&head, 0, buf)
    }

    fn sync(&self) -> io::Result<()> {
        self.plain.sync()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        match len {
            0 => self.plain.set_len(0),
            _ if len > self.len()? => self.write_all_at(len, &[]),
            _ => self.plain.set_len(HEAD_BYTES + len),
        }
    }
}
