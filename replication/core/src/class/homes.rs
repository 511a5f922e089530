//! Homes of streams and categories.

use std::collections::{BTreeMap, BTreeSet};

use super::{Change, is_pattern};
use crate::codec::{DecodeError, Put, Reader};
use crate::event::category;
use crate::id::{Dot, Origin, RegionName, Seq};
use crate::query::Within;
use crate::stamp::Stamp;

/// Region that appends to a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Home {
    /// Name of the region.
    pub region: RegionName,
    /// Number of this home among the stream's homes, from 1. It rises with every hand-over.
    pub epoch: u32,
}

/// Category that is homed, or was.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Declared {
    /// Home of its streams, except those that have a home of their own. After the end, the last
    /// home.
    pub home: Home,
    /// Epoch of the home when it was declared. Homes that a stream had in lower epochs no longer
    /// apply.
    pub since: u32,
    /// True if the home has ended, so that every region writes the streams again. `home` then has
    /// the epoch of the end.
    pub ended: bool,
    /// Event that declared the home, or ended it.
    pub by: Dot,
    /// Stamp of that event.
    pub stamp: Stamp,
}

/// All known homes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Homes {
    categories: BTreeMap<Box<str>, Declared>,
    /// Streams that were handed over by themselves.
    streams: BTreeMap<Box<str>, Home>,
    /// Names in `categories` that are patterns.
    patterns: BTreeSet<Box<str>>,
}

/// Source of homes: the applied state, or the state that commands on their way will lead to.
pub(crate) trait Lookup {
    fn declared(&self, category: &str) -> Option<&Declared>;
    fn moved(&self, stream: &str) -> Option<&Home>;
    /// Returns the patterns for which [`declared`](Self::declared) knows something, in any order.
    fn patterns(&self) -> impl Iterator<Item = &str>;
    /// Returns the streams of a category for which [`moved`](Self::moved) knows a home, by name.
    fn moved_in<'a>(&'a self, category: &'a str) -> BTreeMap<&'a str, &'a Home>;

    /// Returns a category's declaration, if the category is homed now.
    fn homed(&self, category: &str) -> Option<&Declared> {
        self.declared(category).filter(|declared| !declared.ended)
    }
    /// Returns the epoch of the home that can be declared for a category that is not homed.
    fn next_declared(&self, category: &str) -> Option<u32> {
        self.declared(category).map_or(Some(1), |ended| ended.home.epoch.checked_add(1))
    }
    /// Returns the home of a stream whose category is homed.
    fn home_in<'a>(&'a self, declared: &'a Declared, stream: &str) -> &'a Home {
        let moved = self.moved(stream).filter(|home| home.epoch > declared.since);
        moved.unwrap_or(&declared.home)
    }
    /// Returns the declarations that a category falls under, ended or not, each with its name.
    fn above<'a>(&'a self, category: &str) -> impl Iterator<Item = (&'a str, &'a Declared)> {
        let covers = move |pattern: &&str| {
            !category.starts_with('$') && category.starts_with(&pattern[..pattern.len() - 1])
        };
        self.patterns().filter(covers).filter_map(|name| Some((name, self.declared(name)?)))
    }
    /// Returns the declarations of a category and of the patterns above it, ended or not, each with its name.
    fn concerning<'a>(
        &'a self,
        category: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Declared)> {
        self.above(category).chain(self.declared(category).map(|declared| (category, declared)))
    }
    /// Returns the longest pattern that gives a category a home.
    fn default_of<'a>(&'a self, category: &str) -> Option<(&'a str, &'a Declared)> {
        self.above(category)
            .filter(|(_, declared)| !declared.ended)
            .max_by_key(|(name, _)| name.len())
    }
    /// Returns the home of a stream, if it has one.
    fn home(&self, stream: &str) -> Option<&Home> {
        match self.homed(category(stream)) {
            Some(declared) => Some(self.home_in(declared, stream)),
            None => self.default_of(category(stream)).map(|(_, declared)| &declared.home),
        }
    }
    /// Returns the highest epoch in a homed category, and the first stream by name that has another
    /// home than the category.
    fn apart<'a>(
        &'a self,
        category: &'a str,
        declared: &'a Declared,
    ) -> (u32, Option<(&'a str, &'a Home)>) {
        let moved = self.moved_in(category);
        let moved = moved.into_iter().filter(|(_, home)| home.epoch > declared.since);
        let mut newest = declared.home.epoch;
        let mut apart = None;
        for (stream, home) in moved {
            newest = newest.max(home.epoch);
            if home.region != declared.home.region {
                apart = apart.or(Some((stream, home)));
            }
        }
        (newest, apart)
    }

    /// Returns the new home that a change makes. Returns `None` if the change has no effect: it
    /// comes too late, or from a region that is not the home.
    fn effect(&self, change: &Change, by: &Dot, stamp: Stamp) -> Option<Entry> {
        match change {
            Change::Declared { category, home, epoch } => {
                let since = *epoch;
                let counts = match self.declared(category) {
                    Some(known) if !known.ended => {
                        known.since == since && (stamp, by) < (known.stamp, &known.by)
                    }
                    // A region that was rebuilt and knows of no home declares epoch 1 again. That
                    // is too late.
                    _ => self.next_declared(category) == Some(since),
                };
                let home = Home { region: home.clone(), epoch: since };
                let declared = Declared { home, since, ended: false, by: by.clone(), stamp };
                counts.then(|| Entry::Category(category.as_str().into(), declared))
            }
            Change::Released { category, stream, from, to, epoch } => {
                let declared = self.homed(category)?;
                let of = stream.as_deref();
                let home = of.map_or(Some(&declared.home), |stream| self.home(stream))?;
                let from = from.as_ref().unwrap_or(&by.origin.region);
                if home.region != *from || home.epoch.checked_add(1) != Some(*epoch) {
                    return None;
                }
                let home = Home { region: to.clone(), epoch: *epoch };
                Some(match of {
                    Some(stream) => Entry::Stream(stream.into(), home),
                    None => Entry::Category(
                        category.as_str().into(),
                        Declared { home, ..declared.clone() },
                    ),
                })
            }
            Change::Ended { category, epoch } => {
                let known = self.declared(category)?;
                let counts = match known.ended {
                    // Homes that were declared at the same time may both have been ended. The first
                    // end is kept.
                    true => known.home.epoch == *epoch && (stamp, by) < (known.stamp, &known.by),
                    false => {
                        let (newest, apart) = self.apart(category, known);
                        let is_home = known.home.region == by.origin.region && apart.is_none();
                        // This end may be that of a home declared at the same time. The region that
                        // ended its own home has not confirmed the home that applies here either.
                        let is_rival = newest == known.since;
                        (is_home || is_rival) && newest.checked_add(1) == Some(*epoch)
                    }
                };
                let home = Home { region: by.origin.region.clone(), epoch: *epoch };
                let since = known.since;
                let by = by.clone();
                let ended = Declared { home, since, ended: true, by, stamp };
                counts.then(|| Entry::Category(category.as_str().into(), ended))
            }
        }
    }
}

/// New home of a category or a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Entry {
    Category(Box<str>, Declared),
    Stream(Box<str>, Home),
}

impl Lookup for Homes {
    fn declared(&self, category: &str) -> Option<&Declared> {
        self.categories.get(category)
    }
    fn moved(&self, stream: &str) -> Option<&Home> {
        self.streams.get(stream)
    }
    fn moved_in<'a>(&'a self, category: &'a str) -> BTreeMap<&'a str, &'a Home> {
        self.moved_of(category, "").collect()
    }
    fn patterns(&self) -> impl Iterator<Item = &str> {
        self.patterns.iter().map(|name| &**name)
    }
}

impl Homes {
    /// Returns true if no category is homed or ever was.
    pub fn is_empty(&self) -> bool {
        self.categories.is_empty()
    }
    /// Returns the home of a stream, or `None` if every region may append to it.
    pub fn of(&self, stream: &str) -> Option<&Home> {
        self.home(stream)
    }
    /// Returns a category's declaration, if the category is homed.
    pub fn of_category(&self, category: &str) -> Option<&Declared> {
        self.homed(category)
    }
    /// Returns the declaration that decides for a category: its own, or else that of a pattern. The name says which.
    pub fn ruling<'a>(&'a self, category: &'a str) -> Option<(&'a str, &'a Declared)> {
        self.homed(category)
            .map(|declared| (category, declared))
            .or_else(|| self.default_of(category))
    }
    /// Returns the declarations of a category and of the patterns above it, ended or not, each with its name.
    pub fn concerning<'a>(
        &'a self,
        category: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Declared)> {
        Lookup::concerning(self, category)
    }
    /// Returns the ends of homes whose streams have fallen to a pattern of this region.
    pub(crate) fn fallen_to<'a>(
        &'a self,
        region: &'a RegionName,
    ) -> impl Iterator<Item = &'a Declared> {
        let is_ours =
            move |name| self.default_of(name).is_some_and(|(_, by)| by.home.region == *region);
        let ended =
            self.categories.iter().filter(move |(name, declared)| declared.ended && is_ours(name));
        ended.map(|(_, declared)| declared)
    }
    /// Returns the epoch that the next home of a category gets, or its end. It is higher than all
    /// epochs of its streams.
    pub fn next_epoch(&self, category: &str) -> u32 {
        let newest = self.declared(category).map(|declared| self.apart(category, declared).0);
        newest.unwrap_or_default().saturating_add(1)
    }
    /// Returns the categories and patterns that have or had a home.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.categories.keys().map(|name| &**name)
    }
    /// Returns the homed categories, by name.
    pub fn categories(&self) -> impl Iterator<Item = (&str, &Declared)> {
        let all = self.categories.iter().map(|(name, declared)| (&**name, declared));
        all.filter(|(_, declared)| !declared.ended)
    }
    /// Returns the streams of a category that were handed over by themselves, by name, after
    /// `after`.
    pub fn moved_of<'a>(
        &'a self,
        of: &'a str,
        after: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Home)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let first = if after < of { of } else { after };
        let streams = self.streams.range::<str, _>((Excluded(first), Unbounded));
        let streams = streams.map(|(stream, home)| (&**stream, home));
        streams
            .take_while(move |(stream, _)| stream.starts_with(of))
            .filter(move |(stream, _)| category(stream) == of)
    }

    /// Returns the streams that have another home than their category. They keep its home from ending.
    pub fn away_from<'a>(&'a self, category: &'a str) -> impl Iterator<Item = (&'a str, &'a Home)> {
        let declared = self.homed(category);
        self.moved_of(category, "").filter(move |(_, home)| {
            declared.is_some_and(|of| home.epoch > of.since && home.region != of.home.region)
        })
    }

    /// Returns the number of categories and single streams whose home is the region.
    pub fn count_in(&self, region: &RegionName) -> usize {
        let homes =
            self.categories().map(|(_, declared)| &declared.home).chain(self.streams.values());
        homes.filter(|home| home.region == *region).count()
    }

    /// Returns the changes that move every home of the region `from` to the region `to`. `by` is the
    /// region that will write them.
    pub fn releases(&self, from: &RegionName, to: &RegionName, by: &RegionName) -> Vec<Change> {
        let release = |category: &str, stream: Option<&str>, home: &Home| {
            (home.region == *from).then(|| Change::Released {
                category: category.to_owned(),
                stream: stream.map(str::to_owned),
                from: (by != from).then(|| from.clone()),
                to: to.clone(),
                epoch: home.epoch.saturating_add(1),
            })
        };
        let whole = self.categories().map(|(name, declared)| release(name, None, &declared.home));
        let single = self.streams.iter().filter(|(stream, home)| self.of(stream) == Some(home));
        let single = single.map(|(stream, home)| release(category(stream), Some(stream), home));
        whole.chain(single).flatten().collect()
    }

    /// Takes in a change that the event `by` makes. A change that comes too late, or from a region
    /// that is not the home, has no effect.
    pub fn take(&mut self, change: &Change, by: &Dot, stamp: Stamp) {
        if let Some(entry) = self.effect(change, by, stamp) {
            self.put(entry);
        }
    }

    pub(crate) fn put(&mut self, entry: Entry) {
        match entry {
            Entry::Category(of, declared) => {
                if declared.ended {
                    self.streams.retain(|stream, _| category(stream) != &*of);
                }
                if is_pattern(&of) {
                    self.patterns.insert(of.clone());
                }
                self.categories.insert(of, declared);
            }
            Entry::Stream(stream, home) => drop(self.streams.insert(stream, home)),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.categories.len() as u64);
        for (category, declared) in &self.categories {
            out.put_slice_with_len(category.as_bytes());
            declared.home.encode(out);
            out.put_u32(declared.since);
            out.put_byte(declared.ended.into());
            declared.by.origin.encode(out);
            out.put_varint(declared.by.seq.0);
            out.put_u64(declared.stamp.0);
        }
        out.put_varint(self.streams.len() as u64);
        for (stream, home) in &self.streams {
            out.put_slice_with_len(stream.as_bytes());
            home.encode(out);
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut homes = Self::default();
        for _ in 0..reader.count("homed categories", Origin::ENCODED_MIN)? {
            let category = reader.text("category")?;
            let home = Home::decode(reader)?;
            let since = reader.u32("epoch of a declaration")?;
            let ended = reader.byte("end of a home")? != 0;
            let origin = Origin::decode(reader)?;
            let by = Dot { origin, seq: Seq(reader.varint("seq of a declaration")?) };
            let stamp = Stamp(reader.u64("stamp of a declaration")?);
            let declared = Declared { home, since, ended, by, stamp };
            homes.put(Entry::Category(category.as_str().into(), declared));
        }
        for _ in 0..reader.count("streams handed over", 7)? {
            let stream = reader.text("stream")?;
            homes.streams.insert(stream.as_str().into(), Home::decode(reader)?);
        }
        Ok(homes)
    }
}

impl Within {
    /// Returns the pattern, category or stream that gives these streams a home. If they have one home, it is that of a
    /// stream with this name.
    pub fn name(&self) -> &str {
        match self {
            Self::All => "*",
            Self::Category(name) | Self::Stream(name) => name,
        }
    }
}

impl Home {
    fn encode(&self, out: &mut Vec<u8>) {
        self.region.encode(out);
        out.put_u32(self.epoch);
    }
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { region: RegionName::decode(reader)?, epoch: reader.u32("epoch of a home")? })
    }
}
