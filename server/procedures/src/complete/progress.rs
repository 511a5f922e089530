//! The file in the data directory that says how far a plan has come. Its first step must not be done twice.

use std::io;
use std::path::Path;

use anabranch_log::disk::{Disk, OpenMode};

/// Name of the file after the first step, and after the verification. It holds the description of the first step.
const BEGUN: &str = "completing";
const VERIFIED: &str = "completed";

/// Point that the repair has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reached {
    Nothing,
    Prepared,
    Verified,
}

/// Returns the progress of the plan whose first step is `first`.
pub(super) fn read(disk: &dyn Disk, first: &str) -> Reached {
    let names_it = |name| content(disk, name).is_ok_and(|noted| noted == first.as_bytes());
    if names_it(BEGUN) {
        Reached::Prepared
    } else if names_it(VERIFIED) {
        Reached::Verified
    } else {
        Reached::Nothing
    }
}

fn content(disk: &dyn Disk, name: &str) -> io::Result<Vec<u8>> {
    let file = disk.open(Path::new(name), OpenMode::Read)?;
    let mut text = vec![0; file.len()?.min(1 << 16) as usize];
    file.read_exact_at(0, &mut text)?;
    Ok(text)
}

pub(super) fn note_prepared(disk: &dyn Disk, first: &str) -> io::Result<()> {
    let file = disk.open(Path::new(BEGUN), OpenMode::ReadWrite)?;
    file.set_len(0)?;
    file.write_all_at(0, &[first.as_bytes()])?;
    file.sync()?;
    disk.sync_dir(Path::new(""))
}

pub(super) fn note_verified(disk: &dyn Disk) -> io::Result<()> {
    if_present(disk, disk.rename(Path::new(BEGUN), Path::new(VERIFIED)))
}

/// Forgets the plan of a data directory, if it has one.
pub(crate) fn forget(disk: &dyn Disk) -> io::Result<()> {
    [BEGUN, VERIFIED]
        .into_iter()
        .try_for_each(|name| if_present(disk, disk.remove(Path::new(name))))
}

/// Makes the change of a file durable, unless there was no such file.
fn if_present(disk: &dyn Disk, changed: io::Result<()>) -> io::Result<()> {
    match changed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        changed => changed.and_then(|()| disk.sync_dir(Path::new(""))),
    }
}
