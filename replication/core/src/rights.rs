//! Rights: the amount of a bounded counter that a region may take without asking other regions.
//!
//! A bounded counter never goes below zero, even while regions cannot see each other. Its value is
//! the sum of the *rights* that the regions hold. An increment adds to the rights of the region
//! that writes it, and a decrement uses them up. Rights can also be passed to another region, which
//! has them once it holds the event. A region decides about its own rights alone, from its own log.
//! So no two regions can spend the same rights.
//!
//! The heir of a sealed region may *inherit* its rights, once no further event of it can come.
//!
//! Rights change by events of type [`EVENT_TYPE`]. If a retry reached two regions, each of them has spent
//! rights of its own. The value that readers see is an aggregate, computed from the same events.

use std::collections::{BTreeMap, HashMap};

use crate::aggregate::{Action, BadOperation, Operation, Operations, RIGHTS_TYPE};
use crate::codec::{DecodeError, Put, Reader};
use crate::event::Event;
use crate::id::RegionName;

/// Type of the events that change rights.
pub const EVENT_TYPE: &str = RIGHTS_TYPE;

/// Bounded counter: a field of a stream's aggregate.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Counter {
    /// Stream of the aggregate.
    pub stream: Box<str>,
    /// Name of the field.
    pub field: Box<str>,
}

impl Counter {
    /// Returns the event that does `action` to this counter.
    pub fn event(&self, action: Action) -> Event {
        let operations = vec![Operation { field: self.field.to_string(), key: None, action }];
        Event {
            stream: self.stream.to_string(),
            id: None,
            kind: EVENT_TYPE.to_owned(),
            metadata: BTreeMap::new(),
            payload: Operations { operations, observed: None }.to_json().into(),
        }
    }
}

/// Part of a counter that belongs to one region.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Share {
    pub(crate) counter: Counter,
    pub(crate) region: RegionName,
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

/// Returns the changes that an event of type [`EVENT_TYPE`] makes, if the region `by` writes it.
///
/// # Errors
/// [`BadOperation`] if the event changes nothing. That is so in every region.
pub(crate) fn steps(
    by: &RegionName,
    stream: &str,
    payload: &[u8],
) -> Result<Vec<(Share, Change)>, BadOperation> {
    let mut steps = Vec::new();
    for Operation { field, action, .. } in Operations::of_rights(payload)?.operations {
        let (amount, from, to) = match &action {
            Action::Earn(amount) => (*amount, None, Some(by)),
            Action::Spend(amount) => (*amount, Some(by), None),
            Action::Pass { amount, to } if to != by => (*amount, Some(by), Some(to)),
            Action::Inherit { amount, from } if from != by => (*amount, Some(from), Some(by)),
            _ => continue,
        };
        let share = |region: &RegionName| Share {
            counter: Counter { stream: stream.into(), field: field.as_str().into() },
            region: region.clone(),
        };
        steps.extend(to.map(|to| (share(to), Change::Gain(amount))));
        steps.extend(from.map(|from| (share(from), Change::Lose(amount))));
    }
    Ok(steps)
}

/// Rights of all regions, as far as their events are held.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rights {
    /// Amounts above zero. Where the order of the counters could become visible, they are sorted.
    held: BTreeMap<RegionName, HashMap<Counter, u128>>,
}

impl Rights {
    /// Returns the amount of a counter that a region may spend.
    pub fn of(&self, region: &RegionName, counter: &Counter) -> u128 {
        self.held.get(region).and_then(|held| held.get(counter)).copied().unwrap_or_default()
    }

    /// Returns the number of counters that a region may take from.
    pub fn count_in(&self, region: &RegionName) -> usize {
        self.held.get(region).map_or(0, HashMap::len)
    }

    /// Returns every counter that a region may take from, sorted. Each has as much of the amount as one
    /// operation can move.
    pub fn all(&self, region: &RegionName) -> Vec<(&Counter, u64)> {
        let held = self.held.get(region).into_iter().flatten();
        let mut all: Vec<_> = held
            .map(|(counter, amount)| (counter, (*amount).min(i64::MAX as u128) as u64))
            .collect();
        all.sort_unstable();
        all
    }

    /// Returns the events by which an heir takes the rights of the sealed region `from`.
    pub fn inheritance<'a>(&'a self, from: &'a RegionName) -> impl Iterator<Item = Event> + 'a {
        let all = self.all(from).into_iter();
        all.map(|(counter, amount)| counter.event(Action::Inherit { amount, from: from.clone() }))
    }

    /// Takes in an event of type [`EVENT_TYPE`]. An event with a bad payload changes nothing.
    pub(crate) fn take(&mut self, by: &RegionName, stream: &str, payload: &[u8]) {
        for (Share { counter, region }, change) in steps(by, stream, payload).unwrap_or_default() {
            let held = self.held.entry(region).or_default();
            if let Some(left @ 1..) = change.of(held.remove(&counter).unwrap_or_default()) {
                held.insert(counter, left);
            }
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.held.len() as u64);
        for (region, held) in &self.held {
            region.encode(out);
            out.put_varint(held.len() as u64);
            for (counter, amount) in BTreeMap::from_iter(held) {
                out.put_slice_with_len(counter.stream.as_bytes());
                out.put_slice_with_len(counter.field.as_bytes());
                out.put_u128(*amount);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut rights = Self::default();
        for _ in 0..reader.count("regions with rights", 3)? {
            let held = rights.held.entry(RegionName::decode(reader)?).or_default();
            for _ in 0..reader.count("rights", 18)? {
                let stream = reader.text("stream of rights")?.as_str().into();
                let field = reader.text("field of rights")?.as_str().into();
                held.insert(Counter { stream, field }, reader.u128("rights")?);
            }
        }
        Ok(rights)
    }
}
