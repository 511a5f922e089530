//! Terms of the retries in a record of settlements. They are in its metadata.

use std::time::Duration;

use super::Group;
use crate::event::Event;

/// Longest delay of a retry.
pub const DELAY_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

const DELAY: &str = "delay-ms";
const ATTEMPTS: &str = "attempts";

/// Terms of all retries in one record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retries {
    /// Delay that the member has chosen. Zero leaves them the group's own pause.
    pub(super) delay: Duration,
    /// Limit of attempts, unless it is that of the group's start. A region of a regional group may not know of an update yet.
    pub(super) attempts: Option<u32>,
}

impl Retries {
    /// Returns the terms under the present settings of a group.
    pub fn of(group: &Group, delay: Duration) -> Self {
        let attempts = group.updates.first_attempts.map(|_| group.settings.attempts);
        Self { delay, attempts }
    }

    /// Returns the record of settlements with these terms.
    pub fn put_into(self, mut record: Event) -> Event {
        if !self.delay.is_zero() {
            record.metadata.insert(DELAY.to_owned(), self.delay.as_millis().to_string());
        }
        record.metadata.extend(self.attempts.map(|limit| (ATTEMPTS.to_owned(), limit.to_string())));
        record
    }

    pub(crate) fn read<'a>(metadata: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        metadata.fold(Self::default(), |terms, (key, text)| match key {
            DELAY => {
                let delay = Duration::from_millis(text.parse().unwrap_or(0)).min(DELAY_MAX);
                Self { delay, ..terms }
            }
            ATTEMPTS => Self { attempts: text.parse().ok(), ..terms },
            _ => terms,
        })
    }
}
