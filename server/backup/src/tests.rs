//! Tests with a log in memory, and a backup in a folder.

mod encryption;
mod listing;
mod parts;

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use anabranch_core::bundle::BundleHeader;
use anabranch_core::{
    Chain, Command, Context, Event, Incarnation, Origin, Request, Seq, ShardId, Stamp,
};
use anabranch_log::{Record, RecordKind};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tempfile::TempDir;

use super::*;

/// Log that gives two entries at a time.
struct Log {
    owner: Owner,
    records: Vec<Record>,
    unreadable_from: u64,
    life: u64,
    first: u64,
    may_encrypt: bool,
    /// Ids of the parts in its archive, and of those that were read.
    archived: Vec<u128>,
    downloads: Arc<Mutex<Vec<u128>>>,
}

impl Log {
    /// Returns a log with every kind of entry. Entry 2 begins the life, and entry 3 has the payload.
    fn new(life: u64, payload: &'static str) -> Self {
        let owner = Owner { cluster: "shop".into(), region: "eu".parse().unwrap() };
        let mut log = Self {
            owner,
            records: Vec::new(),
            unreadable_from: u64::MAX,
            life,
            first: 1,
            may_encrypt: true,
            archived: Vec::new(),
            downloads: Arc::default(),
        };
        log.push(RecordKind::Membership, "members".into());
        log.push(
            RecordKind::Command,
            Command::Renew { incarnation: Incarnation::of_guest(life) }.encode(),
        );
        log.write(Stamp(77), payload).grow(1)
    }

    fn write(mut self, stamp: Stamp, payload: &'static str) -> Self {
        let header = BundleHeader {
            origin: Origin {
                region: self.owner.region.clone(),
                incarnation: Incarnation(1),
                shard: ShardId(0),
            },
            first: Seq(1),
            events: 1,
            stamp,
            context: Context::new(),
            prev: Chain::START,
        };
        let event = Event {
            stream: "cart-1".into(),
            id: None,
            kind: "Added".into(),
            metadata: [].into(),
            payload: payload.into(),
        };
        let request = Request { producer: None, events: vec![event] };
        self.push(RecordKind::Command, Command::local(0, vec![0], header, &[request]).1);
        self
    }

    fn push(&mut self, kind: RecordKind, payload: Bytes) {
        self.records.push(Record { index: self.end(), term: 3, leader: 2, kind, payload });
    }

    fn grow(mut self, entries: usize) -> Self {
        (0..entries).for_each(|_| self.push(RecordKind::Blank, Bytes::new()));
        self
    }
}

impl Source for Log {
    fn owner(&self) -> &Owner {
        &self.owner
    }
    fn life(&self) -> Incarnation {
        Incarnation::of_guest(self.life)
    }
    fn may_encrypt(&self) -> bool {
        self.may_encrypt
    }
    fn first(&self) -> u64 {
        self.first
    }
    /// Covers all entries but the last. Its time rises with the first entry.
    async fn snapshot(&self) -> Result<Offered, Error> {
        let chunks = [Ok("state".into()), self.read(self.first, 0).await.map(|_| "events".into())];
        let mut chunks = Vec::from_iter(chunks.map(|chunk| chunk.map(Piece::Chunk)));
        chunks.insert(1, Ok(Piece::Parts(self.parts())));
        let newest = Stamp(self.first << 40);
        Ok(Offered { entry: self.end() - 2, newest, chunks: stream::iter(chunks).boxed() })
    }
    fn parts(&self) -> Vec<Part> {
        let part = |&id: &u128| {
            let downloads = self.downloads.clone();
            let read = async move {
                downloads.lock().unwrap().push(id);
                Ok(format!("part {id}").into())
            };
            Part { id, read: Box::pin(read) }
        };
        self.archived.iter().map(part).collect()
    }
    fn end(&self) -> u64 {
        self.records.len() as u64 + 1
    }
    async fn read(&self, first: u64, _: usize) -> Result<Vec<Record>, Error> {
        if first < self.first || first >= self.unreadable_from {
            return Err(Error::Source("the node has stopped".into()));
        }
        Ok(self.records.iter().skip(first as usize - 1).take(2).cloned().collect())
    }
}

async fn backed_up() -> (TempDir, Place, Log) {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::open(folder.path().to_str().unwrap()).unwrap();
    let log = Log::new(1, "one");
    copy(&log, &place).await.unwrap();
    (folder, place, log)
}

async fn read(place: &Place) -> Result<Vec<Record>, Error> {
    place.read(place.manifest().await?.parts(0).1).try_concat().await
}

#[tokio::test]
async fn an_interrupted_copy_leaves_a_whole_backup_and_the_next_one_adds_the_rest() {
    let (_folder, place, log) = backed_up().await;
    assert_eq!(copy(&log, &place).await.unwrap().bytes, 0);
    let mut log = log.grow(2 * copy::SAVE_EVERY + 9);
    log.unreadable_from = log.end() - 1;
    assert!(matches!(copy(&log, &place).await, Err(Error::Source(_))));
    assert_eq!(read(&place).await.unwrap(), log.records[..log.records.len() - 9]);
    log.unreadable_from = u64::MAX;
    copy(&log, &place).await.unwrap();
    assert_eq!(read(&place).await.unwrap(), log.records);
}

#[tokio::test]
async fn a_backup_needs_a_snapshot_only_if_it_has_missed_purged_entries() {
    let (_folder, place, log) = backed_up().await;
    let log = Log { first: 3, ..log.grow(2) };
    let before = copy(&log, &place).await.unwrap().manifest;
    assert_eq!(read(&place).await.unwrap(), log.records);

    let mut log = Log { first: 8, unreadable_from: 0, ..log.grow(4) };
    assert!(matches!(check_continues(&log, &before).await, Err(Error::Outdated)));
    assert!(matches!(copy(&log, &place).await, Err(Error::Source(_))));
    assert_eq!(place.manifest().await.unwrap(), before);
    log.unreadable_from = u64::MAX;
    copy(&log, &place).await.unwrap();

    let log = Log { first: 11, ..log.grow(3) };
    let after = copy(&log, &place).await.unwrap().manifest;
    let snapshot: Vec<_> = place.read_files(after.parts(0).0).try_collect().await.unwrap();
    assert_eq!(snapshot, ["state", "events"]);
    assert_eq!(read(&place).await.unwrap(), log.records[9..]);

    assert_eq!(place.manifest_at(before.newest.unix_ms()).await.unwrap(), before);
    assert_eq!(place.manifest_at(after.newest.unix_ms()).await.unwrap(), after);
    let between = place.manifest_at(after.newest.unix_ms() - 1).await;
    assert!(matches!(between, Err(Error::Purged { previous: Some(_), .. })));
}

#[tokio::test]
async fn another_log_does_not_continue_a_backup_whose_anchors_it_has_purged() {
    let (_folder, place, _) = backed_up().await;
    let other = Log { first: 4, ..Log::new(2, "two").grow(3) };
    assert!(copy(&other, &place).await.unwrap().manifest.begins_at().is_some());
    let first = Log::new(1, "one").grow(9);
    assert!(matches!(copy(&first, &place).await, Err(Error::Diverged { .. })));
}

#[tokio::test]
async fn only_the_same_log_continues_a_backup() {
    let (_folder, place, mut log) = backed_up().await;
    let mut shorter = Log::new(1, "one");
    shorter.records.pop();
    let mut other_term = Log::new(1, "one");
    other_term.records[3].term += 1;
    let other_life = Log::new(2, "one").grow(5);
    let other_event = Log::new(1, "two").grow(5);
    for (other, at) in [(other_life, 2), (other_event, 3), (shorter, 4), (other_term, 4)] {
        assert!(
            matches!(copy(&other, &place).await, Err(Error::Diverged { index }) if index == at)
        );
    }
    log.owner.cluster = "bank".into();
    assert!(matches!(copy(&log, &place).await, Err(Error::Foreign { .. })));
    assert_eq!(read(&place).await.unwrap(), log.records);
}

#[tokio::test]
async fn every_missing_file_and_every_changed_byte_is_found() {
    let (folder, place, _) = backed_up().await;
    let chunks = place.manifest().await.unwrap().chunks;
    for name in chunks.iter().map(Chunk::file).chain([manifest::FILE.to_owned()]) {
        let path = folder.path().join(&name);
        let whole = fs::read(&path).unwrap();
        let flipped =
            (0..whole.len()).map(|at| [&whole[..at], &[whole[at] ^ 1], &whole[at + 1..]].concat());
        for bytes in flipped.chain([Vec::new(), whole.repeat(2)]) {
            fs::write(&path, bytes).unwrap();
            assert!(matches!(read(&place).await, Err(Error::Damaged { file }) if file == name));
        }
        fs::remove_file(&path).unwrap();
        assert!(matches!(read(&place).await, Err(Error::Missing { file }) if file == name));
        fs::write(&path, whole).unwrap();
    }
}

/// Existing backups hold these bytes (docs/adr/0015-formats.md).
#[tokio::test]
async fn the_recorded_backup_is_read_and_written_alike() {
    let (folder, _, log) = backed_up().await;
    let recorded = concat!(env!("CARGO_MANIFEST_DIR"), "/recorded/1");
    if !Path::new(recorded).exists() && std::env::var_os("ANABRANCH_RECORD").is_some() {
        copy(&log, &Place::create(recorded).unwrap()).await.unwrap();
    }
    assert_eq!(read(&Place::open(recorded).unwrap()).await.unwrap(), log.records);
    // The manifest has the hashes of all other files.
    let manifest = |folder: &Path| fs::read(folder.join(manifest::FILE)).unwrap();
    assert_eq!(manifest(folder.path()), manifest(Path::new(recorded)));
}

#[tokio::test]
async fn a_full_manifest_gets_pages_as_recorded_and_the_backup_goes_on() {
    let (folder, place, mut log) = backed_up().await;
    for (chunks, pages) in [(98, 0), (50, 3), (1, 3), (50, 4)] {
        log = log.grow(2 * chunks);
        let copied = copy(&log, &place).await.unwrap().manifest;
        assert_eq!(copied.pages.len(), pages);
        assert_eq!(place.manifest().await.unwrap(), copied);
        assert_eq!(read(&place).await.unwrap(), log.records);
    }
    // Existing backups hold these bytes. They have the hashes of all other files.
    let written = fs::read(folder.path().join(manifest::FILE)).unwrap();
    let recorded = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/recorded/manifest-2"));
    if !recorded.exists() && std::env::var_os("ANABRANCH_RECORD").is_some() {
        fs::write(recorded, &written).unwrap();
    }
    assert_eq!(fs::read(recorded).unwrap(), written);

    let name = pages::file(&place.manifest().await.unwrap().pages[1]);
    fs::write(folder.path().join(&name), "other bytes").unwrap();
    assert!(matches!(read(&place).await, Err(Error::Damaged { file }) if file == name));
    fs::remove_file(folder.path().join(&name)).unwrap();
    assert!(matches!(copy(&log, &place).await, Err(Error::Missing { file }) if file == name));
}

#[tokio::test]
async fn no_manifest_names_a_new_chunk_that_is_not_there() {
    let (folder, place, _) = backed_up().await;
    let mut manifest = place.manifest().await.unwrap();
    fs::remove_file(folder.path().join(manifest.chunks[1].file())).unwrap();
    assert!(matches!(place.put_manifest(&mut manifest, 1).await, Err(Error::Missing { .. })));
}

#[test]
fn an_archive_creates_neither_its_folder_nor_an_object_that_it_cannot_read() {
    use anabranch_log::archive::Archive;

    let folder = tempfile::tempdir().unwrap();
    let archive = RealArchive::open(folder.path().to_str().unwrap()).unwrap();
    assert!(archive.create("large", vec![0; 257 << 20].into()).is_err());
    fs::remove_dir(folder.path()).unwrap();
    assert!(archive.create("small", Bytes::new()).is_err() && !folder.path().exists());
}

/// Returns the Unix time so many milliseconds after the first stamp.
fn ms(after: u64) -> u64 {
    Stamp::ZERO.unix_ms() + after
}

#[tokio::test]
async fn a_generation_is_chosen_by_its_events_whatever_its_marks_say() {
    for mark_ms in [ms(0), ms(25), ms(1 << 40)] {
        let folder = tempfile::tempdir().unwrap();
        let place = Place::open(folder.path().to_str().unwrap()).unwrap();
        // The last life was restored to an earlier time.
        let lives =
            [(1, &[10, 20][..]), (1, &[10, 20, 30, 40]), (1, &[10, 20, 30, 40]), (2, &[10, 50])];
        for (number, (life, times)) in (1..).zip(lives) {
            let write = |log: Log, at: &u64| log.write(Stamp::from_unix_ms(ms(*at)), "more");
            let log = times.iter().fold(Log::new(life, "one"), write);
            let generation = Generation { number, life: log.life(), whole: None };
            copy(&log, &place.child(&generation.name())).await.unwrap();
            place.mark_whole(&generation, mark_ms, Stamp::ZERO).await.unwrap();
        }
        for (at, number) in [(0, 1), (20, 1), (29, 1), (30, 2), (49, 2), (50, 4), (1 << 50, 4)] {
            let chosen = place.backup_at(ms(at), 1).await.unwrap().prefix;
            assert!(chosen.starts_with(&format!("/00000{number}")), "{at}: {chosen}");
        }
    }
}

#[tokio::test]
async fn a_start_in_the_future_is_corrected_but_not_to_a_time_before_the_newest_event() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::open(folder.path().to_str().unwrap()).unwrap();
    let mut generation = Generation { number: 1, life: Incarnation(7), whole: None };
    for (now, since) in [(9_000, 9_000), (500, 500), (600, 500), (1, 400), (700, 400)] {
        place.mark_whole(&generation, ms(now), Stamp::from_unix_ms(ms(400))).await.unwrap();
        generation = place.generations().await.unwrap()[0];
        assert_eq!(generation.whole, Some(Whole { since_ms: ms(since), until_ms: ms(now) }));
    }
}

#[tokio::test]
async fn generations_are_pruned_only_once_a_later_one_covers_the_time() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::open(folder.path().to_str().unwrap()).unwrap();
    place.put("1-2/foreign", Bytes::new()).await.unwrap();
    for (number, times) in (1..).zip([Some((10, 20)), None, Some((20, 30)), None]) {
        let whole = times.map(|(since_ms, until_ms)| Whole { since_ms, until_ms });
        let generation = Generation { number, life: Incarnation(7), whole };
        copy(&Log::new(1, "one"), &place.child(&generation.name())).await.unwrap();
        if let Some(whole) = whole {
            place.mark_whole(&generation, whole.until_ms, Stamp::ZERO).await.unwrap();
        }
    }
    for (from_ms, left) in [(19, &[1, 3, 4][..]), (20, &[3, 4]), (u64::MAX, &[3, 4])] {
        place.prune(&place.generations().await.unwrap(), from_ms).await.unwrap();
        let all = place.generations().await.unwrap();
        assert_eq!(all.iter().map(|it| it.number).collect::<Vec<_>>(), left);
    }
    assert!(place.has("1-2/foreign").await.unwrap());
}

#[tokio::test]
async fn a_file_is_not_replaced_if_another_process_has_written_it() {
    let (_folder, local, _) = backed_up().await;
    let store = Arc::new(object_store::memory::InMemory::new());
    for place in [Place { store, folder: None, ..local.clone() }, local] {
        let first = place.replace("keys", None, "a".into()).await.unwrap();
        place.replace("keys", Some(first.clone()), "ab".into()).await.unwrap();
        for stale in [None, Some(first)] {
            assert!(matches!(
                place.replace("keys", stale, "c".into()).await,
                Err(Error::Overtaken)
            ));
        }
        assert_eq!(place.get("keys", 2).await.unwrap(), "ab");
    }
}
