//! Rights: the amount of a bounded counter that a region may take without asking other regions.
//!
//! A bounded counter never goes below zero, even while regions cannot see each other. Its value is
//! the sum of the *rights* that the regions hold. An increment adds to the rights of the region
//! that writes it, and a decrement uses them up. Rights can also be passed to another region, which
//! has them once it holds the event. A region decides about its own rights alone, from its own log.
//! So no two regions can spend the same rights.
//!
//! Rights change by events of type [`EVENT_TYPE`]. The ledger in this module only says how much *this*
//! region may spend. If a retry reached two regions, each of them has spent rights of its own. The value
//! that readers see is an aggregate, computed from the same events.

use std::collections::HashMap;

use crate::aggregate::{Action, BadOperation, Operations};
use crate::codec::{DecodeError, Put, Reader};
use crate::id::RegionName;

/// Type of the events that change rights.
pub const EVENT_TYPE: &str = "$rights";

/// Bounded counter: a field of a stream's aggregate.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Counter {
    /// Stream of the aggregate.
    pub stream: Box<str>,
    /// Name of the field.
    pub field: Box<str>,
}

/// Change that one operation makes to the rights of one region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) counter: Counter,
    pub(crate) change: Change,
    /// Region that the rights pass to, if they pass.
    pub(crate) to: Option<RegionName>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Gain(u64),
    Lose(u64),
}

impl Change {
    /// Returns the amount held after the change, or `None` if `held` is not enough for it.
    pub(crate) fn of(self, held: u128) -> Option<u128> {
        match self {
            Self::Gain(amount) => Some(held.saturating_add(amount.into())),
            Self::Lose(amount) => held.checked_sub(amount.into()),
        }
    }
}

/// Returns the changes that an event of type [`EVENT_TYPE`], written by the region `by`, makes to
/// the rights of the region `own`.
///
/// # Errors
/// [`BadOperation`] if the event changes nothing. That is so in every region.
pub(crate) fn steps(
    own: &RegionName,
    by: &RegionName,
    stream: &str,
    payload: &[u8],
) -> Result<Vec<Step>, BadOperation> {
    let operations = Operations::from_json(payload)?.operations;
    let step = |operation: crate::aggregate::Operation| {
        let change = match &operation.action {
            Action::Earn(amount) if own == by => Change::Gain(*amount),
            Action::Spend(amount) if own == by => Change::Lose(*amount),
            // Passing to itself changes nothing.
            Action::Pass { to, .. } if to == by => return None,
            Action::Pass { amount, .. } if own == by => Change::Lose(*amount),
            Action::Pass { amount, to } if own == to => Change::Gain(*amount),
            _ => return None,
        };
        let counter = Counter { stream: stream.into(), field: operation.field.as_str().into() };
        let to = match operation.action {
            Action::Pass { to, .. } => Some(to),
            _ => None,
        };
        Some(Step { counter, change, to })
    };
    Ok(operations.into_iter().filter_map(step).collect())
}

/// Rights of one region.
///
/// The map is only searched by counter. Where its order could become visible, it is sorted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rights {
    held: HashMap<Counter, u128>,
}

impl Rights {
    /// Returns the amount of a counter that the region may spend.
    pub fn of(&self, counter: &Counter) -> u128 {
        self.held.get(counter).copied().unwrap_or_default()
    }

    /// Returns every counter that the region may take from, with the amount, sorted.
    pub fn all(&self) -> Vec<(Counter, u128)> {
        let held = self.held.iter().filter(|(_, amount)| **amount > 0);
        let mut all: Vec<_> = held.map(|(counter, amount)| (counter.clone(), *amount)).collect();
        all.sort_unstable();
        all
    }

    /// Takes in an event of type [`EVENT_TYPE`]. An event with a bad payload changes nothing.
    pub(crate) fn take(&mut self, own: &RegionName, by: &RegionName, stream: &str, payload: &[u8]) {
        for Step { counter, change, .. } in steps(own, by, stream, payload).unwrap_or_default() {
            let held = self.held.entry(counter).or_default();
            *held = change.of(*held).unwrap_or_default();
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut held: Vec<_> = self.held.iter().collect();
        held.sort_unstable();
        out.put_varint(held.len() as u64);
        for (counter, amount) in held {
            out.put_slice_with_len(counter.stream.as_bytes());
            out.put_slice_with_len(counter.field.as_bytes());
            out.put_u128(*amount);
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut rights = Self::default();
        for _ in 0..reader.count("rights", 18)? {
            let stream = reader.text("stream of rights")?.as_str().into();
            let field = reader.text("field of rights")?.as_str().into();
            rights.held.insert(Counter { stream, field }, reader.u128("rights")?);
        }
        Ok(rights)
    }
}
