//! The field `tags`, as people and their tools write a list.

use serde_json::value::RawValue;

use super::fields::{as_text, without_zero_fraction};

/// Words that tools write for a missing value.
const MISSING: [&str; 12] = [
    "null", "NULL", "None", "NA", "N/A", "NaN", "nan", "n/a", "#N/A", "#REF!", "#VALUE!", "#DIV/0!",
];

/// Reads a JSON list, or a text that holds a list.
pub fn read(raw: &RawValue) -> Result<Vec<String>, String> {
    let text = as_text(raw)?;
    let text = text.trim();
    let tags = match serde_json::from_str::<Vec<&RawValue>>(text) {
        Ok(list) => list.into_iter().map(of_json).collect(),
        Err(_) => of_json(raw).and_then(|text| of_text(text.trim())),
    };
    tags.ok_or_else(|| format!(r#"`{text:.40}` is not clear; write a list such as ["a","b"]"#))
}

/// Reads a text or a whole number.
fn of_json(raw: &RawValue) -> Option<String> {
    let number = without_zero_fraction(raw.get());
    serde_json::from_str(raw.get())
        .ok()
        .or_else(|| number.parse::<i128>().ok().map(|_| number.to_owned()))
}

/// Reads `a, b`, also as pandas, DuckDB and PostgreSQL write it: `['a', 'b']`, `[a, b]` and `{a,b}`.
fn of_text(text: &str) -> Option<Vec<String>> {
    let list = between(text, '[', ']').or(between(text, '{', '}')).unwrap_or(text);
    let tag = |part: &str| {
        let quoted = between(part, '\'', '\'').or(between(part, '"', '"'));
        let tag = quoted.unwrap_or(part);
        // These may be escapes, other separators, or a missing value.
        let is_unclear = tag.contains(['\'', '"', '\\'])
            || (quoted.is_none()
                && (tag.contains([';', '|', ' ', '[', ']', '{', '}']) || MISSING.contains(&tag)));
        (!is_unclear).then(|| tag.to_owned())
    };
    list.split(',').map(str::trim).filter(|part| !part.is_empty()).map(tag).collect()
}

fn between(text: &str, start: char, end: char) -> Option<&str> {
    text.strip_prefix(start)?.strip_suffix(end)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use serde_json::value::to_raw_value;

    use super::*;

    #[test]
    fn a_list_is_read_in_each_clear_form() {
        let tags = |value| read(&to_raw_value(&value).unwrap());
        assert_eq!(tags(json!(["a, b", 7])).unwrap(), ["a, b", "7"]);
        for text in [r#"["a:1","b"]"#, " a:1, b,", "['a:1', 'b']", "[a:1, b]", r#"{"a:1",b}"#] {
            assert_eq!(tags(json!(text)).unwrap(), ["a:1", "b"], "{text}");
        }
        for text in ["", "[]", "{}"] {
            assert_eq!(tags(json!(text)), Ok(Vec::new()));
        }
        let texts = ["a;b", "a b", "['a,b']", "['a' 'b']", "[a", "NULL"].map(|text| json!(text));
        for unclear in texts.into_iter().chain([json!({"a": "b"}), json!([null]), json!(true)]) {
            assert!(tags(unclear.clone()).is_err(), "{unclear}");
        }
    }
}
