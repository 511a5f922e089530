//! A set of events that may have gaps.

use std::collections::BTreeMap;

use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::id::{Dot, Origin, Seq};

/// Runs of numbers of each origin, from the first number to the last. No two runs touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Dots(BTreeMap<Origin, BTreeMap<u64, u64>>);

impl From<&Context> for Dots {
    fn from(context: &Context) -> Self {
        Self(context.iter().map(|(origin, seq)| (origin.clone(), [(1, seq.0)].into())).collect())
    }
}

impl Dots {
    /// Returns the last number of the run that has `seq`.
    fn end_of(&self, origin: &Origin, seq: Seq) -> Option<Seq> {
        let runs = self.0.get(origin)?;
        // Most events that are asked about lie in the first run, or behind the last one.
        let (first, last) = match (runs.first_key_value()?, runs.last_key_value()?) {
            (run @ (_, end), _) if seq.0 <= *end => run,
            (_, run @ (start, _)) if seq.0 >= *start => run,
            _ => runs.range(..=seq.0).next_back()?,
        };
        (*first..=*last).contains(&seq.0).then_some(Seq(*last))
    }

    pub(super) fn runs(&self) -> usize {
        self.0.values().map(BTreeMap::len).sum()
    }

    pub(super) fn contains(&self, dot: &Dot) -> bool {
        self.end_of(&dot.origin, dot.seq).is_some()
    }

    /// Returns the last number of an origin in the set, or 0.
    pub(super) fn last(&self, origin: &Origin) -> Seq {
        Seq(self.0.get(origin).and_then(BTreeMap::last_key_value).map_or(0, |(_, last)| *last))
    }

    /// Returns the highest number up to `end` that is missing just before a run.
    pub(super) fn last_hole(&self, origin: &Origin, end: Seq) -> Option<Seq> {
        let (first, _) = self.0.get(origin)?.range(..=end.0.saturating_add(1)).next_back()?;
        (*first > 1).then(|| Seq(first - 1))
    }

    /// Adds the events of an origin from number `from` up to `last`, both included.
    pub(super) fn insert(&mut self, from: Seq, last: &Dot) {
        let runs = self.0.entry(last.origin.clone()).or_default();
        // Most events continue the last run.
        if let Some(mut run) = runs.last_entry()
            && (*run.key()..=run.get().saturating_add(1)).contains(&from.0)
        {
            *run.get_mut() = last.seq.0.max(*run.get());
            return;
        }
        let mut first = from.0;
        let mut last = last.seq.0;
        while let Some((&start, &end)) = runs.range(..=last.saturating_add(1)).next_back()
            && end.saturating_add(1) >= first
        {
            runs.remove(&start);
            first = first.min(start);
            last = last.max(end);
        }
        runs.insert(first, last);
    }

    /// Returns `context`, with the runs that continue it without a gap.
    pub(super) fn extend(&self, context: &Context) -> Context {
        let mut extended = context.clone();
        for origin in self.0.keys() {
            extended.advance(
                origin,
                self.end_of(origin, context.seq(origin).next()).unwrap_or_default(),
            );
        }
        extended
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.0.len() as u64);
        for (origin, runs) in &self.0 {
            origin.encode(out);
            out.put_varint(runs.len() as u64);
            for (first, last) in runs {
                out.put_varint(*first);
                out.put_varint(*last);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut dots = Self::default();
        for _ in 0..reader.count("origins", Origin::ENCODED_MIN)? {
            let runs = dots.0.entry(Origin::decode(reader)?).or_default();
            for _ in 0..reader.count("runs", 2)? {
                runs.insert(reader.varint("first of a run")?, reader.varint("last of a run")?);
            }
        }
        Ok(dots)
    }
}
