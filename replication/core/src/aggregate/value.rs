//! Values that fields hold and operations carry.

use std::fmt;

use crate::codec::{DecodeError, Put, Reader};
use crate::json::{BadNumber, Json, Number};

/// Largest size of a value in bytes, as JSON text.
pub const VALUE_BYTES: usize = 4 * 1024;

/// JSON value with a total order, so that sets of values look the same everywhere.
///
/// Numbers compare by value. Arrays and objects compare member by member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Value {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// Number.
    Number(Number),
    /// Text.
    Text(Box<str>),
    /// Array.
    Array(Box<[Value]>),
    /// Object, sorted by name.
    Object(Box<[(Box<str>, Value)]>),
}

/// Reason why a field cannot hold a JSON value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadValue {
    /// The value is longer than [`VALUE_BYTES`].
    #[error("a value has {bytes} bytes, at most {VALUE_BYTES} are allowed")]
    TooLong {
        /// Size of the value in bytes.
        bytes: usize,
    },
    /// A number is beyond the limits.
    #[error(transparent)]
    Number(#[from] BadNumber),
    /// A text has half of a surrogate pair.
    #[error("a text is cut inside a character")]
    CutText,
}

impl Value {
    /// Converts a JSON value.
    ///
    /// # Errors
    /// Any [`BadValue`].
    pub fn from_json(json: &Json) -> Result<Self, BadValue> {
        let value = Self::of_any_size(json)?;
        let bytes = match &value {
            Self::Array(_) | Self::Object(_) => value.to_string().len(),
            plain => plain.bytes(),
        };
        if bytes > VALUE_BYTES { Err(BadValue::TooLong { bytes }) } else { Ok(value) }
    }

    /// Reads the value that an ordered field starts with. The applied state depends on which
    /// definitions are valid, so that stays decided by how serde_json reads and writes the value.
    pub(super) fn first(text: &str) -> Option<Self> {
        let rounded: serde_json::Value = serde_json::from_str(text).ok()?;
        if rounded.as_str().map_or_else(|| rounded.to_string().len(), str::len) > VALUE_BYTES {
            return None;
        }
        Self::of_any_size(&text.parse().ok()?).or_else(|_| Self::of_any_size(&rounded.into())).ok()
    }

    fn of_any_size(json: &Json) -> Result<Self, BadValue> {
        Ok(match json {
            Json::Null => Self::Null,
            Json::Bool(value) => Self::Bool(*value),
            Json::Number(written) => Self::Number(written.parse()?),
            Json::Text(_) | Json::Escaped { .. } => json.as_str().ok_or(BadValue::CutText)?.into(),
            Json::CutName { .. } => return Err(BadValue::CutText),
            Json::Array(all) => {
                Self::Array(all.iter().map(Self::of_any_size).collect::<Result<_, _>>()?)
            }
            Json::Object(all) => {
                let all = all
                    .iter()
                    .map(|(name, one)| Ok((name.as_str().into(), Self::of_any_size(one)?)));
                Self::Object(all.collect::<Result<_, BadValue>>()?)
            }
        })
    }

    /// Returns the value as JSON.
    pub fn to_json(&self) -> Json {
        match self {
            Self::Null => Json::Null,
            Self::Bool(value) => Json::Bool(*value),
            Self::Number(number) => number.into(),
            Self::Text(text) => Json::from(&**text),
            Self::Array(all) => all.iter().map(Self::to_json).collect(),
            Self::Object(all) => {
                Json::object(all.iter().map(|(name, one)| (&**name, one.to_json())))
            }
        }
    }

    /// Returns the value as the key of a map. Texts, numbers and booleans can be keys.
    pub fn to_key(&self) -> Option<Box<str>> {
        match self {
            Self::Text(text) => Some(text.clone()),
            Self::Number(number) => Some(number.to_string().into()),
            Self::Bool(value) => Some(value.to_string().into()),
            Self::Null | Self::Array(_) | Self::Object(_) => None,
        }
    }

    /// Returns the kind of the value, for messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "a boolean",
            Self::Number(_) => "a number",
            Self::Text(_) => "text",
            Self::Array(_) => "an array",
            Self::Object(_) => "an object",
        }
    }

    /// Returns the bytes of memory that the value takes besides itself.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Null | Self::Bool(_) => 0,
            Self::Number(number) => number.bytes(),
            Self::Text(text) => text.len(),
            Self::Array(all) => size_of_val(&**all) + all.iter().map(Self::bytes).sum::<usize>(),
            Self::Object(all) => {
                let members = all.iter().map(|(name, one)| name.len() + one.bytes());
                size_of_val(&**all) + members.sum::<usize>()
            }
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.put_byte(0),
            Self::Bool(false) => out.put_byte(1),
            Self::Bool(true) => out.put_byte(2),
            Self::Number(number) => {
                out.put_byte(3);
                number.encode(out);
            }
            Self::Text(text) => {
                out.put_byte(4);
                out.put_slice_with_len(text.as_bytes());
            }
            Self::Array(_) | Self::Object(_) => {
                out.put_byte(5);
                out.put_slice_with_len(self.to_string().as_bytes());
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match reader.byte("kind of value")? {
            0 => Self::Null,
            1 => Self::Bool(false),
            2 => Self::Bool(true),
            3 => Self::Number(Number::decode(reader)?),
            4 => Self::Text(reader.text("text value")?.as_str().into()),
            5 => {
                let what = "JSON value";
                let json = reader.text(what)?.parse().ok();
                let value = json.and_then(|json| Self::of_any_size(&json).ok());
                value.ok_or(DecodeError::Text { what })?
            }
            value => {
                return Err(DecodeError::Invalid { what: "kind of value", value: value.into() });
            }
        })
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.to_json(), f)
    }
}

impl From<i64> for Value {
    fn from(whole: i64) -> Self {
        Self::Number(whole.into())
    }
}
impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_come_back_from_json_and_bytes() {
        for text in [
            "null",
            "true",
            "-7",
            r#""naïve""#,
            "1.5",
            r#"{"a":[1,2],"b":null}"#,
            "18446744073709551615",
        ] {
            let json: Json = serde_json::from_str(text).unwrap();
            let value = Value::from_json(&json).unwrap();
            assert_eq!(value.to_json(), json);
            let mut bytes = Vec::new();
            value.encode(&mut bytes);
            assert_eq!(Value::decode(&mut Reader::new(bytes.into())), Ok(value));
        }
    }

    #[test]
    fn objects_are_equal_whatever_the_order_of_their_keys() {
        let read = |text| Value::from_json(&serde_json::from_str(text).unwrap()).unwrap();
        assert_eq!(read(r#"{"a":1,"b":2}"#), read(r#"{"b":2,"a":1}"#));
    }

    #[test]
    fn the_longest_value_is_accepted_and_a_longer_one_refused() {
        let text = |bytes| Value::from_json(&Json::from("x".repeat(bytes)));
        assert!(text(VALUE_BYTES).is_ok());
        assert_eq!(text(VALUE_BYTES + 1), Err(BadValue::TooLong { bytes: VALUE_BYTES + 1 }));
    }
}
