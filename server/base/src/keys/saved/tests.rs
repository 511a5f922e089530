use std::collections::BTreeMap;

use anabranch_log::disk::MemoryDisk;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tempfile::TempDir;

use super::*;
use crate::keys::tests::{Counting, MASTER, append, forget, open_with};

fn object() -> (TempDir, SavedObject) {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::open(folder.path().to_str().unwrap()).unwrap();
    (folder, SavedObject { place, name: FILE.into() })
}

/// Returns the keys of a node whose ids differ from those of other nodes.
fn node(nth: u64, master: Master) -> (MemoryDisk, Arc<Keys>) {
    let disk = MemoryDisk::new(nth);
    let keys = open_with(&disk, master, Arc::new(Counting::from(nth << 32))).unwrap();
    (disk, keys)
}

/// Returns the subject of each secret in the copy.
async fn secrets(object: &SavedObject, master: [u8; 32]) -> Result<Vec<String>, SavedError> {
    let mut subjects = Vec::new();
    for nth in 0.. {
        let part = object.part(nth, &master.into()).await?;
        for stored in part.all().map(Result::unwrap) {
            let has_secret = matches!(stored.kind, Kind::Key | Kind::Doomed);
            subjects.extend(has_secret.then(|| stored.record.name.subject.to_string()));
        }
        if !part.continues() {
            break;
        }
    }
    subjects.sort();
    Ok(subjects)
}

fn files(folder: &TempDir) -> BTreeMap<String, Vec<u8>> {
    let entries = folder.path().read_dir().unwrap().map(Result::unwrap);
    let read = |it: std::fs::DirEntry| {
        (it.file_name().into_string().unwrap(), std::fs::read(it.path()).unwrap())
    };
    entries.map(read).collect()
}

#[tokio::test]
async fn two_writers_lose_no_key_and_keep_none_that_the_last_one_has_forgotten() {
    for seed in 0..6 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (_folder, object) = object();
        let nodes = [1, 2].map(|nth| node(nth, MASTER.into()).1);
        let mut saved = [Saved::default(), Saved::default()];
        let mut made: [Vec<String>; 2] = Default::default();
        let mut copied = [0, 0];
        for step in 0..80 {
            let nth = usize::from(rng.random_ratio(1, 4));
            let subject = format!("p{}", rng.random_range(0..20));
            match rng.random_range(0..8) {
                0 => forget(&nodes[nth], &subject).unwrap(),
                1 | 2 => {
                    let count = object.save(&nodes[nth], &mut saved[nth]).await.unwrap();
                    copied[nth] = made[nth].len();
                    let found = secrets(&object, MASTER).await.unwrap();
                    assert!(!found.iter().any(|it| nodes[nth].is_forgotten(it)), "seed {seed}");
                    assert!(count >= found.len(), "seed {seed}");
                    let is_live = |it: &&String| !nodes.iter().any(|keys| keys.is_forgotten(it));
                    let all = made[0][..copied[0]].iter().chain(&made[1][..copied[1]]);
                    let mut live = Vec::from_iter(all.filter(is_live));
                    live.sort();
                    assert_eq!(Vec::from_iter(found.iter().filter(is_live)), live, "seed {seed}");
                }
                _ => {
                    append(&nodes[nth], &subject, &format!("s-{step}")).unwrap();
                    made[nth].push(subject);
                }
            }
        }
    }
}

#[tokio::test]
async fn a_writer_drops_its_keys_of_a_subject_that_has_a_grave_in_the_copy() {
    let (_folder, object) = object();
    let [first, second] =
        [(1, "abcdfg", "c"), (2, "ace", "d")].map(|(nth, subjects, forgotten)| {
            let keys = node(nth, MASTER.into()).1;
            subjects.chars().for_each(|it| drop(append(&keys, &it.to_string(), "p-1").unwrap()));
            forget(&keys, forgotten).unwrap();
            keys
        });
    object.save(&first, &mut Saved::default()).await.unwrap();
    assert_eq!(object.save(&second, &mut Saved::default()).await.unwrap(), 6);
    assert_eq!(secrets(&object, MASTER).await.unwrap().concat(), "aabefg");
    let stranger = node(3, [3; 32].into()).1;
    let refused = object.save(&stranger, &mut Saved::default()).await;
    assert!(matches!(refused, Err(SavedError::Keys(KeyError::WrongMaster))));
}

#[tokio::test]
async fn saving_writes_only_the_parts_that_change_and_a_missing_part_is_an_error() {
    let (folder, object) = object();
    let (disk, keys) = node(1, MASTER.into());
    let mut saved = Saved::default();
    let mut changed = async || {
        let before = files(&folder);
        object.save(&keys, &mut saved).await.unwrap();
        let after = files(&folder).into_iter().filter(|(name, it)| before.get(name) != Some(it));
        Vec::from_iter(after.map(|(name, _)| name))
    };
    assert_eq!(changed().await, ["keys"]);
    (10..32).for_each(|nth| drop(append(&keys, &format!("p{nth}"), "s-1").unwrap()));
    assert_eq!(changed().await, ["keys", "keys.1", "keys.2", "keys.3", "keys.4"]);
    assert!(changed().await.is_empty());
    append(&keys, "new", "s-1").unwrap();
    assert_eq!(changed().await, ["keys.4"]);
    forget(&keys, "p16").unwrap();
    assert_eq!(changed().await, ["keys.1"]);

    let rotated =
        open_with(&disk, Master::from([8; 32]).or(MASTER.into()), Arc::default()).unwrap();
    assert_eq!(object.save(&rotated, &mut Saved::default()).await.unwrap(), 22);
    assert_eq!(secrets(&object, [8; 32]).await.unwrap().len(), 22);

    disk.set_content(Path::new(FILE), &files(&folder)[FILE]);
    assert!(matches!(open_with(&disk, [8; 32].into(), Arc::default()), Err(KeyError::InParts)));
    std::fs::remove_file(folder.path().join("keys.4")).unwrap();
    let other = node(2, [8; 32].into()).1;
    for failed in [
        secrets(&object, [8; 32]).await.map(drop),
        object.save(&other, &mut Saved::default()).await.map(drop),
    ] {
        assert!(matches!(failed, Err(SavedError::MissingPart(name)) if name == "keys.4"));
    }
}

#[tokio::test]
async fn saving_ends_although_keys_keep_coming() {
    let (_folder, object) = object();
    let keys = node(1, MASTER.into()).1;
    let mut saved = Saved::default();
    let mut saving = std::pin::pin!(object.save(&keys, &mut saved));
    let mut made = 0;
    let count = std::future::poll_fn(|context| {
        made += 1;
        assert!(made < 300, "the log's backup waits for this");
        append(&keys, &format!("p{made}"), "s-1").unwrap();
        saving.as_mut().poll(context)
    });
    assert!(count.await.unwrap() >= 1);
}
