//! Versions of declarations. The sequencer refuses one that skips a version.

use std::collections::BTreeMap;

use crate::aggregate::Definition;
use crate::codec::{DecodeError, Put, Reader};
use crate::conflict::Declaration as Policies;
use crate::declared::Declare;

/// Highest version that the first declaration of a category may have. So a file that has changed
/// before can be declared unchanged in a new installation, and there is always a next version.
const FIRST_VERSION_MAX: u32 = 1 << 31;

/// Highest version in every stream of declarations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Versions {
    by_stream: BTreeMap<Box<str>, u32>,
}

impl Versions {
    /// Returns the version that an event declares, if it declares anything.
    pub(crate) fn declared(stream: &str, kind: &str, payload: &[u8]) -> Option<u32> {
        let definition = || Some(Definition::read(stream, kind, payload).ok()?.version());
        let policy = || Some(Policies::read(stream, kind, payload).ok()?.version());
        match kind {
            Definition::EVENT_TYPE => definition(),
            Policies::EVENT_TYPE => policy(),
            _ => None,
        }
    }

    /// Returns the highest version that may be declared next in a stream. After the highest
    /// possible number, this number can be declared again; its last declaration applies.
    pub(crate) fn next(&self, stream: &str) -> u32 {
        self.by_stream.get(stream).map_or(FIRST_VERSION_MAX, |known| known.saturating_add(1))
    }

    /// Returns the streams that declare anything.
    pub(crate) fn streams(&self) -> impl Iterator<Item = &str> {
        self.by_stream.keys().map(|stream| &**stream)
    }

    /// Returns true if a stream declares anything.
    pub(crate) fn has(&self, stream: &str) -> bool {
        self.by_stream.contains_key(stream)
    }

    /// Takes in the version that an event declares.
    pub(crate) fn take(&mut self, stream: &str, version: u32) {
        let known = self.by_stream.entry(stream.into()).or_default();
        *known = version.max(*known);
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.by_stream.len() as u64);
        for (stream, version) in &self.by_stream {
            out.put_slice_with_len(stream.as_bytes());
            out.put_u32(*version);
        }
    }
    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut versions = Self::default();
        for _ in 0..reader.count("versions of declarations", 5)? {
            let stream = reader.text("stream")?;
            versions.by_stream.insert(stream.as_str().into(), reader.u32("version")?);
        }
        Ok(versions)
    }
}
