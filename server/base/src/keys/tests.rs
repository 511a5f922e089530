use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use anabranch_core::bundle::BundleHeader;
use anabranch_core::subject::SUBJECT;
use anabranch_core::{
    Bundle, Chain, Context, Event, Incarnation, Origin, Request, Seq, ShardId, Stamp,
};
use anabranch_log::disk::MemoryDisk;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::record::WRAPPED_BYTES;
use super::*;
use crate::hex::{from_hex, to_hex};

pub(super) const MASTER: [u8; 32] = [7; 32];
const TEXT: Bytes = Bytes::from_static(b"Ada Lovelace");
const READABLE: Option<Plain> = Some(Plain::Decrypted(TEXT));

#[derive(Default)]
pub(super) struct Counting(AtomicU64);

impl From<u64> for Counting {
    fn from(first: u64) -> Self {
        Self(first.into())
    }
}

impl Seeds for Counting {
    fn next_u64(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

fn path() -> &'static Path {
    Path::new(FILE)
}

fn open(disk: &MemoryDisk, master: [u8; 32]) -> Result<Arc<Keys>, KeyError> {
    open_with(disk, master.into(), Arc::default())
}

pub(super) fn open_with(
    disk: &MemoryDisk,
    master: Master,
    seeds: Arc<Counting>,
) -> Result<Arc<Keys>, KeyError> {
    Keys::open(Arc::new(disk.clone()), path(), master, seeds, Sizes::TINY).map(Arc::new)
}

fn wrapped(keys: &Keys, bundle: &Bundle) -> Bytes {
    keys.wrapped(&names_in(bundle), 0).unwrap()
}

fn request(subject: &str, stream: &str, payload: Bytes) -> Request {
    let metadata = BTreeMap::from([(SUBJECT.to_owned(), subject.to_owned())]);
    let event = Event { stream: stream.into(), id: None, kind: "Named".into(), metadata, payload };
    Request { producer: None, events: vec![event] }
}

pub(super) fn append(keys: &Keys, subject: &str, stream: &str) -> Result<Bundle, KeyError> {
    let mut request = request(subject, stream, TEXT);
    keys.encrypt(&mut request.events)?;
    let origin =
        Origin { region: "eu".parse().unwrap(), incarnation: Incarnation(1), shard: ShardId(0) };
    let header = BundleHeader {
        origin,
        first: Seq(1),
        events: 1,
        stamp: Stamp::ZERO,
        context: Context::new(),
        prev: Chain([0; 16]),
    };
    Ok(Bundle::build(header, &[request]))
}

/// Returns `None` if the key is missing.
fn read(keys: &Arc<Keys>, bundle: &Bundle) -> Option<Plain> {
    plain(Some(keys), &bundle.events()[0]).ok()
}

pub(super) fn forget(keys: &Keys, subject: &str) -> Result<(), KeyError> {
    keys.forget([&*format!("{STREAM_PREFIX}{subject}")]);
    keys.destroy()
}

/// Returns true if the secret of a wrapped key is on the disk.
fn holds(disk: &MemoryDisk, wrapped: &[u8]) -> bool {
    memmem::find(&disk.content(path()).unwrap(), &wrapped[wrapped.len() - WRAPPED_BYTES..])
        .is_some()
}

#[test]
fn all_keys_and_graves_reach_a_new_node_in_pages() {
    let [giver, taker] = [1, 2].map(|seed| open(&MemoryDisk::new(seed), MASTER).unwrap());
    assert_eq!(giver.clone().all_wrapped().count(), 0);
    let bundles = ["a", "b", "c", "d", "e"].map(|it| append(&giver, it, "user-1").unwrap());
    forget(&giver, "b").unwrap();
    let mut pages = giver.clone().all_wrapped();
    taker.take(&pages.next().unwrap().unwrap()).unwrap();
    forget(&giver, "d").unwrap();
    pages.for_each(|page| taker.take(&page.unwrap()).unwrap());
    let is_readable = bundles.each_ref().map(|bundle| read(&taker, bundle) == READABLE);
    assert_eq!(is_readable, [true, false, true, false, true]);
    assert!(taker.is_forgotten("b") && taker.is_forgotten("d"));
}

#[test]
fn a_grave_is_unrecorded_until_the_log_forgets_its_subject() {
    let disk = MemoryDisk::new(1);
    let [giver, taker] = [&MemoryDisk::new(2), &disk].map(|disk| open(disk, MASTER).unwrap());
    let bundles = ["ada", "bob", "eve"].map(|it| append(&giver, it, "user-1").unwrap());
    ["ada", "bob"].iter().for_each(|it| forget(&giver, it).unwrap());
    forget(&taker, "bob").unwrap();
    bundles.iter().for_each(|bundle| taker.take(&wrapped(&giver, bundle)).unwrap());
    assert_eq!(taker.unrecorded(9).unwrap(), ["ada".into()].into());
    assert!(giver.unrecorded(9).unwrap().is_empty());

    drop(taker);
    let taker = open(&disk, MASTER).unwrap();
    forget(&taker, "bob").unwrap();
    assert_eq!(taker.unrecorded(9).unwrap(), ["ada".into()].into());
    forget(&taker, "ada").unwrap();
    assert!(taker.unrecorded(9).unwrap().is_empty());
}

#[test]
fn through_crashes_and_full_disks_stored_keys_stay_and_destroyed_ones_never_return() {
    for seed in 0..60 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let seeds = Arc::new(Counting::default());
        let open = |disk: &MemoryDisk| open_with(disk, MASTER.into(), seeds.clone()).unwrap();
        let disk = MemoryDisk::new(seed);
        let mut keys = open(&disk);
        let mut written: Vec<(String, Bundle, Bytes)> = Vec::new();
        let mut asked = BTreeSet::new();
        let mut destroyed = BTreeSet::new();
        for step in 0..60 {
            let subject = format!("p{}", step / 10 + rng.random_range(0..3));
            match rng.random_range(0..12) {
                0 => disk.set_capacity(Some(disk.used() + rng.random_range(0..150))),
                1 | 2 => {
                    if rng.random() {
                        disk.crash()
                    } else {
                        disk.kill()
                    }
                    disk.set_capacity(None);
                    keys = open(&disk);
                }
                3 => {
                    asked.insert(subject.clone());
                    destroyed.extend(forget(&keys, &subject).ok().map(|()| subject));
                }
                // A node that was away sends old keys.
                4 => written.iter().for_each(|(_, _, wrapped)| drop(keys.take(wrapped))),
                nth if !asked.contains(&subject) => {
                    if let Ok(bundle) = append(&keys, &subject, &format!("s-{nth}")) {
                        let wrapped = wrapped(&keys, &bundle);
                        written.push((subject, bundle, wrapped));
                    }
                }
                _ => {}
            }
            keys.table.index.try_to_merge(Pace::Alternating);
            for (subject, bundle, wrapped) in &written {
                let found = read(&keys, bundle);
                if destroyed.contains(subject) {
                    assert!(
                        found == Some(Plain::Forgotten) && !holds(&disk, wrapped),
                        "seed {seed}"
                    );
                } else {
                    assert!(
                        found == READABLE || (asked.contains(subject) && found.is_some()),
                        "seed {seed}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_write_that_is_torn_at_any_byte_loses_no_other_key() {
    let disk = MemoryDisk::new(0);
    let keys = open(&disk, MASTER).unwrap();
    let kept = append(&keys, "bob", "s-1").unwrap();
    let one = disk.content(path()).unwrap();
    let gone = append(&keys, "ada", "s-1").unwrap();
    let two = disk.content(path()).unwrap();
    forget(&keys, "ada").unwrap();
    let erased = disk.content(path()).unwrap();
    let secret = two.len() - WRAPPED_BYTES..two.len();
    let check = |parts: &[&[u8]], expected| {
        disk.set_content(path(), &parts.concat());
        let keys = open(&disk, MASTER).unwrap();
        assert_eq!((read(&keys, &kept), read(&keys, &gone)), (READABLE, expected));
        keys.destroy().unwrap();
    };
    (one.len()..two.len()).for_each(|at| check(&[&one, &two[one.len()..at]], None));
    (two.len()..erased.len()).for_each(|at| check(&[&two, &erased[two.len()..at]], READABLE));
    for at in secret.start..=secret.end {
        check(&[&two[..at], &erased[at..]], Some(Plain::Forgotten));
        assert_eq!(disk.content(path()).unwrap()[secret.clone()], [0; WRAPPED_BYTES]);
    }
}

#[test]
fn a_failed_sync_ends_all_writing_and_the_next_start_makes_up_for_it() {
    let disk = MemoryDisk::new(0);
    let keys = open(&disk, MASTER).unwrap();
    disk.fail_sync(1);
    assert!(matches!(append(&keys, "ada", "s-1"), Err(KeyError::SyncFailed(_))));
    assert!(matches!(keys.destroy(), Err(KeyError::SyncFailed(_))));
    disk.kill();
    let bundle = append(&open(&disk, MASTER).unwrap(), "ada", "s-1").unwrap();
    disk.crash();
    assert_eq!(read(&open(&disk, MASTER).unwrap(), &bundle), READABLE);
}

#[test]
fn a_flipped_bit_or_a_wrong_master_key_is_refused_and_changes_nothing() {
    let disk = MemoryDisk::new(0);
    let keys = open(&disk, MASTER).unwrap();
    let bundle = append(&keys, "ada", "s-1").unwrap();
    let whole = disk.content(path()).unwrap();
    assert!(matches!(open(&disk, [8; 32]), Err(KeyError::WrongMaster)));
    assert_eq!(disk.content(path()).unwrap(), whole);
    let stranger = open(&MemoryDisk::new(0), [8; 32]).unwrap();
    assert!(matches!(stranger.take(&wrapped(&keys, &bundle)), Err(KeyError::WrongMaster)));
    assert_eq!(read(&stranger, &bundle), None, "missing is not forgotten");
    for bit in 0..whole.len() as u64 * 8 {
        disk.set_content(path(), &whole);
        disk.flip_bit(path(), bit);
        let flipped = disk.content(path());
        match open(&disk, MASTER) {
            Ok(keys) => assert_eq!(read(&keys, &bundle), READABLE, "only the mark is lower"),
            Err(_) => assert_eq!(disk.content(path()), flipped),
        }
    }
}

#[test]
fn a_rotation_that_fails_at_any_sync_loses_no_key_and_leaves_no_old_one() {
    let open_with = |disk: &MemoryDisk, master: Master| open_with(disk, master, Arc::default());
    let both = || Master::from([8; 32]).or(MASTER.into());
    let mut failed = 0;
    for (seed, sync) in (0..20).flat_map(|seed| (1..=8).map(move |sync| (seed, sync))) {
        let disk = MemoryDisk::new(seed);
        let old = open(&disk, MASTER).unwrap();
        let [kept, gone, later] = ["ada", "bob", "eve"].map(|it| append(&old, it, "s-1").unwrap());
        forget(&old, "bob").unwrap();
        let wrapped_by_old = wrapped(&old, &kept);

        disk.fail_sync(sync);
        failed += usize::from(open_with(&disk, both()).is_err());
        if seed % 2 == 0 {
            disk.crash()
        } else {
            disk.kill()
        }
        // A failure that is still due comes now.
        while open_with(&disk, both()).and_then(|keys| forget(&keys, "eve")).is_err() {
            disk.crash();
        }
        disk.crash();

        assert!(matches!(open(&disk, MASTER), Err(KeyError::WrongMaster)));
        let new = loop {
            match open(&disk, [8; 32]) {
                Err(KeyError::SyncFailed(_) | KeyError::Disk(_)) => disk.crash(),
                opened => break opened.unwrap(),
            }
        };
        let found = [&kept, &gone, &later].map(|bundle| read(&new, bundle));
        assert_eq!(found, [READABLE, Some(Plain::Forgotten), Some(Plain::Forgotten)]);
        assert!(!holds(&disk, &wrapped_by_old), "seed {seed}, sync {sync}");
        assert_eq!(disk.list(Path::new("")).unwrap(), [FILE]);

        let other = open_with(&MemoryDisk::new(0), both()).unwrap();
        other.take(&wrapped_by_old).unwrap();
        assert_eq!(read(&other, &kept), READABLE, "a node that has not rotated is understood");
    }
    assert!(failed >= 60, "only {failed} rotations were interrupted");
}

#[test]
fn on_a_full_disk_the_old_master_key_stays_in_use_until_a_later_start() {
    let disk = MemoryDisk::new(1);
    // Other numbers than those of `open`, so that no two keys have the same id.
    let seeds = Arc::new(Counting(AtomicU64::new(1_000)));
    let rotate = || {
        let both = Master::from([8; 32]).or(MASTER.into());
        open_with(&disk, both, seeds.clone()).unwrap()
    };
    let before = append(&open(&disk, MASTER).unwrap(), "ada", "s-1").unwrap();
    let used = disk.content(path()).unwrap().len() as u64;
    disk.set_capacity(Some(used + 30));
    let keys = rotate();
    assert_eq!(read(&keys, &before), READABLE);
    assert_eq!(disk.list(Path::new("")).unwrap(), [FILE]);

    disk.set_capacity(None);
    let after = append(&keys, "bob", "s-1").unwrap();
    assert!(matches!(open(&disk, [8; 32]), Err(KeyError::WrongMaster)));
    rotate();
    let new = open(&disk, [8; 32]).unwrap();
    assert_eq!([read(&new, &before), read(&new, &after)], [READABLE, READABLE]);
}

#[test]
fn a_grave_destroys_the_key_in_a_copy_and_an_old_copy_brings_nothing_back() {
    let [disk, saved] = [0, 1].map(MemoryDisk::new);
    let copy = |from: &MemoryDisk, to: &MemoryDisk| {
        open(to, MASTER).unwrap().add(&Reader::open(from, path(), &MASTER.into()).unwrap()).unwrap()
    };
    let keys = open(&disk, MASTER).unwrap();
    let wrapped = wrapped(&keys, &append(&keys, "ada", "s-1").unwrap());
    append(&keys, "bob", "s-1").unwrap();
    assert_eq!(copy(&disk, &saved), 2);
    forget(&keys, "ada").unwrap();
    assert_eq!(copy(&saved, &disk), 1);
    assert!(holds(&saved, &wrapped) && !holds(&disk, &wrapped));
    assert_eq!(copy(&disk, &saved), 1);
    assert!(!holds(&saved, &wrapped));
}

#[test]
fn a_copy_of_a_running_node_follows_a_subject_that_is_forgotten_meanwhile() {
    let disk = MemoryDisk::new(0);
    let keys = open(&disk, MASTER).unwrap();
    let [gone, kept] = ["ada", "bob"].map(|subject| append(&keys, subject, "s-1").unwrap());
    let reader = Reader::open(&disk, path(), &MASTER.into()).unwrap();
    forget(&keys, "ada").unwrap();
    let copy = open(&MemoryDisk::new(1), MASTER).unwrap();
    assert_eq!(copy.add(&reader).unwrap(), 1);
    assert_eq!([read(&copy, &gone), read(&copy, &kept)], [Some(Plain::Forgotten), READABLE]);
}

#[test]
fn keys_are_found_by_stream_and_by_subject_before_and_after_a_start() {
    let disk = MemoryDisk::new(0);
    let keys = open(&disk, MASTER).unwrap();
    let long = "s".repeat(900);
    let pairs = [("ada", "s-2"), ("bob", "s-2"), ("ada", "s-1"), ("bob", &long), ("eve", "s-3")];
    let bundles = pairs.map(|(subject, stream)| append(&keys, subject, stream).unwrap());
    keys.table.index.merge(Pace::Background, &|| true).unwrap();
    let erasures = |keys: &Keys| ["s-1", "s-2", "s-3", "s-4"].map(|it| keys.erasures_of(it));
    forget(&keys, "ada").unwrap();
    assert_eq!(erasures(&keys), [Some(1), Some(1), Some(0), None]);
    let keys = open(&disk, MASTER).unwrap();
    assert_eq!(erasures(&keys), [Some(0), Some(0), Some(0), None]);
    assert_eq!(keys.streams_of("ada", 9).unwrap(), ["s-1", "s-2"]);
    assert_eq!(keys.streams_of("bob", 1).unwrap(), ["s-2"]);
    assert_eq!(names_in(&append(&keys, "bob", &long).unwrap()), names_in(&bundles[3]));

    let other = open(&MemoryDisk::new(1), MASTER).unwrap();
    other.take(&keys.wrapped(&names_in(&bundles[1]), 2).unwrap()).unwrap();
    let found = bundles.each_ref().map(|bundle| read(&other, bundle));
    let forgotten = || Some(Plain::Forgotten);
    assert_eq!(found, [forgotten(), READABLE, forgotten(), READABLE, None]);
}

#[tokio::test]
async fn damage_after_the_start_stops_the_node_and_no_key_counts_as_absent() {
    let disk = MemoryDisk::new(0);
    let bundle = append(&open(&disk, MASTER).unwrap(), "ada", "s-1").unwrap();
    let keys = open(&disk, MASTER).unwrap();
    let whole = disk.content(path()).unwrap();
    disk.flip_bit(path(), whole.len() as u64 * 8 - 1);
    assert_eq!(read(&keys, &bundle), None);
    assert!(matches!(append(&keys, "ada", "s-1"), Err(KeyError::Unreadable(_))));
    assert!(matches!(keys.wrapped(&names_in(&bundle), 0), Err(KeyError::Unreadable(_))));
    assert!(keys.keep_up().await.to_string().ends_with("the file of keys is damaged at byte 25"));
}

#[test]
fn nothing_that_is_stored_confirms_a_guessed_payload() {
    let keys = open(&MemoryDisk::new(0), MASTER).unwrap();
    let [first, again] = [(); 2].map(|()| append(&keys, "ada", "s-1").unwrap());
    assert_ne!(first.events()[0].payload, again.events()[0].payload);
    assert_eq!(
        first.look()[0].content_hash(),
        request("ada", "s-1", "a wrong guess".into()).content_hash()
    );
}

/// ADR 0015 says what to do if this fails.
#[test]
fn keys_graves_questions_and_payloads_are_as_recorded() {
    let disk = MemoryDisk::new(0);
    let keys = open(&disk, MASTER).unwrap();
    let [kept, gone] = ["bob", "ada"].map(|subject| append(&keys, subject, "s-1").unwrap());
    forget(&keys, "ada").unwrap();
    let question = Name::encode_all(&Vec::from_iter(names_in(&kept)));
    let written =
        [&disk.content(path()).unwrap()[..], &question, &kept.events()[0].payload].map(to_hex);
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../recorded/keys-1.hex");
    if std::env::var_os("ANABRANCH_RECORD").is_some() && !file.exists() {
        std::fs::write(&file, written.join("\n") + "\n").unwrap();
    }
    let recorded = std::fs::read_to_string(file).unwrap();
    assert_eq!(recorded.lines().collect::<Vec<_>>(), written);
    disk.set_content(path(), &from_hex(&written[0]).unwrap());
    let keys = open(&disk, MASTER).unwrap();
    assert_eq!((read(&keys, &kept), read(&keys, &gone)), (READABLE, Some(Plain::Forgotten)));
    assert_eq!(Name::decode_all(&question, 1), Ok(names_in(&kept)));
}
