//! Events as JSON objects: one in each line, indented, or in an array. Only one is in memory at a time.

use std::io::{BufRead, Read};

use serde::Deserialize;
use serde_json::Deserializer;
use serde_json::value::RawValue;

use super::fields::Fields;
use super::scanner::{Problem, RECORD_BYTES_MAX, Scanner, check_length, is_line_end};
use super::{Entry, plain};

/// Reader of objects.
#[derive(Default)]
pub struct Objects {
    is_in_array: bool,
    /// True if the file does not have one event in each line. Its events are then counted, not its lines.
    pub is_free_form: bool,
}

impl Objects {
    pub fn next(&mut self, from: &mut Scanner) -> Result<Option<Entry>, Problem> {
        if !self.find(from)? {
            return Ok(None);
        }
        // serde_json reads nothing beyond the closing brace.
        let mut bounded = from.reader.by_ref().take(RECORD_BYTES_MAX as u64 + 1);
        let object = Box::<RawValue>::deserialize(&mut Deserializer::from_reader(&mut bounded));
        check_length(RECORD_BYTES_MAX + 1 - bounded.limit() as usize)?;
        let object = match object {
            Err(error) if error.is_io() => return Err(Problem::Read(error.into())),
            object => object.map_err(|error| plain(&error, from.start))?,
        };
        let text = object.get();
        from.line += text.matches('\n').count() as u64;
        let fields: Fields<'_> =
            serde_json::from_str(text).map_err(|error| plain(&error, from.start))?;
        self.is_free_form |= from.line > from.start;
        Ok(Some(fields.entry()?))
    }

    /// Goes to the next object. Returns false at the end of the file.
    fn find(&mut self, from: &mut Scanner) -> Result<bool, Problem> {
        // `copy` of Windows ends a file with Ctrl-Z.
        let is_gap = |byte: u8| byte.is_ascii_whitespace() || b",\x1a".contains(&byte);
        loop {
            match (from.skip(is_gap)?, self.is_in_array) {
                (Some(b'{'), _) => return Ok(true),
                (Some(b'['), false) | (Some(b']'), true) => {
                    self.is_in_array = !self.is_in_array;
                    self.is_free_form = true;
                    from.reader.consume(1);
                }
                (None, false) => return Ok(false),
                (None, true) => {
                    return Err("the file ends before the `]` of its array".to_owned().into());
                }
                (Some(_), _) => {
                    let found = from.until(is_line_end)?;
                    // The escapes show invisible characters, such as the mark of a joined file.
                    let found = found.escape_debug().to_string();
                    return Err(format!(
                        "expected an event, which is a JSON object, but found `{found:.40}`"
                    )
                    .into());
                }
            }
        }
    }
}
