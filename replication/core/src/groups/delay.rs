//! Delays that members choose for their retries. A delay is in the metadata of a record of settlements, and applies to
//! all retries in that record.

use std::time::Duration;

use crate::event::Event;

/// Longest delay of a retry.
pub const DELAY_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

const KEY: &str = "delay-ms";

/// Returns the record of settlements with a delay for its retries. Zero leaves them the group's own pause.
pub fn with_delay(mut record: Event, delay: Duration) -> Event {
    if !delay.is_zero() {
        record.metadata.insert(KEY.to_owned(), delay.as_millis().to_string());
    }
    record
}

/// Returns the delay in the metadata of a record, or else zero.
pub(crate) fn delay_in<'a>(mut metadata: impl Iterator<Item = (&'a str, &'a str)>) -> Duration {
    let millis = metadata.find(|(key, _)| *key == KEY).and_then(|(_, text)| text.parse().ok());
    Duration::from_millis(millis.unwrap_or(0)).min(DELAY_MAX)
}
