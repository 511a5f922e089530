//! Gaps and pieces: the bundles that [purging](crate::purge) leaves. They are never applied or gossiped.

use super::{Bundle, BundleHeader, COMPACTED, Chain, GAP, RESIDENT, Tally};
use crate::event::{EventRef, RequestRef};

impl Bundle {
    /// Builds a gap, which stands for the purged events that `header` numbers. The header has the `prev` of the first purged
    /// bundle. Its stamp, its context and `chain` are those of the last.
    ///
    /// # Panics
    /// If the header numbers no events, or fewer than the tally counts.
    pub fn gap(header: BundleHeader, chain: Chain, tally: &Tally) -> Self {
        let mut out = header.encode(GAP);
        let head_len = out.len();
        tally.encode(&mut out);
        Self::rewritten(out, head_len, chain)
    }

    /// Builds a compacted bundle of those events of `requests` that `header` numbers.
    pub(crate) fn piece(header: &BundleHeader, requests: Vec<RequestRef<'_>>) -> Self {
        let seqs = header.first..header.first.plus(header.events.into());
        let mut out = header.encode(COMPACTED);
        let head_len = out.len();
        for request in requests.into_iter().filter_map(|request| request.within(&seqs)) {
            if request.events.iter().any(EventRef::is_resident) {
                out[0] |= RESIDENT;
            }
            request.encode_compacted(header.stamp, |_| None, &mut out);
        }
        Self::rewritten(out, head_len, header.prev)
    }

    /// Returns true if the bundle only stands for purged events. It takes their numbers and positions, but has no events.
    pub fn is_gap(&self) -> bool {
        self.encoded[0] == GAP
    }

    /// Returns true if this is the rest of a bundle whose first or last events are purged. A piece leaves the chain hash
    /// as it is: a gap beside it takes the step.
    pub fn is_piece(&self) -> bool {
        self.encoded[0] & !RESIDENT == COMPACTED && self.header.prev == self.chain
    }

    /// Returns true for a gap or a piece.
    pub fn is_thinned(&self) -> bool {
        self.is_gap() || self.is_piece()
    }

    /// Returns the counts of the purged events. They are empty unless this is a gap.
    pub fn tally(&self) -> Tally {
        let body = if self.is_gap() { &self.body[..] } else { &[] };
        Tally::decode(body, self.header.events).expect("read once when the gap was decoded")
    }
}
