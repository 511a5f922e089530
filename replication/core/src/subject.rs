//! Subjects: persons whose payloads are encrypted, so that they can be forgotten.
//!
//! This file has the marks by which such events are known. Keys and ciphers belong to the server.
//!
//! Source: docs/adr/0026-forgetting.md.

use crate::event::{Event, EventRef};

/// Key of the metadata that names the subject of an event.
pub const SUBJECT: &str = "$subject";
/// Key of the metadata that readers get instead of [`SUBJECT`] and the payload, once the subject is forgotten.
pub const FORGOTTEN: &str = "$forgotten";
/// Beginning of the names of streams that end with a subject. Any event in such a stream forgets the subject.
pub const STREAM_PREFIX: &str = "$forgotten-";
/// Type of such an event.
pub const EVENT_TYPE: &str = "SubjectForgotten";
/// First bytes of an encrypted payload. The last one is the version of its format.
pub const ENCRYPTED: &[u8] = b"\xffsubject\x01";

impl Event {
    /// Returns the subject that the event names.
    pub fn subject(&self) -> Option<&str> {
        self.metadata.get(SUBJECT).map(String::as_str)
    }
}

impl<'a> EventRef<'a> {
    /// Returns the subject, if the payload is encrypted.
    pub fn subject(&self) -> Option<&'a str> {
        if !self.payload.starts_with(ENCRYPTED) {
            return None;
        }
        self.named_subject()
    }

    /// Returns the subject in the metadata, even if the payload is withheld.
    pub fn named_subject(&self) -> Option<&'a str> {
        self.metadata().find_map(|(key, value)| (key == SUBJECT).then_some(value))
    }
}
