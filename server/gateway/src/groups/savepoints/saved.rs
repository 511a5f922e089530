//! A savepoint as it is stored. Everything here may wait for the disk.

use anabranch_core::atlas::access::{Permissions, Verb, of_group};
use anabranch_core::context::Scope;
use anabranch_core::event::category;
use anabranch_core::groups::{SAVEPOINT_PREFIX, Settings};
use anabranch_core::region::Region;
use anabranch_core::{Context, Cursor, Dot, EventRef, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;
use anabranch_shard::ShardState;
use anabranch_views::read::groups::Search;
use anabranch_views::schemas::Lineage;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Pass;

/// Key of the metadata with the [`Selection`], as JSON.
pub(super) const SELECTION: &str = "selection";
/// Number of events at the end of a stream among which the newest one is searched. Regions may save at the same time.
const RECENT: u64 = 16;

/// Events that a savepoint was taken for. Its cursor has passed over all others.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Selection {
    /// Empty for the cursor of a subscription.
    pub(super) group: String,
    /// The only stream; empty for any.
    #[serde(skip_serializing_if = "String::is_empty")]
    stream: String,
    category: String,
    types: Vec<String>,
    stream_prefixes: Vec<String>,
}

impl Selection {
    pub(super) fn of(group: &str, settings: &Settings) -> Self {
        let Settings { category, types, stream_prefixes, .. } = settings.clone();
        Self { group: group.to_owned(), stream: String::new(), category, types, stream_prefixes }
    }

    /// Reads what a client says about its subscription. Returns `None` if that left out streams which the caller may not read.
    pub(super) fn declared(json: &[u8], pass: &Pass) -> serde_json::Result<Option<Self>> {
        let own = Self { group: String::new(), ..serde_json::from_slice(json)? };
        let mut rules = of_group(&own.settings()).into_iter();
        let is_whole =
            !own.stream.is_empty() || rules.all(|rule| pass.may(&Verb::Read.on(rule.streams)));
        Ok(is_whole.then_some(own))
    }

    /// Returns the settings of a group that gets these events.
    pub(super) fn settings(&self) -> Settings {
        Settings {
            category: self.category.clone(),
            types: self.types.clone(),
            stream_prefixes: self.stream_prefixes.clone(),
            is_regional: false,
            is_paused: false,
            timeout: Default::default(),
            attempts: 0,
            foreign: String::new(),
        }
    }

    /// Returns true if `cut` has an event that is not selected, and that the group of `other` has yet to handle.
    pub(super) fn passes_over(
        &self,
        state: &ShardState,
        cut: &Context,
        other: &Self,
    ) -> Result<bool, StoreError> {
        let selected = self.settings();
        if selected == other.settings() && self.stream.is_empty() {
            return Ok(false);
        }
        // Only the types of a group are known to follow the upcasters.
        let lineage = if self.group.is_empty() {
            Lineage::default()
        } else {
            Lineage::of(state, &self.category)?
        };
        let is_selected = |event: &EventRef<'_>| {
            selected.has(event.stream)
                && (self.stream.is_empty() || self.stream == event.stream)
                && lineage.has_type(event.stream, event.kind, &self.types)
        };
        other.waits_in(state, cut, |event| !is_selected(event))
    }

    /// Returns true if `cut` has an event that may be outside of `scope`, and that the group has yet to handle.
    pub(super) fn waits_outside(
        &self,
        state: &ShardState,
        cut: &Context,
        scope: &Scope,
    ) -> Result<bool, StoreError> {
        if scope.is_all() || *scope == crate::reads::scope::of_group(&self.settings()) {
            return Ok(false);
        }
        self.waits_in(state, cut, |event| {
            !(scope.has_stream(event.stream, category(event.stream))
                && scope.has_events(Some(event.kind), &Vec::from_iter(event.tags()))
                && scope.times() == Scope::default().times())
        })
    }

    /// Returns true if `cut` has an event that `counts`, and that the group has yet to handle.
    pub(super) fn waits_in(
        &self,
        state: &ShardState,
        cut: &Context,
        counts: impl Fn(&EventRef<'_>) -> bool,
    ) -> Result<bool, StoreError> {
        let wanted = self.settings();
        let group = state.region(|region| region.groups().named(&self.group).ok().cloned());
        let mut read = group.as_ref().map(|group| group.skip(&Context::new())).unwrap_or_default();
        let search =
            Search::new(state, &wanted, group.as_ref().map_or(&[], |group| group.former()))?;
        loop {
            let mut found = false;
            let step = search.scan(state, read, |bundle, event| {
                let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
                let is_open = group.as_ref().is_none_or(|group| !group.has_passed(&dot));
                found |= is_open && cut.covers_dot(&dot) && counts(event);
            })?;
            if found || step.is_end || step.read.covers(cut) {
                return Ok(found);
            }
            read = step.read;
        }
    }
}

/// Newest event of a savepoint's stream.
pub(super) struct Saved {
    pub(super) cursor: Bytes,
    pub(super) stamp: Stamp,
    /// `None` if it was saved without access control, or by an earlier version.
    pub(super) author: Option<String>,
    /// Present permissions of the roles that the author had.
    permissions: Option<Permissions>,
    /// `None` if the client did not say where the cursor came from.
    pub(super) selection: Option<Selection>,
}

impl Saved {
    pub(super) fn read(state: &ShardState, stream: &str) -> Result<Option<Self>, StoreError> {
        let Some(head) = state.region(|region| region.stream(stream)) else { return Ok(None) };
        let recent = state.store().read_applied(
            stream,
            head.next_revision - 1,
            Direction::Backward,
            RECENT as usize,
            usize::MAX,
        )?;
        Ok(recent.into_iter().max_by_key(|one| (one.stamp(), one.dot())).map(|one| {
            let metadata = one.event.metadata();
            let value = |wanted: &str| {
                metadata
                    .iter()
                    .find(|(key, _)| **key == *wanted)
                    .map(|(_, value)| value.to_string())
            };
            let roles =
                value(Pass::ROLES).map(|all| Vec::from_iter(all.split(' ').map(str::to_owned)));
            Self {
                permissions: roles
                    .map(|roles| state.region(|region| region.access().permissions(&roles))),
                author: value(Pass::AUTHOR),
                selection: value(SELECTION).and_then(|json| serde_json::from_str(&json).ok()),
                stamp: one.stamp(),
                cursor: one.event.payload,
            }
        }))
    }

    /// Returns true if `cut` has an event that is `wanted`, and that the author may not see. Reads pass over such events.
    pub(super) fn hides(
        &self,
        state: &ShardState,
        cut: &Context,
        wanted: &Selection,
    ) -> Result<bool, StoreError> {
        let Some(author) = &self.permissions else { return Ok(false) };
        if of_group(&wanted.settings()).iter().all(|rule| author.rule_for(rule).is_some()) {
            return Ok(false);
        }
        let may_see =
            |stream: &str| author.allow(Verb::Read, stream) || author.allow(Verb::Consume, stream);
        wanted.waits_in(state, cut, |event| !may_see(event.stream))
    }

    /// Returns the savepoints at the place of this cursor. An older client drops its scope.
    pub(super) fn with_cursor(
        state: &ShardState,
        cursor: &Cursor,
    ) -> Result<Vec<Self>, StoreError> {
        let listing = state.region(Region::listing);
        let mut found = Vec::new();
        for (stream, _) in listing.within(SAVEPOINT_PREFIX) {
            found.extend(
                Self::read(state, &stream)?
                    .filter(|saved| Cursor::decode(saved.cursor.clone()).as_ref() == Ok(cursor)),
            );
        }
        Ok(found)
    }
}
