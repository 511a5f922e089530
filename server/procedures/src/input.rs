//! Files that users name, and the standard input, which is named `-`.
//!
//! Compression and encoding are recognised by the first bytes, not by the name.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_server::text::{self, Reader};
use anyhow::{Context, Result};

/// Returns the whole text of a small file.
pub fn read(path: &Path) -> Result<String> {
    let read = || {
        let mut bytes = Vec::new();
        unpack(open(path)?)?.read_to_end(&mut bytes)?;
        text::decode(&bytes)
    };
    read().with_context(|| format!("read {}", name(path).display()))
}

fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

fn name(path: &Path) -> &Path {
    if is_stdin(path) { Path::new("standard input") } else { path }
}

fn open(path: &Path) -> io::Result<Reader<'static>> {
    Ok(if is_stdin(path) { buffered(io::stdin()) } else { buffered(File::open(path)?) })
}

fn buffered(from: impl Read + Send + 'static) -> Reader<'static> {
    Box::new(BufReader::new(from))
}

fn unpack(from: Reader<'static>) -> io::Result<Reader<'static>> {
    let (start, from) = text::peek(from, 4)?;
    let problem = match &start[..] {
        [0x1f, 0x8b, ..] => return Ok(buffered(flate2::bufread::MultiGzDecoder::new(from))),
        // pzstd begins with a frame that is skipped.
        [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => {
            return Ok(buffered(zstd::Decoder::with_buffer(from)?));
        }
        b"PAR1" => "it is a Parquet file, which cannot be imported; export to .ndjson.zst for that",
        b"PK\x03\x04" | b"\xd0\xcf\x11\xe0" => {
            "it is a ZIP archive or a workbook; unpack it, or save the sheet as CSV"
        }
        [b'B', b'Z', b'h', b'1'..=b'9'] | b"\xfd7zX" => {
            "it is compressed with bzip2 or xz; unpack it, or use gzip or zstd"
        }
        _ => return Ok(from),
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, problem))
}

/// File of any size that can be read several times, also at once.
#[derive(Clone)]
pub struct Input {
    /// Name for messages.
    pub name: PathBuf,
    file: Arc<File>,
}

impl Input {
    /// Opens a file. The content of a pipe is copied to a temporary file without a name.
    pub fn open(path: &Path) -> Result<Self> {
        let name = name(path).to_owned();
        let failed = || format!("read {}", name.display());
        let kind = (!is_stdin(path)).then(|| path.metadata()).transpose().with_context(failed)?;
        let file = match kind.map(|found| found.file_type()) {
            Some(kind) if kind.is_file() => File::open(path).with_context(failed)?,
            Some(kind) if !kind.is_fifo() => {
                anyhow::bail!("{} is not a regular file or a pipe", name.display())
            }
            _ => {
                let failed = || format!("copy {} to a file in TMPDIR", name.display());
                let mut copy = tempfile::tempfile().with_context(failed)?;
                open(path)
                    .and_then(|mut from| io::copy(&mut from, &mut copy))
                    .with_context(failed)?;
                copy
            }
        };
        Ok(Self { name, file: file.into() })
    }

    /// Returns the bytes as they are on disk.
    pub fn bytes(&self) -> Reader<'static> {
        buffered(Place { file: self.file.clone(), at: 0 })
    }

    /// Returns the text. The caller must check that it is valid UTF-8.
    pub fn text(&self) -> io::Result<Reader<'static>> {
        text::to_utf8(unpack(self.bytes())?)
    }
}

/// Place of one reader in a shared file.
struct Place {
    file: Arc<File>,
    at: u64,
}

impl Read for Place {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(out, self.at).inspect(|read| self.at += *read as u64)
    }
}
