//! Conditions of a query, as people write them: `lines > 100`, `points[ada] > 5`, `settings.theme == "dark"`.

use std::str::FromStr;

use serde_json::value::RawValue;

use crate::v1::Condition;
use crate::v1::condition::Comparison;

/// A longer sign must come before a shorter one that it begins with.
const SIGNS: [(&str, Comparison); 7] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::NotEqual),
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::GreaterOrEqual),
    ("=", Comparison::Equal),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
];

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
            Ok(_) => {
                Ok(Self { field: part, comparison: sign.into(), value: value.to_owned().into() })
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_read() {
        for (text, field, comparison, value) in [
            ("lines > 100", "lines", Comparison::Greater, "100"),
            ("lines>=-1", "lines", Comparison::GreaterOrEqual, "-1"),
            (r#" tags == "a b" "#, "tags", Comparison::Equal, r#""a b""#),
            ("up = true", "up", Comparison::Equal, "true"),
            ("last != null", "last", Comparison::NotEqual, "null"),
            ("n <= 5", "n", Comparison::LessOrEqual, "5"),
            ("n < 5", "n", Comparison::Less, "5"),
            ("sum.settled<5", "sum.settled", Comparison::Less, "5"),
            ("points[ada] > 5", "points[ada]", Comparison::Greater, "5"),
            (r#"points["a] > b"]>5"#, "points[a] > b]", Comparison::Greater, "5"),
        ] {
            let field = field.to_owned();
            let (comparison, value) = (comparison.into(), value.into());
            assert_eq!(text.parse(), Ok(Condition { field, comparison, value }), "{text}");
        }
    }

    #[test]
    fn a_wrong_condition_names_what_is_needed() {
        for (text, wanted) in [
            ("", "begin with the name of a field"),
            ("> 100", "begin with the name of a field"),
            ("lines", "after lines, one of ==, !="),
            ("lines is 5", "after lines, one of ==, !="),
            ("points[ada > 5", "']' is needed after the key"),
            ("lines >", "a value is needed at the end"),
            ("tags == x", r#"text needs quotes: "x""#),
            ("lines > 1 and 2", "1 and 2 is not valid JSON"),
        ] {
            let error = text.parse::<Condition>().unwrap_err();
            assert!(error.contains(wanted), "{text}: {error}");
        }
    }
}
