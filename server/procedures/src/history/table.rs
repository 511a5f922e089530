//! Events as a table in a Parquet file, for tools that query history.

use std::fs::File;
use std::sync::Arc;

use anabranch_core::happened::TIME_KEY;
use anabranch_core::json::is_unicode;
use anabranch_core::query::split_tags;
use anabranch_server::utc::CALENDAR_END_MS;
use bytes::Bytes;
use parquet::basic::{Compression, ZstdLevel};
use parquet::data_type::{ByteArray, ByteArrayType, DataType, Int64Type};
use parquet::errors::Result;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;

use super::Entry;

/// Columns, in the order in which [`Table::write_rows`] writes them.
const SCHEMA: &str = "message event {
    required int64 line;
    optional int64 time (TIMESTAMP(MILLIS, true));
    required binary region (STRING);
    required binary stream (STRING);
    required binary type (STRING);
    optional binary id (STRING);
    optional binary dot (STRING);
    required binary metadata (JSON);
    optional binary data (JSON);
    optional binary data_bytes;
    required binary tags (JSON);
    optional binary holders (STRING);
}";
/// Bytes of memory at which the waiting rows are written as one row group.
const GROUP_BYTES: usize = if cfg!(test) { 2 * ROW_BYTES } else { 64 * 1024 * 1024 };
/// Bytes of memory that a row takes besides its texts, about.
const ROW_BYTES: usize = 1024;
/// Bytes of memory that a pair of metadata takes besides its texts, about.
const PAIR_BYTES: usize = 128;

/// Parquet file that is being written.
pub(super) struct Table {
    file: SerializedFileWriter<File>,
    rows: Vec<Entry>,
    bytes: usize,
    lines: u64,
}

impl Table {
    pub(super) fn new(file: File) -> Result<Self> {
        let schema = Arc::new(parse_message_type(SCHEMA)?);
        let zstd = Compression::ZSTD(ZstdLevel::default());
        let properties = Arc::new(WriterProperties::builder().set_compression(zstd).build());
        let file = SerializedFileWriter::new(file, schema, properties)?;
        Ok(Self { file, rows: Vec::new(), bytes: 0, lines: 0 })
    }

    pub(super) fn add(&mut self, entry: &Entry) -> Result<()> {
        self.lines += 1;
        self.bytes += ROW_BYTES + PAIR_BYTES * entry.metadata.len() + entry.bytes();
        let mut row = Entry { line: self.lines, ..entry.clone() };
        if row.unix_ms >= CALENDAR_END_MS {
            row.metadata.insert(TIME_KEY.to_owned(), row.unix_ms.to_string());
        }
        self.rows.push(row);
        if self.bytes >= GROUP_BYTES { self.write_rows() } else { Ok(()) }
    }

    pub(super) fn finish(mut self) -> Result<()> {
        if !self.rows.is_empty() {
            self.write_rows()?;
        }
        self.file.close().map(drop)
    }

    fn write_rows(&mut self) -> Result<()> {
        let numbers: [fn(&Entry) -> Option<u64>; 2] =
            [|row| Some(row.line), |row| Some(row.unix_ms).filter(|time| *time < CALENDAR_END_MS)];
        let texts: [fn(&Entry) -> Option<Bytes>; 10] = [
            |row| Some(row.region.clone().into()),
            |row| Some(row.stream.clone().into()),
            |row| Some(row.kind.clone().into()),
            |row| Some(row.id?.to_string().into()),
            |row| Some(row.source.as_ref()?.dot.to_string().into()),
            |row| Some(serde_json::json!(split_tags(&row.metadata).1).to_string().into()),
            |row| is_json(&row.payload).then(|| row.payload.clone()),
            |row| (!is_json(&row.payload)).then(|| row.payload.clone()),
            |row| Some(serde_json::json!(split_tags(&row.metadata).0).to_string().into()),
            |row| Some(row.holders.as_ref()?.to_string().into()),
        ];
        let rows = std::mem::take(&mut self.rows);
        self.bytes = 0;
        let mut group = self.file.next_row_group()?;
        for number in numbers {
            write_column::<Int64Type>(
                &mut group,
                rows.iter().map(|row| Some(number(row)? as i64)),
            )?;
        }
        for text in texts {
            let cells = rows.iter().map(|row| text(row).map(ByteArray::from));
            write_column::<ByteArrayType>(&mut group, cells)?;
        }
        group.close().map(drop)
    }
}

/// Returns true if strict readers take the payload for JSON. DuckDB refuses a whole file otherwise.
fn is_json(payload: &[u8]) -> bool {
    serde_json::from_slice(payload).is_ok_and(is_unicode)
}

fn write_column<T: DataType>(
    group: &mut SerializedRowGroupWriter<'_, File>,
    cells: impl Iterator<Item = Option<T::T>>,
) -> Result<()> {
    let mut present = Vec::new();
    let cells = cells.inspect(|cell| present.push(i16::from(cell.is_some())));
    let values: Vec<_> = cells.flatten().collect();
    let mut column = group.next_column()?.expect("the schema has a column for each field");
    column.typed::<T>().write_batch(&values, Some(&present), None)?;
    column.close()
}

#[cfg(test)]
mod tests {
    use parquet::file::reader::{FileReader, SerializedFileReader};
    use parquet::record::RowAccessor;

    use super::*;

    #[test]
    fn text_that_is_cut_inside_a_character_does_not_count_as_json() {
        assert!(is_json(br#"["\ud83d\ude00", 1e400]"#));
        assert!(!is_json(br#"["\ud83d"]"#) && !is_json(br#"{"\uDE00":1}"#));
    }

    #[test]
    fn a_time_in_nanoseconds_goes_into_the_metadata() {
        let file = tempfile::tempfile().unwrap();
        let mut table = Table::new(file.try_clone().unwrap()).unwrap();
        table.add(&Entry { unix_ms: 1_767_225_600_000_000_000, ..Entry::default() }).unwrap();
        table.finish().unwrap();
        let row = SerializedFileReader::new(file).unwrap().into_iter().next().unwrap().unwrap();
        assert!(row.get_timestamp_millis(1).is_err());
        assert_eq!(row.get_string(7).unwrap(), r#"{"$time":"1767225600000000000"}"#);
    }

    #[test]
    fn rows_are_read_back_from_several_groups() {
        let file = tempfile::tempfile().unwrap();
        let mut table = Table::new(file.try_clone().unwrap()).unwrap();
        for payload in ["{}", "no JSON", "3"] {
            let stream = "s-1".to_owned();
            let metadata = [("$tag:x".to_owned(), String::new())].into();
            let payload = payload.into();
            let holders = "ch,eu".parse().ok();
            table
                .add(&Entry {
                    unix_ms: 1_500,
                    stream,
                    payload,
                    metadata,
                    holders,
                    ..Entry::default()
                })
                .unwrap();
        }
        table.finish().unwrap();
        let reader = SerializedFileReader::new(file).unwrap();
        assert_eq!(reader.num_row_groups(), 2);
        let rows: Vec<_> = reader.into_iter().map(Result::unwrap).collect();
        let data: Vec<_> =
            rows.iter().map(|row| row.get_string(8).ok().map(String::as_str)).collect();
        assert_eq!(data, [Some("{}"), None, Some("3")]);
        assert_eq!(rows[1].get_bytes(9).unwrap().data(), b"no JSON");
        assert_eq!(rows[2].get_long(0).unwrap(), 3);
        assert_eq!(rows[2].get_timestamp_millis(1).unwrap(), 1_500);
        assert_eq!(rows[2].get_string(3).unwrap(), "s-1");
        assert_eq!(rows[2].get_string(10).unwrap(), r#"["x"]"#);
        assert_eq!(rows[2].get_string(11).unwrap(), "ch,eu");
    }
}
