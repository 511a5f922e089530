//! Text as editors and shells save it: UTF-8 or UTF-16, with or without a byte order mark.
//!
//! Other encodings cannot be told apart, so they are refused. No character is ever replaced.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};
use std::path::Path;

/// Source of bytes.
pub type Reader<'a> = Box<dyn BufRead + Send + 'a>;

/// Problem of a text in another encoding.
pub const NOT_UNICODE: &str = "is neither UTF-8 nor UTF-16; save the file as UTF-8";

/// Returns the first `count` bytes, or all if there are fewer. The reader still begins with them.
///
/// # Errors
/// Those of `from`.
pub fn peek(mut from: Reader<'_>, count: u64) -> io::Result<(Vec<u8>, Reader<'_>)> {
    let mut start = Vec::new();
    from.by_ref().take(count).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(from))))
}

/// Drops a byte order mark, and converts UTF-16 to UTF-8. Other bytes pass without a check.
///
/// # Errors
/// Those of `from`, or the text is in UTF-32.
pub fn to_utf8(from: Reader<'_>) -> io::Result<Reader<'_>> {
    let (start, mut from) = peek(from, 4)?;
    let (mark, order): (usize, Option<ByteOrder>) = match start[..] {
        [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff] => {
            return Err(invalid("the text is in UTF-32; save the file as UTF-8"));
        }
        [0xef, 0xbb, 0xbf, ..] => (3, None),
        [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
        [1..=0xff, 0, 1..=0xff, 0] => (0, Some(u16::from_le_bytes)),
        [0, 1..=0xff, 0, 1..=0xff] => (0, Some(u16::from_be_bytes)),
        _ => (0, None),
    };
    from.read_exact(&mut [0; 3][..mark])?;
    let Some(order) = order else { return Ok(from) };
    Ok(Box::new(BufReader::new(Utf16 { from, order, ready: VecDeque::new() })))
}

/// Returns a whole text, with `\n` at the ends of its lines.
///
/// # Errors
/// [`ErrorKind::InvalidData`] for another encoding.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let mut utf8 = Vec::new();
    to_utf8(Box::new(bytes))?.read_to_end(&mut utf8)?;
    let text = str::from_utf8(&utf8).map_err(|error| {
        let line = utf8[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        invalid(&format!("line {line} {NOT_UNICODE}"))
    })?;
    // Files that were joined, such as a chain of certificates, have marks in the middle.
    Ok(text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n"))
}

/// Reads a file, and [decodes](decode) it.
///
/// # Errors
/// Those of the system, and of [`decode`].
pub fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

fn invalid(problem: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem)
}

type ByteOrder = fn([u8; 2]) -> u16;

/// Converter of UTF-16.
struct Utf16<'a> {
    from: Reader<'a>,
    order: ByteOrder,
    /// Converted bytes that were not read yet.
    ready: VecDeque<u8>,
}

impl Utf16<'_> {
    fn character(&mut self) -> io::Result<char> {
        let damaged = || invalid("the text is in UTF-16, but has half of a character");
        let mut unit = || {
            let mut pair = [0; 2];
            match self.from.read_exact(&mut pair) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(damaged()),
                read => read.map(|()| (self.order)(pair)),
            }
        };
        let first = unit()?;
        match char::from_u32(first.into()) {
            Some(whole) => Ok(whole),
            None => {
                char::decode_utf16([first, unit()?]).next().and_then(Result::ok).ok_or_else(damaged)
            }
        }
    }
}

impl Read for Utf16<'_> {
    /// Reads at most one line, so that the caller knows the line of an error.
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.ready.len() < out.len()
            && self.ready.back() != Some(&b'\n')
            && !self.from.fill_buf()?.is_empty()
        {
            let next = self.character()?;
            self.ready.extend(next.encode_utf8(&mut [0; 4]).as_bytes());
        }
        self.ready.read(out)
    }
}
