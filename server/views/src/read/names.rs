//! Filters of stream names or types, as KurrentDB's clients write them. Reads and consumer groups share them.

mod coarse;

use anabranch_core::groups::FILTER_BYTES;
use fancy_regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

/// Largest number of times that a pattern may go back while it looks at one name.
const BACKTRACKS_MAX: usize = 10_000;
/// Largest size of a compiled part of a pattern.
const COMPILED_BYTES_MAX: usize = 256 * 1024;

/// A filter as a client has written it. The default lets every event pass. Its JSON is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    /// True if the filter looks at the names of streams, and not at types.
    pub by_stream: bool,
    /// Beginnings of the names that pass.
    pub prefixes: Vec<String>,
    /// Pattern that applies if there are no prefixes.
    pub regex: String,
}

/// Reason why a filter cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FilterError {
    /// The filter has this number of bytes.
    #[error("the filter has {0} bytes, at most {FILTER_BYTES} are allowed")]
    TooLarge(usize),
    /// The pattern does not compile.
    #[error("the pattern of the filter cannot be used: {0}")]
    Pattern(Box<fancy_regex::Error>),
    /// The pattern takes too many steps for this name.
    #[error(
        "the pattern of the filter goes back more than {BACKTRACKS_MAX} times for {0:.80}; use a simpler one"
    )]
    TooSlow(String),
}

/// A filter that is ready for use.
#[derive(Debug, Default)]
pub struct Filter {
    wanted: Wanted,
    regex: Option<Regex>,
}

impl Filter {
    /// Compiles the pattern. That may take some milliseconds.
    pub fn new(wanted: Wanted) -> Result<Self, FilterError> {
        let bytes = wanted.regex.len()
            + wanted.prefixes.iter().map(|prefix| prefix.len().max(1)).sum::<usize>();
        if bytes > FILTER_BYTES {
            return Err(FilterError::TooLarge(bytes));
        }
        if !wanted.prefixes.is_empty() || wanted.regex.is_empty() {
            return Ok(Self { wanted, regex: None });
        }
        let regex = RegexBuilder::new(&wanted.regex)
            .backtrack_limit(BACKTRACKS_MAX)
            .delegate_size_limit(COMPILED_BYTES_MAX)
            .build()
            .map_err(|error| FilterError::Pattern(error.into()))?;
        Ok(Self { wanted, regex: Some(regex) })
    }

    /// Returns true if a test may be slow.
    pub fn has_pattern(&self) -> bool {
        self.regex.is_some()
    }

    /// Returns true if an event passes. `kind` is its type as the client sees it.
    ///
    /// # Errors
    /// [`FilterError::TooSlow`]. To leave the event out would skip it silently.
    pub fn passes(&self, stream: &str, kind: &str) -> Result<bool, FilterError> {
        self.passes_name(if self.wanted.by_stream { stream } else { kind })
    }

    fn passes_name(&self, name: &str) -> Result<bool, FilterError> {
        let prefixes = &self.wanted.prefixes;
        match &self.regex {
            None => Ok(prefixes.is_empty() || prefixes.iter().any(|one| name.starts_with(one))),
            Some(regex) => regex.is_match(name).map_err(|_| FilterError::TooSlow(name.to_owned())),
        }
    }
}
