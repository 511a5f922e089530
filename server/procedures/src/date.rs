//! Dates and times as people and their tools write them.

use chrono::format::{Parsed, StrftimeItems, parse};
use chrono::{DateTime, NaiveDate, NaiveTime};

/// Forms of a day. `01/02/2024` is missing on purpose: it is in January for some, and in February for others.
const DAYS: [&str; 7] =
    ["%Y-%m-%d", "%Y/%m/%d", "%d.%m.%Y", "%d %B %Y", "%d-%B-%Y", "%B %d, %Y", "%B %d %Y"];
const CLOCKS: [&str; 4] = ["%I:%M:%S%.f %p", "%I:%M %p", "%H:%M:%S%.f", "%H:%M"];

/// Returns milliseconds since 1970. A time without an offset is in UTC.
pub fn date(text: &str) -> Result<u64, String> {
    let unix_ms = unix_ms(text.replace(char::is_whitespace, " ").trim());
    unix_ms.and_then(|ms| ms.try_into().ok()).ok_or_else(|| {
        "write a date from 1970 on, with the year first, such as 2015-03-11, 2015-03-11 08:30 (in UTC) \
         or 2015-03-11T08:30:00+01:00".to_owned()
    })
}

fn unix_ms(text: &str) -> Option<i64> {
    if let Ok(time) =
        DateTime::parse_from_rfc3339(text).or_else(|_| DateTime::parse_from_rfc2822(text))
    {
        return Some(time.timestamp_millis());
    }
    let (day, rest) = match text.parse() {
        Ok(day) => (day, ""),
        Err(_) => DAYS.iter().find_map(|form| NaiveDate::parse_and_remainder(text, form).ok())?,
    };
    let (clock, zone) = if rest.is_empty() {
        (NaiveTime::MIN, "")
    } else {
        let rest = rest.strip_prefix(['T', 't', ' ', ','])?;
        CLOCKS.iter().find_map(|form| NaiveTime::parse_and_remainder(rest, form).ok())?
    };
    Some(day.and_time(clock).and_utc().timestamp_millis() - 1_000 * offset_seconds(zone.trim())?)
}

fn offset_seconds(zone: &str) -> Option<i64> {
    if ["", "UTC", "GMT"].iter().any(|name| zone.eq_ignore_ascii_case(name)) {
        return Some(0);
    }
    let mut parsed = Parsed::new();
    parse(&mut parsed, zone, StrftimeItems::new("%#z")).ok()?;
    Some(parsed.to_fixed_offset().ok()?.local_minus_utc().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_forms_are_read_and_ambiguous_ones_are_not() {
        for text in [
            "2015-03-10 13:00",
            "2015-03-10T13:00:00",
            "2015-03-10T13:00Z",
            " 2015-03-10 14:00:00.000+01 ",
            "2015-03-10 08:00:00 -0500",
            "2015/3/10 13:00:00 UTC",
            "10.03.2015 13:00",
            "10 Mar 2015 13:00",
            "March 10, 2015, 1:00 PM",
            "Tue, 10 Mar 2015 13:00:00 GMT",
        ] {
            assert_eq!(date(text), Ok(1_425_992_400_000), "{text}");
        }
        for text in [
            "10/03/2015",
            "10/03/15",
            "10-03-15",
            "10.03.15",
            "March 2015",
            "2015-03-10 13:00 IST",
            "2015-03-10 13:00:61",
            "2015-03-10 13",
        ] {
            assert!(date(text).is_err(), "{text}");
        }
    }
}
