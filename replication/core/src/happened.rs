//! Time and region of an event that happened before it was appended, such as an imported one.
//!
//! Both are metadata, so no stored format knows them. Reads select by the time, and statements of aggregates
//! see both. They never decide an order or a right.

/// Metadata key for the event's own time, in milliseconds since 1970.
pub const TIME_KEY: &str = "$time";
/// Metadata key for the region in which the event happened.
pub const REGION_KEY: &str = "$region";
/// Metadata key for the dot that an imported event had in its first installation.
pub const ORIGIN_KEY: &str = "$origin";
/// Metadata key for the dot that a recovered event had in its sealed region.
pub const RECOVERED_KEY: &str = "recovered-from";
/// Metadata key for the old id, the new id and the first identity of a recovered event whose id no client has chosen.
/// Spaces separate them.
pub const RENAMED_KEY: &str = "recovered-ids";

/// Metadata keys that a recovery adds to an event. They do not count against its limits.
pub const RECOVERY_KEYS: [&str; 3] = [RECOVERED_KEY, RENAMED_KEY, TIME_KEY];
/// Upper bound for the bytes of these keys and their values.
pub const RECOVERY_BYTES: usize = 256;

/// Lead of an event's own time over its stamp that counts as the skew of clocks.
pub const SKEW_MS: u64 = 60_000;

/// Time and region that an event names in its metadata.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Happened<'a> {
    /// Time in milliseconds since 1970. `None`: the time of the stamp.
    pub unix_ms: Option<u64>,
    /// Name of the region. `None`: the region that wrote the event.
    pub region: Option<&'a str>,
}

impl<'a> Happened<'a> {
    /// Reads the metadata of an event. Ignores a time that is not valid.
    pub fn read(metadata: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        metadata.fold(Self::default(), |found, (key, value)| match key {
            TIME_KEY => Self { unix_ms: parse_time(value), ..found },
            REGION_KEY => Self { region: Some(value), ..found },
            _ => found,
        })
    }
}

/// Reads a value of [`TIME_KEY`]: a whole number from 0 to 2^63 - 1.
pub fn parse_time(text: &str) -> Option<u64> {
    text.parse::<i64>().ok()?.try_into().ok()
}
