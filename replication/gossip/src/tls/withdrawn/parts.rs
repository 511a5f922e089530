//! Splits the file `tls.withdrawn` into its parts, which may be in PEM and in DER.
//!
//! An ordinary PEM parser passes over what it does not know. A certificate that is passed over would stay valid.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

const BEGIN: &[u8] = b"-----BEGIN ";
const CUT: &str = "is cut short or damaged";

/// A certificate or a list, unless it is damaged.
pub(super) struct Part {
    /// Content, as far as it can be decoded.
    pub(super) der: Vec<u8>,
    pub(super) problem: Option<&'static str>,
}

/// Returns the parts of a file. Plain text between them is a comment.
pub(super) fn split(file: &[u8]) -> Vec<Part> {
    // A file with DER is not text, and stays as it is.
    let (text, _, is_binary) = encoding_rs::UTF_8.decode(file);
    let mut parts = Vec::new();
    let mut rest = if is_binary { file } else { text.as_bytes() };
    while !rest.is_empty() {
        if let Some(length) = der_length(rest) {
            let end = length.min(find(rest, BEGIN).unwrap_or(rest.len()));
            parts.push(Part { der: rest[..end].to_vec(), problem: (end < length).then_some(CUT) });
            rest = &rest[end..];
            continue;
        }
        let begins_part = |tail: &[u8]| tail.starts_with(BEGIN) || der_length(tail).is_some();
        let end = (1..rest.len()).find(|at| begins_part(&rest[*at..])).unwrap_or(rest.len());
        let text = String::from_utf8_lossy(&rest[..end]);
        let mut comment = &*text;
        if rest.starts_with(BEGIN) {
            let part;
            (part, comment) = section(&text);
            parts.push(part);
        }
        let is_all = parts.is_empty() && end == rest.len() && !comment.trim().is_empty();
        if is_all || !is_comment(comment) {
            let problem = Some("is neither PEM nor DER");
            parts.push(Part { der: rest[..end].to_vec(), problem });
        }
        rest = &rest[end..];
    }
    parts
}

pub(super) fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    (0..bytes.len()).find(|at| bytes[*at..].starts_with(wanted))
}

/// Returns the length of the long DER sequence that begins here. Its first two bytes occur in no UTF-8 text.
fn der_length(bytes: &[u8]) -> Option<usize> {
    let [0x30, form @ 0x81..=0x84, rest @ ..] = bytes else { return None };
    let digits = rest.get(..usize::from(form - 0x80))?;
    let content = digits.iter().fold(0, |sum: usize, digit| sum << 8 | usize::from(*digit));
    Some(content.saturating_add(2 + digits.len()))
}

/// Decodes the PEM section that a text begins with. Returns the text after it too.
fn section(text: &str) -> (Part, &str) {
    let mut pieces = text.splitn(5, "-----").skip(2);
    let body: String = pieces.next().unwrap_or_default().split_whitespace().collect();
    let has_end = pieces.next().is_some_and(|label| label.starts_with("END "));
    if let (true, Some(after), Ok(der)) = (has_end, pieces.next(), STANDARD.decode(&body)) {
        return (Part { der, problem: None }, after);
    }
    let start = body.as_bytes().chunks(4).map_while(|four| STANDARD.decode(four).ok());
    (Part { der: start.flatten().collect(), problem: Some(CUT) }, "")
}

fn is_comment(text: &str) -> bool {
    !["-----B", "BEGIN ", "-----END"].iter().any(|remnant| text.contains(remnant))
        && !text.chars().any(|letter| letter.is_control() && !letter.is_whitespace())
}
