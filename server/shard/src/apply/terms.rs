//! The first events that this region wrote in its recent Raft terms. A fork can begin only at one of them,
//! because a rollback needs a restart, and a restart needs an election (docs/adr/0047-given-events.md).

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::context::TermStart;
use anabranch_core::{Bundle, Origin, Seq, Stamp};
use bytes::Bytes;

/// Largest number of starts that are kept. Each makes a cursor longer.
const STARTS_MAX: usize = 8;

/// The newest start of a term, and the earlier ones that another region lacked at that time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TermStarts {
    /// True if the current term has no event yet.
    is_due: bool,
    origin: Option<Origin>,
    starts: Vec<TermStart>,
}

impl TermStarts {
    pub(crate) fn begin_term(&mut self) {
        self.is_due = true;
    }

    /// Notes an applied bundle of this region. `held_by_all` returns the last event of its origin that all regions hold.
    pub(crate) fn note(&mut self, bundle: &Bundle, held_by_all: impl FnOnce() -> Seq) {
        if std::mem::take(&mut self.is_due) {
            let start = TermStart { seq: bundle.first(), stamp: bundle.stamp() };
            self.add(bundle.origin(), start, held_by_all());
        }
    }

    fn add(&mut self, origin: &Origin, start: TermStart, held_by_all: Seq) {
        let is_same_origin = self.origin.replace(origin.clone()).as_ref() == Some(origin);
        // The saved list can be ahead of the checkpoint, so its entries may be applied again.
        self.starts.retain(|old| is_same_origin && held_by_all < old.seq && old.seq < start.seq);
        if self.starts.len() >= STARTS_MAX {
            // The silence of the other regions may have begun with the rollback, or long before it.
            self.starts.remove(STARTS_MAX / 2);
        }
        self.starts.push(start);
    }

    /// Forgets the starts, unless they belong to `origin`.
    pub(crate) fn keep_only(&mut self, origin: Option<&Origin>) {
        if self.origin() != origin {
            (self.origin, self.starts) = (None, Vec::new());
        }
    }

    pub(crate) fn origin(&self) -> Option<&Origin> {
        self.origin.as_ref()
    }
    pub(crate) fn of(&self, origin: &Origin) -> Vec<TermStart> {
        if self.origin.as_ref() == Some(origin) { self.starts.clone() } else { Vec::new() }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![u8::from(self.is_due)];
        self.origin.iter().for_each(|origin| origin.encode(&mut out));
        for start in &self.starts {
            out.put_varint(start.seq.0);
            out.put_u64(start.stamp.0);
        }
        out.into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let is_due = reader.byte("state of a term")? != 0;
        let origin = (!reader.is_empty()).then(|| Origin::decode(&mut reader)).transpose()?;
        let mut starts = Vec::new();
        while !reader.is_empty() {
            let seq = Seq(reader.varint("first event of a term")?);
            starts.push(TermStart { seq, stamp: Stamp(reader.u64("first stamp of a term")?) });
        }
        Ok(Self { is_due, origin, starts })
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::{Incarnation, RegionName, ShardId};

    use super::*;

    fn eu(incarnation: u128) -> Origin {
        let region = RegionName::new("eu").unwrap();
        Origin { region, incarnation: Incarnation(incarnation), shard: ShardId(0) }
    }

    /// Adds a start, and returns the numbers of those that are kept.
    fn add(terms: &mut TermStarts, origin: &Origin, seq: u64, held_by_all: u64) -> Vec<u64> {
        terms.add(origin, TermStart { seq: Seq(seq), stamp: Stamp(seq) }, Seq(held_by_all));
        terms.of(origin).iter().map(|start| start.seq.0).collect()
    }

    #[test]
    fn a_start_is_kept_while_a_region_lacks_it() {
        let terms = &mut TermStarts::default();
        assert_eq!(add(terms, &eu(1), 1, 0), [1]);
        assert_eq!(add(terms, &eu(1), 5, 1), [5]);
        assert_eq!(add(terms, &eu(1), 9, 4), [5, 9]);
        assert_eq!(add(terms, &eu(1), 9, 4), [5, 9], "the entry is applied again");
        (10..30).for_each(|seq| drop(add(terms, &eu(1), seq, 4)));
        assert_eq!(add(terms, &eu(1), 30, 4), [5, 9, 10, 11, 27, 28, 29, 30]);
        assert_eq!(add(terms, &eu(2), 40, 0), [40]);
        assert_eq!(terms.of(&eu(1)), []);
        for (own, kept) in [(2, 1), (3, 0)] {
            terms.keep_only(Some(&eu(own)));
            assert_eq!(terms.of(&eu(2)).len(), kept);
        }
    }

    #[test]
    fn the_list_survives_a_restart() {
        let mut terms = TermStarts::default();
        for seq in [3, 700, 900] {
            terms.begin_term();
            assert_eq!(TermStarts::decode(terms.encode()).as_ref(), Ok(&terms));
            add(&mut terms, &eu(1), seq, 0);
        }
    }
}
