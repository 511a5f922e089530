//! The file `writer` names the only installation whose schedule may write to a place.
//!
//! A trial restore has the log, the keys and perhaps the configuration of production. Only an operator can tell it
//! from a real one.

use anabranch_core::Incarnation;

use crate::{Error, Place};

const FILE: &str = "writer";
const BYTES_MAX: u64 = 64;

/// Holder of the right to write scheduled backups or keys to a place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    /// An installation that was never restored.
    Original,
    /// The installation that this restorer has begun.
    Restored(Incarnation),
    /// One log, chosen by an operator. It later names its installation instead.
    Chosen(Incarnation),
}

impl Writer {
    fn encode(self) -> String {
        match self {
            Self::Original => "original\n".to_owned(),
            Self::Restored(life) => format!("restored {life}\n"),
            Self::Chosen(life) => format!("chosen {life}\n"),
        }
    }

    fn decode(file: &[u8]) -> Option<Self> {
        let life = |hex| u128::from_str_radix(hex, 16).ok().map(Incarnation);
        match str::from_utf8(file).ok()?.split_whitespace().collect::<Vec<_>>()[..] {
            ["original"] => Some(Self::Original),
            ["restored", hex] => life(hex).map(Self::Restored),
            ["chosen", hex] => life(hex).map(Self::Chosen),
            _ => None,
        }
    }
}

impl Place {
    /// Returns the writer of this place, if it has one.
    pub async fn writer(&self) -> Result<Option<Writer>, Error> {
        match self.get(FILE, BYTES_MAX).await {
            Err(Error::Missing { .. }) => Ok(None),
            found => Writer::decode(&found?).map(Some).ok_or(Error::Damaged { file: FILE.into() }),
        }
    }

    /// Gives this place to a writer.
    pub async fn set_writer(&self, writer: Writer) -> Result<(), Error> {
        self.put(FILE, writer.encode().into()).await
    }
}
