//! Parameters of a request. Each is taken once, and any that is left over is refused.

use std::str::FromStr;

use anabranch_base::hex::from_hex;
use bytes::Bytes;
use chrono::DateTime;
use percent_encoding::percent_decode_str;

use crate::Failure;

#[derive(Clone)]
pub(crate) struct Query {
    left: Vec<(String, String)>,
    known: Vec<&'static str>,
}

impl Query {
    pub fn parse(query: &str) -> Result<Self, Failure> {
        // The parser would replace such bytes.
        percent_decode_str(query)
            .decode_utf8()
            .map_err(|_| Failure::invalid("query", "is not UTF-8"))?;
        let left = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        Ok(Self { left, known: Vec::new() })
    }

    /// Takes a parameter that may be repeated.
    pub fn all(&mut self, name: &'static str) -> Vec<String> {
        self.known.push(name);
        self.left.extract_if(.., |(given, _)| given == name).map(|(_, value)| value).collect()
    }

    pub fn text(&mut self, name: &'static str) -> Result<Option<String>, Failure> {
        let mut all = self.all(name);
        if all.len() > 1 { Err(Failure::invalid(name, "is given twice")) } else { Ok(all.pop()) }
    }

    /// Takes one of some words, and returns its meaning.
    pub fn choice<T: Clone>(
        &mut self,
        name: &'static str,
        words: &[(&str, T)],
    ) -> Result<Option<T>, Failure> {
        self.text(name)?.map(|word| choose(name, &word, words)).transpose()
    }

    pub fn flag(&mut self, name: &'static str) -> Result<bool, Failure> {
        Ok(self.choice(name, &[("true", true), ("false", false)])?.unwrap_or(false))
    }

    pub fn number<T>(&mut self, name: &'static str, least: T, most: T) -> Result<Option<T>, Failure>
    where
        T: FromStr + PartialOrd + std::fmt::Display,
    {
        self.text(name)?.map(|text| number(name, &text, least, most)).transpose()
    }

    /// Takes the size of a page.
    pub fn limit(&mut self) -> Result<u32, Failure> {
        Ok(self.number("limit", 1, 1_000)?.unwrap_or(100))
    }

    /// Takes the longest wait for the session token or the cursor. 0 stands for the default.
    pub fn wait_ms(&mut self) -> Result<u32, Failure> {
        Ok(self.number("wait_ms", 1, 60_000)?.unwrap_or(0))
    }

    pub fn bytes(&mut self, name: &'static str) -> Result<Option<Bytes>, Failure> {
        self.text(name)?.map(|text| hex(name, &text)).transpose()
    }

    /// Takes a time, and returns the first millisecond since 1970 that is not before it.
    pub fn time(&mut self, name: &'static str) -> Result<Option<u64>, Failure> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        // The `+` of an offset arrives as a space, unless it was escaped.
        let ms = time(&text).or_else(|| time(&text.replace(' ', "+")));
        ms.map(Some).ok_or_else(|| Failure::invalid(name, NO_TIME))
    }

    /// Refuses if a parameter was not taken.
    pub fn finish(&self) -> Result<(), Failure> {
        let Some((name, _)) = self.left.first() else { return Ok(()) };
        Err(Failure::invalid(
            name,
            format!("is not a parameter of this request; it takes {}", self.known.join(", ")),
        ))
    }
}

pub(crate) const NO_TIME: &str = "must be a time with a zone, such as 2025-03-10T17:30:00Z";

/// Reads a time, and returns the first millisecond since 1970 that is not before it.
pub(crate) fn time(text: &str) -> Option<u64> {
    let time = DateTime::parse_from_rfc3339(text).ok()?;
    let ms = time.timestamp_millis() + i64::from(time.timestamp_subsec_nanos() % 1_000_000 > 0);
    Some(u64::try_from(ms).unwrap_or(0))
}

pub(crate) fn choose<T: Clone>(
    field: &str,
    given: &str,
    words: &[(&str, T)],
) -> Result<T, Failure> {
    let found = words.iter().find(|(word, _)| *word == given).map(|(_, meaning)| meaning.clone());
    found.ok_or_else(|| {
        let words: Vec<_> = words.iter().map(|(word, _)| *word).collect();
        Failure::invalid(field, format!("must be one of {}", words.join(", ")))
    })
}

pub(crate) fn number<T>(field: &str, text: &str, least: T, most: T) -> Result<T, Failure>
where
    T: FromStr + PartialOrd + std::fmt::Display,
{
    let number = text.parse().ok().filter(|number| least <= *number && *number <= most);
    number.ok_or_else(|| {
        Failure::invalid(field, format!("must be a whole number from {least} to {most}"))
    })
}

pub(crate) fn hex(field: &str, text: &str) -> Result<Bytes, Failure> {
    from_hex(text).ok_or_else(|| Failure::invalid(field, "must be pairs of hexadecimal digits"))
}
