//! Encrypted payloads.
//!
//! ```text
//!   `ENCRYPTED`, with the version (9) | id of the key (16) | nonce (12) | ChaCha20-Poly1305 of the payload | tag (16)
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use anabranch_core::codec::SliceReader;
use anabranch_core::residency::Holders;
use anabranch_core::subject::{ENCRYPTED, SUBJECT};
use anabranch_core::{Bundle, Command, Event, EventRef, EventView};
use anabranch_log::store::StoreError;
use bytes::Bytes;
use memchr::memmem;
use ring::aead::NONCE_LEN;

use super::record::{KeyId, Name, Record, decrypt, encrypt};
use super::{KeyError, Keys};

/// The payload of an event, as readers get it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Plain {
    /// The payload is not encrypted.
    AsStored,
    /// The payload that the client appended.
    Decrypted(Bytes),
    /// The subject is forgotten.
    Forgotten,
    /// The payload is not in this region. These regions may hold it.
    Withheld(Holders),
}

/// Decrypts the payload of an event, if it is encrypted.
///
/// # Errors
/// [`StoreError::KeyMissing`].
pub fn plain(keys: Option<&Arc<Keys>>, event: &EventView) -> Result<Plain, StoreError> {
    let Some((id, nonce, encrypted)) = parts(&event.payload) else {
        return Ok(event.withheld().map_or(Plain::AsStored, Plain::Withheld));
    };
    let Some((_, subject)) = event.metadata().into_iter().find(|(key, _)| key.as_str() == SUBJECT)
    else {
        return Ok(Plain::AsStored);
    };
    let missing = || StoreError::KeyMissing { subject: subject.to_string() };
    let keys = keys.ok_or_else(missing)?;
    let secret = keys.table.secret(id).map_err(|_| missing())?;
    match secret.and_then(|secret| decrypt(&secret, nonce, encrypted)) {
        Some(payload) => Ok(Plain::Decrypted(payload.into())),
        None if keys.is_forgotten(&subject) => Ok(Plain::Forgotten),
        None => {
            keys.lacking.add([Name {
                id,
                subject: (*subject).into(),
                stream: (*event.stream).into(),
            }]);
            Err(missing())
        }
    }
}

/// Returns false if [`plain`] has nothing to decrypt in this payload.
pub fn may_be_encrypted(payload: &[u8]) -> bool {
    parts(payload).is_some()
}

/// Returns the names of the keys that the events of a bundle need.
pub fn names_in(bundle: &Bundle) -> BTreeSet<Name> {
    // A search is much cheaper than decoding the events.
    if memmem::find(bundle.encoded(), ENCRYPTED).is_none() {
        return BTreeSet::new();
    }
    let name = |event: &EventRef<'_>| {
        Some(Name {
            id: parts(event.payload)?.0,
            subject: event.subject()?.into(),
            stream: event.stream.into(),
        })
    };
    bundle
        .try_look()
        .iter()
        .flatten()
        .flat_map(|request| &request.events)
        .filter_map(name)
        .collect()
}

fn parts(payload: &[u8]) -> Option<(KeyId, [u8; NONCE_LEN], &[u8])> {
    let (id, rest) = payload.strip_prefix(ENCRYPTED)?.split_first_chunk()?;
    let (nonce, encrypted) = rest.split_first_chunk()?;
    Some((*id, *nonce, encrypted))
}

impl Keys {
    /// Returns the [`wrapped`](Self::wrapped) keys that the events of encoded commands need.
    ///
    /// # Errors
    /// [`KeyError::Unreadable`].
    pub fn wrapped_for(&self, commands: impl Iterator<Item = Bytes>) -> Result<Bytes, KeyError> {
        let mut names = BTreeSet::new();
        for command in commands.filter_map(|bytes| Command::decode(bytes).ok()) {
            names.extend(command.bundles().iter().flat_map(|placed| names_in(&placed.bundle)));
            // A part of a snapshot begins with the names of its keys.
            if let Command::Adopt { bytes, .. } = &command
                && let Ok(listed) = SliceReader::new(bytes).slice("names of keys")
            {
                names.extend(Name::decode_all(listed, usize::MAX).unwrap_or_default());
            }
        }
        self.wrapped(&names, 0)
    }

    /// Encrypts the payloads of the events that have a subject. New keys are durable when this returns. The payload of
    /// a forgotten subject gets a key that is never stored.
    ///
    /// # Errors
    /// A key cannot be stored or read. The events must not be appended then.
    pub fn encrypt(&self, events: &mut [Event]) -> Result<(), KeyError> {
        self.make_keys(events)?;
        for event in events {
            let Some(subject) = event.subject() else { continue };
            let (id, secret) = match self.table.key_for(subject, &event.stream)? {
                Some(key) => key,
                None if self.is_forgotten(subject) => (self.random(), self.random()),
                None => return Err(self.table.fail("the index has lost a stored key".into())),
            };
            let nonce: [u8; NONCE_LEN] = self.random();
            let mut payload = [ENCRYPTED, &id, &nonce].concat();
            payload.reserve_exact(event.payload.len() + ring::aead::MAX_TAG_LEN);
            encrypt(&secret, nonce, &event.payload, &mut payload);
            event.payload = payload.into();
        }
        Ok(())
    }

    fn make_keys(&self, events: &[Event]) -> Result<(), KeyError> {
        let named =
            events.iter().filter_map(|event| Some((event.subject()?, event.stream.as_str())));
        let (mut file, mut keys) = (None, Vec::new());
        for (subject, stream) in BTreeSet::from_iter(named) {
            let needs_key = || {
                let key = self.table.key_for(subject, stream);
                key.map(|key| key.is_none() && !self.is_forgotten(subject))
            };
            if file.is_none() && needs_key()? {
                // Another append may make the key while this one waits for the file.
                file = Some(self.file.lock());
            }
            if file.is_some() && needs_key()? {
                let name =
                    Name { subject: subject.into(), stream: stream.into(), id: self.random() };
                keys.push(Record { name, secret: Some(self.random()) });
            }
        }
        file.map_or(Ok(()), |mut file| self.append(&mut file, keys))
    }

    fn random<const N: usize>(&self) -> [u8; N] {
        super::random(&*self.seeds)
    }
}
