//! Archives with encrypted parts.

use bytes::Bytes;

use super::*;
use crate::archive::{DiskKeys, KeyId, MissingKey};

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

fn set_key(node: &mut Node, key: u8) {
    node.options.archive.as_mut().unwrap().keys = Some(Arc::new(Toy(key)));
    node.restart();
}

#[test]
fn parts_are_encrypted_once_that_is_allowed_and_only_a_node_with_the_key_follows() {
    let (history, archive) = (history(), Arc::default());
    let [mut leader, mut other] = [(); 2].map(|()| Node::new(&archive, &history, 5_000));
    set_key(&mut leader, 1);
    leader.publish(0..0, 1);
    other.follow();
    let plain = other.store.manifest_id();
    assert!(plain.is_some());
    other.check(&history);

    leader.store.encrypt_archive();
    leader.move_all();
    leader.check(&history);
    let parts = leader.store.archived_parts();
    let keys = Vec::from_iter(parts.iter().map(|part| part.object.as_ref().unwrap().key));
    assert_eq!((keys[0], keys[keys.len() - 1]), (None, Some(KeyId([1; 8]))));
    for part in &parts {
        commands_in_copy(leader.store.copy_part(part).unwrap().into()).unwrap();
    }

    set_key(&mut other, 2);
    assert!(matches!(other.archiver.look(&life(), other.applied), Err(ArchiveError::Locked(_))));
    other.check(&history);
    set_key(&mut other, 1);
    other.follow();
    assert_ne!(other.store.manifest_id(), plain);
    other.check(&history);

    // Otherwise an operator could give these events up.
    set_key(&mut leader, 2);
    let last = &parts[parts.len() - 1];
    assert!(leader.store.copy_part(last).is_err());
    assert!(!leader.store.is_lost(last) && !leader.store.is_gone(last).unwrap());
}
