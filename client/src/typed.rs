//! Events as the variants of an enum. A variant's name is the event's type, and its content is the payload.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::{self, DeserializeOwned, Error as _, Visitor};
use serde_json::value::RawValue;
use serde_json::{Error, Value as Json, json};

use crate::event::{Event, NewEvent, event};

impl NewEvent {
    /// Returns the event for a variant of an enum. [`Event::decode`] reads it.
    ///
    /// # Errors
    /// If `T` is not an enum with serde's default tagging, if the value cannot be written as JSON, or if it would be read
    /// as another value.
    pub fn of<T: Serialize + DeserializeOwned>(value: &T) -> Result<Self, Error> {
        variants::<T>()?;
        let text = serde_json::to_string(value)?;
        check_reading::<T>(&text)?;
        if let Ok(unit) = serde_json::from_str::<String>(&text) {
            return event(unit).json(&json!({}));
        }
        let mut tagged: BTreeMap<String, &RawValue> = serde_json::from_str(&text)?;
        let (kind, content) = tagged.pop_first().ok_or_else(not_an_enum::<T>)?;
        event(kind).json(&content)
    }
}

impl Event {
    /// Returns the variant of the enum `T` that the event's type names. Returns `None` for any other type, such as the
    /// marker of a deletion.
    ///
    /// # Errors
    /// If the payload does not fit the variant, is [withheld](Self::is_withheld) or is [forgotten](Self::is_forgotten),
    /// or if `T` is not an enum with serde's default tagging.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        if !variants::<T>()?.contains(&&*self.kind) && !self.is_withheld() {
            return Ok(None);
        }
        let kind = json!(self.kind);
        if let Ok(unit) = T::deserialize(&kind) {
            return Ok(Some(unit));
        }
        let decoded = if self.is_forgotten() {
            Err(Error::custom("its payload is forgotten; check `is_forgotten` first"))
        } else {
            self.json().and_then(|content: Box<RawValue>| {
                crate::digits::decode(format!("{{{kind}:{content}}}").as_bytes())
            })
        };
        decoded.map(Some).map_err(|error| {
            Error::custom(format!(
                "{} at revision {} of {}: {error}",
                self.kind, self.revision, self.stream
            ))
        })
    }
}

/// Reads `text`, and writes it again. `T` need not have equality, so the two texts are compared.
fn check_reading<T: Serialize + DeserializeOwned>(text: &str) -> Result<(), Error> {
    let name = std::any::type_name::<T>();
    let read: T = serde_json::from_str(text)
        .map_err(|error| Error::custom(format!("this {name} could not be read again: {error}")))?;
    let again = serde_json::to_string(&read)?;
    if again == text {
        return Ok(());
    }
    let (written, read) = (serde_json::from_str(text)?, serde_json::from_str(&again)?);
    match difference(&sorted(written), &sorted(read)) {
        None => Ok(()),
        Some(path) => Err(Error::custom(format!(
            "{name}{path} would be read as another value; make serde read what it writes, or use `json`"
        ))),
    }
}

/// Sorts all keys and arrays, because hash maps and hash sets are written in any order.
fn sorted(mut json: Json) -> Json {
    match &mut json {
        Json::Array(items) => {
            items.iter_mut().for_each(|item| *item = sorted(item.take()));
            items.sort_by_cached_key(Json::to_string);
        }
        Json::Object(members) => {
            members.values_mut().for_each(|member| *member = sorted(member.take()));
            members.sort_keys();
        }
        _ => {}
    }
    json
}

/// Returns the path of the first member that differs.
fn difference(written: &Json, read: &Json) -> Option<String> {
    let (Json::Object(ours), Json::Object(theirs)) = (written, read) else {
        return (written != read).then(String::new);
    };
    let mut keys = ours.keys().chain(theirs.keys().filter(|key| !ours.contains_key(*key)));
    keys.find_map(|key| Some(format!(".{key}{}", difference(&written[key], &read[key])?)))
}

fn not_an_enum<T>() -> Error {
    let name = std::any::type_name::<T>();
    Error::custom(format!("{name} must be an enum without `tag` or `untagged`; or use `json`"))
}

/// Returns the names of the variants, which an enum tells its deserializer.
fn variants<T: DeserializeOwned>() -> Result<&'static [&'static str], Error> {
    let mut names = None;
    let _ = T::deserialize(Listener(&mut names));
    names.ok_or_else(not_an_enum::<T>)
}

struct Listener<'a>(&'a mut Option<&'static [&'static str]>);

impl<'de> de::Deserializer<'de> for Listener<'_> {
    type Error = de::value::Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = Some(variants);
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(Self::Error::custom("it has no value"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{HashMap, HashSet};

    use serde::Deserialize;

    use super::*;

    #[derive(Serialize, Deserialize)]
    enum Plan {
        SeatsChanged {
            #[serde(rename(serialize = "seatCount"), default)]
            seats: u32,
        },
        Rated(f64),
        Tagged(HashMap<u32, HashSet<u32>>),
    }

    #[test]
    fn an_event_that_would_be_read_differently_is_refused() {
        let changed = NewEvent::of(&Plan::SeatsChanged { seats: 7 }).unwrap_err().to_string();
        assert!(changed.contains("Plan.SeatsChanged.seatCount would be read as"), "{changed}");
        let unreadable = NewEvent::of(&Plan::Rated(f64::NAN)).unwrap_err().to_string();
        assert!(unreadable.contains("could not be read again"), "{unreadable}");
    }

    #[test]
    fn the_order_of_sets_and_maps_is_no_difference() {
        let tags = (0..50).map(|key| (key, (0..50).collect())).collect();
        assert!(NewEvent::of(&Plan::Tagged(tags)).is_ok());
        assert!(NewEvent::of(&Plan::Rated(0.1 + 0.2)).is_ok());
    }
}
