//! Names of transactions. Each user has its own: the store keeps them as `NAME@USER`.
//!
//! A name without a user is shared. It comes from a caller that is not a user, or from an earlier version.

use anabranch_core::atlas::access::{Rule, Streams, Verb};
use anabranch_core::{EventId, Refusal, RegionName, groups, prepared};
use anabranch_log::store::PlacedEvent;
use anabranch_shard::Shard;

use super::{events_of, unreadable};
use crate::Pass;

impl Pass {
    /// Returns the name under which the store keeps a transaction of this caller.
    pub fn transaction_name(&self, name: &str) -> String {
        match self.name() {
            _ if self.permissions().is_none() => name.to_owned(),
            user if groups::is_name(user) => format!("{name}@{user}"),
            // The name from a token may be long, or have a '/'.
            user => format!("{name}@+{:.32}", blake3::hash(user.as_bytes()).to_hex().as_str()),
        }
    }

    /// Returns true if the caller may know of a prepare, which is kept under the name `stored`.
    pub fn sees_transaction(
        &self,
        shard: &Shard,
        stored: &str,
        prepare: &PlacedEvent,
    ) -> Result<bool, Refusal> {
        match stored.split_once('@') {
            _ if self.may(&Rule::OPERATE) => Ok(true),
            Some((name, _)) => Ok(self.transaction_name(name) == stored),
            None => may_commit(self, shard, prepare),
        }
    }
}

fn may_commit(pass: &Pass, shard: &Shard, prepare: &PlacedEvent) -> Result<bool, Refusal> {
    if pass.may(&Verb::Append.on(Streams::ALL)) {
        return Ok(true);
    }
    Ok(!prepare.event.is_withheld()
        && events_of(shard, prepare)?.iter().all(|event| pass.may_on(Verb::Append, &event.stream)))
}

/// Returns the region in whose stream an earlier attempt was prepared. The home may have changed since, and an id is
/// recognised only within one stream.
pub(super) fn region_of_attempt(
    pass: &Pass,
    shard: &Shard,
    name: &str,
    id: EventId,
) -> Option<RegionName> {
    let name = pass.transaction_name(name);
    shard.region(|region| {
        let has_it = |writer: &&RegionName| {
            region.receipt_of_event(&prepared::stream_of(&name, writer), id).is_some()
        };
        region.heads().map(|(origin, _)| &origin.region).find(has_it).cloned()
    })
}

/// Returns the stream for a caller's prepare. A shared transaction in doubt may be the caller's own, and then still
/// holds the name.
pub(super) async fn stream_for(
    pass: &Pass,
    shard: &Shard,
    name: &str,
    region: &RegionName,
) -> Result<String, Refusal> {
    let own = prepared::stream_of(&pass.transaction_name(name), region);
    let shared = prepared::stream_of(name, region);
    let events = shard.region(|region| region.stream(&shared)).map_or(0, |head| head.next_revision);
    if own == shared || !prepared::is_in_doubt(events) {
        return Ok(own);
    }
    let store = shard.state().store().clone();
    let stream = shared.clone();
    let last = pass.account.append_work(move |_| store.read_revision(&stream, events - 1));
    match last.await.map_err(unreadable)? {
        Some(prepare) if may_commit(pass, shard, &prepare)? => Ok(shared),
        _ => Ok(own),
    }
}
