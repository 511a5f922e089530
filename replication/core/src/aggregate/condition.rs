//! Conditions of a query, as people write them: `lines > 100`, `points[ada] > 5`, `settings.theme == "dark"`.

use std::str::FromStr;

use serde_json::value::RawValue;

/// Comparison of a part of an aggregate with a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Sign {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// A longer sign must come before a shorter one that it begins with.
const SIGNS: [(&str, Sign); 7] = [
    ("==", Sign::Equal),
    ("!=", Sign::NotEqual),
    ("<=", Sign::LessOrEqual),
    (">=", Sign::GreaterOrEqual),
    ("=", Sign::Equal),
    ("<", Sign::Less),
    (">", Sign::Greater),
];

/// Condition on a part of an aggregate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// Field, with its keys.
    pub part: String,
    /// Comparison.
    pub sign: Sign,
    /// Value, as JSON.
    pub value: String,
}

impl FromStr for Condition {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if !text.trim_start().starts_with(|c: char| c.is_ascii_alphabetic()) {
            return Err("begin with the name of a field".to_owned());
        }
        let (name, mut rest) = name_of(text.trim());
        let mut part = name.to_owned();
        loop {
            if let Some(key) = rest.strip_prefix('[') {
                let (key, after) = key_of(key.trim_start())?;
                (part, rest) = (format!("{part}[{key}]"), after);
            } else if let Some((name, after)) = rest.strip_prefix('.').map(name_of) {
                (part, rest) = (format!("{part}.{name}"), after);
            } else {
                break;
            }
        }
        let signed = SIGNS
            .into_iter()
            .find_map(|(text, sign)| Some((rest.strip_prefix(text)?.trim(), sign)));
        let (value, sign) = signed.ok_or_else(|| {
            format!(
                "after {part}, one of ==, !=, <, <=, >, >= is needed, for example `{part} > 100`"
            )
        })?;
        match serde_json::from_str::<&RawValue>(value) {
            Ok(_) => Ok(Self { part, sign, value: value.to_owned() }),
            Err(_) if value.is_empty() => Err("a value is needed at the end".to_owned()),
            Err(_) => Err(format!("{value} is not valid JSON; text needs quotes: \"{value}\"")),
        }
    }
}

/// Returns the name at the beginning, and the rest.
fn name_of(text: &str) -> (&str, &str) {
    let is_inside = |c: char| c.is_alphanumeric() || c == '_' || c == '-';
    let (name, rest) = text.split_at(text.find(|c| !is_inside(c)).unwrap_or(text.len()));
    (name, rest.trim_start())
}

/// Returns the key before a closing bracket, and the rest after that. The key may have quotes.
fn key_of(text: &str) -> Result<(String, &str), String> {
    let (key, rest) = if text.starts_with('"') {
        let mut texts = serde_json::Deserializer::from_str(text).into_iter::<String>();
        let key = texts
            .next()
            .and_then(Result::ok)
            .ok_or("the key has no closing quote, or a wrong escape")?;
        (key, text[texts.byte_offset()..].trim_start())
    } else {
        let (key, rest) = text.split_at(text.find(']').unwrap_or(text.len()));
        (key.trim_end().to_owned(), rest)
    };
    Ok((key, rest.strip_prefix(']').ok_or("']' is needed after the key")?.trim_start()))
}
