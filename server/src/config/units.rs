//! Durations and sizes as people write them: `500ms`, `64MiB`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A duration with its unit: `500ms`, `2s`, `5m`, `1h30m`, `30 days`. Whole milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span(pub Duration);

/// A number of bytes with its unit: `512B`, `16KiB`, `64Mi`, `1.5 GB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

/// Error for a text that is not a valid duration or size.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid {what}: write a number and a unit, as in {example}")]
pub struct InvalidUnit {
    text: String,
    what: &'static str,
    example: &'static str,
}

const SPANS: [(&str, u64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
const SIZES: [(&str, u64); 4] = [("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30)];

impl Span {
    /// Returns a duration of `millis` milliseconds.
    pub const fn millis(millis: u64) -> Self {
        Self(Duration::from_millis(millis))
    }
}

impl Size {
    /// Returns a size of `mib` mebibytes.
    pub const fn mib(mib: u64) -> Self {
        Self(mib << 20)
    }
    /// Returns the number of bytes, for use in memory.
    pub fn bytes(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}

/// Reads a duration of whole milliseconds.
fn parse_millis(text: &str) -> Option<u64> {
    // Some tools take `M` for months, others for minutes.
    let is_ambiguous = text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M");
    // humantime panics if a sum is exactly 2^64 seconds. Twelve digits cannot make that sum.
    let is_sum = text.trim_start_matches(|c: char| c.is_ascii_digit()).contains(char::is_numeric);
    if is_ambiguous || (is_sum && text.bytes().filter(u8::is_ascii_digit).count() > 12) {
        return None;
    }
    let span = humantime::parse_duration(&text.to_lowercase()).ok()?;
    span.as_millis().try_into().ok().filter(|_| span.subsec_nanos().is_multiple_of(1_000_000))
}

/// Writes the value in the largest unit that gives a whole number.
fn write(value: u64, units: &[(&str, u64)], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let whole = |(_, factor): &&(&str, u64)| value >= *factor && value.is_multiple_of(*factor);
    let (name, factor) = units.iter().rev().find(whole).unwrap_or(&units[0]);
    write!(f, "{}{name}", value / factor)
}

impl FromStr for Span {
    type Err = InvalidUnit;
    fn from_str(text: &str) -> Result<Self, InvalidUnit> {
        let invalid = InvalidUnit {
            text: text.to_owned(),
            what: "duration",
            example: "500ms, 2seconds, 5minutes, 12hours, 30days or 6months",
        };
        parse_millis(text).map(Self::millis).ok_or(invalid)
    }
}

impl FromStr for Size {
    type Err = InvalidUnit;
    fn from_str(text: &str) -> Result<Self, InvalidUnit> {
        let invalid =
            InvalidUnit { text: text.to_owned(), what: "size", example: "512B, 16KiB or 64MiB" };
        let text = text.replace(char::is_whitespace, "");
        let has_unit = text.ends_with(char::is_alphabetic);
        parse_size::parse_size(text).ok().filter(|_| has_unit).map(Self).ok_or(invalid)
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write(u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX), &SPANS, f)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write(self.0, &SIZES, f)
    }
}

macro_rules! as_text {
    ($unit:ty) => {
        impl Serialize for $unit {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }
        impl<'de> Deserialize<'de> for $unit {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}
as_text!(Span);
as_text!(Size);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_reads_back_the_same() {
        for text in ["0ms", "500ms", "2s", "5m", "1h", "1500ms", "3155760000001ms"] {
            assert_eq!(text.parse::<Span>().unwrap().to_string(), text);
        }
        for text in ["0B", "512B", "16KiB", "64MiB", "3GiB", "1025B"] {
            assert_eq!(text.parse::<Size>().unwrap().to_string(), text);
        }
        assert_eq!("1024 MiB".parse::<Size>().unwrap().to_string(), "1GiB");
    }

    #[test]
    fn usual_spellings_are_read() {
        for (text, same) in [
            ("2w", "14d"),
            ("1h30m", "90m"),
            ("1.5s", "1500ms"),
            (" 30 Days", "30d"),
            ("6months", "15780096s"),
        ] {
            assert_eq!(text.parse::<Span>().unwrap().to_string(), same);
        }
        for (text, bytes) in [
            ("64MB", 64_000_000),
            ("64Mi", 64 << 20),
            ("1.5 gib", 3 << 29),
            ("18446744073709551615B", u64::MAX),
        ] {
            assert_eq!(text.parse(), Ok(Size(bytes)));
        }
    }

    #[test]
    fn a_number_without_its_unit_or_beyond_all_bounds_is_refused() {
        for text in [
            "",
            "5",
            "ms",
            "-1s",
            "1.5ms",
            "6M",
            "1,5h",
            "18446744073709551615s 1000ms",
            "18446744073709551615s",
            "99999999999999999999s",
        ] {
            assert!(text.parse::<Span>().is_err(), "{text:?}");
        }
        for text in ["64", "MB", "1,5GB", "-1MB", "18446744073709551615GiB"] {
            assert!(text.parse::<Size>().is_err(), "{text:?}");
        }
    }
}
