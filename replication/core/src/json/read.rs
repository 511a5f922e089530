//! Reads JSON text, after serde_json has checked its syntax.

use std::collections::BTreeSet;
use std::str::FromStr;

use serde::de::{Deserialize, Deserializer, Error as _};
use serde_json::value::RawValue;
use serde_json::{Error, Result};

use super::{Json, Map};

/// Most arrays and objects within each other. It bounds the stack.
const DEPTH_MAX: usize = 128;

/// Returns the tokens of JSON text: each bracket, comma, colon, text, number and literal.
pub fn tokens(json: &RawValue) -> impl Iterator<Item = &str> {
    Tokens(json.get())
}

/// Returns JSON text without the white space between its values, and otherwise unchanged.
pub fn compact(json: &RawValue) -> String {
    Tokens(json.get()).collect()
}

/// Returns true if no text in the JSON has half of a surrogate pair. Strict readers refuse those.
pub fn is_unicode(json: &RawValue) -> bool {
    let mut escaped = Tokens(json.get()).filter(|token| token.contains("\\u"));
    escaped.all(|token| serde_json::from_str::<String>(token).is_ok())
}

/// Reason why a caller's JSON is refused before it is read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Unfit {
    /// It is not JSON.
    #[error("is not valid JSON: {0}")]
    Syntax(Error),
    /// It has more tokens than the largest allowed value has bytes.
    #[error("has {bytes} bytes, at most {limit} are allowed")]
    TooLarge {
        /// Its size without white space.
        bytes: usize,
        /// Largest size.
        limit: usize,
    },
    /// An object has two members of this name.
    #[error("has the member {0} twice")]
    Twice(String),
}

/// Checks a caller's JSON without building a tree, which takes a hundred times the bytes of a text with many small values.
///
/// # Errors
/// [`Unfit`] if it surely has more than `limit` bytes, however it is written. Also if an object in its first `levels` has a
/// member twice.
pub fn vet(text: &[u8], limit: usize, levels: usize) -> std::result::Result<(), Unfit> {
    let tokens = || serde_json::from_slice::<&RawValue>(text).map(|json| Tokens(json.get()));
    let mut names = Vec::new();
    let mut last = "";
    for (nth, token) in tokens().map_err(Unfit::Syntax)?.enumerate() {
        if nth == limit {
            let bytes = tokens().map_err(Unfit::Syntax)?.map(str::len).sum();
            return Err(Unfit::TooLarge { bytes, limit });
        }
        match token {
            "{" | "[" => names.push(BTreeSet::new()),
            "}" | "]" => drop(names.pop()),
            ":" if names.len() <= levels => {
                let name = serde_json::from_str(last).unwrap_or_else(|_| last.to_owned());
                if names.last_mut().is_some_and(|names| !names.insert(name)) {
                    return Err(Unfit::Twice(last.chars().take(128).collect()));
                }
            }
            _ => {}
        }
        last = token;
    }
    Ok(())
}

impl Json {
    /// Reads JSON text.
    ///
    /// # Errors
    /// If it is not JSON, or has more than 128 levels.
    pub fn from_slice(text: &[u8]) -> Result<Self> {
        Tokens(serde_json::from_slice::<&RawValue>(text)?.get()).value(0)
    }
}

impl FromStr for Json {
    type Err = Error;
    fn from_str(text: &str) -> Result<Self> {
        Self::from_slice(text.as_bytes())
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        Tokens(Box::<RawValue>::deserialize(from)?.get()).value(0).map_err(D::Error::custom)
    }
}

/// Rest of a valid JSON text.
struct Tokens<'a>(&'a str);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let text = self.0.trim_ascii_start();
        let bytes = text.as_bytes();
        let len = match bytes.first()? {
            b'[' | b']' | b'{' | b'}' | b',' | b':' => 1,
            b'"' => {
                let mut at = 1;
                while bytes[at] != b'"' {
                    at += if bytes[at] == b'\\' { 2 } else { 1 };
                }
                at + 1
            }
            _ => {
                let is_end = |byte: &u8| matches!(byte, b',' | b']' | b'}' | ..=b' ');
                bytes.iter().position(is_end).unwrap_or(bytes.len())
            }
        };
        self.0 = &text[len..];
        Some(&text[..len])
    }
}

impl<'a> Tokens<'a> {
    fn token(&mut self) -> &'a str {
        self.next().expect("the syntax was checked")
    }

    /// Passes over a comma or a closing bracket. Returns true if another member follows.
    fn has_member(&mut self) -> bool {
        !self.0.trim_ascii_start().starts_with([',', ']', '}']) || self.token() == ","
    }

    fn value(&mut self, depth: usize) -> Result<Json> {
        let token = self.token();
        Ok(match token.as_bytes()[0] {
            b'[' | b'{' if depth == DEPTH_MAX => {
                return Err(Error::custom(format!("it has more than {DEPTH_MAX} levels")));
            }
            b'[' => {
                let mut all = Vec::new();
                while self.has_member() {
                    all.push(self.value(depth + 1)?);
                }
                Json::Array(all)
            }
            b'{' => {
                let mut all = Map::new();
                while self.has_member() {
                    let written = self.token();
                    let _colon = self.token();
                    let value = self.value(depth + 1)?;
                    match serde_json::from_str(written) {
                        Ok(name) => all.insert(name, value),
                        Err(_) => all.insert(
                            format!("\u{ffff}{written}"),
                            Json::CutName { written: written.into(), value: value.into() },
                        ),
                    };
                }
                Json::Object(all)
            }
            b'"' if token.contains('\\') => {
                Json::Escaped { text: serde_json::from_str(token).ok(), written: token.into() }
            }
            b'"' => Json::from(&token[1..token.len() - 1]),
            b'n' => Json::Null,
            b't' | b'f' => Json::Bool(token == "true"),
            _ => Json::Number(token.into()),
        })
    }
}
