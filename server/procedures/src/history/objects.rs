//! Events as JSON objects: one in each line, indented, or in an array. Only one is in memory at a time.

use std::io::BufRead;

use super::fields::Fields;
use super::scanner::{Problem, Scanner, is_line_end};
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
        let mut end = End::default();
        let text = from.until(|byte| end.is_before(byte))?;
        let text = text.trim_ascii_end();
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

/// Search for the end of an object. serde_json checks its syntax afterwards.
#[derive(Default)]
struct End {
    depth: u32,
    is_in_text: bool,
    is_escaped: bool,
    is_closed: bool,
    /// Last byte that is not white space.
    last: u8,
}

impl End {
    #[inline(always)]
    fn is_before(&mut self, byte: u8) -> bool {
        if self.is_in_text {
            self.is_in_text = self.is_escaped || byte != b'"';
            self.is_escaped = !self.is_escaped && byte == b'\\';
            return byte == b'\n';
        }
        match byte {
            _ if self.is_closed => return true,
            ..=b' ' => return false,
            b'"' => self.is_in_text = true,
            // This is the next event, so the current one was cut short.
            b'{' if self.depth > 0 && !b":,[".contains(&self.last) => return true,
            b'{' => self.depth += 1,
            b'}' => {
                self.depth -= 1;
                self.is_closed = self.depth == 0;
            }
            _ => {}
        }
        self.last = byte;
        false
    }
}
