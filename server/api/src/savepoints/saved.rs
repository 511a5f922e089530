//! A savepoint as it is stored. Everything here may wait for the disk.

use anabranch_core::groups::{SAVEPOINT_PREFIX, Settings};
use anabranch_core::region::Region;
use anabranch_core::{Context, Dot, EventRef};
use anabranch_engine::gateway::Pass;
use anabranch_engine::shard::ShardState;
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;
use anabranch_views::read::groups::scan;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Key of the metadata with the [`Selection`], as JSON.
pub(super) const SELECTION: &str = "selection";
/// Number of events at the end of a stream among which the newest one is searched. Regions may save at the same time.
const RECENT: u64 = 16;

/// Events that a savepoint was taken for. Its cursor has passed over all others.
#[derive(Serialize, Deserialize)]
pub(super) struct Selection {
    group: String,
    category: String,
    types: Vec<String>,
    stream_prefixes: Vec<String>,
}

impl Selection {
    pub(super) fn of(group: &str, settings: &Settings) -> Self {
        let Settings { category, types, stream_prefixes, .. } = settings.clone();
        Self { group: group.to_owned(), category, types, stream_prefixes }
    }

    /// Returns the settings of a group that gets these events.
    pub(super) fn settings(&self) -> Settings {
        Settings {
            category: self.category.clone(),
            types: self.types.clone(),
            stream_prefixes: self.stream_prefixes.clone(),
            is_regional: false,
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
        let wanted = other.settings();
        if selected == wanted {
            return Ok(false);
        }
        let is_selected = |event: &EventRef<'_>| {
            selected.has(event.stream)
                && (self.types.is_empty() || self.types.iter().any(|kind| kind == event.kind))
        };
        let group = state.region(|region| region.groups().named(&other.group).ok().cloned());
        let mut read = group.as_ref().map(|group| group.skip(&Context::new())).unwrap_or_default();
        loop {
            let mut found = false;
            let step = scan(state, &wanted, read, |bundle, event| {
                let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
                let is_open = group.as_ref().is_none_or(|group| !group.has_passed(&dot));
                found |= is_open && cut.covers_dot(&dot) && !is_selected(event);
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
    /// `None` if it was saved without access control, or by an earlier version.
    pub(super) author: Option<String>,
    /// `None` for a cursor that was saved without a group.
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
            Self {
                author: value(Pass::AUTHOR),
                selection: value(SELECTION).and_then(|json| serde_json::from_str(&json).ok()),
                cursor: one.event.payload,
            }
        }))
    }

    /// Returns the savepoints that have this cursor.
    pub(super) fn with_cursor(state: &ShardState, cursor: &Bytes) -> Result<Vec<Self>, StoreError> {
        let listing = state.region(Region::listing);
        let mut found = Vec::new();
        for (stream, _) in listing.iter().filter(|(stream, _)| stream.starts_with(SAVEPOINT_PREFIX))
        {
            found.extend(Self::read(state, stream)?.filter(|saved| saved.cursor == *cursor));
        }
        Ok(found)
    }
}
