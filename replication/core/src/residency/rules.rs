//! The residency rules that follow from the events of a log.

use std::collections::{BTreeMap, BTreeSet};

use super::Rule;
use crate::class::{Homes, Lookup, is_pattern};
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::event::{Holders, category};
use crate::id::{Dot, Origin, RegionName, Seq};
use crate::lww::LwwMap;
use crate::refusal::Withheld;
use crate::stamp::Stamp;

/// Largest number of rules.
pub const RULES_MAX: usize = 1_000;

/// All residency rules, by category or pattern.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    latest: LwwMap<String, (Stamp, Dot, Option<Holders>)>,
    /// Names in `latest` that are patterns. Of those that match a category, the longest comes last.
    patterns: BTreeSet<(usize, String)>,
    /// Holders of past and present rules. Events may still have them.
    ever: BTreeMap<String, BTreeSet<Holders>>,
}

/// Returns true if a name is this category, or a pattern that includes it.
fn covers(name: &str, category: &str) -> bool {
    crate::names::Categories::of(name).has(category)
}

impl Rules {
    /// Returns true if there never was a rule. The log then has no resident event.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.latest.is_empty()
    }

    /// Returns the present rules, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Holders)> {
        self.latest.iter().filter_map(|(name, (.., holders))| Some((&**name, holders.as_ref()?)))
    }

    /// Returns the past and present rules, by name.
    pub fn ever(&self) -> impl Iterator<Item = (&str, &Holders)> {
        self.ever.iter().flat_map(|(name, all)| all.iter().map(move |holders| (&**name, holders)))
    }

    /// Returns true if a past or present rule over a category or pattern excludes `region`.
    pub fn ever_excluded(&self, category: &str, region: &RegionName) -> bool {
        self.ever().any(|(name, holders)| covers(name, category) && !holders.contains(region))
    }

    /// Returns the holders of the rule with exactly this name.
    pub fn named(&self, name: &str) -> Option<&Holders> {
        self.latest.get(name)?.2.as_ref()
    }

    /// Returns the holders of new events of a stream or category, if it has a rule.
    pub fn holders(&self, stream: &str) -> Option<&Holders> {
        let of = category(stream);
        let mut patterns = self.patterns.iter().rev().filter(|(_, name)| covers(name, of));
        self.named(of).or_else(|| patterns.find_map(|(_, name)| self.named(name)))
    }

    /// Returns the holders that a payload of `stream` had in a prepared copy, if a rule has changed since.
    ///
    /// The copy was written after the events `held`, and its `label` has the common holders of all its payloads.
    /// If several past rules fit that label, only their common holders count.
    pub fn holders_in_copy(
        &self,
        stream: &str,
        label: &Holders,
        held: &Context,
    ) -> Option<Holders> {
        let applies = |name: &str| covers(name, category(stream));
        self.latest.iter().find(|(name, (_, by, _))| applies(name) && !held.covers_dot(by))?;
        let past = self.ever().filter(|(name, holders)| applies(name) && label.is_within(holders));
        let past = past.map(|(_, holders)| holders.clone());
        past.reduce(|all, next| all.intersection(&next).expect("both have the label's regions"))
    }

    /// Checks that a region holds the new payloads of a stream or category.
    ///
    /// # Errors
    /// [`Withheld`] names the holders.
    pub fn check(&self, stream: &str, region: &RegionName) -> Result<(), Withheld> {
        match self.holders(stream).filter(|holders| !holders.contains(region)) {
            Some(holders) => Err(Withheld { stream: stream.to_owned(), holders: holders.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the rules as they are once `rule` has won.
    pub fn with(&self, rule: Rule, by: &Origin) -> Self {
        let mut rules = self.clone();
        rules.take(rule, Stamp::MAX, Dot { origin: by.clone(), seq: Seq(0) });
        rules
    }

    /// Returns the categories, patterns and streams whose home is not a holder, with that home. Nobody can append to them.
    pub fn excluded_homes<'a>(&'a self, homes: &'a Homes) -> BTreeSet<(&'a str, &'a RegionName)> {
        let homed = homes.categories().map(|(name, _)| name);
        let moved = homes.categories().flat_map(|(name, _)| homes.away_from(name));
        let names =
            self.iter().map(|(name, _)| name).chain(homed).chain(moved.map(|(name, _)| name));
        names
            .filter_map(|name| Some((name, &homes.of(name)?.region)))
            .filter(|(name, home)| self.check(name, home).is_err())
            .collect()
    }

    /// Returns a rule that keeps `region` from being the home of a category or pattern.
    pub(crate) fn against_home<'a>(
        &'a self,
        homes: &impl Lookup,
        name: &'a str,
        region: &RegionName,
    ) -> Option<(&'a str, &'a Holders)> {
        let falls_to_it = |of: &str| {
            covers(name, of)
                && homes.homed(of).is_none()
                && homes.default_of(of).is_none_or(|(pattern, _)| pattern.len() <= name.len())
        };
        let own = self.holders(name).map(|holders| (name, holders));
        let narrower = self.iter().filter(|(of, _)| falls_to_it(of));
        own.into_iter().chain(narrower).find(|(_, holders)| !holders.contains(region))
    }

    /// Returns the event that has set or removed a rule.
    pub fn changed_by(&self, name: &str) -> Option<&Dot> {
        self.latest.get(name).map(|(_, dot, _)| dot)
    }

    pub(crate) fn take(&mut self, Rule { category, holders }: Rule, stamp: Stamp, by: Dot) {
        if is_pattern(&category) {
            self.patterns.insert((category.len(), category.clone()));
        }
        self.ever.entry(category.clone()).or_default().extend(holders.clone());
        self.latest.merge(category, (stamp, by, holders));
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.latest.len() as u64);
        for (name, (stamp, by, holders)) in self.latest.iter() {
            out.put_slice_with_len(name.as_bytes());
            out.put_u64(stamp.0);
            by.origin.encode(out);
            out.put_varint(by.seq.0);
            out.put_byte(holders.is_some().into());
            holders.iter().for_each(|holders| holders.encode(out));
            out.put_varint(self.ever[name].len() as u64);
            self.ever[name].iter().for_each(|holders| holders.encode(out));
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut rules = Self::default();
        for _ in 0..reader.count("residency rules", Origin::ENCODED_MIN)? {
            let category = reader.text("category")?.as_str().to_owned();
            let stamp = Stamp(reader.u64("stamp of a rule")?);
            let origin = Origin::decode(reader)?;
            let by = Dot { origin, seq: Seq(reader.varint("seq of a rule")?) };
            let is_set = reader.byte("state of a rule")? > 0;
            let holders = is_set.then(|| Holders::decode(reader)).transpose()?;
            let ever = (0..reader.count("past holders", 2)?).map(|_| Holders::decode(reader));
            rules.ever.insert(category.clone(), ever.collect::<Result<_, _>>()?);
            rules.take(Rule { category, holders }, stamp, by);
        }
        Ok(rules)
    }
}
