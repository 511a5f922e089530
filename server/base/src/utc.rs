//! Times as people read them.

use anabranch_core::happened::parse_time;
use chrono::{DateTime, SecondsFormat, Utc};

/// End of the year 9999, in milliseconds since 1970. RFC 3339 and most libraries know no later time.
pub const CALENDAR_END_MS: u64 = 253_402_300_800_000;

/// Reads an event's own time for a client that makes a date of it. Returns `None` also for a time after the year 9999,
/// such as one in nanoseconds.
pub fn parse_date_ms(text: &str) -> Option<u64> {
    parse_time(text).filter(|unix_ms| *unix_ms < CALENDAR_END_MS)
}

/// A Unix time in milliseconds as RFC 3339 in UTC. A time beyond the calendar becomes its last moment.
pub fn utc(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Millis, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_read_as_dates() {
        for (unix_ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_827_696_789, "2000-02-29T12:34:56.789Z"),
            (1_709_251_199_999, "2024-02-29T23:59:59.999Z"),
            (4_102_444_800_000, "2100-01-01T00:00:00.000Z"),
            (u64::MAX, "+262142-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(utc(unix_ms), text);
        }
    }
}
