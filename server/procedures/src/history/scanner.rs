//! Place in the text of a history file.

use std::io::{self, BufRead};

use anabranch_server::text::NOT_UNICODE;

use crate::input::Reader;

/// Longest text of an event that is accepted, in bytes. Every allowed event fits.
pub const RECORD_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Reason why the next event cannot be read.
pub enum Problem {
    Read(io::Error),
    Text(String),
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Self {
        Self::Read(error)
    }
}

impl From<String> for Problem {
    fn from(problem: String) -> Self {
        Self::Text(problem)
    }
}

/// Reader that counts lines, from 1.
pub struct Scanner {
    pub reader: Reader,
    /// Line of the next byte.
    pub line: u64,
    /// Line in which the current event begins.
    pub start: u64,
}

impl Scanner {
    pub fn peek(&mut self) -> io::Result<Option<u8>> {
        Ok(self.reader.fill_buf()?.first().copied())
    }

    /// Passes over bytes, and returns the first one that stays. An event may begin there.
    pub fn skip(&mut self, is_skipped: fn(u8) -> bool) -> io::Result<Option<u8>> {
        while let Some(byte) = self.peek()?.filter(|byte| is_skipped(*byte)) {
            self.line += u64::from(byte == b'\n');
            self.reader.consume(1);
        }
        self.start = self.line;
        self.peek()
    }

    /// Returns the text before the first byte that `is_end`.
    pub fn until(&mut self, mut is_end: impl FnMut(u8) -> bool) -> Result<String, Problem> {
        let mut text = Vec::new();
        loop {
            let part = self.reader.fill_buf()?;
            let mut taken = 0;
            while taken < part.len() && !is_end(part[taken]) {
                self.line += u64::from(part[taken] == b'\n');
                taken += 1;
            }
            let is_done = taken < part.len() || part.is_empty();
            text.extend_from_slice(&part[..taken]);
            self.reader.consume(taken);
            check_length(text.len())?;
            if is_done {
                return unicode(text);
            }
        }
    }
}

pub fn is_line_end(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

pub fn unicode(bytes: Vec<u8>) -> Result<String, Problem> {
    Ok(String::from_utf8(bytes).map_err(|_| NOT_UNICODE.to_owned())?)
}

pub fn check_length(bytes: usize) -> Result<(), Problem> {
    if bytes > RECORD_BYTES_MAX {
        return Err(format!(
            "longer than {RECORD_BYTES_MAX} bytes, or a bracket or quote is not closed"
        )
        .into());
    }
    Ok(())
}
