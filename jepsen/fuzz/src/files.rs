//! Folders in which one file is altered. The first byte of an input chooses the file, and the others are its content.

use std::path::Path;
use std::sync::Arc;

use anabranch_backup::Place;
use anabranch_log::disk::{Disk, MemoryDisk, OpenMode};
use anabranch_log::index::Direction;
use anabranch_log::store::{Store, StoreOptions};
use anabranch_log::{Log, LogOptions};
use anabranch_server::env::OsSeeds;
use anabranch_server::keys::{Keys, Sizes};
use anyhow::Result;
use bytes::Bytes;
use futures_util::TryStreamExt;
use rand::rngs::SmallRng;

use crate::{Target, contents, recorded};

/// Id of the recorded log.
const LOG_ID: [u8; 16] = [3; 16];
/// Master key of the recorded keys.
const MASTER_KEY: [u8; 32] = [7; 32];

type Files = Vec<(String, Bytes)>;

fn target(
    root: &str,
    folders: &[&str],
    mut read: impl FnMut(Files) -> bool + 'static,
) -> Result<Target> {
    let mut files = Files::new();
    for folder in folders {
        files.extend(
            recorded(&format!("{root}/{folder}"))?
                .into_iter()
                .map(|(name, bytes)| (format!("{folder}{name}"), bytes)),
        );
    }
    let seeds =
        (0..).zip(&files).map(|(nth, (_, bytes))| [&[nth][..], bytes].concat().into()).collect();
    Target::new(seeds, move |input| {
        let Some(nth) = input.first() else { return false };
        let mut altered = files.clone();
        altered[usize::from(*nth) % files.len()].1 = input.slice(1..);
        read(altered)
    })
}

fn disk_with(files: &Files) -> Arc<dyn Disk> {
    let disk = MemoryDisk::new(1);
    for (path, bytes) in files {
        let path = Path::new(path);
        let written = disk
            .create_dir(path.parent().expect("it names a file"))
            .and_then(|()| disk.open(path, OpenMode::CreateNew)?.write_all_at(0, &[bytes]));
        written.expect("the disk has no faults");
    }
    Arc::new(disk)
}

/// Segments, their tables and indexes, and the hard state. Events that are read must be the recorded ones.
pub fn log(_: &mut SmallRng) -> Result<Target> {
    let read = |files: &Files| {
        let disk = disk_with(files);
        let options =
            LogOptions { segment_bytes: 4096, reserve_bytes: 0, ..LogOptions::new(LOG_ID) };
        let (log, _writer, _) = Log::open(disk.clone(), Path::new("log"), options).ok()?;
        let last = log.last().map(|last| last.index);
        let (store, _) =
            Store::open(disk, Path::new("index"), log, &StoreOptions::new(LOG_ID), last).ok()?;
        let slices = store.read_positions(0, Direction::Forward, usize::MAX, usize::MAX).ok()?;
        Some(slices.iter().map(|slice| slice.bundle().encoded().clone()).collect::<Vec<_>>())
    };
    let mut longest = Vec::new();
    target("server/log/recorded/1", &["log/", "index/"], move |files| {
        let Some(bundles) = read(&files) else { return false };
        assert!(
            bundles.iter().zip(&longest).all(|(one, other)| one == other),
            "a damaged log shows other events"
        );
        if bundles.len() > longest.len() {
            longest = bundles;
        }
        true
    })
}

/// The keys of subjects. An input is the whole file.
pub fn keys(_: &mut SmallRng) -> Result<Target> {
    Target::new(contents("server/recorded/keys-")?, |input| {
        Keys::open(
            disk_with(&vec![("keys".to_owned(), input)]),
            Path::new("keys"),
            MASTER_KEY.into(),
            Arc::new(OsSeeds),
            Sizes::TINY,
        )
        .is_ok()
    })
}

/// Manifest and chunks of a backup.
pub fn backup(_: &mut SmallRng) -> Result<Target> {
    let dir = tempfile::tempdir()?;
    std::fs::create_dir(dir.path().join("chunks"))?;
    let place = Place::open(&dir.path().display().to_string())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    target("server/backup/recorded/1", &["", "chunks/"], move |files| {
        files.iter().for_each(|(path, bytes)| {
            std::fs::write(dir.path().join(path), bytes).expect("the folder is writable")
        });
        runtime
            .block_on(async { place.read(&place.manifest().await?.chunks).try_concat().await })
            .is_ok()
    })
}
