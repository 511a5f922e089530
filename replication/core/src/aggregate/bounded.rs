//! Bounded counters, which never go below zero in any region.

use std::collections::BTreeMap;

use super::memory;
use super::operation::Action;
use crate::codec::{DecodeError, Put, Reader};
use crate::id::RegionName;
use crate::json::{Json, Number};

/// Rights of the regions. Their sum is the value of the counter. The order in which regions learn
/// of changes does not matter, because everything here is a sum. [`crate::rights`] explains why no
/// right ever goes below zero.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Bounded {
    rights: BTreeMap<RegionName, i128>,
}

impl Bounded {
    pub(super) fn apply(&mut self, by: &RegionName, action: &Action) {
        match action {
            Action::Earn(amount) => self.change(by, i128::from(*amount)),
            Action::Spend(amount) => self.change(by, -i128::from(*amount)),
            Action::Pass { amount, to } => {
                self.change(by, -i128::from(*amount));
                self.change(to, i128::from(*amount));
            }
            Action::Inherit { amount, from } => {
                self.change(from, -i128::from(*amount));
                self.change(by, i128::from(*amount));
            }
            _ => unreachable!("{} was checked against a bounded counter", action.name()),
        }
    }

    fn change(&mut self, region: &RegionName, by: i128) {
        let rights = self.rights.entry(region.clone()).or_default();
        // Amounts have 63 bits, so no real history reaches the end of the range.
        *rights = rights.saturating_add(by);
    }

    /// Returns the value of the counter, and how much of it each region may take. A region that
    /// holds an event also holds what that event's region held before it. So no region ever appears
    /// with less than zero.
    pub(super) fn value(&self) -> Json {
        let held = self.rights.iter().filter(|(_, rights)| **rights != 0);
        let shown = |total| Json::from_total(&Number::of_i128(total));
        let held = held.map(|(region, rights)| (region.as_str(), shown(*rights)));
        Json::object([("value", shown(self.total())), ("rights", Json::object(held))])
    }

    fn total(&self) -> i128 {
        self.rights.values().fold(0, |sum, rights| sum.saturating_add(*rights))
    }

    pub(super) fn is_blank(&self) -> bool {
        self.rights.is_empty()
    }

    pub(super) fn memory(&self) -> usize {
        memory::tree::<RegionName, i128>(self.rights.len())
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.rights.len() as u64);
        for (region, rights) in &self.rights {
            region.encode(out);
            out.put_u128(*rights as u128);
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let count = reader.count("regions with rights", 18)?;
        let entry = |_| Ok((RegionName::decode(reader)?, reader.u128("rights")? as i128));
        Ok(Self { rights: (0..count).map(entry).collect::<Result<_, DecodeError>>()? })
    }
}
