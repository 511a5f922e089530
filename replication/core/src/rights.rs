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
//! Rights change by events of type [`EVENT_TYPE`]. The value that readers see is an aggregate, computed
//! from the same events.
//!
//! If a retry reached two regions, only its first copy counts. What another copy has spent goes back to
//! its region. What it has earned may be spent already, so it becomes a *debt* of the counter. The rights
//! of the regions cover the debt in the order of the regions' names, and cannot be spent as far as they do.
//!
//! The deletion of a stream ends its counters, together with all changes that had seen no such deletion ([`Ends`]).

use std::collections::BTreeMap;

use crate::aggregate::{
    Action, Amount, Attempt, BadOperation, Copies, Ends, Mark, Operation, Operations, RIGHTS_TYPE,
    Stored, Unstable,
};
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::event::{Event, EventRef, EventView, RIGHTS_MARK};
use crate::id::{Dot, RegionName};
use crate::stamp::Stamp;
use crate::system::is_marker;

/// Type of the events that change rights.
pub const EVENT_TYPE: &str = RIGHTS_TYPE;
/// Metadata key of the events that count by the rules of format 4: copies count once, other fields may
/// change in the same event, and a deletion ends counters. Earlier releases have applied the other events
/// without these rules, and their snapshots cannot be corrected.
pub const MARK: &str = RIGHTS_MARK;

/// Returns true if an event changes rights or deletes its stream, and has [`MARK`].
pub fn is_marked(event: &EventRef<'_>) -> bool {
    (event.kind == EVENT_TYPE || is_marker(event.kind))
        && event.metadata().any(|(key, _)| key == MARK)
}

/// Returns true if an event only moves rights between regions, and changes no value.
pub(crate) fn only_moves(event: Written<'_>) -> bool {
    let moves =
        |one: &Operation| matches!(one.action, Action::Pass { .. } | Action::Inherit { .. });
    event.kind == EVENT_TYPE
        && Operations::of_rights(event.payload, event.is_marked)
            .is_ok_and(|sent| sent.operations.iter().all(moves))
}

/// Returns the payload of a change of rights without its operations on other fields, if it has some.
pub(crate) fn without_other_fields(payload: &[u8]) -> Option<String> {
    let mut sent = Operations::from_json(payload).ok()?;
    let all = sent.operations.len();
    sent.operations.retain(|one| one.action.is_about_rights());
    (sent.operations.len() < all).then(|| sent.to_json())
}

/// Returns a deleted change of rights as readers get it, before and after compaction.
pub fn once_deleted(event: EventView) -> EventView {
    let kept = || String::from_utf8(event.payload.to_vec()).ok().filter(|_| event.is_compacted());
    match without_other_fields(&event.payload).or_else(kept) {
        Some(payload) => event.with_rights(payload),
        None => event,
    }
}

/// The parts of an event that rights depend on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Written<'a> {
    pub(crate) stream: &'a str,
    pub(crate) kind: &'a str,
    pub(crate) payload: &'a [u8],
    pub(crate) is_marked: bool,
}

impl<'a> From<&'a Event> for Written<'a> {
    fn from(Event { stream, kind, payload, metadata, .. }: &'a Event) -> Self {
        Self { stream, kind, payload, is_marked: metadata.contains_key(MARK) }
    }
}

impl<'a> From<&EventRef<'a>> for Written<'a> {
    fn from(event: &EventRef<'a>) -> Self {
        let is_marked = is_marked(event);
        Self {
            stream: event.stream,
            kind: event.kind,
            payload: event.as_applied().payload,
            is_marked,
        }
    }
}

impl Written<'_> {
    pub(crate) fn ends_counters(&self) -> bool {
        self.is_marked && is_marker(self.kind)
    }
}

/// Bounded counter: a field of a stream's aggregate.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Counter {
    /// Stream of the aggregate.
    pub stream: Box<str>,
    /// Name of the field.
    pub field: Box<str>,
}

impl Counter {
    fn new(stream: &str, field: &str) -> Self {
        Self { stream: stream.into(), field: field.into() }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_slice_with_len(self.stream.as_bytes());
        out.put_slice_with_len(self.field.as_bytes());
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self::new(&reader.text("stream of rights")?, &reader.text("field of rights")?))
    }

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
    event: Written<'_>,
) -> Result<Vec<(Share, Change)>, BadOperation> {
    let operations = Operations::of_rights(event.payload, event.is_marked)?.operations;
    Ok(operations.iter().flat_map(|operation| steps_of(by, event.stream, operation)).collect())
}

/// Returns the gain that an operation makes, and then the loss.
fn steps_of(
    by: &RegionName,
    stream: &str,
    Operation { field, action, .. }: &Operation,
) -> impl Iterator<Item = (Share, Change)> + use<> {
    let (amount, from, to) = match action {
        Action::Earn(amount) => (*amount, None, Some(by)),
        Action::Spend(amount) => (*amount, Some(by), None),
        Action::Pass { amount, to } if to != by => (*amount, Some(by), Some(to)),
        Action::Inherit { amount, from } if from != by => (*amount, Some(from), Some(by)),
        _ => (0, None, None),
    };
    let share = |region: &RegionName| Share {
        counter: Counter::new(stream, field),
        region: region.clone(),
    };
    let gain = to.map(|to| (share(to), Change::Gain(amount)));
    gain.into_iter().chain(from.map(|from| (share(from), Change::Lose(amount))))
}

/// Rights of all regions, as far as their events are held.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rights {
    /// Amounts above zero, including those that cover a debt.
    held: BTreeMap<RegionName, BTreeMap<Counter, u128>>,
    debts: BTreeMap<Counter, u128>,
    copies: Copies<(Counter, Mark), Amount>,
    /// Markers that not every region is known to hold, by the stream whose counters they end.
    ends: BTreeMap<Box<str>, Ends>,
    unstable_ends: Unstable<Box<str>>,
}

impl Stored for (Counter, Mark) {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
        self.1.encode(out);
    }
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok((Counter::decode(reader)?, Mark::decode(reader)?))
    }
}

impl Rights {
    /// Returns the amount of a counter that a region may spend.
    pub fn of(&self, region: &RegionName, counter: &Counter) -> u128 {
        let held = |region: &RegionName| self.held(region, counter);
        held(region).saturating_sub(self.debt_at(region, counter, held))
    }

    /// Returns the rights of a region, including those that cover a debt.
    pub fn held(&self, region: &RegionName, counter: &Counter) -> u128 {
        self.held.get(region).and_then(|held| held.get(counter)).copied().unwrap_or_default()
    }

    /// Returns the part of a counter's debt that the regions before `region` do not cover, if each has `held`.
    pub fn debt_at(
        &self,
        region: &RegionName,
        counter: &Counter,
        held: impl Fn(&RegionName) -> u128,
    ) -> u128 {
        let Some(debt) = self.debts.get(counter) else { return 0 };
        self.held
            .range(..region)
            .fold(*debt, |debt, (earlier, _)| debt.saturating_sub(held(earlier)))
    }

    /// Returns the number of counters that a region may take from.
    pub fn count_in(&self, region: &RegionName) -> usize {
        let is_used_up =
            |counter: &&Counter| self.held(region, counter) > 0 && self.of(region, counter) == 0;
        self.held.get(region).map_or(0, BTreeMap::len)
            - self.debts.keys().filter(is_used_up).count()
    }

    /// Returns every counter that a region may take from, sorted. Each has as much of the amount as one
    /// operation can move.
    pub fn all(&self, region: &RegionName) -> Vec<(&Counter, u64)> {
        let counters = self.held.get(region).into_iter().flat_map(BTreeMap::keys);
        let amounts = counters
            .map(|counter| (counter, self.of(region, counter).min(i64::MAX as u128) as u64));
        amounts.filter(|(_, amount)| *amount > 0).collect()
    }

    /// Returns the events by which an heir takes the rights of the sealed region `from`.
    pub fn inheritance<'a>(&'a self, from: &'a RegionName) -> impl Iterator<Item = Event> + 'a {
        let all = self.all(from).into_iter();
        all.map(|(counter, amount)| counter.event(Action::Inherit { amount, from: from.clone() }))
    }

    /// Returns the shares of all counters of a stream.
    pub(crate) fn shares_in(&self, stream: &str) -> Vec<Share> {
        let of = |(region, held): (&RegionName, _)| {
            let share = |counter| Share { counter, region: region.clone() };
            counters_in(held, stream).into_iter().map(share).collect::<Vec<_>>()
        };
        self.held.iter().flat_map(of).collect()
    }

    /// Returns true if an event may still arrive that had not seen the end of the stream's counters.
    pub(crate) fn has_ended_lately(&self, stream: &str) -> bool {
        self.ends.contains_key(stream)
    }

    /// Takes in a marker that ends the counters of its stream. Its region held `held`.
    pub(crate) fn end(&mut self, stream: &str, dot: Dot, held: &Context) {
        self.unstable_ends.insert(&dot, stream.into());
        if !self.ends.entry(stream.into()).or_default().take(dot, held) {
            return;
        }
        for counters in self.held.values_mut().chain([&mut self.debts]) {
            for counter in counters_in(counters, stream) {
                counters.remove(&counter);
            }
        }
        let first = (Counter::new(stream, ""), Mark { identity: 0, nth: 0 });
        self.copies.forget_from(&first, |(counter, _)| *counter.stream == *stream);
    }

    /// Takes in an event of type [`EVENT_TYPE`], whose region held `held`. An event with a bad payload changes nothing.
    pub(crate) fn take(
        &mut self,
        event: Written<'_>,
        (dot, stamp, identity): (&Dot, Stamp, u128),
        held: &Context,
    ) {
        if self.ends.get(event.stream).is_some_and(|ends| !ends.is_current(held)) {
            return;
        }
        let sent = Operations::of_rights(event.payload, event.is_marked).unwrap_or_default();
        for (nth, operation) in (0..).zip(&sent.operations) {
            for (share, change) in steps_of(&dot.origin.region, event.stream, operation) {
                self.change(share, change);
            }
            let Some(effect) = Amount::of(&operation.action).filter(|_| event.is_marked) else {
                continue;
            };
            let counter = Counter::new(event.stream, &operation.field);
            let key = (counter.clone(), Mark { identity, nth });
            let attempt = Attempt { stamp, dot: dot.clone(), effect };
            let Some(surplus) = self.copies.take(key, attempt, held) else { continue };
            match surplus.effect {
                Amount::Earned(amount) => {
                    *self.debts.entry(counter).or_default() += u128::from(amount)
                }
                Amount::Spent(amount) => {
                    let region = surplus.dot.origin.region;
                    self.change(Share { counter, region }, Change::Gain(amount));
                }
            }
        }
    }

    fn change(&mut self, Share { counter, region }: Share, change: Change) {
        let held = self.held.entry(region).or_default();
        if let Some(left @ 1..) = change.of(held.remove(&counter).unwrap_or_default()) {
            held.insert(counter, left);
        }
    }

    /// Returns true if [`settle`](Self::settle) may have something to drop.
    pub(crate) fn has_unstable(&self) -> bool {
        !self.copies.is_empty() || !self.ends.is_empty()
    }

    /// Drops the records of events that the region of every later event holds.
    pub(crate) fn settle(&mut self, stable: &Context) {
        self.copies.settle(stable);
        for stream in self.unstable_ends.take_stable(stable) {
            let Some(ends) = self.ends.get_mut(&stream) else { continue };
            ends.settle(stable);
            if ends.recent().next().is_none() {
                self.ends.remove(&stream);
            }
        }
    }

    /// Appends the rights that the regions hold.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.held.len() as u64);
        for (region, held) in &self.held {
            region.encode(out);
            encode_amounts(held, out);
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut rights = Self::default();
        for _ in 0..reader.count("regions with rights", 3)? {
            rights.held.insert(RegionName::decode(reader)?, decode_amounts(reader)?);
        }
        Ok(rights)
    }

    /// Returns the part that only events with [`MARK`] make, unless it is empty.
    pub(crate) fn encode_marked(&self) -> Option<Vec<u8>> {
        (self.has_unstable() || !self.debts.is_empty()).then(|| {
            let mut out = Vec::new();
            encode_amounts(&self.debts, &mut out);
            self.copies.encode(&mut out);
            out.put_varint(self.ends.len() as u64);
            for (stream, ends) in &self.ends {
                out.put_slice_with_len(stream.as_bytes());
                ends.encode(&mut out);
            }
            out
        })
    }

    /// Reads what [`encode_marked`](Self::encode_marked) returned.
    pub(crate) fn decode_marked(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.debts = decode_amounts(reader)?;
        self.copies = Copies::decode(reader)?;
        for _ in 0..reader.count("ends of counters", 3)? {
            let stream: Box<str> = reader.text("stream of rights")?.as_str().into();
            let ends = Ends::decode(reader)?;
            ends.recent().for_each(|dot| self.unstable_ends.insert(dot, stream.clone()));
            self.ends.insert(stream, ends);
        }
        Ok(())
    }
}

fn counters_in(amounts: &BTreeMap<Counter, u128>, stream: &str) -> Vec<Counter> {
    let from = amounts.range(Counter::new(stream, "")..).map(|(counter, _)| counter);
    from.take_while(|counter| *counter.stream == *stream).cloned().collect()
}

fn encode_amounts(amounts: &BTreeMap<Counter, u128>, out: &mut Vec<u8>) {
    out.put_varint(amounts.len() as u64);
    for (counter, amount) in amounts {
        counter.encode(out);
        out.put_u128(*amount);
    }
}

fn decode_amounts(reader: &mut Reader) -> Result<BTreeMap<Counter, u128>, DecodeError> {
    let count = reader.count("rights", 18)?;
    (0..count).map(|_| Ok((Counter::decode(reader)?, reader.u128("rights")?))).collect()
}
