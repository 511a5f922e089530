//! The filter: the events of a target that a reader wants.

use std::ops::Range;
use std::sync::Arc;

use anabranch_core::atlas::access::{Permissions, Verb};
use anabranch_core::event::category;
use anabranch_log::index::Wanted;
use anabranch_log::store::PlacedEvent;

use super::spec::Target;

/// A filter of events. An event must match one entry of each list; an empty list matches every event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// Types of events.
    pub types: Vec<String>,
    /// Beginnings of stream names.
    pub stream_prefixes: Vec<String>,
    /// Times of events, in milliseconds since 1970. An event's own time counts, or else that of its stamp.
    pub times: Option<Range<u64>>,
    /// Rules of the reader, unless it may read everything.
    pub reader: Option<Arc<Permissions>>,
}

impl Filter {
    fn matches(&self, placed: &PlacedEvent) -> bool {
        let event = &placed.event;
        let time = || event.happened().unix_ms.unwrap_or(placed.stamp().unix_ms());
        let one_of = |list: &[String], fits: &dyn Fn(&String) -> bool| {
            list.is_empty() || list.iter().any(fits)
        };
        one_of(&self.types, &|kind| **kind == *event.kind)
            && one_of(&self.stream_prefixes, &|prefix| event.stream.starts_with(prefix.as_str()))
            && self.times.as_ref().is_none_or(|times| times.contains(&time()))
            && self.reader.as_ref().is_none_or(|rules| rules.allow(Verb::Read, &event.stream))
    }
}

/// A target and a filter.
#[derive(Debug, Clone)]
pub(super) struct Selection {
    pub(super) target: Target,
    pub(super) filter: Filter,
}

impl Selection {
    pub(super) fn matches(&self, placed: &PlacedEvent) -> bool {
        let event = &placed.event;
        let targeted = match &self.target {
            Target::Stream(stream) => **stream == *event.stream,
            Target::Category(name) => *name == category(&event.stream),
            Target::All => true,
        };
        targeted && self.filter.matches(placed)
    }

    /// Returns the names of which a segment must hold at least one. Returns none if every segment is of
    /// interest.
    pub(super) fn wanted(&self) -> Vec<Wanted<'_>> {
        match &self.target {
            Target::Stream(stream) => vec![Wanted::Stream(stream)],
            Target::Category(name) => vec![Wanted::Category(name)],
            Target::All => self.filter.types.iter().map(|kind| Wanted::Kind(kind)).collect(),
        }
    }
}
