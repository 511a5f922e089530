//! JSON that keeps every digit and every character.
//!
//! `serde_json::Value` rounds numbers to doubles, and refuses text that is cut inside a character.
//! Its feature `arbitrary_precision` would change how serde works in every program that uses our
//! client. So serde_json only checks the syntax here, and [`Json`] keeps values as they were written.

mod number;
mod read;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Index;

pub use number::{BadNumber, Number, SUM_PLACES};
pub use read::{Unfit, compact, is_unicode, tokens, vet};

/// Number of significant digits that a double always keeps.
pub const DOUBLE_DIGITS: usize = f64::DIGITS as usize;

/// Returns true for a JSON number whose value changes on its way through a 64-bit integer or a double.
pub fn is_long(written: &str) -> bool {
    let is_short = written.len() <= DOUBLE_DIGITS && !written.contains(['e', 'E']);
    if is_short || written.parse::<i64>().is_ok() || written.parse::<u64>().is_ok() {
        return false;
    }
    let rounded =
        written.parse::<f64>().ok().and_then(|double| format!("{double:e}").parse::<Number>().ok());
    rounded.is_none_or(|rounded| written.parse::<Number>().ok() != Some(rounded))
}

/// Members of an object, sorted by name.
pub type Map = BTreeMap<String, Json>;

/// JSON value. Numbers and texts are equal by value, however they are written.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub enum Json {
    /// `null`.
    #[default]
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// Number, as it was written.
    Number(Box<str>),
    /// Text.
    Text(Box<str>),
    /// Text that was written with escapes.
    Escaped {
        /// The text. `None` if it has half of a surrogate pair.
        text: Option<Box<str>>,
        /// Form in which it was written, with its quotes.
        written: Box<str>,
    },
    /// Array.
    Array(Vec<Json>),
    /// Object.
    Object(Map),
    /// Member of an object whose name has half of a surrogate pair. Its key in the [`Map`] is the noncharacter
    /// U+FFFF and the written name. By itself, it is written as an object with one member.
    CutName {
        /// Form in which the name was written, with its quotes.
        written: Box<str>,
        /// Value of the member.
        value: Box<Json>,
    },
}

impl Json {
    /// Returns an object with these members.
    pub fn object<K: Into<String>>(members: impl IntoIterator<Item = (K, Self)>) -> Self {
        Self::Object(members.into_iter().map(|(name, value)| (name.into(), value)).collect())
    }
    /// Returns the sum of a counter as readers see it. A whole number beyond 64 bits is text.
    pub fn from_total(total: &Number) -> Self {
        if total.is_whole() && total.as_i64().is_none() {
            total.to_text(2 * SUM_PLACES).into()
        } else {
            total.into()
        }
    }
    /// Reads what [`from_total`](Self::from_total) made.
    pub fn as_total(&self) -> Option<Number> {
        self.as_number().or_else(|| self.as_str()?.parse().ok())
    }

    /// Returns a number in it that [`rounded`](Self::rounded) would change.
    pub fn first_long_number(&self) -> Option<&str> {
        match self {
            Self::Number(written) => is_long(written).then_some(written),
            Self::Array(all) => all.iter().find_map(Self::first_long_number),
            Self::Object(all) => all.values().find_map(Self::first_long_number),
            Self::CutName { value, .. } => value.first_long_number(),
            Self::Null | Self::Bool(_) | Self::Text(_) | Self::Escaped { .. } => None,
        }
    }

    /// Returns a member of an object.
    pub fn get(&self, name: &str) -> Option<&Self> {
        self.as_object()?.get(name)
    }
    /// Returns true for `null`.
    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }
    /// Returns the value of a number, if it is within the limits of [`Number`].
    pub fn as_number(&self) -> Option<Number> {
        if let Self::Number(written) = self { written.parse().ok() } else { None }
    }
    /// Returns a whole number that fits the type.
    pub fn as_i64(&self) -> Option<i64> {
        self.as_number()?.as_i64()
    }
    /// Returns a whole number that fits the type.
    pub fn as_u64(&self) -> Option<u64> {
        self.as_number()?.as_i128()?.try_into().ok()
    }
    /// Returns a text, unless it is cut inside a character.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            Self::Escaped { text, .. } => text.as_deref(),
            _ => None,
        }
    }
    /// Returns the elements of an array.
    pub fn as_array(&self) -> Option<&[Self]> {
        if let Self::Array(all) = self { Some(all) } else { None }
    }
    /// Returns the members of an object.
    pub fn as_object(&self) -> Option<&Map> {
        if let Self::Object(all) = self { Some(all) } else { None }
    }

    /// Returns the nearest value that serde_json can hold. Numbers are rounded to 64 bits. A value
    /// that it cannot hold at all, such as `1e400`, becomes text.
    pub fn rounded(&self) -> serde_json::Value {
        match self {
            Self::Null => serde_json::Value::Null,
            Self::Bool(value) => (*value).into(),
            Self::Text(text) => (&**text).into(),
            Self::Number(written) | Self::Escaped { written, .. } => {
                serde_json::from_str(written).unwrap_or_else(|_| (&**written).into())
            }
            Self::Array(all) => all.iter().map(Self::rounded).collect(),
            Self::Object(all) => all.iter().map(|(name, one)| (name, one.rounded())).collect(),
            Self::CutName { value, .. } => value.rounded(),
        }
    }
}

/// Writes compact JSON.
impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = |text: &str| serde_json::to_string(text).map_err(|_| fmt::Error);
        let comma = |nth| if nth == 0 { "" } else { "," };
        match self {
            Self::Null => f.write_str("null"),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Number(written) | Self::Escaped { written, .. } => f.write_str(written),
            Self::Text(text) => f.write_str(&quoted(text)?),
            Self::Array(all) => {
                f.write_str("[")?;
                for (nth, one) in all.iter().enumerate() {
                    write!(f, "{}{one}", comma(nth))?;
                }
                f.write_str("]")
            }
            Self::Object(all) => {
                f.write_str("{")?;
                for (nth, (name, one)) in all.iter().enumerate() {
                    f.write_str(comma(nth))?;
                    match one {
                        Self::CutName { written, value } => write!(f, "{written}:{value}")?,
                        _ => write!(f, "{}:{one}", quoted(name)?)?,
                    }
                }
                f.write_str("}")
            }
            Self::CutName { written, value } => write!(f, "{{{written}:{value}}}"),
        }
    }
}

impl PartialEq for Json {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::Bool(a), Self::Bool(b)) => a == b,
            (Self::Number(a), Self::Number(b)) => {
                a == b || self.as_number().is_some_and(|own| other.as_number() == Some(own))
            }
            (Self::Escaped { text: None, written: a }, Self::Escaped { written: b, .. }) => a == b,
            (Self::Array(a), Self::Array(b)) => a == b,
            (Self::Object(a), Self::Object(b)) => a == b,
            (Self::CutName { value: a, .. }, Self::CutName { value: b, .. }) => a == b,
            _ => self.as_str().is_some_and(|own| other.as_str() == Some(own)),
        }
    }
}
impl Eq for Json {}

impl PartialEq<serde_json::Value> for Json {
    fn eq(&self, other: &serde_json::Value) -> bool {
        let other = Self::from(other.clone());
        *self == other
    }
}

/// Gives a member of an object, or null if there is none.
impl Index<&str> for Json {
    type Output = Self;
    fn index(&self, name: &str) -> &Self {
        self.get(name).unwrap_or(&Self::Null)
    }
}

impl From<serde_json::Value> for Json {
    fn from(value: serde_json::Value) -> Self {
        use serde_json::Value;
        match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(value),
            Value::Number(number) => Self::Number(number.to_string().into()),
            Value::String(text) => text.into(),
            Value::Array(all) => all.into_iter().map(Self::from).collect(),
            Value::Object(all) => {
                Self::object(all.into_iter().map(|(name, one)| (name, one.into())))
            }
        }
    }
}
impl From<&Number> for Json {
    fn from(number: &Number) -> Self {
        Self::Number(number.to_string().into())
    }
}
impl From<u64> for Json {
    fn from(whole: u64) -> Self {
        Self::Number(whole.to_string().into())
    }
}
impl From<&str> for Json {
    fn from(text: &str) -> Self {
        Self::Text(text.into())
    }
}
impl From<String> for Json {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}
impl FromIterator<Json> for Json {
    fn from_iter<I: IntoIterator<Item = Self>>(elements: I) -> Self {
        Self::Array(elements.into_iter().collect())
    }
}
