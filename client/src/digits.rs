//! Decodes payloads, and fails instead of rounding a number.
//!
//! serde does not tell which numbers a type takes as doubles. So a payload with long numbers is decoded once more, with
//! numbers in their places that only a double refuses.

use anabranch_core::json::{DOUBLE_DIGITS, is_long, tokens};
use serde::de::{DeserializeOwned, Error as _};
use serde_json::Error;
use serde_json::value::RawValue;

/// Number that is valid JSON, but too large for a double.
const BEYOND_DOUBLES: &str = "1e999";

/// Decodes JSON text.
pub(crate) fn decode<T: DeserializeOwned>(text: &[u8]) -> Result<T, Error> {
    let decoded = serde_json::from_slice(text)?;
    if may_have_long_number(text)
        && let Some(number) = first_rounded::<T>(serde_json::from_slice(text)?)
    {
        return Err(Error::custom(format!(
            "a double would round the number {number:.60}; decode it as `anabranch_client::field::ExactJson`, or accept the \
             rounding with `serde_json::from_slice(&event.payload)`"
        )));
    }
    Ok(decoded)
}

/// Returns false for most texts without a long number, in one pass. Any exponent that a double lacks has three digits.
fn may_have_long_number(text: &[u8]) -> bool {
    let mut run = 0;
    let mut longest = DOUBLE_DIGITS;
    text.iter().any(|byte| {
        match byte {
            b'0'..=b'9' | b'.' => run += 1,
            b'e' | b'E' if run > 0 => (run, longest) = (0, 2),
            b'-' | b'+' if run == 0 => {}
            _ => (run, longest) = (0, DOUBLE_DIGITS),
        }
        run > longest
    })
}

/// Returns a long number, if `T` takes one as a double.
fn first_rounded<T: DeserializeOwned>(json: &RawValue) -> Option<&str> {
    let is_number = |token: &str| token.starts_with(|c: char| c == '-' || c.is_ascii_digit());
    let is_whole = |token: &str| !token.contains(['.', 'e', 'E']);
    [false, true].into_iter().find_map(|whole| {
        let is_tried = |token: &str| is_number(token) && is_whole(token) == whole && is_long(token);
        let first = tokens(json).find(|token| is_tried(token))?;
        let refuses = |other: &str| {
            let text = String::from_iter(
                tokens(json).map(|token| if is_tried(token) { other } else { token }),
            );
            serde_json::from_str::<T>(&text).is_err_and(|error| error.is_syntax())
        };
        // An integer of 128 bits keeps its digits. It refuses a fraction too.
        (refuses(BEYOND_DOUBLES) && !refuses("1.5")).then_some(first)
    })
}
