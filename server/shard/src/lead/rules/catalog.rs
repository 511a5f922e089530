//! The events that decide the rules of one shard. Each is read from the log once.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::class::Change;
use anabranch_core::conflict::Declaration;
use anabranch_core::declared::Declare;
use anabranch_core::lww::{LwwMap, Rank, Ranked};
use anabranch_core::retention::{Record, Scope};
use anabranch_core::system::SystemStream;
use anabranch_core::{Dot, Event, ShardId, Stamp, aggregate};
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, StoreError};
use bytes::Bytes;

use super::groups::Version;
use crate::Shard;
use crate::apply::state::ShardState;

const PAGE_EVENTS: usize = 256;
const PAGE_BYTES: usize = 1024 * 1024;

/// Event that sets a rule.
pub(super) struct Setting {
    /// Version of a definition or a policy; otherwise 0.
    pub(super) version: u32,
    pub(super) stamp: Stamp,
    pub(super) dot: Dot,
    pub(super) event: Event,
}

impl Setting {
    /// Reads an event, if it sets a rule. A rule of retention comes with its scope.
    fn read(placed: &PlacedEvent) -> Option<(Option<Scope>, Self)> {
        use SystemStream::*;
        let stream = placed.event.stream.as_str();
        let kind = placed.event.kind.as_str();
        let payload = &placed.event.payload[..];
        let (scope, version) = match SystemStream::of(stream)? {
            Definition(_) => {
                (None, aggregate::Definition::read(stream, kind, payload).ok()?.version)
            }
            Policy(_) => (None, Declaration::read(stream, kind, payload).ok()?.version),
            Home(_) => match Change::read(stream, kind, payload).ok()? {
                // The home of one stream concerns only its own shard.
                Change::Released { stream: Some(_), .. } => return None,
                _ => (None, 0),
            },
            Retention => {
                let Record::Rule(scope, _) = Record::read(stream, kind, payload).ok()? else {
                    return None;
                };
                (Some(scope), 0)
            }
            Schema(_) | Residency(_) => (None, 0),
            Regions | Access | Audit | Heartbeat | Topic(_) | Partitions | Metadata | Forgotten
            | Group(_) | Savepoint | Prepared | Timer | TimerHolds | ProtocolState | Unknown => {
                return None;
            }
        };
        // A slice would keep the whole entry in memory.
        let event = Event::bare(stream.to_owned(), kind, Bytes::copy_from_slice(payload));
        Some((scope, Self { version, stamp: placed.stamp(), dot: placed.dot(), event }))
    }

    /// Adds the setting to `definitions`, if it is a definition.
    fn declare_in(&self, definitions: &mut aggregate::Catalog) {
        let Self { stamp, dot, event, .. } = self;
        let _ = definitions.take(dot.clone(), *stamp, &event.stream, &event.kind, &event.payload);
    }
}

impl Ranked for Setting {
    fn rank(&self) -> Rank<'_> {
        Rank { version: self.version, stamp: self.stamp, dot: &self.dot }
    }
}

fn is_document(system: SystemStream<'_>) -> bool {
    use SystemStream::*;
    match system {
        Definition(_) | Policy(_) | Schema(_) | Residency(_) => true,
        Regions | Access | Audit | Heartbeat | Home(_) | Topic(_) | Partitions | Retention
        | Metadata | Forgotten | Group(_) | Savepoint | Prepared | Timer | TimerHolds
        | ProtocolState | Unknown => false,
    }
}

/// A stream of rules, as far as it was read.
#[derive(Default)]
struct Read {
    events: u64,
    last: LwwMap<Option<Scope>, Arc<Setting>>,
    definitions: aggregate::Catalog,
}

/// Rules of one shard.
pub(super) struct Catalog {
    pub(super) shard: ShardId,
    pub(super) state: Arc<ShardState>,
    /// Position up to which the names of streams were looked at.
    listed: u64,
    documents: Vec<String>,
    read: BTreeMap<String, Read>,
    /// Groups that lacked nothing, with their versions then in the first shard and in this one.
    pub(super) agreed: BTreeMap<String, [Version; 2]>,
}

impl Catalog {
    pub(super) fn of(shard: &Shard) -> Self {
        let state = Arc::clone(shard.state());
        Self {
            shard: shard.id(),
            state,
            listed: 0,
            documents: Vec::new(),
            read: BTreeMap::new(),
            agreed: BTreeMap::new(),
        }
    }

    /// Returns the streams of definitions, policies, schemas and residency rules.
    pub(super) fn documents(&mut self) -> &[String] {
        let listing = self.state.region(|region| region.listing());
        let new = listing.begun_since("$", self.listed);
        self.documents
            .extend(new.filter(|stream| SystemStream::of(stream).is_some_and(is_document)));
        self.listed = listing.position();
        &self.documents
    }

    /// Returns the last setting in a stream, by version and then by stamp. Waits for the disk.
    pub(super) fn last(
        &mut self,
        stream: &str,
        scope: Option<&Scope>,
    ) -> Result<Option<Arc<Setting>>, StoreError> {
        let Some(head) = self.state.region(|region| region.stream(stream)) else { return Ok(None) };
        let read = self.read.entry(stream.to_owned()).or_default();
        let store = self.state.store();
        while read.events < head.next_revision {
            let page = store.read_applied(
                stream,
                read.events,
                Direction::Forward,
                PAGE_EVENTS,
                PAGE_BYTES,
            )?;
            // A repair expects the number of events that were read, so none is written after a short read.
            let Some(end) = page.last() else { break };
            read.events = end.revision + 1;
            for (scope, setting) in page.iter().filter_map(Setting::read) {
                setting.declare_in(&mut read.definitions);
                read.last.merge(scope, Arc::new(setting));
            }
        }
        Ok(read.last.get(&scope.cloned()).cloned())
    }

    /// Returns the merged definition that [`last`](Self::last) has read, if the stream declares definitions.
    pub(super) fn definition(&self, stream: &str) -> Option<Arc<aggregate::Definition>> {
        self.read.get(stream)?.definitions.iter().next().cloned()
    }

    /// Returns the merged definition that a further declaration would give.
    pub(super) fn definition_after(
        &self,
        stream: &str,
        next: &aggregate::Definition,
    ) -> Arc<aggregate::Definition> {
        self.read
            .get(stream)
            .map_or_else(|| Arc::new(next.clone()), |read| read.definitions.after(next))
    }

    /// Returns a declaration of the previous version that `first` has, and that a merge here would need.
    pub(super) fn lacks_previous(
        &self,
        stream: &str,
        first: &Self,
    ) -> Option<Arc<aggregate::Definition>> {
        let [own, first] = [self, first].map(|of| Some(&of.read.get(stream)?.definitions));
        let (own, first) = (own?, first?);
        let lowest = own.previous().map(|one| one.version).max().unwrap_or_default();
        first.previous().find(|one| one.version >= lowest && !own.has(one)).cloned()
    }

    /// Returns true if a further declaration is new here, and would change the merged definition.
    pub(super) fn takes_definition(&self, stream: &str, next: &aggregate::Definition) -> bool {
        let is_known = self.read.get(stream).is_some_and(|read| read.definitions.has(next));
        !is_known && Some(self.definition_after(stream, next)) != self.definition(stream)
    }

    /// Returns the number of events that [`last`](Self::last) has read of a stream.
    pub(super) fn events_read(&self, stream: &str) -> u64 {
        self.read.get(stream).map_or(0, |read| read.events)
    }
}
