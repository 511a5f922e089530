//! Requests, as the metrics count them.

use anabranch_base::admission::{Method, Outcome};
use anabranch_gateway::{Failed, outcome_of};

use super::wire::Broken;

/// Returns the method that requests with this API key count as.
pub(super) fn method_of(key: i16) -> Option<Method> {
    Method::named(match key {
        0 => "Events/Append",
        // Idle consumers wait in their fetches. As reads, those would hide the failures and the latency of all others.
        1 => "Events/Fetch",
        2 | 3 | 10 | 23 | 60 => "Kafka/Metadata",
        8 | 9 | 11..=14 => "Kafka/Groups",
        22 | 24..=26 | 28 => "Kafka/Transactions",
        _ => "Kafka/Admin",
    })
}

pub(super) fn of_broken(broken: &Broken) -> Outcome {
    match broken {
        Broken::Refused(refusal) => outcome_of(&Failed::from(refusal.clone()).into()),
        Broken::NotWritten(outcome) => *outcome,
        Broken::Io(_) => Outcome::Unknown,
        Broken::Malformed(_) | Broken::NotServed { .. } | Broken::TooLarge { .. } => {
            Outcome::Refused
        }
    }
}
