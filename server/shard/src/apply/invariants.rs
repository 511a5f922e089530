//! Invariants that must hold where a purge, a snapshot, a restore or a start replaces the applied state.
//!
//! Only a bug can violate one. They are errors and not panics, because a panic would end only its own task.

use std::io;

use anabranch_core::purge::Garbage;
use anabranch_core::region::Region;
use anabranch_core::{Command, Context};
use anabranch_log::index::Frontier;

use super::base::Base;

/// A violated invariant. The shard must stop before it serves or removes anything.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("an invariant is violated, which is a bug: {0}")]
pub(crate) struct Violation(&'static str);

impl From<Violation> for io::Error {
    fn from(violation: Violation) -> Self {
        Self::new(io::ErrorKind::InvalidData, violation)
    }
}

pub(crate) fn ensure(holds: bool, otherwise: &'static str) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation(otherwise)) }
}

/// Checks that a store holds exactly the events of a state.
pub(crate) fn store_equals(store: &Frontier, region: &Region) -> Result<(), Violation> {
    ensure(store.next_position == region.position(), "store and state end at other positions")?;
    ensure(store.held() == *region.frontier(), "store and state have other frontiers")?;
    let chains = region.heads().all(|(origin, head)| store.head(origin).chain == head.chain);
    ensure(chains, "store and state have other chain hashes")
}

/// Checks that a store holds all events of a state. After a start, it may be ahead until the log is applied again.
pub(crate) fn store_covers(store: &Frontier, region: &Region) -> Result<(), Violation> {
    if store.next_position > region.position() {
        ensure(store.held().covers(region.frontier()), "the store lacks events of the state")
    } else {
        store_equals(store, region)
    }
}

/// Checks the global order of a base whose state holds the events `held`.
pub(crate) fn order_fits(base: &Base, held: &Context) -> Result<(), Violation> {
    let Base { order, marks, horizon, .. } = base;
    ensure(held.covers(&order.cut), "the global order has events that the state lacks")?;
    ensure(order.cut.covers(horizon), "events are purged beyond the global order")?;
    ensure(order.cut.events() == order.position, "the global order has a wrong position")?;
    let marks_fit = marks.is_sorted_by_key(|mark| mark.position)
        && marks.iter().all(|it| order.cut.covers(&it.cut) && it.cut.events() == it.position);
    ensure(marks_fit, "the marks do not lie on the global order")
}

/// Checksum of the users' events that are not deleted. A purge must not change it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Survivors {
    events: u64,
    seqs: u64,
    payload_bytes: u64,
}

impl Survivors {
    pub(crate) fn add(&mut self, command: &Command, garbage: &Garbage) {
        for bundle in command.bundles().iter().map(|placed| &placed.bundle) {
            for event in bundle.look().iter().flat_map(|request| &request.events) {
                if !event.stream.starts_with('$')
                    && !garbage.is_deleted(event.stream, bundle.origin(), event.seq)
                {
                    self.events += 1;
                    self.seqs = self.seqs.wrapping_add(event.seq.0);
                    self.payload_bytes += event.payload.len() as u64;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
