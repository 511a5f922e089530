//! Pages of objects that were read lately: some in memory, and more in a folder. A start empties the folder.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::cache::ClockCache;
use crate::disk::{Disk, OpenMode};

/// Size of a page. The last one of an object may be shorter.
pub(super) const PAGE: u64 = if cfg!(test) { 128 } else { 16 * 1024 };
/// Number of pages that a download takes in addition, after a run of so many cached ones.
const READ_AHEAD: [(usize, u64); 2] = [(16, 256), (3, 16)];

/// Hash of an object, and the number of a page in it.
type Key = (u64, u64);

pub(super) struct Pages {
    memory: ClockCache<Key, Bytes>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    bytes_max: u64,
    files: Mutex<Files>,
}

/// One file for each download.
#[derive(Default)]
struct Files {
    /// Size of each, by its first page.
    sizes: BTreeMap<Key, u64>,
    /// Oldest first.
    order: VecDeque<Key>,
    bytes: u64,
}

impl Pages {
    pub fn open(disk: Arc<dyn Disk>, dir: PathBuf, memory_bytes: usize, bytes_max: u64) -> Self {
        for name in disk.list(&dir).unwrap_or_default() {
            // A file that stays is never read.
            let _ = disk.remove(&dir.join(name));
        }
        let memory = ClockCache::new(memory_bytes);
        Self { memory, disk, dir, bytes_max, files: Mutex::default() }
    }

    pub fn find(&self, key: Key) -> Option<Bytes> {
        self.memory.find(&key).or_else(|| {
            let (first, size) = self.file_with(key)?;
            let offset = (key.1 - first.1) * PAGE;
            let mut page = vec![0; PAGE.min(size - offset) as usize];
            let file = self.disk.open(&self.path(first), OpenMode::Read).ok()?;
            file.read_exact_at(offset, &mut page).ok()?;
            let page = Bytes::from(page);
            self.memory.keep(key, page.clone(), page.len());
            Some(page)
        })
    }

    pub fn has(&self, key: Key) -> bool {
        self.memory.find(&key).is_some() || self.file_with(key).is_some()
    }

    /// Returns the pages to download for a reader that lacks the first of `wanted`. A run of cached pages beside them
    /// shows a scan, in either direction. The object has `count` pages.
    pub fn to_download(&self, object: u64, wanted: Range<u64>, count: u64) -> Range<u64> {
        let has = |page: &u64| self.has((object, *page));
        let ahead = |behind: &mut dyn Iterator<Item = u64>| {
            let run = behind.take(READ_AHEAD[0].0).take_while(has).count();
            READ_AHEAD.iter().find(|(least, _)| run >= *least).map_or(0, |(_, pages)| *pages)
        };
        let last = count.min(wanted.end + ahead(&mut (0..wanted.start).rev()));
        let first = wanted.start.saturating_sub(ahead(&mut (wanted.end..count)));
        let end = (wanted.start + 1..last).find(has).unwrap_or(last);
        (first..wanted.start).rfind(has).map_or(first, |page| page + 1)..end
    }

    /// Takes consecutive pages.
    pub fn keep(&self, (object, first): Key, bytes: &[u8]) {
        for (number, page) in (first..).zip(bytes.chunks(PAGE as usize)) {
            self.memory.keep((object, number), Bytes::copy_from_slice(page), page.len());
        }
        let key = (object, first);
        let size = bytes.len() as u64;
        let mut files = self.files.lock();
        // A file that is known already could not be read.
        if size > self.bytes_max || files.sizes.contains_key(&key) {
            return;
        }
        while files.bytes + size > self.bytes_max
            && let Some(oldest) = files.order.pop_front()
        {
            self.remove(&mut files, oldest);
        }
        if let Err(error) = self.write(key, bytes) {
            tracing::debug!(%error, "could not cache a range of the archive");
            return self.remove(&mut files, key);
        }
        files.sizes.insert(key, size);
        files.order.push_back(key);
        files.bytes += size;
    }

    /// Removes the pages of the objects that `doomed` accepts.
    pub fn forget(&self, doomed: impl Fn(u64) -> bool) {
        self.memory.forget(|(object, _)| doomed(*object));
        let mut files = self.files.lock();
        let (gone, order): (VecDeque<Key>, _) =
            std::mem::take(&mut files.order).into_iter().partition(|(object, _)| doomed(*object));
        files.order = order;
        gone.into_iter().for_each(|key| self.remove(&mut files, key));
    }

    fn file_with(&self, key: Key) -> Option<(Key, u64)> {
        let files = self.files.lock();
        // The first file of a scan may reach across later ones.
        let earlier = files.sizes.range((key.0, 0)..=key);
        let nearest = earlier.clone().next_back().into_iter().chain(earlier.take(1));
        nearest
            .map(|(first, size)| (*first, *size))
            .find(|(first, size)| (key.1 - first.1) * PAGE < *size)
    }

    fn write(&self, first: Key, bytes: &[u8]) -> io::Result<()> {
        self.disk.create_dir(&self.dir)?;
        // An encrypted file gets a new key only if it is empty.
        self.disk.open(&self.path(first), OpenMode::CreateNew)?.write_all_at(0, &[bytes])
    }

    fn remove(&self, files: &mut Files, first: Key) {
        files.bytes -= files.sizes.remove(&first).unwrap_or(0);
        // The next start tries again.
        let _ = self.disk.remove(&self.path(first));
    }

    fn path(&self, (object, page): Key) -> PathBuf {
        self.dir.join(format!("{object:016x}-{page}"))
    }
}
