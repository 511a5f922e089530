//! The master key, which wraps all other keys. It is the same on every node of every region.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use std::{fmt, io};

use anabranch_log::archive::KeyId;
use ring::digest::{SHA256, digest};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

use super::KeyError;
use crate::hex::{from_hex, to_hex};

/// Longest wait for the file or the command.
const READ_WITHIN: Duration = Duration::from_secs(30);
/// Most bytes that are read from them.
const TEXT_BYTES: u64 = 65 * 100;
const FORM: &str = "it must be 64 hexadecimal digits";

/// A master key. During a rotation, it comes with other keys that unwrap too.
#[derive(Clone, PartialEq, Eq)]
pub struct Master {
    key: [u8; 32],
    others: Vec<Self>,
}

impl From<[u8; 32]> for Master {
    fn from(key: [u8; 32]) -> Self {
        Self { key, others: Vec::new() }
    }
}

impl fmt::Debug for Master {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Master(..)")
    }
}

/// Use of bytes that are derived from the master key.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Recognise = 1,
    Sign = 2,
    Wrap = 3,
    WrapDataKeys = 4,
    File = 5,
    State = 6,
    Shared = 7,
}

impl Master {
    /// Adds a key that only unwraps.
    pub fn or(mut self, other: Self) -> Self {
        self.others.push(other);
        self
    }

    /// Returns the beginning of the SHA-256 of its digits, which an operator can compute too.
    pub(super) fn id(&self) -> KeyId {
        let hash = digest(&SHA256, to_hex(&self.key).as_bytes());
        KeyId(*hash.as_ref().first_chunk().expect("a hash has 32 bytes"))
    }

    pub(super) fn secret(&self) -> &[u8; 32] {
        &self.key
    }

    /// Returns true if both wrap with the same key.
    pub(super) fn is(&self, other: &Self) -> bool {
        self.key == other.key
    }

    /// Yields the keys that unwrap, this one first.
    pub(super) fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.others)
    }

    /// Returns bytes that only a holder of the master key can compute.
    pub(super) fn derive<const N: usize>(&self, purpose: Purpose, from: &[u8]) -> [u8; N] {
        let mut bytes = [0; N];
        blake3::Hasher::new_keyed(&self.key)
            .update(&[purpose as u8])
            .update(from)
            .finalize_xof()
            .fill(&mut bytes);
        bytes
    }
}

/// Source of the master key, or of the disk keys.
#[derive(Debug, Clone)]
pub enum MasterSource {
    /// A file with 64 hexadecimal digits for each key.
    File(PathBuf),
    /// A program that prints these digits, and its arguments.
    Command(String, Vec<String>),
    /// The keys themselves, for simulations.
    Given(Vec<Master>),
}

impl MasterSource {
    /// Returns the first key, with the others.
    ///
    /// # Errors
    /// [`KeyError::Source`].
    pub async fn read(&self) -> Result<Master, KeyError> {
        let all = self.read_all().await.map_err(KeyError::Source)?;
        all.into_iter().reduce(Master::or).ok_or_else(|| KeyError::Source(io::Error::other(FORM)))
    }

    /// Returns at least one key.
    ///
    /// # Errors
    /// The source cannot be read, or holds something else than keys.
    pub async fn read_all(&self) -> io::Result<Vec<Master>> {
        tokio::time::timeout(READ_WITHIN, self.ask()).await?
    }

    async fn ask(&self) -> io::Result<Vec<Master>> {
        match self {
            Self::Given(keys) => Ok(keys.clone()),
            Self::File(path) => parse(tokio::fs::File::open(path).await?).await,
            Self::Command(program, arguments) => {
                let mut child = Command::new(program)
                    .args(arguments)
                    .stdin(Stdio::null())
                    .stdout(Stdio::piped())
                    .kill_on_drop(true)
                    .spawn()?;
                let master = parse(child.stdout.take().expect("the output is piped")).await;
                let status = child.wait().await?;
                if status.success() {
                    master
                } else {
                    Err(io::Error::other(format!("{program} ended with {status}")))
                }
            }
        }
    }
}

async fn parse(from: impl AsyncRead + Unpin) -> io::Result<Vec<Master>> {
    let mut bytes = Vec::new();
    from.take(TEXT_BYTES).read_to_end(&mut bytes).await?;
    parse_keys(&crate::text::decode(&bytes)?)
}

/// Reads the text of a file of master keys or disk keys.
///
/// # Errors
/// It has no key, or something else.
pub fn parse_keys(text: &str) -> io::Result<Vec<Master>> {
    let key = |word| Some(Master::from(<[u8; 32]>::try_from(&from_hex(word)?[..]).ok()?));
    let keys: Option<Vec<_>> = text.split_whitespace().map(key).collect();
    keys.filter(|keys| !keys.is_empty()).ok_or_else(|| io::Error::other(FORM))
}
