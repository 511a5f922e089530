//! Reads JSON bodies. Values stay text until they are asked for, so payloads keep their bytes, and each refusal names
//! its field. Lists end at their limit, so a body takes little more memory than its size.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::Deserializer;
use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::{Failure, query};

/// Largest number of arrays and objects within each other. Common parsers stop there.
const DEPTH_MAX: usize = 128;
/// Largest number of members of an object that is read here.
const MEMBERS_MAX: usize = anabranch_core::Limits::DEFAULT.metadata_entries;
const BODY: &str = "body";

/// A value in a body.
pub(crate) struct Field<'a> {
    pub path: String,
    pub json: &'a str,
}

/// Members of an object that were not taken yet.
pub(crate) struct Object<'a> {
    prefix: String,
    pub members: BTreeMap<String, Field<'a>>,
}

/// Checks that a body is JSON.
pub(crate) fn read(body: &[u8]) -> Result<Field<'_>, Failure> {
    read_as(BODY, body)
}

/// Checks that a part of a request is JSON.
pub(crate) fn read_as<'a>(name: &str, body: &'a [u8]) -> Result<Field<'a>, Failure> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    if is_too_deep(body) {
        return Err(Failure::beyond(name, "levels of nesting", DEPTH_MAX));
    }
    match serde_json::from_slice::<&RawValue>(body) {
        Ok(json) => Ok(Field { path: name.into(), json: json.get() }),
        Err(error) => Err(Failure::invalid(name, format!("is not JSON in UTF-8: {error}"))),
    }
}

pub(crate) fn is_too_deep(json: &[u8]) -> bool {
    let mut depth = 0_usize;
    let mut is_in_text = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next().filter(|_| depth <= DEPTH_MAX) {
        match (byte, is_in_text) {
            (b'"', _) => is_in_text = !is_in_text,
            (b'\\', true) => _ = bytes.next(),
            (b'[' | b'{', false) => depth += 1,
            (b']' | b'}', false) => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    depth > DEPTH_MAX
}

impl<'a> Field<'a> {
    pub fn wrong(&self, problem: impl fmt::Display) -> Failure {
        Failure::invalid(&self.path, problem)
    }

    pub fn text(self) -> Result<String, Failure> {
        serde_json::from_str(self.json)
            .map_err(|_| self.wrong("must be a string of whole characters"))
    }

    pub fn flag(self) -> Result<bool, Failure> {
        self.json.parse().map_err(|_| self.wrong("must be true or false"))
    }

    pub fn number(self) -> Result<u64, Failure> {
        query::number(&self.path, self.json, 0, u64::MAX)
    }

    /// Reads a number that is at least 1.
    pub fn count(self) -> Result<u32, Failure> {
        query::number(&self.path, self.json, 1, u32::MAX)
    }

    pub fn bytes(self) -> Result<Bytes, Failure> {
        query::hex(&self.path.clone(), &self.text()?)
    }

    pub fn choice<T: Clone>(self, words: &[(&str, T)]) -> Result<T, Failure> {
        query::choose(&self.path.clone(), &self.text()?, words)
    }

    /// Reads an array of at most `most` values.
    pub fn list<T>(
        self,
        most: usize,
        read: fn(Self) -> Result<T, Failure>,
    ) -> Result<Vec<T>, Failure> {
        let field = |(nth, (_, json))| read(Self { path: format!("{}[{nth}]", self.path), json });
        self.entries('[', most)?.into_iter().enumerate().map(field).collect()
    }

    /// Reads an object with any names.
    pub fn map(self) -> Result<Object<'a>, Failure> {
        let prefix = if self.path == BODY { String::new() } else { format!("{}.", self.path) };
        let mut members = BTreeMap::new();
        for (name, json) in self.entries('{', MEMBERS_MAX)? {
            let path = format!("{prefix}{name}");
            if let Some(first) = members.insert(name, Self { path, json }) {
                return Err(first.wrong("is given twice"));
            }
        }
        Ok(Object { prefix, members })
    }

    /// Reads an object that has no other names than these.
    pub fn object(self, names: &[&str]) -> Result<Object<'a>, Failure> {
        let object = self.map()?;
        match object.members.iter().find(|(name, _)| !names.contains(&name.as_str())) {
            Some((_, field)) => {
                Err(field.wrong(format!("is not a field here; there are {}", names.join(", "))))
            }
            None => Ok(object),
        }
    }

    fn entries(&self, opening: char, most: usize) -> Result<Vec<(String, &'a str)>, Failure> {
        if !self.json.starts_with(opening) {
            return Err(self.wrong(if opening == '[' {
                "must be an array"
            } else {
                "must be an object"
            }));
        }
        let entries =
            serde_json::Deserializer::from_str(self.json).deserialize_any(First(most + 1));
        let entries = entries.map_err(|error| self.wrong(error))?;
        if entries.len() > most {
            Err(Failure::beyond(&self.path, "entries", most))
        } else {
            Ok(entries)
        }
    }
}

impl<'a> Object<'a> {
    pub fn required(&mut self, name: &str) -> Result<Field<'a>, Failure> {
        self.members
            .remove(name)
            .ok_or_else(|| Failure::invalid(&format!("{}{name}", self.prefix), "is missing"))
    }

    pub fn optional<T>(
        &mut self,
        name: &str,
        read: fn(Field<'a>) -> Result<T, Failure>,
    ) -> Result<Option<T>, Failure> {
        self.members.remove(name).map(read).transpose()
    }

    pub fn or_default<T: Default>(
        &mut self,
        name: &str,
        read: fn(Field<'a>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.optional(name, read).map(Option::unwrap_or_default)
    }
}

/// Keeps the first entries of an array or an object.
struct First(usize);

impl<'a> Visitor<'a> for First {
    type Value = Vec<(String, &'a str)>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an array or an object")
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut all: A) -> Result<Self::Value, A::Error> {
        let mut kept = Vec::new();
        while kept.len() < self.0 {
            let Some(value) = all.next_element::<&RawValue>()? else { return Ok(kept) };
            kept.push((String::new(), value.get()));
        }
        IgnoredAny.visit_seq(all).map(|_| kept)
    }

    fn visit_map<A: MapAccess<'a>>(self, mut all: A) -> Result<Self::Value, A::Error> {
        let mut kept = Vec::new();
        while kept.len() < self.0 {
            let Some((name, value)) = all.next_entry::<_, &RawValue>()? else { return Ok(kept) };
            kept.push((name, value.get()));
        }
        IgnoredAny.visit_map(all).map(|_| kept)
    }
}
