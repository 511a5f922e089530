//! Contexts: sets of events of all origins, also called *cuts* of history.

mod carrier;
mod given;
mod scope;
mod stamps;

pub use scope::Scope;
pub use stamps::{LastStamp, TermStart};

use std::fmt;
use std::hash::{Hash, Hasher};

use carrier::Carried;

use crate::codec::{DecodeError, Reader};
use crate::id::{Dot, Origin, Seq, ShardId};

/// Version vector: for each origin, the events from 1 to its number are in the cut.
///
/// Origins without events in the cut are absent. So equal cuts are equal values, with equal bytes.
#[derive(Clone, Default, Eq)]
pub struct Context {
    /// Sorted by origin. There are few origins, so a list is faster to copy and to search than a tree.
    seqs: Vec<(Origin, Seq)>,
    /// Scope of the cursor that holds this cut, and no part of its value. It lies here because a further field of
    /// `Cursor` would break the programs that build one.
    pub(crate) scope: Scope,
    /// Notes of that cursor, and no part of the value either. They are boxed, because every bundle has a context.
    notes: Option<Box<Notes>>,
}

#[derive(Clone, Default, PartialEq, Eq)]
struct Notes {
    /// Events that the reader was given. A change of the cut drops them.
    given: Option<given::Given>,
    /// Stamps of the cursor's events. They stay true when the cut changes.
    stamps: Vec<LastStamp>,
}

impl Context {
    /// Returns the empty cut.
    pub fn new() -> Self {
        Self::default()
    }
    /// Returns the number of the last event of `origin` in the cut, or 0 if there is none.
    pub fn seq(&self, origin: &Origin) -> Seq {
        self.place_of(origin).map_or(Seq(0), |at| self.seqs[at].1)
    }
    /// Returns true if the event is in the cut.
    pub fn covers_dot(&self, dot: &Dot) -> bool {
        dot.seq <= self.seq(&dot.origin)
    }
    /// Returns true if every event of `other` is in this cut.
    pub fn covers(&self, other: &Context) -> bool {
        other.seqs.iter().all(|(origin, seq)| *seq <= self.seq(origin))
    }
    /// Extends the cut to hold the events of `origin` up to `seq`. The cut never shrinks.
    pub fn advance(&mut self, origin: &Origin, seq: Seq) {
        if seq == Seq(0) {
            return;
        }
        self.drop_given();
        self.extend(origin, seq);
    }
    fn extend(&mut self, origin: &Origin, seq: Seq) {
        match self.place_of(origin) {
            Ok(at) => self.seqs[at].1 = self.seqs[at].1.max(seq),
            Err(at) => self.seqs.insert(at, (origin.clone(), seq)),
        }
    }
    /// Extends the cut to hold everything in `other`.
    pub fn merge(&mut self, other: &Context) {
        self.drop_given();
        let mut new = Vec::new();
        for (origin, seq) in &other.seqs {
            match self.place_of(origin) {
                Ok(at) => self.seqs[at].1 = self.seqs[at].1.max(*seq),
                Err(_) => new.push((origin.clone(), *seq)),
            }
        }
        if !new.is_empty() {
            new.append(&mut self.seqs);
            *self = Self { notes: self.notes.take(), ..Self::of(new) };
        }
        self.merge_stamps(other);
    }
    /// Returns the events that both cuts hold.
    pub fn meet(&self, other: &Context) -> Context {
        self.iter().map(|(origin, seq)| (origin.clone(), seq.min(other.seq(origin)))).collect()
    }
    /// Returns the origins of which this cut holds more events than `held`, with their numbers in
    /// this cut.
    pub fn beyond(&self, held: &Context) -> Context {
        self.iter()
            .filter(|(origin, seq)| held.seq(origin) < *seq)
            .map(|(origin, seq)| (origin.clone(), seq))
            .collect()
    }
    /// Returns this cut without the events of one origin.
    pub fn without(&self, origin: &Origin) -> Context {
        Self::sorted(self.seqs.iter().filter(|(other, _)| other != origin).cloned().collect())
    }

    /// Returns the part of this cut that is in one shard.
    pub fn of_shard(&self, shard: ShardId) -> Context {
        Self::sorted(
            self.seqs.iter().filter(|(origin, _)| origin.shard == shard).cloned().collect(),
        )
    }
    /// Returns the number of events in the cut. For a cut of the global order this is its global
    /// position.
    pub fn events(&self) -> u64 {
        self.iter().fold(0, |sum, (_, seq)| sum.saturating_add(seq.0))
    }
    /// Returns the origins with at least one event in the cut, in order, with their numbers.
    pub fn iter(&self) -> impl Iterator<Item = (&Origin, Seq)> {
        self.seqs.iter().map(|(origin, seq)| (origin, *seq))
    }
    /// Returns true if the cut is empty.
    pub fn is_empty(&self) -> bool {
        self.seqs.is_empty()
    }
    /// Appends the number of origins, then each origin and its number.
    pub fn encode(&self, out: &mut Vec<u8>) {
        Carried::default().encode_after(&self.seqs, out);
    }
    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Carried::decode(reader).map(|(seqs, _)| Self::of(seqs))
    }

    /// Appends the cut, its scope and its notes. [`decode`](Self::decode) reads the cut alone.
    pub(crate) fn encode_scoped(&self, out: &mut Vec<u8>) {
        let notes = Carried {
            scope: self.scope.encode(),
            given: self.encode_given(),
            ..self.encode_stamps(self.given_or_cut())
        };
        notes.encode_after(&self.seqs, out);
    }
    /// Reads what [`encode_scoped`](Self::encode_scoped) wrote.
    pub(crate) fn decode_scoped(reader: &mut Reader) -> Result<Self, DecodeError> {
        let (seqs, notes) = Carried::decode(reader)?;
        let mut cut = Self::of(seqs);
        cut.scope = Scope::decode(&notes.scope);
        if let Some((before, now)) = cut.decode_given(notes.given) {
            cut.note_given(before, now);
        }
        cut.read_stamps(&notes.stamps, &notes.terms);
        Ok(cut)
    }

    /// Appends the context with its stamps, and without its other notes.
    pub(crate) fn encode_stamped(&self, out: &mut Vec<u8>) {
        self.encode_stamps(self).encode_after(&self.seqs, out);
    }

    /// Makes a cut of numbers in any order. It sorts once, because a hostile token can name many origins.
    fn of(mut seqs: Vec<(Origin, Seq)>) -> Self {
        seqs.retain(|(_, seq)| *seq > Seq(0));
        // Of several numbers of one origin, the highest comes first and stays.
        seqs.sort_unstable_by(|(one, low), (other, high)| (one, high).cmp(&(other, low)));
        seqs.dedup_by(|(one, _), (other, _)| one == other);
        Self::sorted(seqs)
    }

    fn sorted(seqs: Vec<(Origin, Seq)>) -> Self {
        Self { seqs, scope: Scope::default(), notes: None }
    }

    fn place_of(&self, origin: &Origin) -> Result<usize, usize> {
        self.seqs.binary_search_by(|(held, _)| held.cmp(origin))
    }
}

impl PartialEq for Context {
    fn eq(&self, other: &Self) -> bool {
        self.seqs == other.seqs
    }
}
impl Hash for Context {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.seqs.hash(state);
    }
}
impl FromIterator<(Origin, Seq)> for Context {
    fn from_iter<I: IntoIterator<Item = (Origin, Seq)>>(seqs: I) -> Self {
        Self::of(seqs.into_iter().collect())
    }
}
impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.seqs.iter().map(|(o, s)| (o, s.0))).finish()
    }
}
impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (origin, seq)) in self.seqs.iter().enumerate() {
            let space = if at == 0 { "" } else { " " };
            write!(f, "{space}{}:{seq}", origin.region)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Incarnation, RegionName, ShardId};

    fn origin(region: &str) -> Origin {
        let region = RegionName::new(region).unwrap();
        Origin { region, incarnation: Incarnation(1), shard: ShardId(0) }
    }
    fn cut(seqs: &[(&str, u64)]) -> Context {
        seqs.iter().map(|(region, seq)| (origin(region), Seq(*seq))).collect()
    }

    #[test]
    fn cuts_form_a_lattice() {
        let a = cut(&[("eu", 3), ("us", 1)]);
        let b = cut(&[("eu", 2), ("asia", 5)]);
        let mut join = a.clone();
        join.merge(&b);
        assert_eq!(join, cut(&[("eu", 3), ("us", 1), ("asia", 5)]));
        assert_eq!(a.meet(&b), cut(&[("eu", 2)]));
        assert!(join.covers(&a) && join.covers(&b) && !a.covers(&b) && !b.covers(&a));
        assert_eq!(join.events(), 9);
        assert_eq!(a.beyond(&b), cut(&[("eu", 3), ("us", 1)]));
        assert_eq!(a.beyond(&join), Context::new());
    }

    #[test]
    fn an_origin_without_events_is_the_same_as_an_absent_one() {
        let mut named = cut(&[("eu", 0)]);
        assert_eq!(named, Context::new());
        named.advance(&origin("eu"), Seq(4));
        named.advance(&origin("eu"), Seq(2));
        assert_eq!(named.seq(&origin("eu")), Seq(4), "a cut never shrinks");
        assert_eq!(named.without(&origin("eu")), Context::new());
    }

    #[test]
    fn numbers_in_any_order_give_the_same_cut() {
        let mixed = cut(&[("us", 2), ("eu", 1), ("asia", 0), ("us", 5), ("eu", 3), ("us", 4)]);
        assert_eq!(mixed.to_string(), "eu:3 us:5");
    }

    #[test]
    fn cuts_come_back() {
        let context = cut(&[("eu", 300), ("us", 1)]);
        let mut bytes = Vec::new();
        context.encode(&mut bytes);
        assert_eq!(Context::decode(&mut Reader::new(bytes.into())), Ok(context));
    }

    #[test]
    fn numbers_without_a_next_are_refused() {
        let mut bytes = Vec::new();
        cut(&[("eu", u64::MAX)]).encode(&mut bytes);
        let refused = Context::decode(&mut Reader::new(bytes.into()));
        let value = u64::MAX;
        assert_eq!(refused, Err(DecodeError::Invalid { what: "context seq", value }));
    }
}
