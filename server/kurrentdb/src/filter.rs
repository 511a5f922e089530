//! Sources of events, and filters of `$all`.

use anabranch_core::event::category;
use anabranch_core::retention::settings_of;
use anabranch_gateway::kurrentdb::DELETES;
use anabranch_gateway::kurrentdb::names::FilterError;
pub(super) use anabranch_gateway::kurrentdb::names::{Filter, Wanted};
use anabranch_gateway::reads::reading::withheld_type;
use anabranch_proto::{kurrentdb as wire, v1};
use tonic::Status;

use super::event::type_of;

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
            Self::Category(name) => {
                let deleted =
                    settings_of(&event.stream).filter(|_| event.metadata.contains_key(DELETES));
                let stream = deleted.unwrap_or(&event.stream);
                category(stream) == name && stream != name
            }
            Self::Type(name) => {
                withheld_type(event).as_deref().unwrap_or(&event.r#type) == name
                    && !event.stream.starts_with('$')
            }
            Self::Stream(name) => event.stream == name,
        }
    }
}

pub(super) fn wanted(filter: wire::Filter) -> Wanted {
    let by_stream = filter.streams.is_some();
    let wire::filter::Expression { regex, prefixes } =
        filter.streams.or(filter.types).unwrap_or_default();
    Wanted { by_stream, prefixes, regex }
}

/// Compiles the pattern. That may take some milliseconds.
pub(super) fn compile(wanted: Wanted) -> Result<Filter, Status> {
    Filter::new(wanted).map_err(invalid)
}

/// Returns true if the event passes.
pub(super) fn lets_pass(filter: &Filter, event: &v1::RecordedEvent) -> Result<bool, Status> {
    let original = withheld_type(event);
    let kind = type_of(&event.stream, original.as_deref().unwrap_or(&event.r#type));
    filter.passes(&event.stream, &kind).map_err(invalid)
}

fn invalid(error: FilterError) -> Status {
    Status::invalid_argument(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(regex: &str, kind: &str) -> Result<bool, Status> {
        let event = v1::RecordedEvent { r#type: kind.to_owned(), ..Default::default() };
        lets_pass(&compile(Wanted { regex: regex.to_owned(), ..Wanted::default() })?, &event)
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
