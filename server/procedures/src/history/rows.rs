//! Events as CSV. A header names the field of each column.

use std::collections::BTreeMap;
use std::io::{BufRead, Cursor};

use csv_core::{ReadFieldResult, ReaderBuilder};
use serde_json::value::{RawValue, to_raw_value};

use super::Entry;
use super::fields::Fields;
use super::scanner::{Problem, Scanner, check_length, is_line_end, unicode};

const COLUMNS: [&str; 12] = [
    "stream", "type", "data", "data_hex", "time", "ms", "region", "metadata", "tags", "id",
    "holders", "source",
];
const JSON_COLUMNS: [&str; 4] = ["data", "ms", "metadata", "source"];
/// Most lines above the header, such as a title or Excel's `sep=;`.
const TITLES_MAX: usize = 20;
/// Least number of cells that an event fills. A row with as many is never taken for a title.
const EVENT_CELLS: usize = 3;

/// Reader of rows.
pub struct Rows {
    parser: csv_core::Reader,
    header: Vec<String>,
}

impl Rows {
    /// Reads up to the end of the header, and finds the separator by it. `indent` was already read of the first line.
    pub fn begin(from: &mut Scanner, mut indent: &str) -> Result<Self, Problem> {
        let first = from.line;
        let mut titles = Vec::<(u64, String)>::new();
        while titles.len() <= TITLES_MAX && from.skip(is_line_end)?.is_some() {
            let line = std::mem::take(&mut indent).to_owned() + &from.until(is_line_end)?;
            for separator in *b",;\t|" {
                let header = Vec::from_iter(split(&line, separator)?.iter().map(|cell| name(cell)));
                if !["stream", "type"].iter().all(|wanted| header.iter().any(|one| one == wanted)) {
                    continue;
                }
                check_header(&header)?;
                for (line, title) in &titles {
                    if filled(&split(title, separator)?) >= EVENT_CELLS {
                        from.start = *line;
                        return Err("is a row above the header; move the header to the top"
                            .to_owned()
                            .into());
                    }
                }
                return Ok(Self { parser: parser(separator), header });
            }
            titles.push((from.start, line));
        }
        from.start = first;
        Err("is neither a JSON object nor a CSV header with the columns stream, type and data"
            .to_owned()
            .into())
    }

    pub fn next(&mut self, from: &mut Scanner) -> Result<Option<Entry>, Problem> {
        while from.skip(|byte| is_line_end(byte) || byte == 0x1a)?.is_some() {
            let cells = cells(&mut self.parser, from)?;
            // Joined files repeat their header.
            let is_header = cells.iter().map(|cell| name(cell)).eq(self.header.iter().cloned());
            if filled(&cells) > 0 && !is_header {
                return Ok(Some(self.entry(&cells)?));
            }
        }
        Ok(None)
    }

    fn entry(&self, cells: &[String]) -> Result<Entry, String> {
        let mut values = BTreeMap::new();
        for (nth, cell) in cells.iter().enumerate() {
            match self.header.get(nth).map_or("", String::as_str) {
                _ if cell.trim().is_empty() => {}
                // pandas and R number their rows in a first column without a name.
                "" if nth == 0 && cell.parse::<u64>().is_ok() => {}
                "" => {
                    return Err(format!(
                        "column {} has a value, but no name in the header",
                        nth + 1
                    ));
                }
                name => {
                    values.insert(
                        name,
                        value(name, cell).map_err(|problem| format!("{name}: {problem}"))?,
                    );
                }
            }
        }
        Fields::of(|name| values.get(name).map(|value| &**value)).entry()
    }
}

/// Returns a cell as JSON.
fn value(name: &str, cell: &str) -> Result<Box<RawValue>, String> {
    let text = cell.trim();
    if text.starts_with('"') && !cell.starts_with('"') {
        Err("has a space before its opening quote; remove the spaces after separators".to_owned())
    } else if JSON_COLUMNS.contains(&name) {
        serde_json::from_str(text)
            .map_err(|error| format!("`{text:.40}` is not valid JSON: {error} of the cell"))
    } else if text.contains(['\n', '\r']) {
        Err("has a line break; a quote may not be closed".to_owned())
    } else {
        to_raw_value(text).map_err(|error| error.to_string())
    }
}

fn check_header(header: &[String]) -> Result<(), String> {
    for (nth, name) in header.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
        if !COLUMNS.contains(&name.as_str()) {
            return Err(format!(
                "unknown column `{name:.40}`, expected one of {}; the payload is JSON in `data`",
                COLUMNS.join(", ")
            ));
        }
        if header[..nth].contains(name) {
            return Err(format!("has the column `{name}` twice"));
        }
    }
    Ok(())
}

fn name(cell: &str) -> String {
    cell.trim_matches(|c: char| c.is_whitespace() || c == '"').to_lowercase()
}

fn filled(cells: &[String]) -> usize {
    cells.iter().filter(|cell| !cell.trim().is_empty()).count()
}

fn parser(separator: u8) -> csv_core::Reader {
    ReaderBuilder::new().delimiter(separator).build()
}

fn split(line: &str, separator: u8) -> Result<Vec<String>, Problem> {
    let reader = Box::new(Cursor::new(line.to_owned()));
    cells(&mut parser(separator), &mut Scanner { reader, line: 1, start: 1 })
}

/// Reads one row.
fn cells(parser: &mut csv_core::Reader, from: &mut Scanner) -> Result<Vec<String>, Problem> {
    let mut cells = Vec::new();
    let mut cell = Vec::new();
    let mut part = [0; 1024];
    let mut bytes = 0;
    loop {
        let input = from.reader.fill_buf()?;
        let (result, read, written) = parser.read_field(input, &mut part);
        from.line += input[..read].iter().filter(|byte| **byte == b'\n').count() as u64;
        from.reader.consume(read);
        bytes += read;
        check_length(bytes + size_of_val(&cells[..]))?;
        cell.extend_from_slice(&part[..written]);
        if let ReadFieldResult::Field { .. } = result {
            cells.push(unicode(std::mem::take(&mut cell))?);
        }
        if let ReadFieldResult::Field { record_end: true } | ReadFieldResult::End = result {
            return Ok(cells);
        }
    }
}
