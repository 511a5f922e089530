//! The disk keys, as the archive and the backups use them (ADR 0029).
//!
//! Each encrypted object is known by the id of its key. A *link* is a small file with one key, wrapped by a later one. So
//! the newest key opens all objects of a place, and an earlier key opens no later object.

use std::fmt::{self, Debug};
use std::io;

use anabranch_core::RegionName;
use bytes::Bytes;

use super::Archive;

/// Name of the folder with the links, in the place of a region.
pub const LINKS: &str = "disk-keys";

/// Name of a disk key. It does not reveal the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

/// Error: an object is whole, but its key is not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "it needs the disk key with the id {0}; add that key to disk-key-file or disk-key-command, on all nodes of the \
     region (docs/secure/encryption-at-rest.md)"
)]
pub struct MissingKey(pub KeyId);

/// The disk keys that a process knows. It forgets none.
pub trait DiskKeys: Debug + Send + Sync + 'static {
    /// Returns the key for new objects.
    fn first(&self) -> KeyId;
    /// Encrypts or decrypts the bytes at an offset of an object. No other content may have the same `salt`.
    ///
    /// # Errors
    /// [`MissingKey`]; the bytes are unchanged.
    fn turn(
        &self,
        key: KeyId,
        salt: &[u8],
        offset: u64,
        bytes: &mut [u8],
    ) -> Result<(), MissingKey>;
    /// Returns true if a key is known.
    fn has(&self, key: KeyId) -> bool;
    /// Returns the names and contents of the links from the first key to all others.
    fn links(&self) -> Vec<(String, Bytes)>;
    /// Takes the keys in all links that the known keys open, also through other links.
    fn learn(&self, links: &[Bytes]);
}

/// Writes the links that the archive of a region lacks, or has damaged.
///
/// # Errors
/// The archive does not answer.
pub fn write_links(
    store: &dyn Archive,
    region: &RegionName,
    keys: &dyn DiskKeys,
) -> io::Result<()> {
    for (file, link) in keys.links() {
        let name = format!("{region}/{LINKS}/{file}");
        if store.get(&name)?.as_ref() != Some(&link) {
            store.replace(&name, link)?;
        }
    }
    Ok(())
}

/// Returns the links in the archive of a region.
pub(super) fn read_links(store: &dyn Archive, region: &RegionName) -> io::Result<Vec<Bytes>> {
    let folder = format!("{region}/{LINKS}");
    let mut links = Vec::new();
    for file in store.list(&folder)? {
        links.extend(store.get(&format!("{folder}/{file}"))?);
    }
    Ok(links)
}
