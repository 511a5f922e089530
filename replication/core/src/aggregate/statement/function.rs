//! Functions of one argument.

use chrono::{DateTime, Datelike, NaiveDate};

use crate::aggregate::Value;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Function {
    Day,
    Month,
    Number,
}

impl Function {
    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::Day, Self::Month, Self::Number].into_iter().find(|one| one.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Day => "day",
            Self::Month => "month",
            Self::Number => "number",
        }
    }

    /// Describes the arguments that it takes.
    pub(super) fn takes(self) -> &'static str {
        match self {
            Self::Day | Self::Month => {
                "a time in milliseconds or by RFC 3339, in the years 0 to 9999"
            }
            Self::Number => "a number, or text that is one",
        }
    }

    pub(super) fn of(self, argument: &Value) -> Option<Value> {
        let date = |length| Some(Value::from(&date(argument)?.to_string()[..length]));
        match (self, argument) {
            (Self::Day, _) => date("2027-01-31".len()),
            (Self::Month, _) => date("2027-01".len()),
            (Self::Number, Value::Number(_)) => Some(argument.clone()),
            (Self::Number, Value::Text(text)) => text.parse().ok().map(Value::Number),
            (Self::Number, _) => None,
        }
    }
}

/// Returns the date of a number in UTC, and that of a text as it is written.
fn date(time: &Value) -> Option<NaiveDate> {
    let date = match time {
        Value::Number(unix_ms) => DateTime::from_timestamp_millis(unix_ms.as_i64()?)?.date_naive(),
        Value::Text(text) if text.len() == "2027-01-31".len() => {
            DateTime::parse_from_rfc3339(&format!("{text}T00:00:00Z")).ok()?.date_naive()
        }
        Value::Text(text) => DateTime::parse_from_rfc3339(text).ok()?.date_naive(),
        _ => return None,
    };
    (0..=9999).contains(&date.year()).then_some(date)
}
