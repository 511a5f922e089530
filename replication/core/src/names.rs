//! The one parser for the names that rules are declared for: a category, or a pattern of categories.
//!
//! It is asked only for new declarations. A stored one keeps its meaning, and can still be ended.

use crate::refusal::Invalid;

/// Categories that a rule is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Categories<'a> {
    /// The category of this name.
    One(&'a str),
    /// All categories that begin with this text, except the store's own. It is written with a `*` at its end.
    Beginning(&'a str),
}

impl<'a> Categories<'a> {
    /// Reads a name as it is stored, without checking it.
    pub fn of(name: &'a str) -> Self {
        name.strip_suffix('*').map_or(Self::One(name), Self::Beginning)
    }

    /// Reads a name that a user has given.
    ///
    /// # Errors
    /// The name would match nothing, or not what it seems to.
    pub fn parse(field: &str, name: &'a str) -> Result<Self, Invalid> {
        let problem = if name.is_empty() {
            "is empty"
        } else if name.starts_with('$') {
            "begins with '$', as only the store's own streams do"
        } else if name.contains('-') {
            &format!(
                "has a '-', so no stream belongs to it. For a Kafka topic, use {:.80}. For any other stream, use the \
                 part before the first '-'",
                name.replace('-', "~")
            )
        } else {
            return check_spelling(field, name).map(|()| Self::of(name));
        };
        Err(Invalid::new(field, problem, 0, 0))
    }

    /// Reads the name of something that belongs to the events of one category.
    ///
    /// # Errors
    /// As [`parse`](Self::parse), or the name is a pattern.
    pub fn parse_one(field: &str, name: &'a str, what: &str) -> Result<(), Invalid> {
        let Self::Beginning(_) = Self::parse(field, name)? else { return Ok(()) };
        let problem = format!(
            "is a pattern, but {what} describes the events of one category; declare it for each category"
        );
        Err(Invalid::new(field, problem, 0, 0))
    }

    /// Returns true if the category is one of these.
    pub fn has(self, category: &str) -> bool {
        match self {
            Self::One(name) => name == category,
            Self::Beginning(start) => category.starts_with(start) && !category.starts_with('$'),
        }
    }
}

/// Refuses a list, a wildcard that is not at the end, and spaces around a name. That also holds for the names of streams in rules.
///
/// # Errors
/// [`Invalid`] gives the remedy.
pub fn check_spelling(field: &str, name: &str) -> Result<(), Invalid> {
    let problem = if name.strip_suffix('*').unwrap_or(name).contains('*') {
        "may have a '*' only at its end"
    } else if !name.contains('-') && name.contains(',') {
        "is a list; give one name in each call, or a pattern that ends in '*'"
    } else if name.trim() != name {
        "begins or ends with a space"
    } else {
        return Ok(());
    };
    Err(Invalid::new(field, problem, 0, 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_a_category_or_a_pattern_or_refused() {
        assert_eq!(
            Categories::parse("category", "Sales Order"),
            Ok(Categories::One("Sales Order"))
        );
        let pattern = Categories::parse("category", "sensor*").unwrap();
        assert_eq!(["sensor", "sensors", "senso"].map(|it| pattern.has(it)), [true, true, false]);
        assert!(!Categories::of("*").has("$access"));
        for wrong in ["", "$audit", "sensor-1", "sensor-*", "*sensor", "a**", "lab,visit", "lab "] {
            assert!(Categories::parse("category", wrong).is_err(), "{wrong:?}");
        }
    }
}
