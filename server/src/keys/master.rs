//! The master key, which wraps all other keys. It is the same on every node of every region.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

use super::KeyError;
use crate::hex::from_hex;

/// Longest wait for the file or the command.
const READ_WITHIN: Duration = Duration::from_secs(30);
/// Most bytes that are read from them.
const TEXT_BYTES: u64 = 1024;

/// A master key.
#[derive(Clone)]
pub struct Master([u8; 32]);

impl From<[u8; 32]> for Master {
    fn from(bytes: [u8; 32]) -> Self {
        Self(bytes)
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
}

impl Master {
    /// Returns bytes that only a holder of the master key can compute.
    pub(super) fn derive<const N: usize>(&self, purpose: Purpose, from: &[u8]) -> [u8; N] {
        let mut bytes = [0; N];
        blake3::Hasher::new_keyed(&self.0)
            .update(&[purpose as u8])
            .update(from)
            .finalize_xof()
            .fill(&mut bytes);
        bytes
    }
}

/// Source of the master key.
#[derive(Debug, Clone)]
pub enum MasterSource {
    /// A file with 64 hexadecimal digits.
    File(PathBuf),
    /// A program that prints these digits, and its arguments.
    Command(String, Vec<String>),
    /// The key itself, for simulations.
    Given(Master),
}

impl MasterSource {
    /// Returns the master key.
    ///
    /// # Errors
    /// [`KeyError::Source`].
    pub async fn read(&self) -> Result<Master, KeyError> {
        let read = tokio::time::timeout(READ_WITHIN, self.ask()).await;
        read.unwrap_or_else(|late| Err(late.into())).map_err(KeyError::Source)
    }

    async fn ask(&self) -> io::Result<Master> {
        match self {
            Self::Given(master) => Ok(master.clone()),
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

async fn parse(from: impl AsyncRead + Unpin) -> io::Result<Master> {
    let mut text = String::new();
    from.take(TEXT_BYTES).read_to_string(&mut text).await?;
    let bytes = from_hex(text.trim()).and_then(|bytes| bytes[..].try_into().ok());
    bytes.map(Master).ok_or_else(|| io::Error::other("it must be 64 hexadecimal digits"))
}
