//! The file `writer` names the only installation whose schedule may write to a place.
//!
//! A trial restore has the log, the keys and perhaps the configuration of production. Only an operator can tell it
//! from a real one. A copy of the disks is even the same installation, so a [`Claim`] names the nodes too.

use anabranch_core::Incarnation;
use anabranch_log::archive::Claim;

use crate::{Error, Place};

const FILE: &str = "writer";
const BYTES_MAX: u64 = 64;
const CLAIM_BYTES_MAX: u64 = 1 << 20;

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

    /// Returns true if the claim for `life` is missing or outdated.
    ///
    /// # Errors
    /// [`Error::Claimed`] if it names other nodes.
    pub async fn check_claim(&self, life: Incarnation, own: &Claim) -> Result<bool, Error> {
        match self.get(&Claim::file(life), CLAIM_BYTES_MAX).await {
            Err(Error::Missing { .. }) => Ok(true),
            found => Ok(own.check(Some(&found?))?),
        }
    }

    /// Names the nodes that write here for `life`.
    pub async fn set_claim(&self, life: Incarnation, own: &Claim) -> Result<(), Error> {
        self.put(&Claim::file(life), own.encode()).await
    }

    /// Names these nodes in the claims for all incarnations.
    pub async fn replace_claims(&self, own: &Claim) -> Result<(), Error> {
        for file in self.files().await?.iter().filter(|file| file.starts_with(Claim::PREFIX)) {
            self.put(file, own.encode()).await?;
        }
        Ok(())
    }

    /// Returns true unless this place has the claims of other logs only. A region that was rebuilt may follow those of its
    /// own cluster.
    pub async fn is_open_to(&self, life: Incarnation, own: &Claim) -> Result<bool, Error> {
        if self.has(&Claim::file(life)).await? {
            return Ok(true);
        }
        let mut is_open = true;
        for file in self.files().await?.iter().filter(|file| file.starts_with(Claim::PREFIX)) {
            if life.is_of_guest() && own.has_cluster_of(&self.get(file, CLAIM_BYTES_MAX).await?) {
                return Ok(true);
            }
            is_open = false;
        }
        Ok(is_open)
    }

    /// Gives this place to a writer.
    pub async fn set_writer(&self, writer: Writer) -> Result<(), Error> {
        self.put(FILE, writer.encode().into()).await
    }
}
