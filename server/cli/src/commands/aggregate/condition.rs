//! Conditions of a query, as written on the command line: `lines > 100`.

use std::str::FromStr;

use anabranch_client::Comparison;
use anabranch_core::aggregate::{self, Sign};
use anabranch_core::json::Json;

/// Condition on a field.
#[derive(Debug, Clone, PartialEq)]
pub struct Condition {
    pub field: String,
    pub comparison: Comparison,
    pub value: Json,
}

impl FromStr for Condition {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let aggregate::Condition { part, sign, value } = text.parse()?;
        let value =
            value.parse().map_err(|error| format!("the value is not valid JSON: {error}"))?;
        let comparison = match sign {
            Sign::Equal => Comparison::Equal,
            Sign::NotEqual => Comparison::NotEqual,
            Sign::Less => Comparison::Less,
            Sign::LessOrEqual => Comparison::LessOrEqual,
            Sign::Greater => Comparison::Greater,
            Sign::GreaterOrEqual => Comparison::GreaterOrEqual,
        };
        Ok(Self { field: part, comparison, value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn conditions_are_read() {
        for (text, field, comparison, value) in [
            ("lines > 100", "lines", Comparison::Greater, json!(100)),
            ("lines>=-1", "lines", Comparison::GreaterOrEqual, json!(-1)),
            (r#" tags == "a b" "#, "tags", Comparison::Equal, json!("a b")),
            ("up = true", "up", Comparison::Equal, json!(true)),
            ("last != null", "last", Comparison::NotEqual, json!(null)),
            ("n <= 5", "n", Comparison::LessOrEqual, json!(5)),
            ("n < 5", "n", Comparison::Less, json!(5)),
            ("sum.settled<5", "sum.settled", Comparison::Less, json!(5)),
            ("points[ada] > 5", "points[ada]", Comparison::Greater, json!(5)),
            (r#"points["a] > b"]>5"#, "points[a] > b]", Comparison::Greater, json!(5)),
        ] {
            let field = field.to_owned();
            let value = value.into();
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
