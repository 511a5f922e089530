//! The fields of an event in a history file. Each problem names its field.

use std::collections::BTreeMap;

use anabranch_core::json::compact;
use anabranch_core::query::tag_key;
use anabranch_server::hex::from_hex;
use bytes::Bytes;
use chrono::NaiveDate;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::source::parse_id;
use super::{Entry, Source, cause, holders, tags, take_holders};
use crate::date::date;

/// Time from which a number is surely not in seconds. It means the year 5138, or 1973 in milliseconds.
const SECONDS_END: u64 = 100_000_000_000;

/// Values as they were written. `null` counts as missing, except in `data`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, bound(deserialize = "'de: 'a"))]
pub struct Fields<'a> {
    region: Option<&'a RawValue>,
    time: Option<&'a RawValue>,
    ms: Option<&'a RawValue>,
    stream: Option<&'a RawValue>,
    r#type: Option<&'a RawValue>,
    #[serde(default, deserialize_with = "there")]
    data: Option<&'a RawValue>,
    data_hex: Option<&'a RawValue>,
    metadata: Option<&'a RawValue>,
    tags: Option<&'a RawValue>,
    id: Option<&'a RawValue>,
    holders: Option<&'a RawValue>,
    source: Option<&'a RawValue>,
    copy: Option<Box<Self>>,
}

/// Reads a value that is present, even if it is `null`.
fn there<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

impl<'a> Fields<'a> {
    /// Looks each field up by its name.
    pub fn of(value: impl Fn(&str) -> Option<&'a RawValue>) -> Self {
        Self {
            region: value("region"),
            time: value("time"),
            ms: value("ms"),
            stream: value("stream"),
            r#type: value("type"),
            data: value("data"),
            data_hex: value("data_hex"),
            metadata: value("metadata"),
            tags: value("tags"),
            id: value("id"),
            holders: value("holders"),
            source: value("source"),
            copy: None,
        }
    }

    /// Returns the event, without its line.
    pub fn entry(self) -> Result<Entry, String> {
        if let Some(copy) = self.copy {
            if self.stream.is_some() || copy.source.is_none() {
                return Err(
                    "`copy` must be the only field of its line, and have a source".to_owned()
                );
            }
            return Ok(Entry { is_copy: true, ..copy.entry()? });
        }
        let source = self.source.map(|raw| serde_json::from_str::<Source>(raw.get())).transpose();
        let source = source.map_err(|error| format!("{} (in `source`)", cause(&error)))?;
        if source.is_some() && self.time.and(self.region).is_none() {
            return Err("has a source, but lacks time or region".to_owned());
        }
        let id = field::<String>("id", self.id)?;
        let mut metadata = self.metadata()?;
        let holders = self.holders.map(holders::read).transpose()?;
        // The export of release 0.2 leaves them in the metadata.
        let holders = holders.or_else(|| take_holders(&mut metadata));
        Ok(Entry {
            stream: field("stream", self.stream)?.ok_or("missing field `stream`")?,
            kind: field("type", self.r#type)?.ok_or("missing field `type`")?,
            payload: self.payload()?,
            region: field("region", self.region)?.unwrap_or_default(),
            unix_ms: self.unix_ms()?,
            lacks_region: self.region.is_none(),
            lacks_time: self.time.is_none(),
            metadata,
            holders,
            line: 0,
            id: id.map(|text| parse_id(&text).ok_or("id is not a UUID")).transpose()?,
            source,
            is_copy: false,
        })
    }

    fn payload(&self) -> Result<Bytes, String> {
        match (self.data, field::<String>("data_hex", self.data_hex)?) {
            // The indentation belongs to the file.
            (Some(json), None) if json.get().contains('\n') => Ok(compact(json).into()),
            (Some(json), None) => Ok(Bytes::copy_from_slice(json.get().as_bytes())),
            (None, Some(hex)) => Ok(from_hex(&hex).ok_or("data_hex is not hexadecimal text")?),
            (Some(_), Some(_)) => Err("has both data and data_hex".to_owned()),
            (None, None) => {
                Err("missing field `data`; write {} for an event without any".to_owned())
            }
        }
    }

    fn metadata(&self) -> Result<BTreeMap<String, String>, String> {
        let all = field::<BTreeMap<String, Option<&RawValue>>>("metadata", self.metadata)?;
        let mut texts = BTreeMap::new();
        for (key, value) in all.unwrap_or_default() {
            let Some(value) = value else { continue };
            let value =
                as_text(value).map_err(|problem| format!("metadata.{key:.40}: {problem}"))?;
            texts.insert(key, value);
        }
        if let Some(raw) = self.tags {
            let tags = tags::read(raw).map_err(|problem| format!("tags: {problem}"))?;
            texts.extend(tags.iter().map(|tag| (tag_key(tag), String::new())));
        }
        Ok(texts)
    }

    fn unix_ms(&self) -> Result<u64, String> {
        let ms = self.ms.map_or("0", |raw| without_zero_fraction(raw.get()));
        let ms: u64 = ms.parse().map_err(|_| format!("ms: {ms:.40} is not a whole number"))?;
        let Some(raw) = self.time else {
            return if ms == 0 { Ok(0) } else { Err("has ms, but no time".to_owned()) };
        };
        let text = as_text(raw).map_err(|problem| format!("time: {problem}"))?;
        let text = text.trim();
        let unix_ms = match seconds(text) {
            None => date(text).map_err(|help| {
                format!("time: `{text:.40}` is not clear; {help}, or seconds since 1970")
            })?,
            // An export has any time that a client gave its event.
            Some((SECONDS_END.., _)) if self.source.is_none() => {
                return Err(format!(
                    "time must be in seconds since 1970, but {text:.40} looks like milliseconds or a smaller unit"
                ));
            }
            // A whole number in JSON always means seconds.
            Some((whole, _)) if may_be_day(whole) && raw.get().parse::<u64>().is_err() => {
                return Err(format!(
                    "time: {text:.40} may be a day, or seconds since 1970; write a date such as 2015-03-11"
                ));
            }
            Some((whole, ms)) => whole.saturating_mul(1_000).saturating_add(ms),
        };
        let sum = unix_ms.saturating_add(ms);
        if ms > 999 || i64::try_from(sum).is_err() {
            return Err("time or ms is too large".to_owned());
        }
        if ms > 0 && !unix_ms.is_multiple_of(1_000) {
            return Err("has both ms and a time with a fraction of a second".to_owned());
        }
        Ok(sum)
    }
}

fn field<'a, T: Deserialize<'a>>(
    name: &str,
    raw: Option<&'a RawValue>,
) -> Result<Option<T>, String> {
    let Some(raw) = raw else { return Ok(None) };
    serde_json::from_str(raw.get()).map_err(|error| format!("{name}: {}", cause(&error)))
}

/// Returns a text without its quotes, and any other value as JSON.
pub(super) fn as_text(raw: &RawValue) -> Result<String, String> {
    if raw.get().starts_with('"') {
        serde_json::from_str(raw.get()).map_err(|error| cause(&error))
    } else {
        Ok(compact(raw))
    }
}

/// Turns `5.0` into `5`. pandas writes whole numbers that way in a column with gaps.
pub fn without_zero_fraction(text: &str) -> &str {
    text.strip_suffix(".0").filter(|whole| whole.parse::<i64>().is_ok()).unwrap_or(text)
}

/// Reads a decimal number as whole seconds and milliseconds.
fn seconds(text: &str) -> Option<(u64, u64)> {
    let Some((whole, fraction)) = text.split_once(['.', ',']) else {
        return Some((text.parse().ok()?, 0));
    };
    // After up to three digits, the sign may separate thousands.
    if whole.len() <= 3 || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some((whole.parse().ok()?, format!("{fraction:0<3.3}").parse().ok()?))
}

/// Returns true for a year, a day as spreadsheets count them (42074), or a date without separators (20150311).
fn may_be_day(number: u64) -> bool {
    match number {
        1970..2100 | 25_569..73_051 => true,
        19_700_101..21_000_101 => NaiveDate::parse_from_str(&number.to_string(), "%Y%m%d").is_ok(),
        _ => false,
    }
}
