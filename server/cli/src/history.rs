//! History files: events as newline-delimited JSON, plain or compressed with zstd.
//!
//! ```json
//! {"region":"eu","time":1312242084,"stream":"file-LICENSE","type":"FileChanged","data":{"added":202}}
//! ```
//!
//! `region` is the region in which the event happened. `time` is its time, in seconds since 1970. `data`
//! is the payload, byte for byte as written in the file. A payload that is not valid JSON is written as
//! `data_hex` instead. `metadata` holds text pairs and is optional. So are `ms`, the milliseconds after `time`,
//! and `id`. An export also writes the [`Source`] of each event.

mod source;
mod table;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use tempfile::{NamedTempFile, TempPath};

use anabranch_core::{EventId, Origin};
use anabranch_server::hex::{from_hex, to_hex};

pub use source::Source;
use table::Table;

/// Event of a history file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entry {
    /// Region in which the event happened.
    pub region: String,
    /// Time of the event, in milliseconds since 1970.
    pub unix_ms: u64,
    /// Stream of the event.
    pub stream: String,
    /// Type of the event.
    pub kind: String,
    /// Payload of the event. JSON text, unless the file has `data_hex`.
    pub payload: Bytes,
    /// Metadata of the event.
    pub metadata: BTreeMap<String, String>,
    /// Line of the event in the file, from 1; 0 for an entry that is still to be written.
    pub line: u64,
    /// Id of the event, if the file gives one.
    pub id: Option<EventId>,
    /// Source of the event, if it was exported.
    pub source: Option<Source>,
}

impl Entry {
    /// Returns the origin of the event, if it was exported.
    pub fn origin(&self) -> Option<&Origin> {
        self.source.as_ref().map(|source| &source.dot.origin)
    }

    /// Returns the bytes of its names, metadata and payload.
    pub fn bytes(&self) -> usize {
        let metadata: usize =
            self.metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.region.len() + self.stream.len() + self.kind.len() + metadata + self.payload.len()
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    region: String,
    time: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ms: Option<u16>,
    stream: String,
    r#type: String,
    #[serde(borrow, default, deserialize_with = "there")]
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    data_hex: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    source: Option<Source>,
}

/// Reads a value that is present, even if it is `null`.
fn there<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

/// Error that ends the reading or writing of a history file.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The file cannot be opened.
    #[error("open {path}")]
    Open {
        /// Path of the file.
        path: PathBuf,
        /// Error of the system.
        source: io::Error,
    },
    /// The file cannot be read, or its compression is damaged.
    #[error("read {path} at line {line}")]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Line that was being read, from 1.
        line: u64,
        /// Error of the system or of zstd.
        source: io::Error,
    },
    /// The file is a table, which lacks the sources of events.
    #[error("{path} is a Parquet file, which cannot be imported; export to .ndjson.zst for that")]
    Parquet {
        /// Path of the file.
        path: PathBuf,
    },
    /// The line is not a valid event.
    #[error("{path}, line {line}: {problem}")]
    Line {
        /// Path of the file.
        path: PathBuf,
        /// Number of the line, from 1.
        line: u64,
        /// Description of the problem.
        problem: String,
    },
    /// The file cannot be written.
    #[error("write {path}")]
    Write {
        /// Path of the file.
        path: PathBuf,
        /// Error of the system.
        source: io::Error,
    },
}

/// Longest line that is accepted, in bytes. Every allowed event fits.
const LINE_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Time from which a number is surely not in seconds. It means the year 5138, or 1973 in milliseconds.
const SECONDS_END: u64 = 100_000_000_000;
/// Bytes that some editors put before UTF-8 text.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// First bytes of a zstd frame.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// Compression level of zstd for exports. History is compressed once and read often.
const ZSTD_LEVEL: i32 = 9;

/// History file that is being read. Iterates over its entries in order, and ends after the first error.
pub struct HistoryFile {
    path: PathBuf,
    reader: Box<dyn BufRead + Send>,
    line: u64,
    text: Vec<u8>,
    ended: bool,
}

impl HistoryFile {
    /// Opens a file. Recognises compression by the first bytes, not by the file name.
    ///
    /// # Errors
    /// [`HistoryError::Open`], [`HistoryError::Parquet`].
    pub fn open(path: &Path) -> Result<Self, HistoryError> {
        let failed = |source| HistoryError::Open { path: path.to_owned(), source };
        let file = File::open(path).map_err(failed)?;
        let mut plain = BufReader::new(file);
        if plain.fill_buf().map_err(failed)?.starts_with(b"PAR1") {
            return Err(HistoryError::Parquet { path: path.to_owned() });
        }
        let compressed = plain.fill_buf().map_err(failed)?.starts_with(&ZSTD_MAGIC);
        let reader: Box<dyn BufRead + Send> = if compressed {
            Box::new(BufReader::new(
                zstd::stream::read::Decoder::with_buffer(plain).map_err(failed)?,
            ))
        } else {
            Box::new(plain)
        };
        let path = path.to_owned();
        let text = Vec::new();
        Ok(Self { path, reader, line: 0, text, ended: false })
    }

    /// Reads the next line that is not empty into `text`. Returns false at the end.
    fn read_line(&mut self) -> Result<bool, HistoryError> {
        loop {
            self.text.clear();
            self.line += 1;
            let mut bounded = (&mut self.reader).take(LINE_BYTES_MAX);
            let read = bounded.read_until(b'\n', &mut self.text).map_err(|source| {
                HistoryError::Read { path: self.path.clone(), line: self.line, source }
            })?;
            if read == 0 {
                return Ok(false);
            }
            if read as u64 == LINE_BYTES_MAX && !self.text.ends_with(b"\n") {
                let problem = format!("longer than {LINE_BYTES_MAX} bytes");
                return Err(self.bad_line(problem));
            }
            if self.text.starts_with(BYTE_ORDER_MARK) {
                self.text.drain(..BYTE_ORDER_MARK.len());
            }
            if !self.text.trim_ascii().is_empty() {
                return Ok(true);
            }
        }
    }

    fn entry(&self) -> Result<Entry, HistoryError> {
        let line: Line<'_> =
            serde_json::from_slice(&self.text).map_err(|error| self.bad_line(plain(&error)))?;
        let payload = match (line.data, line.data_hex) {
            (Some(json), None) => Bytes::copy_from_slice(json.get().as_bytes()),
            (None, Some(hex)) => from_hex(&hex)
                .ok_or_else(|| self.bad_line("data_hex is not hexadecimal text".to_owned()))?,
            (Some(_), Some(_)) => {
                return Err(self.bad_line("has both data and data_hex".to_owned()));
            }
            (None, None) => return Err(self.bad_line("missing field `data`".to_owned())),
        };
        let Line { region, time, ms, stream, r#type: kind, metadata, id, source, .. } = line;
        // An export has any time that a client gave its event.
        if time >= SECONDS_END && source.is_none() {
            return Err(self.bad_line(format!("time must be in seconds since 1970, but {time} looks like milliseconds or a smaller unit")));
        }
        let unix_ms = time.saturating_mul(1_000).saturating_add(ms.unwrap_or(0).into());
        if ms > Some(999) || i64::try_from(unix_ms).is_err() {
            return Err(self.bad_line("time or ms is too large".to_owned()));
        }
        let bad_id = || self.bad_line("id is not a UUID".to_owned());
        let id = id.map(|text| source::parse_id(&text).ok_or_else(bad_id)).transpose()?;
        Ok(Entry { region, unix_ms, stream, kind, payload, metadata, line: self.line, id, source })
    }

    fn bad_line(&self, problem: String) -> HistoryError {
        HistoryError::Line { path: self.path.clone(), line: self.line, problem }
    }
}

impl Iterator for HistoryFile {
    type Item = Result<Entry, HistoryError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let next = match self.read_line() {
            Ok(true) => self.entry(),
            Ok(false) => {
                self.ended = true;
                return None;
            }
            Err(error) => Err(error),
        };
        self.ended = next.is_err();
        Some(next)
    }
}

/// History file that is being written. It is compressed if its name ends in `.zst`, and a table if
/// its name ends in `.parquet`.
pub struct HistoryWriter {
    path: PathBuf,
    writer: Sealing,
    /// File that is written instead of `path`, if that exists already.
    draft: Option<TempPath>,
}

enum Sealing {
    Table(Box<Table>),
    Plain(BufWriter<Box<dyn Write + Send>>),
    Zstd(zstd::stream::write::Encoder<'static, BufWriter<Box<dyn Write + Send>>>),
}

impl HistoryWriter {
    /// Creates a file. An existing one stays until [`finish`](Self::finish) replaces it.
    ///
    /// # Errors
    /// [`HistoryError::Write`].
    pub fn create(path: &Path) -> Result<Self, HistoryError> {
        let failed = |source| HistoryError::Write { path: path.to_owned(), source };
        let (file, draft) = match (path.symlink_metadata(), path.parent()) {
            (Ok(old), Some(folder)) if old.is_file() => {
                let (file, draft) = NamedTempFile::new_in(folder).map_err(failed)?.into_parts();
                file.set_permissions(old.permissions()).map_err(failed)?;
                (file, Some(draft))
            }
            _ => (File::create(path).map_err(failed)?, None),
        };
        if path.extension().is_some_and(|ending| ending == "parquet") {
            let table = Table::new(file).map_err(io::Error::other).map_err(failed)?;
            return Ok(Self {
                path: path.to_owned(),
                writer: Sealing::Table(Box::new(table)),
                draft,
            });
        }
        let plain = BufWriter::new(Box::new(file) as Box<dyn Write + Send>);
        let writer = if path.extension().is_some_and(|ending| ending == "zst") {
            Sealing::Zstd(zstd::stream::write::Encoder::new(plain, ZSTD_LEVEL).map_err(failed)?)
        } else {
            Sealing::Plain(plain)
        };
        Ok(Self { path: path.to_owned(), writer, draft })
    }

    /// Returns a writer to standard output, without compression.
    pub fn stdout() -> Self {
        let stdout = BufWriter::new(Box::new(io::stdout()) as Box<dyn Write + Send>);
        Self { path: "standard output".into(), writer: Sealing::Plain(stdout), draft: None }
    }

    /// Adds an entry.
    ///
    /// # Errors
    /// [`HistoryError::Write`].
    pub fn write(&mut self, entry: &Entry) -> Result<(), HistoryError> {
        let written = match &mut self.writer {
            Sealing::Table(table) => table.add(entry).map_err(io::Error::other),
            Sealing::Plain(plain) => plain.write_all(&render(entry)),
            Sealing::Zstd(zstd) => zstd.write_all(&render(entry)),
        };
        written.map_err(|source| HistoryError::Write { path: self.path.clone(), source })
    }

    /// Completes the file. Without this call, a compressed file is damaged.
    ///
    /// # Errors
    /// [`HistoryError::Write`].
    pub fn finish(self) -> Result<(), HistoryError> {
        let finish = match self.writer {
            Sealing::Table(table) => table.finish().map_err(io::Error::other),
            Sealing::Plain(mut plain) => plain.flush(),
            Sealing::Zstd(zstd) => zstd.finish().and_then(|mut plain| plain.flush()),
        };
        let replace = |()| self.draft.map_or(Ok(()), |draft| Ok(draft.persist(&self.path)?));
        finish.and_then(replace).map_err(|source| HistoryError::Write { path: self.path, source })
    }
}

/// Returns the line of an entry, with its line break.
fn render(entry: &Entry) -> Vec<u8> {
    // A payload with line breaks would break the format, even if it is valid JSON.
    let one_line = !entry.payload.contains(&b'\n');
    let data = serde_json::from_slice::<&RawValue>(&entry.payload).ok();
    // A raw value loses the whitespace around it. A payload with such whitespace is written in hex, to
    // keep every byte.
    let data = data.filter(|raw| one_line && raw.get().len() == entry.payload.len());
    let line = Line {
        region: entry.region.clone(),
        time: entry.unix_ms / 1_000,
        ms: Some((entry.unix_ms % 1_000) as u16).filter(|ms| *ms > 0),
        stream: entry.stream.clone(),
        r#type: entry.kind.clone(),
        data,
        data_hex: data.is_none().then(|| to_hex(&entry.payload)),
        metadata: entry.metadata.clone(),
        id: entry.id.map(|id| id.to_string()),
        source: entry.source.clone(),
    };
    let mut text = serde_json::to_vec(&line).expect("texts and numbers have a JSON form");
    text.push(b'\n');
    text
}

/// Returns serde_json's message without its line number, which is always 1 here.
fn plain(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.rsplit_once(" at line ") {
        Some((problem, _)) => format!("{problem} (column {})", error.column()),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = r#"{"region":"eu","time":1312242084,"stream":"file-A","type":"FileChanged","data":{"added": 10}}"#;

    fn written(name: &str, bytes: &[u8]) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        (dir, path)
    }
    fn read(path: &Path) -> Vec<Result<Entry, HistoryError>> {
        HistoryFile::open(path).unwrap().collect()
    }
    fn entry(payload: &'static [u8]) -> Entry {
        Entry {
            region: "eu".into(),
            unix_ms: 5_007,
            id: Some(EventId([7; 16])),
            source: None,
            stream: "s-1".into(),
            kind: "K".into(),
            payload: Bytes::from_static(payload),
            metadata: BTreeMap::from([("trace".into(), "\"x\"".into())]),
            line: 0,
        }
    }

    #[test]
    fn plain_and_compressed_files_read_the_same_whatever_their_name() {
        let text = format!("{LINE}\n\n{LINE}");
        let packed = zstd::encode_all(text.as_bytes(), 3).unwrap();
        let (_a, plain) = written("history.zst", text.as_bytes());
        let (_b, packed) = written("history.ndjson", &packed);
        for path in [plain, packed] {
            let entries: Vec<_> = read(&path).into_iter().map(Result::unwrap).collect();
            assert_eq!(entries.iter().map(|entry| entry.line).collect::<Vec<_>>(), [1, 3]);
            assert_eq!(entries[0].payload, r#"{"added": 10}"#, "byte for byte");
            assert_eq!((entries[0].region.as_str(), entries[0].unix_ms), ("eu", 1_312_242_084_000));
            assert_eq!(
                (entries[0].stream.as_str(), entries[0].kind.as_str()),
                ("file-A", "FileChanged")
            );
        }
    }

    #[test]
    fn a_bad_line_is_named_and_ends_the_reading() {
        for (bad, says) in [
            ("{", "EOF while parsing an object"),
            (r#"{"region":"eu"}"#, "missing field `time`"),
            (r#"{"region":"eu","time":1,"stream":"s","type":"t"}"#, "missing field `data`"),
            (
                r#"{"region":"eu","time":1,"stream":"s","type":"t","data":1,"x":1}"#,
                "unknown field `x`",
            ),
            (
                r#"{"region":"eu","time":1,"stream":"s","type":"t","data_hex":"0g"}"#,
                "data_hex is not hexadecimal",
            ),
        ] {
            let (_dir, path) = written("history", format!("{LINE}\n{bad}\n{LINE}\n").as_bytes());
            let entries = read(&path);
            assert_eq!(entries.len(), 2, "one good, one bad, and no more");
            match entries[1].as_ref().unwrap_err() {
                HistoryError::Line { line: 2, problem, .. } => {
                    assert!(problem.contains(says), "{problem} should say {says}");
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn null_is_a_payload_in_either_form() {
        let line =
            |data: &str| format!(r#"{{"region":"eu","time":1,"stream":"s","type":"t",{data}}}"#);
        let text = format!("{}\n{}\n", line(r#""data":null"#), line(r#""data_hex":"6e756c6c""#));
        let (_dir, path) = written("history", text.as_bytes());
        let entries: Vec<_> = read(&path).into_iter().map(Result::unwrap).collect();
        assert_eq!(
            entries.iter().map(|entry| &entry.payload[..]).collect::<Vec<_>>(),
            [b"null"; 2]
        );
        assert!(text_of(&render(&entries[0])).contains(r#""data":null"#));
    }

    fn text_of(bytes: &[u8]) -> &str {
        std::str::from_utf8(bytes).unwrap()
    }

    #[test]
    fn a_compressed_file_that_was_cut_is_an_error_not_an_end() {
        let packed =
            zstd::encode_all(LINE.repeat(1000).replace("}}{", "}}\n{").as_bytes(), 3).unwrap();
        let (_dir, path) = written("history", &packed[..packed.len() - 5]);
        assert!(matches!(read(&path).last(), Some(Err(HistoryError::Read { .. }))));
    }

    #[test]
    fn what_is_written_reads_back_byte_for_byte() {
        let dir = tempfile::tempdir().unwrap();
        let payloads: [&[u8]; 6] =
            [b"{\"a\": 1}", b"", b"\xff\x00", b"{\"a\":\n1}", b" 1", b"null"];
        for name in ["out.ndjson", "out.ndjson.zst"] {
            let path = dir.path().join(name);
            let mut writer = HistoryWriter::create(&path).unwrap();
            for payload in payloads {
                writer.write(&entry(payload)).unwrap();
            }
            writer.finish().unwrap();
            let back: Vec<_> = read(&path).into_iter().map(Result::unwrap).collect();
            assert_eq!(back.len(), payloads.len());
            for (nth, payload) in payloads.into_iter().enumerate() {
                let line = nth as u64 + 1;
                assert_eq!(back[nth], Entry { line, ..entry(payload) }, "{name}");
            }
        }
        let packed = std::fs::read(dir.path().join("out.ndjson.zst")).unwrap();
        assert!(packed.starts_with(&ZSTD_MAGIC));
    }
}
