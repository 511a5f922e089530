//! A log and its store, with the steps that the server takes.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_core::{Context, Origin};
use parking_lot::Mutex;

use crate::archive::object::Object;
use crate::archive::pointer::Pointer;
use crate::archive::{ArchiveOptions, MemoryArchive};
use crate::disk::{Disk, MemoryDisk};
use crate::index::Direction;
use crate::store::tests::{LOG_ID, apply, read_all_positions, record};
use crate::store::{
    ArchiveError, Archiver, Found, Reader, SnapshotWriter, Store, StoreError, StoreOptions, Urgency,
};
use crate::testing::{History, Known, origin};
use crate::{Log, LogOptions, Record, Writer};

pub const CACHE_BYTES: u64 = 10_000;

pub fn life() -> Origin {
    origin("eu")
}

pub struct Node {
    pub disk: MemoryDisk,
    pub options: LogOptions,
    pub log: Log,
    pub store: Store,
    pub archiver: Archiver,
    pub applied: u64,
    writer: Mutex<Writer>,
    /// Source of the names of objects.
    pub random: u128,
}

/// Parts that are uploaded, and wait for their manifest.
pub struct Pending(Found, SnapshotWriter);

impl Node {
    pub fn new(archive: &Arc<MemoryArchive>, history: &History, segment_bytes: u64) -> Self {
        let archive =
            Some(ArchiveOptions { store: archive.clone(), cache_bytes: CACHE_BYTES, keys: None });
        let options = LogOptions {
            segment_bytes,
            cache_bytes: 0,
            reserve_bytes: 0,
            archive,
            ..LogOptions::new(LOG_ID)
        };
        let mut node =
            Self::open(MemoryDisk::new(1), options, 0, u128::from(segment_bytes) << 96).unwrap();
        node.feed(history);
        node
    }

    fn open(
        disk: MemoryDisk,
        options: LogOptions,
        applied: u64,
        random: u128,
    ) -> Result<Self, StoreError> {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let (log, writer, _) =
            Log::open(shared.clone(), Path::new("log"), options.clone()).unwrap();
        let of_store = StoreOptions { command_cache_bytes: 0, ..StoreOptions::new(LOG_ID) };
        let (store, _) = Store::open(
            shared,
            Path::new("index"),
            log.clone(),
            &of_store,
            Some(applied).filter(|it| *it > 0),
        )?;
        let unused = || Self::new(&Arc::default(), &History::new(0), 5_000).archiver;
        let archiver = store.archiver().unwrap_or_else(unused);
        Ok(Self { disk, options, log, store, archiver, applied, writer: writer.into(), random })
    }

    /// Returns the node that a power loss now would leave.
    pub fn crashed(&self) -> Result<Self, StoreError> {
        let disk = self.disk.fork(self.disk.sync_count());
        disk.crash();
        Self::open(disk, self.options.clone(), self.applied, self.random)
    }

    pub fn restart(&mut self) {
        *self = self.crashed().unwrap();
    }

    pub fn write(&self) {
        while self.writer.lock().step() {}
    }

    /// Appends and applies the entries that the node lacks.
    pub fn feed(&mut self, history: &History) {
        let records = (1..).zip(&history.entries).skip(self.applied as usize);
        let records = Vec::from_iter(
            records.map(|(index, entry)| Record { term: 1 + index / 7, ..record(index, entry) }),
        );
        if !records.is_empty() {
            self.log.append(records, Box::new(|done| done.unwrap()));
        }
        self.write();
        apply(&self.store, history, self.applied + 1);
        self.applied = history.entries.len() as u64;
    }

    pub fn look(&mut self) -> Found {
        self.archiver.look(&life(), self.applied).unwrap()
    }

    /// Switches to the newest manifest, if the node can.
    pub fn follow(&mut self) {
        self.try_follow().unwrap();
    }

    pub fn try_follow(&mut self) -> Result<(), StoreError> {
        self.switch()?;
        while self.store.tend_index()? {}
        Ok(())
    }

    /// Does the same, without the work on the index that comes later.
    pub fn switch(&mut self) -> Result<(), StoreError> {
        let held = self.store.manifest_id();
        let Some(newest) = self.look().newest.filter(|it| held.as_ref() != Some(it.id())) else {
            return Ok(());
        };
        let mut offload = self.store.offload(&newest, u64::MAX)?;
        if offload.is_err() {
            self.write();
            offload = self.store.offload(&newest, u64::MAX)?;
        }
        let Ok(mut offload) = offload else { return Ok(()) };
        while offload.step()? {}
        let first_live = offload.first_live();
        offload.into_writer().finish_purge(first_live, &[])?.commit()?;
        self.log.purge_before(first_live, Box::new(drop));
        self.write();
        Ok(())
    }

    /// Uploads the parts at these places again, those that must move, and so many segments. The node must have applied
    /// all entries, as a leader has.
    pub fn begin(&mut self, rewritten: Range<usize>, segments: usize) -> Option<Pending> {
        self.archiver.check(&life()).unwrap();
        self.follow();
        let found = self.look();
        self.archiver.leave_branches(&found).unwrap();
        self.random += 1 << 64;
        let mut writer = self.archiver.begin(self.random).unwrap();
        let store = &self.store;
        let mut ends = store.boundaries();
        ends.pop();
        ends.truncate(segments);
        let end = ends.last().filter(|end| end.frontier.next_position > store.kept_end());
        let mut ranges = Vec::new();
        for (nth, part) in store.kept_parts().iter().enumerate() {
            let is_taken = match found.urgency(store)(part) {
                Urgency::None => rewritten.contains(&nth),
                Urgency::WhenOld => end.is_some(),
                Urgency::Soon | Urgency::Now => true,
            };
            ranges.extend(is_taken.then(|| (part.positions(), store.first_live())));
        }
        ranges.extend(end.map(|end| (store.kept_end()..end.frontier.next_position, end.entry)));
        for (positions, end_entry) in &ranges {
            writer.keep_until(positions.start).unwrap();
            let mut commands = store.commands_within(positions, *end_entry);
            while let Some(page) = commands.next_page(1_000).unwrap() {
                page.iter().for_each(|command| writer.push(command).unwrap());
            }
        }
        self.archiver.upload(&found, &mut writer).unwrap();
        (!ranges.is_empty()).then_some(Pending(found, writer))
    }

    pub fn finish(
        &mut self,
        Pending(found, writer): Pending,
        now_ms: u64,
    ) -> Result<(), ArchiveError> {
        self.archiver.publish(&found, writer, Context::new(), false, now_ms)
    }

    /// Publishes a manifest, and follows it. Returns false if there was nothing to write.
    pub fn publish(&mut self, rewritten: Range<usize>, segments: usize) -> bool {
        let Some(pending) = self.begin(rewritten, segments) else { return false };
        self.finish(pending, 0).unwrap();
        self.follow();
        true
    }

    pub fn move_all(&mut self) {
        while self.publish(0..0, 3) {}
        assert!(self.store.archived_bytes() > 0);
    }

    /// Replaces all but the newest segments by pointers, as release 0.3.0 does.
    pub fn move_as_format_3(&mut self) {
        let Origin { region, incarnation, shard } = life();
        let archive = &self.log.archive().unwrap().store;
        let sealed_end = self.store.index().sealed_end();
        for segment in self.log.segments().iter().filter(|it| it.end_index < sealed_end) {
            let mut pointer = Pointer::default();
            let mut next = segment.first_index;
            while next < segment.end_index {
                let records = self.log.read(next..segment.end_index, 3_000).unwrap();
                let object = Object {
                    name: format!("{region}/{incarnation}/shard-{shard}/{next:020}-0"),
                    entries: next..next + records.len() as u64,
                    tag: records.iter().fold(0, |hash, it| {
                        xxhash_rust::xxh3::xxh3_64_with_seed(&it.payload, hash)
                    }),
                };
                archive.create(&object.name, object.encode(&records)).unwrap();
                next = object.entries.end;
                pointer.push(object, records.iter());
            }
            self.log.rewrite(segment.first_index).unwrap().finish_as(pointer).unwrap();
        }
    }

    /// Takes the snapshot of another node.
    pub fn install(&mut self, giver: &Self) {
        let mut writer = self.store.begin_snapshot().unwrap();
        let mut commands = giver.store.commands(giver.applied + 1);
        if let Some((parts, summaries)) =
            giver.store.describe_archived().filter(|_| self.store.can_read_archive())
        {
            writer.leave_in_archive(parts).unwrap();
            summaries.for_each(|piece| writer.take_summary(piece).unwrap());
            commands = giver.store.commands_after_archived(giver.applied + 1);
        }
        while let Some(page) = commands.next_page(1_000).unwrap() {
            page.iter().filter(|it| it.events() > 0).for_each(|it| writer.push(it).unwrap());
        }
        while writer.download_index().unwrap() {}
        let last = giver.store.id_of(giver.applied).unwrap().unwrap();
        writer.finish_install(last, giver.store.frontier().stamp, &[]).unwrap().commit().unwrap();
        self.log.purge_before(last.index + 1, Box::new(|done| done.unwrap()));
        self.write();
        self.applied = giver.applied;
    }

    pub fn reader(&self) -> Reader {
        let manifest = self.store.manifest_id().map(|id| (id.folder(), id.number));
        Reader { node: 1, manifest, has_pointers: self.store.has_pointers() }
    }

    /// Reads every event that the node has applied, by position and by stream.
    pub fn check(&self, history: &History) {
        let plain = |known: &Known| Known { entry: 0, ..known.clone() };
        let held =
            Vec::from_iter(history.known.iter().filter(|it| it.entry <= self.applied).map(plain));
        let read = read_all_positions(&self.store, 0, Direction::Forward, usize::MAX);
        assert!(read.iter().map(plain).eq(held.iter().cloned()));
        let cart = self
            .store
            .read_stream("cart-1", 0, Direction::Forward, usize::MAX, usize::MAX)
            .unwrap();
        let expected = held.iter().filter(|it| it.stream == "cart-1").map(|it| it.position);
        assert!(cart.iter().map(|it| it.position).eq(expected));
    }

    /// Returns the number of archived parts whose index file is on the disk.
    pub fn index_copies(&self) -> usize {
        self.files("snapshot", ".idx").len() - self.files("snapshot", ".seg").len()
    }

    /// Returns the files in a folder and below it.
    pub fn files(&self, folder: impl AsRef<Path>, ending: &str) -> Vec<PathBuf> {
        let folder = folder.as_ref();
        match self.disk.list(folder) {
            Ok(names) => {
                names.iter().flat_map(|name| self.files(folder.join(name), ending)).collect()
            }
            Err(_) => Vec::from_iter(
                folder.to_string_lossy().ends_with(ending).then(|| folder.to_owned()),
            ),
        }
    }
}
