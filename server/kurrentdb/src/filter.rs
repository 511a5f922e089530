//! Sources of events, and filters of `$all`.

use anabranch_core::event::category;
use anabranch_core::groups::FILTER_BYTES;
use anabranch_proto::{kurrentdb as wire, v1};
use fancy_regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::event::type_of;

/// Largest number of times that a pattern may go back while it looks at one name.
const BACKTRACKS_MAX: usize = 10_000;
/// Largest size of a compiled part of a pattern.
const COMPILED_BYTES_MAX: usize = 256 * 1024;

/// Events that a client reads, as it names them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source<'a> {
    All,
    /// `$ce-CATEGORY`: links to the events of a category.
    Category(&'a str),
    /// `$et-TYPE`: links to the events of a type.
    Type(&'a str),
    Stream(&'a str),
}

impl<'a> Source<'a> {
    pub(super) const ALL: &'static str = "$all";

    pub(super) fn of(name: &'a str) -> Self {
        let links = name
            .strip_prefix("$ce-")
            .map(Self::Category)
            .or(name.strip_prefix("$et-").map(Self::Type));
        links.unwrap_or(if name == Self::ALL { Self::All } else { Self::Stream(name) })
    }

    pub(super) fn has_links(self) -> bool {
        matches!(self, Self::Category(_) | Self::Type(_))
    }

    /// Returns true if the event belongs to the source. For KurrentDB, a name without a `-` has no category.
    pub(super) fn has(self, event: &v1::RecordedEvent) -> bool {
        match self {
            Self::All => true,
            Self::Category(name) => category(&event.stream) == name && event.stream != name,
            Self::Type(name) => event.r#type == name && !event.stream.starts_with('$'),
            Self::Stream(name) => event.stream == name,
        }
    }
}

/// A filter as a client has written it. The default lets every event pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Wanted {
    /// True if the filter looks at the names of streams, and not at types.
    pub(super) by_stream: bool,
    pub(super) prefixes: Vec<String>,
    /// Pattern that applies if there are no prefixes.
    regex: String,
}

impl From<wire::Filter> for Wanted {
    fn from(filter: wire::Filter) -> Self {
        let by_stream = filter.streams.is_some();
        let wire::filter::Expression { regex, prefixes } =
            filter.streams.or(filter.types).unwrap_or_default();
        Self { by_stream, prefixes, regex }
    }
}

/// A filter that is ready for use.
#[derive(Debug, Default)]
pub(super) struct Filter {
    wanted: Wanted,
    regex: Option<Regex>,
}

impl Filter {
    /// Compiles the pattern. That may take some milliseconds.
    pub(super) fn new(wanted: Wanted) -> Result<Self, Status> {
        let bytes = wanted.regex.len()
            + wanted.prefixes.iter().map(|prefix| prefix.len().max(1)).sum::<usize>();
        if bytes > FILTER_BYTES {
            return Err(Status::invalid_argument(format!(
                "the filter has {bytes} bytes, at most {FILTER_BYTES} are allowed"
            )));
        }
        if !wanted.prefixes.is_empty() || wanted.regex.is_empty() {
            return Ok(Self { wanted, regex: None });
        }
        let regex = RegexBuilder::new(&wanted.regex)
            .backtrack_limit(BACKTRACKS_MAX)
            .delegate_size_limit(COMPILED_BYTES_MAX)
            .build();
        let regex = regex.map_err(|error| {
            Status::invalid_argument(format!("the pattern of the filter cannot be used: {error}"))
        })?;
        Ok(Self { wanted, regex: Some(regex) })
    }

    pub(super) fn has_pattern(&self) -> bool {
        self.regex.is_some()
    }

    /// Returns true if the event passes.
    ///
    /// # Errors
    /// The pattern takes too many steps. To leave the event out would skip it silently.
    pub(super) fn passes(&self, event: &v1::RecordedEvent) -> Result<bool, Status> {
        let name = if self.wanted.by_stream { (&event.stream).into() } else { type_of(event) };
        let prefixes = &self.wanted.prefixes;
        match &self.regex {
            None => Ok(prefixes.is_empty() || prefixes.iter().any(|prefix| name.starts_with(prefix))),
            Some(regex) => regex.is_match(&name).map_err(|_| {
                Status::invalid_argument(format!("the pattern of the filter goes back more than {BACKTRACKS_MAX} times for {name:.80}; use a simpler one"))
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(regex: &str, kind: &str) -> Result<bool, Status> {
        let event = v1::RecordedEvent { r#type: kind.to_owned(), ..Default::default() };
        Filter::new(Wanted { regex: regex.to_owned(), ..Wanted::default() })?.passes(&event)
    }

    #[test]
    fn a_pattern_may_look_ahead_but_not_take_for_ever() {
        assert!(passes(r"^(?!(\$.+$|Result$))", "Placed").unwrap());
        assert!(!passes(r"^(?!(\$.+$|Result$))", "$metadata").unwrap());
        assert!(
            passes(r"^(a|a?)+\1(?!a)b$", &"a".repeat(60))
                .unwrap_err()
                .message()
                .contains("simpler")
        );
        assert!(passes("(", "a").is_err());
    }
}
