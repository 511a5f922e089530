//! The filter: the events of a target that a reader wants.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use anabranch_core::atlas::access::{Permissions, Verb};
use anabranch_core::event::category;
use anabranch_core::query::{Item, Query};
use anabranch_core::retention::{self, CUTS_RECORDED, SETTINGS_PREFIX, settings_of};
use anabranch_core::{Context, EventRef, Origin, Seq};
use anabranch_log::index::{Candidates, Direction, Wanted};
use anabranch_log::store::{BundleSlice, PlacedEvent, Store, StoreError};

use super::spec::Target;
use super::view::View;
use super::walk::work_of;

/// Fewest events of a slice for which a look-up of tags is cheaper than decoding them all.
const NARROWED_MIN: usize = if cfg!(test) { 3 } else { 48 };
/// Most runs that are looked up within a slice. All events after them are decoded.
const NARROWED_RUNS: usize = if cfg!(test) { 2 } else { 256 };
/// Number of events that are skipped by their lengths at the cost of decoding one.
const SKIPPED_PER_DECODED: usize = 32;

/// A filter of events. An event must match one entry of each list; an empty list matches every event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// Types of events.
    pub types: Vec<String>,
    /// Test that the type must pass too.
    pub type_test: Option<NameTest>,
    /// Query that the type and the tags must match too.
    pub query: Query,
    /// Beginnings of stream names.
    pub stream_prefixes: Vec<String>,
    /// Times of events, in milliseconds since 1970. An event's own time counts, or else that of its stamp.
    pub times: Option<Range<u64>>,
    /// True if a category also has the streams `$$STREAM`, with the settings of its streams. Needs one shard.
    pub with_settings: bool,
    /// True if the records of deletions in the target's categories match too, whatever the other fields say.
    pub with_truncations: bool,
    /// Rules of the reader, unless it may read everything.
    pub reader: Option<Arc<Permissions>>,
}

impl Filter {
    /// Returns true if events of this stream can pass the prefixes and the reader's rules.
    pub fn may_have(&self, stream: &str) -> bool {
        let prefixes = &self.stream_prefixes;
        (prefixes.is_empty() || prefixes.iter().any(|prefix| stream.starts_with(prefix)))
            && self.reader.as_ref().is_none_or(|rules| rules.allow(Verb::Read, stream))
    }
}

/// A test of names. It must always give the same answer for a name.
#[derive(Clone)]
pub struct NameTest(Arc<dyn Fn(&str) -> bool + Send + Sync>);

impl NameTest {
    /// Wraps a test. It runs in the reader's turn, so it may be slow.
    pub fn new(test: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(test))
    }
    /// Returns true if the name passes.
    pub fn passes(&self, name: &str) -> bool {
        self.0(name)
    }
}

impl fmt::Debug for NameTest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("NameTest")
    }
}

impl PartialEq for NameTest {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for NameTest {}

/// An owned [`Wanted`].
#[derive(Debug, Clone)]
pub(super) enum Name {
    Stream(String),
    Category(String),
    Kind(String),
    Categories(NameTest),
    Kinds(NameTest),
    Item(Item),
}

impl Name {
    /// Returns the categories of the streams that begin with one of `prefixes`.
    fn of_prefixes(prefixes: &[String]) -> Vec<Self> {
        let (whole, parts): (Vec<_>, Vec<_>) =
            prefixes.iter().cloned().partition(|prefix| category(prefix) != prefix);
        let whole: BTreeSet<_> = whole.iter().map(|prefix| category(prefix).to_owned()).collect();
        let test = (!parts.is_empty())
            .then(|| NameTest::new(move |name| parts.iter().any(|part| name.starts_with(part))));
        whole.into_iter().map(Self::Category).chain(test.map(Self::Categories)).collect()
    }

    fn wanted(&self) -> Wanted<'_> {
        match self {
            Self::Stream(name) => Wanted::Stream(name),
            Self::Category(name) => Wanted::Category(name),
            Self::Kind(name) => Wanted::Kind(name),
            Self::Categories(test) => Wanted::Categories(&*test.0),
            Self::Kinds(test) => Wanted::Kinds(&*test.0),
            Self::Item(item) => Wanted::Item(item),
        }
    }
}

/// A target and a filter.
#[derive(Debug, Clone)]
pub(super) struct Selection {
    pub(super) target: Target,
    filter: Filter,
    conditions: Vec<Vec<Name>>,
}

impl Selection {
    pub(super) fn new(target: Target, filter: Filter) -> Self {
        let streams = match &target {
            Target::Stream(name) => vec![Name::Stream(name.clone())],
            Target::Category(name) if filter.with_settings => {
                [name.clone(), [SETTINGS_PREFIX, name].concat()].map(Name::Category).into()
            }
            Target::Category(name) => vec![Name::Category(name.clone())],
            Target::All => Name::of_prefixes(&filter.stream_prefixes),
        };
        let types = filter.types.iter().cloned().map(Name::Kind).collect();
        let tested = filter.type_test.iter().cloned().map(Name::Kinds).collect();
        let items = if filter.query.is_all() { &[] } else { &filter.query.items[..] };
        let items = items.iter().cloned().map(Name::Item).collect();
        let mut conditions = vec![items, streams, types, tested];
        conditions.retain(|names| !names.is_empty());
        for names in conditions.iter_mut().filter(|_| filter.with_truncations) {
            names.push(Name::Category(category(retention::PREFIX).to_owned()));
        }
        Self { target, filter, conditions }
    }

    /// Returns lists of names. A selected event has a name of each list.
    pub(super) fn conditions(&self) -> &[Vec<Name>] {
        &self.conditions
    }

    pub(super) fn matches(&self, placed: &PlacedEvent) -> bool {
        let event = &placed.event;
        let time = || event.happened().unix_ms.unwrap_or(placed.stamp().unix_ms());
        let Filter { times, reader, query, .. } = &self.filter;
        if let Some(is_wanted) = self.wants_truncation(&event.stream, &event.kind) {
            return is_wanted;
        }
        (self.conditions.is_empty() || self.has_names(&event.stream, &event.kind))
            && query.matches_view(event)
            && times.as_ref().is_none_or(|times| times.contains(&time()))
            && reader.as_ref().is_none_or(|rules| rules.allow(Verb::Read, &event.stream))
    }

    /// Returns `None` unless the event is the record of a deletion, and the reader asks for those.
    #[inline]
    fn wants_truncation(&self, stream: &str, kind: &str) -> Option<bool> {
        let Filter { with_truncations, reader, .. } = &self.filter;
        let of = stream
            .strip_prefix(retention::PREFIX)
            .filter(|_| *with_truncations && kind == CUTS_RECORDED)?;
        let streams = Target::Category(of.to_owned());
        let may_read =
            |rules: &Arc<Permissions>| rules.allow_some(&Verb::Read.on(streams.streams()));
        Some(
            [&Target::All, &streams].contains(&&self.target)
                && reader.as_ref().is_none_or(may_read),
        )
    }

    fn has_names(&self, stream: &str, kind: &str) -> bool {
        let Filter { types, type_test, stream_prefixes: prefixes, .. } = &self.filter;
        let targeted = match &self.target {
            Target::Stream(name) => name == stream,
            Target::Category(name) if self.filter.with_settings => {
                name == category(settings_of(stream).unwrap_or(stream))
            }
            Target::Category(name) => name == category(stream),
            Target::All => true,
        };
        targeted
            && (types.is_empty() || types.iter().any(|wanted| wanted == kind))
            && (prefixes.is_empty() || prefixes.iter().any(|prefix| stream.starts_with(prefix)))
            && type_test.as_ref().is_none_or(|test| test.passes(kind))
    }

    /// Returns a cut in which all events of the target are deleted.
    pub(super) fn deleted(&self, view: &impl View) -> Context {
        view.region(|region| match &self.target {
            // Events of bounded counters outlive a deletion.
            Target::Stream(name) if !region.has_aggregates(category(name)) => {
                region.retention().deleted().of_stream(name)
            }
            Target::Category(name) if !region.has_aggregates(name) => {
                region.retention().deleted().of_category(name)
            }
            _ => Context::new(),
        })
    }

    /// Returns the events of a slice whose stream, type and tags match, oldest first.
    pub(super) fn pick(
        &self,
        store: &Store,
        slice: &BundleSlice,
    ) -> impl DoubleEndedIterator<Item = PlacedEvent> {
        let keep = |event: &EventRef<'_>| self.may_match(event).then(|| slice.source.keep(event));
        let runs = self.narrow(store, slice);
        let few = runs.and_then(|runs| Some((runs, slice.bundle().outline().ok()?)));
        let requests = if few.is_some() { Vec::new() } else { slice.bundle().look() };
        let few = few.into_iter().flat_map(move |(runs, outline)| {
            runs.into_iter().flatten().filter_map(move |position| {
                let event = outline.event((position - slice.source.position) as usize, None);
                keep(&event.expect("the log's checksum protects the bundle"))
            })
        });
        let seqs = slice.seqs();
        let all = requests.into_iter().flat_map(|request| request.events);
        let all = all.filter(move |event| seqs.contains(&event.seq));
        all.filter_map(move |event| keep(&event)).chain(few)
    }

    fn may_match(&self, event: &EventRef<'_>) -> bool {
        let query = &self.filter.query;
        self.conditions.is_empty()
            || self.wants_truncation(event.stream, event.kind) == Some(true)
            || (self.has_names(event.stream, event.kind) && query.matches_ref(event))
    }

    /// Returns true if a query leaves some events out.
    pub(super) fn is_by_query(&self) -> bool {
        !self.filter.query.is_all()
    }

    fn narrows(&self, slice: &BundleSlice) -> bool {
        self.is_by_query() && slice.len() >= NARROWED_MIN && !slice.is_gap()
    }

    /// Returns the positions of a large slice that may match the query. This only saves work, so it may fail.
    fn narrow(&self, store: &Store, slice: &BundleSlice) -> Option<Vec<Range<u64>>> {
        if !self.narrows(slice) {
            return None;
        }
        let items: Vec<_> = self.filter.query.items.iter().map(Wanted::Item).collect();
        let found =
            store.candidates(&[&items], slice.positions(), Direction::Forward, NARROWED_RUNS);
        let Candidates { mut runs, rest } = found.ok()?;
        runs.push(rest.start..slice.positions().end);
        Some(runs)
    }

    /// Returns the work of [`pick`](Self::pick), as a number of events.
    pub(super) fn work_of(&self, slice: &BundleSlice) -> usize {
        if self.narrows(slice) { slice.len().div_ceil(SKIPPED_PER_DECODED) } else { work_of(slice) }
    }

    /// Does the same as [`Store::candidates`].
    pub(super) fn candidates(
        &self,
        store: &Store,
        positions: Range<u64>,
        direction: Direction,
        limit: usize,
    ) -> Result<Candidates, StoreError> {
        if self.conditions.is_empty() {
            return Ok(Candidates { runs: vec![positions], rest: 0..0 });
        }
        self.ask(|all_of| store.candidates(all_of, positions, direction, limit))
    }

    /// Does the same as [`Store::origin_candidates`].
    pub(super) fn of_origin(
        &self,
        store: &Store,
        origin: &Origin,
        seqs: Range<Seq>,
        direction: Direction,
    ) -> Result<Range<Seq>, StoreError> {
        if self.conditions.is_empty() || seqs.is_empty() {
            return Ok(seqs);
        }
        self.ask(|all_of| store.origin_candidates(all_of, origin, seqs, direction))
    }

    fn ask<T>(&self, ask: impl FnOnce(&[&[Wanted<'_>]]) -> T) -> T {
        let lists: Vec<Vec<_>> =
            self.conditions.iter().map(|names| names.iter().map(Name::wanted).collect()).collect();
        ask(&Vec::from_iter(lists.iter().map(Vec::as_slice)))
    }
}
