//! Text that users bring: UTF-8, or UTF-16 with a byte order mark. No character is ever replaced.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

/// Problem of a text that cannot be decoded.
pub const NOT_UNICODE: &str =
    "is neither UTF-8 nor UTF-16 with a byte order mark; save the file as UTF-8";

/// Decodes a whole text.
///
/// # Errors
/// [`ErrorKind::InvalidData`], with the line.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if is_malformed {
        let before = text.chars().take_while(|c| *c != char::REPLACEMENT_CHARACTER);
        let line = before.filter(|c| *c == '\n').count() + 1;
        return Err(io::Error::new(ErrorKind::InvalidData, format!("line {line} {NOT_UNICODE}")));
    }
    Ok(text.into_owned())
}

/// Decodes a stream to UTF-8. It fails with [`ErrorKind::InvalidData`] once the text before a fault is read.
pub fn reader(from: impl BufRead) -> impl BufRead {
    BufReader::new(Decoding {
        from,
        decoder: UTF_8.new_decoder(),
        ready: VecDeque::new(),
        end: None,
    })
}

/// Stream that is being decoded.
struct Decoding<R> {
    from: R,
    decoder: Decoder,
    /// Decoded bytes that were not read yet. A read may have no room for a whole character.
    ready: VecDeque<u8>,
    /// Last result of the decoder, once it must not be called again.
    end: Option<DecoderResult>,
}

impl<R: BufRead> Read for Decoding<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.ready.is_empty() && self.end.is_none() {
            let bytes = self.from.fill_buf()?;
            let is_last = bytes.is_empty();
            let mut part = [0; 4096];
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(bytes, &mut part, is_last);
            self.from.consume(read);
            self.ready.extend(&part[..written]);
            if is_last || matches!(result, DecoderResult::Malformed(..)) {
                self.end = Some(result);
            }
        }
        if self.ready.is_empty() && matches!(self.end, Some(DecoderResult::Malformed(..))) {
            return Err(io::Error::new(ErrorKind::InvalidData, NOT_UNICODE));
        }
        self.ready.read(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "é🙂\r\n\u{fffd}\n";

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(order).collect()
    }

    /// Returns the text that a stream of single bytes gives, and true if it ends without an error.
    fn streamed(bytes: &[u8]) -> (String, bool) {
        let mut text = Vec::new();
        let end = reader(BufReader::with_capacity(1, bytes)).read_to_end(&mut text);
        (String::from_utf8(text).unwrap(), end.is_ok())
    }

    #[test]
    fn each_encoding_gives_the_same_text() {
        for text in ["", TEXT, &TEXT.repeat(2_000)] {
            let marked = format!("\u{feff}{text}").into();
            let [little, big] = [u16::to_le_bytes, u16::to_be_bytes].map(|to| utf16(text, to));
            for bytes in [text.into(), marked, little, big] {
                assert_eq!(decode(&bytes).unwrap(), text);
                assert_eq!(streamed(&bytes), (text.to_owned(), true));
                assert_eq!(io::read_to_string(reader(&bytes[..])).unwrap(), text);
            }
        }
    }

    #[test]
    fn a_fault_is_refused_at_its_place() {
        let good = utf16("a\n", u16::to_le_bytes);
        for bytes in [
            b"a\n\xe9b".to_vec(),
            b"a\n\xf0\x9f".to_vec(),
            [&good[..], b"\x00\xd8b\x00"].concat(),
            [&good[..], b"b"].concat(),
        ] {
            assert_eq!(decode(&bytes).unwrap_err().to_string(), format!("line 2 {NOT_UNICODE}"));
            assert_eq!(streamed(&bytes), ("a\n".to_owned(), false));
        }
    }
}
