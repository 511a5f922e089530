//! Generations that share the parts of an archive.

use super::*;

/// A region's place in a folder.
struct Schedule {
    folder: TempDir,
    place: Place,
}

fn generation(number: u32) -> Generation {
    Generation { number, life: Incarnation(7), whole: None }
}

impl Schedule {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self { place: Place::open(folder.path().to_str().unwrap()).unwrap().child("eu"), folder }
    }

    fn backup(&self, number: u32, shard: u16) -> Place {
        self.place.child(&generation(number).name()).of_shard(shard)
    }

    /// Copies a log that has purged the entries before `first`. Returns the parts that were downloaded.
    async fn copy(&self, backup: &Place, first: u64, archived: &[u128]) -> Vec<u128> {
        let log = Log::new(1, "one").grow(first as usize);
        let log = Log { first, archived: archived.to_vec(), ..log };
        copy(&log, backup).await.unwrap();
        assert_eq!(parts_in(backup, &backup.manifest().await.unwrap()).await, archived);
        // Several are copied at the same time.
        let mut downloads = log.downloads.lock().unwrap().clone();
        downloads.sort_unstable();
        downloads
    }

    /// Makes a whole generation. Its number is also its time.
    async fn make(&self, number: u32, archived: &[u128]) -> Vec<u128> {
        let downloads = self.copy(&self.backup(number, 0), 3, archived).await;
        self.place.mark_whole(&generation(number), ms(number.into()), Stamp::ZERO).await.unwrap();
        downloads
    }

    /// Prunes the generations before one. Returns the parts that are left.
    async fn prune(&self, number: u32) -> Vec<u128> {
        let all = self.place.generations().await.unwrap();
        self.place.prune(&all, ms(number.into())).await.unwrap();
        let mut ids = Vec::from_iter(self.files().iter().map(|it| id_in(&fs::read(it).unwrap())));
        ids.sort_unstable();
        ids
    }

    fn files(&self) -> Vec<std::path::PathBuf> {
        let files = fs::read_dir(self.folder.path().join("eu/parts")).unwrap();
        let mut files = Vec::from_iter(files.map(|file| file.unwrap().path()));
        files.sort();
        files
    }
}

fn id_in(file: &[u8]) -> u128 {
    str::from_utf8(file).unwrap().strip_prefix("part ").unwrap().parse().unwrap()
}

async fn parts_in(backup: &Place, manifest: &Manifest) -> Vec<u128> {
    let files: Vec<_> = backup.read_files(manifest.parts(0).0).try_collect().await.unwrap();
    files[1..files.len() - 1].iter().map(|file| id_in(file)).collect()
}

#[tokio::test]
async fn each_part_is_copied_once_and_goes_with_the_last_generation_that_names_it() {
    let schedule = Schedule::new();
    assert_eq!(schedule.make(1, &[1, 2, 3]).await, [1, 2, 3]);
    assert_eq!(schedule.make(2, &[1, 4, 3]).await, [4]);
    assert_eq!(schedule.prune(2).await, [1, 3, 4]);
    // Another shard, an earlier manifest and an unfinished generation need their parts too.
    assert_eq!(schedule.copy(&schedule.backup(3, 1), 3, &[3]).await, []);
    assert_eq!(schedule.make(3, &[4]).await, []);
    let third = schedule.backup(3, 0);
    assert_eq!(schedule.copy(&third, 10, &[5]).await, [5]);
    assert_eq!(schedule.copy(&schedule.backup(4, 0), 3, &[5, 6]).await, [6]);
    assert_eq!(schedule.prune(3).await, [3, 4, 5, 6]);
    let earlier = third.earlier(&third.manifest().await.unwrap()).await.unwrap().unwrap();
    assert_eq!(parts_in(&third, &earlier).await, [4]);
    assert_eq!(schedule.make(5, &[5]).await, []);
    assert_eq!(schedule.prune(5).await, [5]);
}

#[tokio::test]
async fn a_generation_takes_no_part_that_a_paused_leader_may_be_about_to_remove() {
    let schedule = Schedule::new();
    schedule.make(1, &[1]).await;
    schedule.make(2, &[2]).await;
    assert_eq!(schedule.make(3, &[1]).await, [1]);
    fs::remove_file(&schedule.files()[0]).unwrap();
    assert_eq!(schedule.make(3, &[1]).await, []);
}

#[tokio::test]
async fn an_interrupted_generation_keeps_its_parts_and_a_damaged_part_is_copied_again() {
    let schedule = Schedule::new();
    let log = Log { first: 3, archived: vec![1, 2], unreadable_from: 0, ..Log::new(1, "one") };
    assert!(matches!(copy(&log, &schedule.backup(1, 0)).await, Err(Error::Source(_))));
    assert_eq!(schedule.make(1, &[1, 2, 3]).await, [3]);
    fs::write(&schedule.files()[0], "part 9").unwrap();
    fs::remove_file(&schedule.files()[1]).unwrap();
    assert_eq!(schedule.make(2, &[1, 2, 3]).await, [1, 2]);
    assert_eq!(schedule.prune(2).await, [1, 2, 3]);
}

#[tokio::test]
async fn a_generation_that_is_named_by_itself_finds_its_parts_as_recorded() {
    let schedule = Schedule::new();
    schedule.make(1, &[1, 2]).await;
    let path = schedule.folder.path().join("eu").join(generation(1).name());
    let backup = Place::open(path.to_str().unwrap()).unwrap();
    assert_eq!(parts_in(&backup, &backup.manifest().await.unwrap()).await, [1, 2]);

    let written = fs::read(path.join(manifest::FILE)).unwrap();
    let recorded = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/recorded/manifest-4"));
    if !recorded.exists() && std::env::var_os("ANABRANCH_RECORD").is_some() {
        fs::write(recorded, &written).unwrap();
    }
    assert_eq!(fs::read(recorded).unwrap(), written);
}

#[tokio::test]
async fn the_first_generation_with_a_disk_key_copies_the_plain_parts_again() {
    let mut schedule = Schedule::new();
    schedule.make(1, &[1, 2]).await;
    schedule.place = encryption::with_key(&schedule.place, 1);
    assert_eq!(schedule.make(2, &[1, 2]).await, [1, 2]);
    assert_eq!(schedule.make(3, &[1, 2, 3]).await, [3]);
}
