//! The events that a cursor was taken for. It has passed over all others.
//!
//! A scope is encoded as entries of a context whose number is 0. Releases 0.1.0 and 0.2.0 ignore those, so they can
//! use such a cursor.

use std::ops::Range;
use std::sync::Arc;

use super::carrier;
use crate::codec::Put;
use crate::id::ShardId;

/// Number of entries that hold the largest filter and query.
const CARRIERS_MAX: usize = 520;
/// Most permissions that a scope records. Further ones count as missing.
const PERMITTED_MAX: usize = 16;

const STREAM: u8 = 1;
const CATEGORY: u8 = 2;
const PREFIX: u8 = 3;
const TYPE: u8 = 4;
const SINCE: u8 = 5;
const BEFORE: u8 = 6;
const UPCAST: u8 = 7;
/// Beginning of an item of the query. Its types and tags follow.
const ITEM: u8 = 8;
const ITEM_TYPE: u8 = 9;
const ITEM_TAG: u8 = 10;
/// The reader could not see all streams of its target. Those that it could see follow.
const RESTRICTED: u8 = 11;
const PERMITTED_STREAM: u8 = 12;
const PERMITTED_CATEGORY: u8 = 13;
const PERMITTED_PREFIX: u8 = 14;
const LISTED: u8 = 16;

/// Target, filter and query of a read, with names as 32-bit hashes. The default has all events. Clones are cheap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope(Option<Arc<Vec<(u8, u64)>>>);

fn hash(name: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(name.as_bytes()) >> 32
}

fn hash_with_length(prefix: &str) -> u64 {
    (prefix.len() as u64) << 32 | hash(prefix)
}

/// Returns true if a name begins with the prefix that has this [`hash_with_length`].
fn starts_with(name: &str, prefix: u64) -> bool {
    name.get(..(prefix >> 32) as usize).map(hash_with_length) == Some(prefix)
}

fn is_permission((tag, _): &(u8, u64)) -> bool {
    (RESTRICTED..=PERMITTED_PREFIX).contains(tag)
}

fn is_of_query((tag, _): &(u8, u64)) -> bool {
    (ITEM..=ITEM_TAG).contains(tag)
}

impl Scope {
    /// Returns the scope of one stream.
    pub fn stream(name: &str) -> Self {
        Self::default().with(STREAM, hash(name))
    }
    /// Returns the scope of one category.
    pub fn category(name: &str) -> Self {
        Self::default().with(CATEGORY, hash(name))
    }
    /// Adds a filter. An empty list matches all events.
    pub fn filtered(self, types: &[String], prefixes: &[String]) -> Self {
        let typed = types.iter().fold(self, |scope, kind| scope.with(TYPE, hash(kind)));
        prefixes.iter().fold(typed, |scope, prefix| scope.with(PREFIX, hash_with_length(prefix)))
    }
    /// Adds an item of the query.
    pub(crate) fn with_item(self, types: &[String], tags: &[String]) -> Self {
        let begun = self.with(ITEM, 0);
        let typed = types.iter().fold(begun, |scope, kind| scope.with(ITEM_TYPE, hash(kind)));
        tags.iter().fold(typed, |scope, tag| scope.with(ITEM_TAG, hash(tag)))
    }
    /// Adds a range of times, in Unix milliseconds.
    pub fn during(self, times: Range<u64>) -> Self {
        self.with(SINCE, times.start).with(BEFORE, times.end)
    }
    /// Notes that the types also stand for those that are upcast to them.
    pub fn upcast(self) -> Self {
        self.with(UPCAST, 0)
    }
    /// Notes that the reader may see only these streams, categories and prefixes.
    pub fn restricted(self, streams: &[&str], categories: &[&str], prefixes: &[&str]) -> Self {
        let prefixes = prefixes.iter().map(|name| (PERMITTED_PREFIX, hash_with_length(name)));
        let categories = categories.iter().map(|name| (PERMITTED_CATEGORY, hash(name)));
        let streams = streams.iter().map(|name| (PERMITTED_STREAM, hash(name)));
        let permitted = prefixes.chain(categories).chain(streams).take(PERMITTED_MAX);
        permitted.fold(self.with(RESTRICTED, 0), |scope, (tag, value)| scope.with(tag, value))
    }
    /// Keeps only the permissions that the read of an earlier cursor had too.
    pub fn continuing(self, earlier: &Self) -> Self {
        if !earlier.is_restricted() {
            return self;
        }
        let own = self.conditions();
        let permitted = earlier.conditions().iter().filter(|one| is_permission(one));
        let common = permitted.filter(|one| !self.is_restricted() || own.contains(one));
        let all =
            own.iter().filter(|one| !is_permission(one)).chain(common.take(1 + PERMITTED_MAX));
        Self(Some(Arc::new(all.copied().collect())))
    }
    /// Returns the scope with the events of both, if they differ only in their queries, and these fit into one.
    pub(crate) fn join(&self, other: &Self, items_max: usize, entries_max: usize) -> Option<Self> {
        let parts = |scope: &Self| -> (Vec<_>, Vec<_>) {
            scope.conditions().iter().copied().partition(is_of_query)
        };
        let (mut query, mut all) = parts(self);
        let (more, rest) = parts(other);
        if all != rest {
            return None;
        }
        // A scope without a query has every event.
        if query.is_empty() || more.is_empty() {
            query.clear();
        } else if query != more {
            query.extend(more);
        }
        let items = query.iter().filter(|one| one.0 == ITEM).count();
        let fits = items <= items_max && query.len() - items <= entries_max;
        all.extend(query);
        fits.then(|| Self((!all.is_empty()).then(|| Arc::new(all))))
    }
    /// Notes the last breach that was listed at the next event of a shard: its rank, and a part of its id.
    pub fn with_listed(self, shard: ShardId, (rank, id): (u64, u64)) -> Self {
        self.with(LISTED, shard.0.into()).with(LISTED, rank).with(LISTED, id)
    }

    /// Returns the note of [`with_listed`](Self::with_listed).
    pub fn listed(&self, shard: ShardId) -> Option<(u64, u64)> {
        let values = Vec::from_iter(self.values(LISTED));
        let [_, rank, id] =
            values.as_chunks::<3>().0.iter().find(|of| of[0] == u64::from(shard.0))?;
        Some((*rank, *id))
    }
    /// Returns true if it has all events that its reader may see, or the cursor does not tell.
    pub fn is_all(&self) -> bool {
        self.conditions().iter().all(is_permission)
    }
    /// Returns true after [`upcast`](Self::upcast).
    pub fn is_upcast(&self) -> bool {
        self.values(UPCAST).next().is_some()
    }
    /// Returns true if it has all events of a type that carry these tags. `None` asks for all types.
    pub fn has_events(&self, kind: Option<&str>, tags: &[impl AsRef<str>]) -> bool {
        let wanted = kind.map(hash);
        let tags = Vec::from_iter(tags.iter().map(|tag| hash(tag.as_ref())));
        let has = |item: &[(u8, u64)]| {
            let of = |part| item.iter().filter(move |one| one.0 == part).map(|one| one.1);
            (of(ITEM_TYPE).next().is_none() || of(ITEM_TYPE).any(|one| Some(one) == wanted))
                && of(ITEM_TAG).all(|one| tags.contains(&one))
        };
        let mut items = self.conditions().split(|one| one.0 == ITEM).skip(1).peekable();
        self.has_name(TYPE, kind) && (items.peek().is_none() || items.any(has))
    }
    /// Returns true if it has a stream, which is of this category.
    pub fn has_stream(&self, stream: &str, category: &str) -> bool {
        self.has_name(STREAM, Some(stream))
            && self.has_name(CATEGORY, Some(category))
            && self.has_prefix(stream)
    }
    /// Returns true if it has all streams with a prefix, in one category or in all.
    pub fn has_streams(&self, prefix: &str, category: Option<&str>) -> bool {
        self.has_name(STREAM, None) && self.has_name(CATEGORY, category) && self.has_prefix(prefix)
    }
    /// Returns true if the reader's permissions may have hidden events of its target.
    pub fn is_restricted(&self) -> bool {
        self.values(RESTRICTED).next().is_some()
    }
    /// Returns true if the reader could see a whole category, or this stream of it.
    pub fn was_permitted(&self, category: &str, stream: Option<&str>) -> bool {
        !self.is_restricted()
            || self.values(PERMITTED_CATEGORY).any(|one| one == hash(category))
            || self.values(PERMITTED_STREAM).any(|one| Some(one) == stream.map(hash))
            || self.values(PERMITTED_PREFIX).any(|one| starts_with(stream.unwrap_or(category), one))
    }
    /// Returns its range of times.
    pub fn times(&self) -> Range<u64> {
        self.values(SINCE).next().unwrap_or(0)..self.values(BEFORE).next().unwrap_or(u64::MAX)
    }

    fn with(mut self, tag: u8, value: u64) -> Self {
        Arc::make_mut(self.0.get_or_insert_default()).push((tag, value));
        self
    }
    fn conditions(&self) -> &[(u8, u64)] {
        self.0.as_ref().map_or(&[], |all| all)
    }
    fn values(&self, tag: u8) -> impl Iterator<Item = u64> {
        self.conditions().iter().filter(move |one| one.0 == tag).map(|one| one.1)
    }
    fn admits(&self, tag: u8, test: impl Fn(u64) -> bool) -> bool {
        self.values(tag).next().is_none() || self.values(tag).any(test)
    }
    fn has_name(&self, tag: u8, name: Option<&str>) -> bool {
        let wanted = name.map(hash);
        self.admits(tag, |value| Some(value) == wanted)
    }
    fn has_prefix(&self, name: &str) -> bool {
        self.admits(PREFIX, |prefix| starts_with(name, prefix))
    }

    /// Returns the conditions as bytes.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (tag, value) in self.conditions() {
            bytes.put_byte(*tag);
            bytes.put_varint(*value);
        }
        bytes
    }

    /// Reads what [`encode`](Self::encode) made.
    pub(super) fn decode(note: &[u8]) -> Self {
        let mut reader = carrier::first(note, CARRIERS_MAX);
        let mut scope = Self::default();
        while let Ok(tag @ 1..) = reader.byte("scope")
            && let Ok(value) = reader.varint("scope")
        {
            scope = scope.with(tag, value);
        }
        scope
    }
}
