use anabranch_log::derived::StateError;
use anabranch_log::derived::states::MemoryStates;
use anabranch_log::disk::{MemoryDisk, conformance};
use anabranch_log::{Log, LogOptions};
use bytes::Bytes;

use super::*;
use crate::env::OsSeeds;
use crate::hex::{from_hex, to_hex};

const TEXT: &[u8] = b"the same text in every file";

fn open(plain: &MemoryDisk, keys: &[u8]) -> Result<Arc<AtRest>, AtRestError> {
    let keys: Vec<Master> = keys.iter().map(|key| [*key; 32].into()).collect();
    AtRest::open(Arc::new(plain.clone()), &keys, Arc::new(OsSeeds)).map(Arc::new)
}

fn write(disk: &dyn Disk, name: &str, bytes: &[u8]) {
    let file = disk.open(Path::new(name), OpenMode::ReadWrite).unwrap();
    file.set_len(0).unwrap();
    file.write_all_at(0, &[bytes]).unwrap();
    file.sync().unwrap();
    disk.sync_dir(Path::new("")).unwrap();
}

fn content(disk: &dyn Disk, name: &str) -> Vec<u8> {
    let file = disk.open(Path::new(name), OpenMode::Read).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(0, &mut bytes).unwrap();
    bytes
}

#[test]
fn an_encrypted_disk_is_a_disk() {
    conformance::check(|| {
        let plain = MemoryDisk::new(1);
        let disk = open(&plain, &[1]).unwrap().disk();
        plain.remove(Path::new(FILE)).unwrap();
        disk
    });
}

#[test]
fn equal_texts_never_look_equal_on_the_disk() {
    let plain = MemoryDisk::new(1);
    let disk = open(&plain, &[1]).unwrap().disk();
    let stored = ["a", "b", "a"].map(|name| {
        write(&*disk, name, TEXT);
        content(&plain, name).split_off(20)
    });
    let different: std::collections::BTreeSet<_> =
        stored.iter().map(Vec::as_slice).chain([TEXT]).collect();
    assert_eq!(different.len(), 4);
}

#[test]
fn a_salted_hard_state_repeats_no_key_stream_and_survives_crashes() {
    for seed in 0..20 {
        let plain = MemoryDisk::new(seed);
        let mut seen = std::collections::BTreeSet::new();
        for life in 0..6 {
            let options = LogOptions { reserve_bytes: 0, ..LogOptions::new([7; 16]) };
            let disk = open(&plain, &[1]).unwrap().disk();
            let (log, mut writer, _) = Log::open(disk, Path::new("log"), options).unwrap();
            assert!(life == 0 || log.hard_state().vote == TEXT, "seed {seed}");
            log.save_vote(TEXT.into(), Box::new(Result::unwrap));
            while writer.step() {}
            // With or without a salt, these bytes hide the same part of the first slot each time.
            seen.insert(content(&plain, "log/hard-state")[90..97].to_vec());
            plain.crash();
        }
        assert_eq!(seen.len(), 6, "seed {seed}");
    }
}

#[test]
fn after_a_rotation_the_old_key_opens_nothing_and_its_data_keys_no_new_file() {
    let plain = MemoryDisk::new(1);
    let keys = open(&plain, &[1]).unwrap();
    write(&*keys.disk(), "old", TEXT);
    let stolen = content(&plain, FILE);
    keys.rotate(&[2; 32].into()).unwrap();
    write(&*keys.disk(), "new", TEXT);
    plain.crash();

    assert!(matches!(open(&plain, &[1]), Err(AtRestError::WrongKey)));
    let disk = open(&plain, &[3, 2]).unwrap().disk();
    assert_eq!(["old", "new"].map(|name| content(&*disk, name)), [TEXT; 2]);
    write(&plain, FILE, &stolen);
    assert_ne!(content(&*open(&plain, &[1]).unwrap().disk(), "new"), TEXT);
}

#[test]
fn a_state_opens_only_under_its_own_key() {
    let plain = Arc::new(MemoryStates::new());
    let states = open(&MemoryDisk::new(1), &[1]).unwrap().states(plain.clone());
    states.write(&[(b"a".to_vec(), Some(TEXT.into()))]).unwrap();
    assert_eq!(states.scan(b"", None, 9).unwrap(), [(b"a".to_vec(), Bytes::from(TEXT))]);
    let stored = plain.get(b"a").unwrap();
    assert!(!stored.as_ref().unwrap().windows(TEXT.len()).any(|part| part == TEXT));
    plain.write(&[(b"b".to_vec(), stored)]).unwrap();
    assert!(matches!(states.get(b"b"), Err(StateError::Damaged { .. })));
}

fn keyring(keys: &[u8]) -> Keyring {
    Keyring::new(&Vec::from_iter(keys.iter().map(|key| [*key; 32].into())))
}

fn links_of(keys: &Keyring) -> Vec<Bytes> {
    keys.links().into_iter().map(|(_, link)| link).collect()
}

#[test]
fn links_open_all_earlier_keys_and_no_later_one() {
    let links = [links_of(&keyring(&[2, 1])), links_of(&keyring(&[3, 2]))].concat();
    let opened = [1, 2, 3].map(|own| {
        let keys = keyring(&[own]);
        keys.learn(&links);
        [1, 2, 3].map(|other| keys.has(keyring(&[other]).first()))
    });
    assert_eq!(opened, [[true, false, false], [true, true, false], [true; 3]]);
}

/// The recording has two lines: a link, and an object under the earlier key.
#[test]
fn recorded_objects_stay_readable() {
    let recording = Path::new(env!("CARGO_MANIFEST_DIR")).join("../recorded/keyring-1.hex");
    let old = keyring(&[1]).first();
    if std::env::var_os("ANABRANCH_RECORD").is_some() && !recording.exists() {
        let (keys, mut object) = (keyring(&[2, 1]), TEXT.to_vec());
        keys.turn(old, b"salt", 0, &mut object).unwrap();
        let lines = [&links_of(&keys)[0][..], &object].map(|line| to_hex(line) + "\n");
        std::fs::write(&recording, lines.concat()).unwrap();
    }
    let lines: Vec<_> =
        std::fs::read_to_string(recording).unwrap().lines().flat_map(from_hex).collect();
    let (keys, mut end) = (keyring(&[2]), lines[1][4..].to_vec());
    keys.learn(&lines[..1]);
    keys.turn(old, b"salt", 4, &mut end).unwrap();
    assert_eq!(end, TEXT[4..]);
}

/// The recording has three lines: the data keys, a file, and a state.
#[test]
fn recorded_files_stay_readable() {
    let recording = Path::new(env!("CARGO_MANIFEST_DIR")).join("../recorded/at-rest-1.hex");
    let plain = MemoryDisk::new(1);
    let states = Arc::new(MemoryStates::new());
    if std::env::var_os("ANABRANCH_RECORD").is_some() && !recording.exists() {
        let keys = open(&plain, &[1]).unwrap();
        keys.rotate(&[2; 32].into()).unwrap();
        write(&*keys.disk(), "file", TEXT);
        keys.states(states.clone()).write(&[(b"state".to_vec(), Some(TEXT.into()))]).unwrap();
        let lines = [
            content(&plain, FILE),
            content(&plain, "file"),
            states.get(b"state").unwrap().unwrap().into(),
        ];
        std::fs::write(&recording, lines.map(|line| to_hex(&line) + "\n").concat()).unwrap();
    }
    let lines: Vec<_> =
        std::fs::read_to_string(recording).unwrap().lines().flat_map(from_hex).collect();
    write(&plain, FILE, &lines[0]);
    write(&plain, "file", &lines[1]);
    states.write(&[(b"state".to_vec(), Some(lines[2].clone()))]).unwrap();
    let keys = open(&plain, &[2]).unwrap();
    assert_eq!(content(&*keys.disk(), "file"), TEXT);
    assert_eq!(keys.states(states).get(b"state").unwrap().unwrap(), TEXT);
}
