//! Counts the streams of a user or a role.
//!
//! Ordinary streams and their settings count for all who may write them. No rule names the streams of groups, savepoints and
//! transactions. They count for the user who began them, whom the metadata of the first event names.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::atlas::access::{Holder, Permissions, Verb};
use anabranch_core::groups::{self, Record, SAVEPOINT_PREFIX};
use anabranch_core::region::Region;
use anabranch_core::{Event, ShardId, prepared, retention};
use anabranch_log::index::Direction;
use anabranch_log::store::{Store, StoreError};

use crate::gateway::Pass;
use crate::shard::ShardState;

impl Pass {
    /// Key of the metadata with the name of the author.
    pub const AUTHOR: &str = "user";
    /// Key of the metadata with the roles of the author, separated by spaces.
    pub const ROLES: &str = "roles";

    /// Returns the metadata that names a user as the author of a savepoint or a prepare.
    pub fn authorship(&self) -> BTreeMap<String, String> {
        let Some(roles) = self.roles() else { return BTreeMap::new() };
        let roles = Vec::from_iter(roles.iter().map(String::as_str)).join(" ");
        [(Self::AUTHOR.to_owned(), self.name().to_owned()), (Self::ROLES.to_owned(), roles)].into()
    }

    /// Names the caller as the author of each record that starts a group, by whichever protocol it comes.
    pub(in crate::gateway) fn sign_groups(&self, events: &mut [Event]) {
        for event in events.iter_mut().filter(|event| is_of_group(&event.stream)) {
            if let Ok(Record::Started { .. }) = Record::read(&event.kind, &event.payload) {
                event.metadata.extend(self.authorship());
            }
        }
    }
}

/// Number of streams that count, among the first `seen` streams of each shard.
#[derive(Default)]
pub(super) struct StreamCount {
    permissions: Permissions,
    seen: Vec<usize>,
    own: u64,
}

impl StreamCount {
    /// Counts the new streams, and returns the total. May wait for the disk.
    pub(super) fn update(
        &mut self,
        holder: &Holder,
        permissions: Permissions,
        shards: &[Arc<ShardState>],
    ) -> Result<u64, StoreError> {
        if self.permissions != permissions {
            *self = Self { permissions, ..Self::default() };
        }
        self.seen.resize(shards.len(), 0);
        for ((shard, seen), id) in shards.iter().zip(&mut self.seen).zip(0..) {
            for stream in shard.region(Region::listing).names_after(*seen) {
                let counts = may_write(&self.permissions, stream)
                    || (has_author(ShardId(id), stream)
                        && has_begun(holder, shard.store(), stream)?);
                *seen += 1;
                self.own += u64::from(counts);
            }
        }
        Ok(self.own)
    }
}

/// Returns true if a stream counts for a caller who begins it.
pub(super) fn counts(permissions: &Permissions, shard: ShardId, stream: &str) -> bool {
    has_author(shard, stream) || may_write(permissions, stream)
}

fn may_write(permissions: &Permissions, stream: &str) -> bool {
    match retention::settings_of(stream) {
        Some(of) => permissions.allow(Verb::Delete, of) || permissions.allow(Verb::Append, of),
        None => !stream.starts_with('$') && permissions.allow(Verb::Append, stream),
    }
}

fn has_author(shard: ShardId, stream: &str) -> bool {
    stream.starts_with(SAVEPOINT_PREFIX)
        || stream.starts_with(prepared::PREFIX)
        || (shard == ShardId(0) && is_of_group(stream))
}

/// Returns true for the first stream of a group. Its settlements are never refused for want of a stream.
fn is_of_group(stream: &str) -> bool {
    groups::name_in(stream).is_some() && !stream.contains('/')
}

fn has_begun(holder: &Holder, store: &Store, stream: &str) -> Result<bool, StoreError> {
    let (wanted, name) = match holder {
        Holder::User(name) => (Pass::AUTHOR, name),
        Holder::Role(name) => (Pass::ROLES, name),
    };
    let first = store.read_applied(stream, 0, Direction::Forward, 1, 1)?;
    let mut metadata = first.iter().flat_map(|one| one.event.metadata());
    Ok(metadata.any(|(key, names)| *key == *wanted && names.split(' ').any(|one| one == name)))
}
