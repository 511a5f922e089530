//! Bounded counters, which never go below zero in any region.

use std::collections::BTreeMap;

use super::copies::{Copies, Stored};
use super::memory;
use super::operation::Action;
use super::tag::{Mark, Place};
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::id::RegionName;
use crate::json::{Json, Number};
use crate::planted::{self, Bug};

/// Change of a counter's value. It is made good if another copy of its request counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Amount {
    /// The surplus rights become a debt of the counter, because they may be spent already.
    Earned(u64),
    /// The rights go back to the region that has spent them.
    Spent(u64),
}

impl Amount {
    pub(crate) fn of(action: &Action) -> Option<Self> {
        match action {
            Action::Earn(_) if planted::is(Bug::RetriedEarnCountsTwice) => None,
            Action::Earn(amount) => Some(Self::Earned(*amount)),
            Action::Spend(amount) => Some(Self::Spent(*amount)),
            _ => None,
        }
    }
}

impl Stored for Amount {
    fn encode(&self, out: &mut Vec<u8>) {
        let (Self::Earned(amount) | Self::Spent(amount)) = self;
        out.put_byte(matches!(self, Self::Spent(_)).into());
        out.put_varint(*amount);
    }
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let of = if reader.byte("sign of an amount")? == 0 { Self::Earned } else { Self::Spent };
        Ok(of(reader.varint("amount")?))
    }
}

/// Rights of the regions. The order in which regions learn of changes does not matter, because
/// everything here is a sum. [`crate::rights`] explains the debt, and why no right goes below zero.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Bounded {
    rights: BTreeMap<RegionName, i128>,
    debt: i128,
    copies: Copies<Mark, Amount>,
}

impl Bounded {
    pub(super) fn apply(&mut self, action: &Action, place: &Place<'_>, stable: &Context) {
        let by = &place.tag.origin.region;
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
        let Some(amount) = Amount::of(action).filter(|_| place.is_marked) else { return };
        if let Some(surplus) = self.copies.take(place.mark, place.attempt(amount), place.held) {
            match surplus.effect {
                Amount::Earned(amount) => self.debt = self.debt.saturating_add(amount.into()),
                Amount::Spent(amount) => self.change(&surplus.dot.origin.region, amount.into()),
            }
        }
        self.settle(stable);
    }

    fn change(&mut self, region: &RegionName, by: i128) {
        let rights = self.rights.entry(region.clone()).or_default();
        // Amounts have 63 bits, so no real history reaches the end of the range.
        *rights = rights.saturating_add(by);
    }

    pub(super) fn settle(&mut self, stable: &Context) {
        self.copies.settle(stable);
    }

    /// Returns the value of the counter, and how much of it each region may take. A region that
    /// holds an event also holds what that event's region held before it. So no region ever appears
    /// with less than zero.
    pub(super) fn value(&self) -> Json {
        let shown = |total| Json::from_total(&Number::of_i128(total));
        let mut debt = self.debt;
        let mut total: i128 = 0;
        let mut usable = Vec::new();
        for (region, rights) in &self.rights {
            let covered = debt.min(*rights).max(0);
            debt -= covered;
            total = total.saturating_add(rights - covered);
            usable.extend((*rights != covered).then(|| (region.as_str(), shown(rights - covered))));
        }
        let oversold = (debt > 0).then(|| ("oversold", shown(debt)));
        let always = [("value", shown(total)), ("rights", Json::object(usable))];
        Json::object(always.into_iter().chain(oversold))
    }

    pub(super) fn is_blank(&self) -> bool {
        self.rights.is_empty()
    }

    pub(super) fn memory(&self) -> usize {
        size_of::<Self>()
            + memory::tree::<RegionName, i128>(self.rights.len())
            + self.copies.memory()
    }

    pub(super) fn canonical(&self, out: &mut Vec<u8>) {
        out.put_varint(self.rights.len() as u64);
        for (region, rights) in &self.rights {
            region.encode(out);
            out.put_u128(*rights as u128);
        }
        out.put_u128(self.debt as u128);
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.canonical(out);
        self.copies.encode(out);
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let count = reader.count("regions with rights", 18)?;
        let entry = |_| Ok((RegionName::decode(reader)?, reader.u128("rights")? as i128));
        let rights = (0..count).map(entry).collect::<Result<_, DecodeError>>()?;
        Ok(Self { rights, debt: reader.u128("debt")? as i128, copies: Copies::decode(reader)? })
    }
}
