//! History files: events as JSON or CSV, plain or compressed. An export is newline-delimited JSON.
//!
//! ```json
//! {"region":"eu","time":1312242084,"stream":"file-LICENSE","type":"FileChanged","data":{"added":202}}
//! ```
//!
//! `region` is the region in which the event happened. `time` is its time, as a date or in seconds since 1970. `data`
//! is the payload, byte for byte as written in the file. A payload that is not valid JSON is written as
//! `data_hex` instead. `metadata` holds text pairs and is optional. So are `ms`, the milliseconds after `time`,
//! `region`, `time`, `tags` and `id`. An export also writes the [`Source`] of each event, and the `holders` of a
//! resident one. A further copy of a retried event is no event for other tools, but an import needs it for the aggregates. So its
//! line is `{"copy":{…}}`.

mod exported;
mod fields;
mod holders;
mod objects;
pub mod old_import;
mod rows;
mod scanner;
mod source;
mod table;
mod tags;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use tempfile::{NamedTempFile, TempPath};

use anabranch_core::query::split_tags;
use anabranch_core::residency::Holders;
use anabranch_core::{EventId, Origin};
use anabranch_server::hex::to_hex;

use crate::input::Input;
pub(crate) use fields::without_zero_fraction;
pub use holders::take_holders;
use objects::Objects;
use rows::Rows;
use scanner::{Problem, Scanner};
pub use source::{Source, parse_id};
pub(crate) use source::{dot_text, parse_dot};
use table::Table;

/// Event of a history file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entry {
    /// Region in which the event happened.
    pub region: String,
    /// Time of the event, in milliseconds since 1970.
    pub unix_ms: u64,
    /// True if the file names no region. `region` is then the one that reads the file.
    pub lacks_region: bool,
    /// True if the file names no time. `unix_ms` is then 0, and the event gets the time of its append.
    pub lacks_time: bool,
    /// Stream of the event.
    pub stream: String,
    /// Type of the event.
    pub kind: String,
    /// Payload of the event. JSON text, unless the file has `data_hex`.
    pub payload: Bytes,
    /// Metadata of the event, with its tags.
    pub metadata: BTreeMap<String, String>,
    /// Line of the event in the file, from 1; 0 for an entry that is still to be written.
    /// In an array and in indented JSON, each event counts as one line.
    pub line: u64,
    /// Id of the event, if the file gives one.
    pub id: Option<EventId>,
    /// The only regions that may hold the payload, if the event was resident.
    pub holders: Option<Holders>,
    /// Source of the event, if it was exported.
    pub source: Option<Source>,
    /// True if a retry has written the event in several regions, and an earlier line has it.
    pub is_copy: bool,
}

impl Entry {
    /// Returns true if the subject of the event is forgotten.
    pub fn is_forgotten(&self) -> bool {
        self.metadata.contains_key(anabranch_core::subject::FORGOTTEN)
    }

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

#[derive(Serialize)]
struct Line<'a> {
    region: String,
    time: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    ms: Option<u16>,
    stream: String,
    r#type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data_hex: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<&'a str, &'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    holders: Vec<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<Source>,
}

/// Error that ends the reading or writing of a history file.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The file cannot be read, or its compression is damaged.
    #[error("read {path} at line {line}")]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Line that was being read, from 1.
        line: u64,
        /// Error of the system or of a decoder.
        source: io::Error,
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

/// Compression level of zstd for exports. History is compressed once and read often.
const ZSTD_LEVEL: i32 = 9;

/// History file that is being read. Iterates over its entries in order, and ends after the first error.
pub struct HistoryFile {
    path: PathBuf,
    region: String,
    scanner: Scanner,
    form: Form,
    /// [`Entry::line`] of the current entry.
    number: u64,
    ended: bool,
}

enum Form {
    Unknown(Input),
    Json(Objects),
    Csv(Box<Rows>),
}

impl HistoryFile {
    /// Begins to read. Events without a region get `region`.
    pub fn open(input: &Input, region: &str) -> Self {
        Self {
            path: input.name.clone(),
            region: region.to_owned(),
            scanner: Scanner { reader: Box::new(io::empty()), line: 1, start: 1 },
            form: Form::Unknown(input.clone()),
            number: 0,
            ended: false,
        }
    }

    fn read(&mut self) -> Result<Option<Entry>, Problem> {
        let from = &mut self.scanner;
        let entry = match &mut self.form {
            Form::Json(objects) => objects.next(from),
            Form::Csv(rows) => rows.next(from),
            Form::Unknown(input) => {
                from.reader = input.text()?;
                self.form = Form::of(from)?;
                return self.read();
            }
        };
        self.number = (self.number + 1).max(if self.form.is_free() { 0 } else { from.start });
        let Some(mut entry) = entry? else { return Ok(None) };
        entry.line = self.number;
        if entry.lacks_region {
            entry.region.clone_from(&self.region);
        }
        Ok(Some(entry))
    }

    /// Returns the error for a problem with the current entry.
    pub fn bad_line(&self, mut problem: String) -> HistoryError {
        let line = self.scanner.start;
        if self.number > 0 && self.number != line {
            problem = format!("event {}: {problem}", self.number);
        }
        HistoryError::Line { path: self.path.clone(), line, problem }
    }
}

impl Form {
    fn of(from: &mut Scanner) -> Result<Self, Problem> {
        // A tab may be the first separator of a header, so the white space of this line is kept.
        let blank = from.until(|byte| !byte.is_ascii_whitespace())?;
        Ok(match from.peek()? {
            None | Some(b'{' | b'[') => Self::Json(Objects::default()),
            Some(_) => {
                let indent = blank.rsplit(['\n', '\r']).next().unwrap_or_default();
                Self::Csv(Box::new(Rows::begin(from, indent)?))
            }
        })
    }

    fn is_free(&self) -> bool {
        matches!(self, Self::Json(objects) if objects.is_free_form)
    }
}

impl Iterator for HistoryFile {
    type Item = Result<Entry, HistoryError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let next = self.read().map_err(|problem| match problem {
            Problem::Read(error) if error.kind() == io::ErrorKind::InvalidData => {
                let problem = format!(
                    "{error}. A history file is JSON or CSV, plain or compressed with gzip or zstd"
                );
                HistoryError::Line { path: self.path.clone(), line: self.scanner.line, problem }
            }
            Problem::Read(source) => {
                HistoryError::Read { path: self.path.clone(), line: self.scanner.line, source }
            }
            Problem::Text(problem) => self.bad_line(problem),
        });
        self.ended = !matches!(next, Ok(Some(_)));
        next.transpose()
    }
}

/// History file that is being written. It is compressed if its name ends in `.zst` or `.gz`, and a table if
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
    Gzip(flate2::write::GzEncoder<BufWriter<Box<dyn Write + Send>>>),
    Zstd(zstd::stream::write::Encoder<'static, BufWriter<Box<dyn Write + Send>>>),
}

impl HistoryWriter {
    /// Creates a file. An existing one stays until [`finish`](Self::finish) replaces it.
    ///
    /// # Errors
    /// [`HistoryError::Write`].
    pub fn create(path: &Path) -> Result<Self, HistoryError> {
        let failed = |source| HistoryError::Write { path: path.to_owned(), source };
        let ending = ending(path).map_err(failed)?;
        let (file, draft) = match (path.symlink_metadata(), path.parent()) {
            (Ok(old), Some(folder)) if old.is_file() => {
                let (file, draft) = NamedTempFile::new_in(folder).map_err(failed)?.into_parts();
                (file, Some(draft))
            }
            _ => (File::create(path).map_err(failed)?, None),
        };
        if ending == "parquet" {
            let table = Table::new(file).map_err(io::Error::other).map_err(failed)?;
            return Ok(Self {
                path: path.to_owned(),
                writer: Sealing::Table(Box::new(table)),
                draft,
            });
        }
        let plain = BufWriter::new(Box::new(file) as Box<dyn Write + Send>);
        let writer = match ending.as_str() {
            "zst" | "zstd" => Sealing::Zstd(zstd::Encoder::new(plain, ZSTD_LEVEL).map_err(failed)?),
            "gz" | "gzip" => {
                Sealing::Gzip(flate2::write::GzEncoder::new(plain, flate2::Compression::default()))
            }
            _ => Sealing::Plain(plain),
        };
        Ok(Self { path: path.to_owned(), writer, draft })
    }

    /// Returns a writer to the caller's standard output, without compression. It gets whole lines.
    pub fn stdout(stdout: Box<dyn Write + Send>) -> Self {
        let stdout = BufWriter::new(stdout);
        Self { path: "standard output".into(), writer: Sealing::Plain(stdout), draft: None }
    }

    /// Adds an entry.
    ///
    /// # Errors
    /// [`HistoryError::Write`].
    pub fn write(&mut self, entry: &Entry) -> Result<(), HistoryError> {
        let written = match &mut self.writer {
            Sealing::Table(_) if entry.is_copy => Ok(()),
            Sealing::Table(table) => table.add(entry).map_err(io::Error::other),
            Sealing::Plain(plain) => plain.write_all(&render(entry)),
            Sealing::Gzip(gzip) => gzip.write_all(&render(entry)),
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
            Sealing::Gzip(gzip) => gzip.finish().and_then(|mut plain| plain.flush()),
            Sealing::Zstd(zstd) => zstd.finish().and_then(|mut plain| plain.flush()),
        };
        let replace = |()| self.draft.map_or(Ok(()), |draft| Ok(draft.persist(&self.path)?));
        finish.and_then(replace).map_err(|source| HistoryError::Write { path: self.path, source })
    }
}

/// Returns the ending of a name in lower case. Refuses one that promises a format which is not written.
fn ending(path: &Path) -> io::Result<String> {
    const OTHERS: &str = "csv tsv xls xlsx ods xml yaml yml sql sqlite avro orc arrow parquet zip 7z tar tgz bz2 xz lz4";
    let of = |path: &Path| path.extension().unwrap_or_default().to_string_lossy().to_lowercase();
    let last = of(path);
    let is_packed = ["zst", "zstd", "gz", "gzip"].contains(&last.as_str());
    let format = if is_packed { of(&path.with_extension("")) } else { last.clone() };
    if last != "parquet" && OTHERS.split(' ').any(|other| other == format) {
        return Err(io::Error::other(
            "an export cannot have this format; end the name in .ndjson, .ndjson.zst, .ndjson.gz or .parquet",
        ));
    }
    Ok(last)
}

/// Returns the line of an entry, with its line break.
fn render(entry: &Entry) -> Vec<u8> {
    // A payload with line breaks would break the format, even if it is valid JSON.
    let one_line = !entry.payload.contains(&b'\n');
    let data = serde_json::from_slice::<&RawValue>(&entry.payload).ok();
    // A raw value loses the whitespace around it. A payload with such whitespace is written in hex, to
    // keep every byte.
    let data = data.filter(|raw| one_line && raw.get().len() == entry.payload.len());
    let (tags, metadata) = split_tags(&entry.metadata);
    let line = Line {
        region: entry.region.clone(),
        time: entry.unix_ms / 1_000,
        ms: Some((entry.unix_ms % 1_000) as u16).filter(|ms| *ms > 0),
        stream: entry.stream.clone(),
        r#type: entry.kind.clone(),
        data,
        data_hex: data.is_none().then(|| to_hex(&entry.payload)),
        metadata,
        tags,
        id: entry.id.map(|id| id.to_string()),
        holders: entry.holders.iter().flat_map(Holders::names).collect(),
        source: entry.source.clone(),
    };
    let mut text = serde_json::to_vec(&line).expect("texts and numbers have a JSON form");
    if entry.is_copy {
        text = [br#"{"copy":"#, &text[..], b"}"].concat();
    }
    text.push(b'\n');
    text
}

/// Returns serde_json's message about a text that begins in line `start`.
fn plain(error: &serde_json::Error, start: u64) -> String {
    match error.line() as u64 {
        ..=1 => format!("{} (column {})", cause(error), error.column()),
        line => format!("{} (line {}, column {})", cause(error), start + line - 1, error.column()),
    }
}

/// Returns serde_json's message without its place.
fn cause(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.rsplit_once(" at line ").map_or(&*text, |(cause, _)| cause).to_owned()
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
        HistoryFile::open(&Input::open(path).unwrap(), "eu").collect()
    }
    fn entry(payload: &'static [u8]) -> Entry {
        Entry {
            region: "eu".into(),
            unix_ms: 5_007,
            id: Some(EventId([7; 16])),
            holders: "ch,eu".parse().ok(),
            source: None,
            stream: "s-1".into(),
            kind: "K".into(),
            payload: Bytes::from_static(payload),
            metadata: BTreeMap::from([("trace".into(), "\"x\"".into())]),
            ..Entry::default()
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
    fn the_numbers_that_ids_depend_on_count_lines_or_else_events() {
        let indented = LINE.replace(',', ",\r\n  ");
        for (text, numbers) in [
            (format!("\r\n{LINE}\r\n\r\n{LINE}\r\n{LINE}"), [2, 4, 5]),
            (format!("{LINE}{LINE}\n\n\n{LINE}"), [1, 2, 4]),
            (format!("\n{LINE}\n\n{indented}\n\n{LINE}"), [2, 3, 4]),
            (format!("[\n{LINE},\n\n{indented},{LINE}]"), [1, 2, 3]),
        ] {
            let (_dir, path) = written("history", text.as_bytes());
            let found = Vec::from_iter(read(&path).into_iter().map(|entry| entry.unwrap().line));
            assert_eq!(found, numbers, "{text}");
        }
    }

    #[test]
    fn a_bad_line_is_named_and_ends_the_reading() {
        for (bad, says) in [
            ("{", "key must be a string (line 3, column 1)"),
            (&format!(r#"{{"data":"{}"}}"#, "a".repeat(8 << 20)), "longer than 8388608 bytes"),
            (r#"{"stream":"s","type":"t","data":1,"holders":[]}"#, "holders: at least one region"),
            (r#"{"region":"eu"}"#, "missing field `stream`"),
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
        for name in ["out.ndjson", "out.ndjson.zst", "out.ndjson.gz"] {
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
        assert!(packed.starts_with(&[0x28, 0xb5, 0x2f, 0xfd]));
    }
}
