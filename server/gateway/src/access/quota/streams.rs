//! Counts the streams of a user or a role.
//!
//! Ordinary streams, their settings and their timers count for all who may write them. No rule names the streams of groups, savepoints and
//! transactions. They count for the user who began them, whom the metadata of the first event names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anabranch_core::atlas::access::{Holder, Permissions, Verb};
use anabranch_core::groups::{self, Record};
use anabranch_core::region::Region;
use anabranch_core::system::SystemStream;
use anabranch_core::{Event, Origin, ShardId, kafka, prepared, retention, timer};
use anabranch_log::store::{Store, StoreError};
use anabranch_shard::{Shard, ShardState};

use super::reserved::{self, Reservation};
use crate::Pass;

impl Pass {
    /// Key of the metadata with the name of the author.
    pub const AUTHOR: &str = "user";
    /// Key of the metadata with the roles of the author, separated by spaces.
    pub const ROLES: &str = "roles";

    /// Returns the metadata that names a user as the author of a system stream.
    pub fn authorship(&self) -> BTreeMap<String, String> {
        let Some(roles) = self.roles() else { return BTreeMap::new() };
        let roles = Vec::from_iter(roles.iter().map(String::as_str)).join(" ");
        [(Self::AUTHOR.to_owned(), self.name().to_owned()), (Self::ROLES.to_owned(), roles)].into()
    }

    /// Names the caller as the author of each record that starts a group, by whichever protocol it comes.
    pub(crate) fn sign_groups(&self, events: &mut [Event]) {
        for event in events.iter_mut().filter(|event| is_of_group(&event.stream)) {
            if let Ok(Record::Started { .. }) = Record::read(&event.kind, &event.payload) {
                event.metadata.extend(self.authorship());
            }
        }
    }
}

/// Number of streams that count, among those that began before the position `seen` of each shard.
#[derive(Default)]
pub(super) struct StreamCount {
    permissions: Permissions,
    seen: Vec<u64>,
    /// Logs in which these positions count. A new incarnation may have another order.
    origins: Vec<Option<Origin>>,
    own: u64,
    /// Transactions of the holder, each with the number of its shard.
    transactions: Vec<(usize, Reservation)>,
}

impl StreamCount {
    /// Counts the new streams, and returns the total with the reserved ones. Also returns how many of `wanted` are not
    /// reserved. May wait for the disk.
    pub(super) fn update(
        &mut self,
        holder: &Holder,
        permissions: Permissions,
        shards: &[Arc<ShardState>],
        wanted: &BTreeSet<String>,
    ) -> Result<(u64, u64), StoreError> {
        let origins = shards.iter().map(|shard| shard.region(|region| region.origin().cloned()));
        let origins = Vec::from_iter(origins);
        if self.permissions != permissions || self.origins != origins {
            *self = Self { permissions, origins, ..Self::default() };
        }
        self.seen.resize(shards.len(), 0);
        let mut reserved = BTreeSet::new();
        self.count(holder, shards, &mut reserved)?;
        for (shard, transaction) in &mut self.transactions {
            let streams = transaction.update(&shards[*shard])?;
            reserved.extend(streams.filter(|stream| may_write(&self.permissions, stream)).cloned());
        }
        let new = wanted.difference(&reserved).count();
        // A commit may have turned reserved streams into real ones meanwhile.
        self.count(holder, shards, &mut reserved)?;
        Ok((self.own + reserved.len() as u64, new as u64))
    }

    /// Counts the streams that were not seen yet, and removes them from `reserved`.
    fn count(
        &mut self,
        holder: &Holder,
        shards: &[Arc<ShardState>],
        reserved: &mut BTreeSet<String>,
    ) -> Result<(), StoreError> {
        for ((shard, seen), id) in shards.iter().zip(&mut self.seen).zip(0..) {
            let listing = shard.region(Region::listing);
            // After an error, the next call looks at the same streams again.
            let mut own = 0;
            let mut transactions = Vec::new();
            for stream in listing.begun_since("", *seen) {
                let stream = stream.as_str();
                let counts = may_write(&self.permissions, stream)
                    || (has_author(ShardId(id), stream)
                        && has_begun(holder, shard.store(), stream)?);
                // Batches of 0.2.0 name no author.
                let reserves = (counts && stream.starts_with(prepared::PREFIX))
                    || match reserved::first_staged(shard, stream)? {
                        Some(target) => {
                            may_write(&self.permissions, &target)
                                || has_begun(holder, shard.store(), stream)?
                        }
                        None => false,
                    };
                if reserves {
                    transactions.push((id.into(), Reservation::of(stream)));
                }
                reserved.remove(stream);
                own += u64::from(counts);
            }
            *seen = listing.position();
            self.own += own;
            self.transactions.append(&mut transactions);
        }
        Ok(())
    }
}

/// Returns the streams that the events would begin or reserve, and that count for their caller.
pub(super) fn begun_by(
    permissions: &Permissions,
    shard: &Shard,
    events: &[Event],
) -> BTreeSet<String> {
    let promised = Vec::from_iter(events.iter().flat_map(reserved::promised_by));
    // A ledger that moves to another region begins a stream there, but has its name already.
    let events = events.iter().filter(|event| {
        !kafka::is_ledger(&event.stream) || event.metadata.contains_key(Pass::AUTHOR)
    });
    let streams = events.map(|event| &event.stream).chain(&promised);
    shard.region(|region| {
        let new = streams.filter(|stream| region.stream(stream).is_none());
        new.filter(|stream| has_author(shard.id(), stream) || may_write(permissions, stream))
            .cloned()
            .collect()
    })
}

fn may_write(permissions: &Permissions, stream: &str) -> bool {
    let stream = timer::target_of(stream);
    match retention::settings_of(stream) {
        Some(of) => permissions.allow(Verb::Delete, of) || permissions.allow(Verb::Append, of),
        None => !stream.starts_with('$') && permissions.allow(Verb::Append, stream),
    }
}

fn has_author(shard: ShardId, stream: &str) -> bool {
    use SystemStream::*;
    SystemStream::of(stream).is_some_and(|system| match system {
        Savepoint | Prepared => true,
        Group(_) => shard == ShardId(0) && is_of_group(stream),
        ProtocolState => kafka::is_ledger(stream),
        Regions | Access | Audit | Heartbeat | Definition(_) | Policy(_) | Home(_) | Schema(_)
        | Topic(_) | Residency(_) | Partitions | Retention | Metadata | Forgotten | Timer
        | TimerHolds | Unknown => false,
    })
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
    let first = store.read_revision(stream, 0)?;
    let mut metadata = first.iter().flat_map(|one| one.event.metadata());
    Ok(metadata.any(|(key, names)| *key == *wanted && names.split(' ').any(|one| one == name)))
}
