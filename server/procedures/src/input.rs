//! Files that users name, and the standard input, which is named `-`.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_server::text;
use anyhow::{Context, Result};

/// Source of bytes.
pub type Reader = Box<dyn BufRead + Send>;

/// Returns the whole text of a small file, with `\n` at the ends of its lines.
pub fn read(path: &Path) -> Result<String> {
    let read = || {
        let mut bytes = Vec::new();
        open(path)?.read_to_end(&mut bytes)?;
        text::decode(&bytes)
    };
    let text = read().with_context(|| format!("read {}", name(path).display()))?;
    // Joined files have marks in the middle. The PEM parser would silently pass over the certificate after one.
    Ok(text.replace("\r\n", "\n").replace("\n\u{feff}", "\n"))
}

fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

fn name(path: &Path) -> &Path {
    if is_stdin(path) { Path::new("standard input") } else { path }
}

fn open(path: &Path) -> io::Result<Reader> {
    Ok(if is_stdin(path) { buffered(io::stdin()) } else { buffered(File::open(path)?) })
}

fn buffered(from: impl Read + Send + 'static) -> Reader {
    Box::new(BufReader::new(from))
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
    pub fn bytes(&self) -> Reader {
        buffered(Place { file: self.file.clone(), at: 0 })
    }

    /// Returns the text in UTF-8. Compression is recognised by the first bytes, because a pipe has no name.
    pub fn text(&self) -> io::Result<Reader> {
        let mut bytes = self.bytes();
        let unpacked = match bytes.fill_buf()? {
            [0x1f, 0x8b, ..] => buffered(flate2::bufread::MultiGzDecoder::new(bytes)),
            // pzstd begins with a frame that is skipped.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                buffered(zstd::Decoder::with_buffer(bytes)?)
            }
            _ => bytes,
        };
        Ok(Box::new(text::reader(unpacked)))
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
