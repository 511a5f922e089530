//! Backups with encrypted chunks.

use anabranch_log::archive::{DiskKeys, KeyId, MissingKey};

use super::*;

/// One key, with a cipher that depends on the salt and the offset.
#[derive(Debug)]
struct Toy(u8);

impl DiskKeys for Toy {
    fn first(&self) -> KeyId {
        KeyId([self.0; 8])
    }
    fn turn(
        &self,
        key: KeyId,
        salt: &[u8],
        offset: u64,
        bytes: &mut [u8],
    ) -> Result<(), MissingKey> {
        assert!(self.has(key));
        for (at, byte) in (offset as usize..).zip(bytes) {
            *byte ^= self.0 ^ salt[at % salt.len()] ^ (at % 251) as u8;
        }
        Ok(())
    }
    fn has(&self, key: KeyId) -> bool {
        key == self.first()
    }
    fn links(&self) -> Vec<(String, Bytes)> {
        Vec::new()
    }
    fn learn(&self, _: &[Bytes]) {}
}

pub(super) fn with_key(place: &Place, key: u8) -> Place {
    place.clone().with_keys(Some(Arc::new(Toy(key))))
}

#[tokio::test]
async fn a_backup_stays_as_an_earlier_release_reads_it_until_the_upgrade_is_finalized() {
    let (plain, _, log) = backed_up().await;
    let folder = tempfile::tempdir().unwrap();
    let place = Place::open(folder.path().to_str().unwrap()).unwrap();
    let log = Log { may_encrypt: false, ..log };
    copy(&log, &with_key(&place, 1)).await.unwrap();
    let manifest = |folder: &TempDir| fs::read(folder.path().join(manifest::FILE)).unwrap();
    assert_eq!(manifest(&folder), manifest(&plain));
    assert_eq!(read(&place).await.unwrap(), log.records);

    let log = Log { may_encrypt: true, ..log.grow(2) };
    copy(&log, &with_key(&place, 1)).await.unwrap();
    assert!(matches!(read(&place).await, Err(Error::Locked(_))));
    assert!(matches!(copy(&log, &with_key(&place, 2)).await, Err(Error::Locked(_))));
    assert_eq!(read(&with_key(&place, 1)).await.unwrap(), log.records);
}

#[tokio::test]
async fn damage_to_an_encrypted_chunk_does_not_pass_for_a_missing_key() {
    let folder = tempfile::tempdir().unwrap();
    let place = with_key(&Place::open(folder.path().to_str().unwrap()).unwrap(), 1);
    let manifest = copy(&Log::new(1, "one"), &place).await.unwrap().manifest;
    let path = folder.path().join(manifest.chunks[0].file());
    let whole = fs::read(&path).unwrap();
    for nth in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[nth] ^= 1;
        for damaged in [&flipped[..], &whole[..nth]] {
            fs::write(&path, damaged).unwrap();
            assert!(matches!(read(&place).await, Err(Error::Damaged { .. })), "byte {nth}");
        }
    }
}

/// Existing backups hold these bytes (docs/adr/0015-formats.md).
#[tokio::test]
async fn the_recorded_encrypted_backup_is_read() {
    let (recorded, log) = (concat!(env!("CARGO_MANIFEST_DIR"), "/recorded/5"), Log::new(1, "one"));
    if !Path::new(recorded).exists() && std::env::var_os("ANABRANCH_RECORD").is_some() {
        copy(&log, &with_key(&Place::create(recorded).unwrap(), 1)).await.unwrap();
    }
    let place = with_key(&Place::open(recorded).unwrap(), 1);
    assert_eq!(place.manifest().await.unwrap().key, Some(KeyId([1; 8])));
    assert_eq!(read(&place).await.unwrap(), log.records);
}
