//! The stamps by which a region recognises the events of a cursor or a session token.
//!
//! After an unnoticed rollback, new events get the numbers of lost ones. Their stamps are later, so a cursor notes the last
//! stamp of the region that made it (docs/adr/0047-given-events.md). A cursor that has the new events may meet the old ones,
//! whose stamps are earlier, so it also notes the first stamps of recent terms. Earlier releases read past both notes.

use super::Context;
use super::carrier::{self, Carried};
use crate::codec::Put;
use crate::id::{Origin, Seq};
use crate::stamp::Stamp;

/// Largest number of entries that are read. Each stamp costs a search of the index.
const CARRIERS_MAX: usize = 1024;

/// Stamp of an origin's last event when a cursor was made. No event up to `seq` had a later one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastStamp {
    /// Origin of the events.
    pub origin: Origin,
    /// Number of the last event that the stamp speaks for.
    pub seq: Seq,
    /// The stamp.
    pub stamp: Stamp,
    /// Starts of the origin's terms at which a fork may have begun, the oldest first.
    pub term_starts: Vec<TermStart>,
}

/// The first event that an origin wrote in a Raft term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TermStart {
    /// Number of the event.
    pub seq: Seq,
    /// Its stamp.
    pub stamp: Stamp,
}

impl LastStamp {
    fn starts_up_to(&self, seq: Seq) -> impl Iterator<Item = TermStart> {
        self.term_starts.iter().copied().filter(move |start| start.seq <= seq)
    }

    /// Returns a copy that speaks for the events up to `seq`.
    fn up_to(&self, seq: Seq) -> Self {
        let term_starts = self.starts_up_to(seq).collect();
        Self { origin: self.origin.clone(), seq, stamp: self.stamp, term_starts }
    }
}

impl Context {
    /// Returns the noted stamps. Each speaks only for events that the reader has passed, or depends on.
    pub fn last_stamps(&self) -> impl Iterator<Item = LastStamp> {
        self.stamps_within(self.given_or_cut()).map(|(last, seq)| last.up_to(seq))
    }

    /// Returns the stamps that speak for events in the cut or in `given`, each with the last of these events.
    fn stamps_within(&self, given: &Context) -> impl Iterator<Item = (&LastStamp, Seq)> {
        self.noted_stamps().iter().filter_map(move |last| {
            let seq = last.seq.min(self.seq(&last.origin).max(given.seq(&last.origin)));
            (seq > Seq(0)).then_some((last, seq))
        })
    }

    pub(crate) fn noted_stamps(&self) -> &[LastStamp] {
        self.notes.as_ref().map_or(&[], |notes| &notes.stamps)
    }

    /// Replaces the noted stamps.
    pub(crate) fn note_stamps(&mut self, stamps: impl IntoIterator<Item = LastStamp>) {
        let stamps = Vec::from_iter(stamps);
        if self.notes.is_some() || !stamps.is_empty() {
            self.notes.get_or_insert_default().stamps = stamps;
        }
    }

    /// Adds stamps for the events that the context has now. Of two for one origin, the one for more events stays.
    pub fn add_stamps(&mut self, stamps: impl IntoIterator<Item = LastStamp>) {
        for mut last in stamps {
            last.seq = last.seq.min(self.seq(&last.origin));
            last.term_starts.retain(|start| start.seq <= last.seq);
            if last.seq == Seq(0) {
                continue;
            }
            let noted = &mut self.notes.get_or_insert_default().stamps;
            match noted.iter_mut().find(|known| known.origin == last.origin) {
                Some(known) if known.seq < last.seq => *known = last,
                Some(_) => {}
                None => noted.push(last),
            }
        }
    }

    /// Adds the stamps of another context. Copies only those that say something new.
    pub(super) fn merge_stamps(&mut self, other: &Context) {
        for (last, seq) in other.stamps_within(other.given_or_cut()) {
            let covers = |known: &LastStamp| known.seq >= seq && known.origin == last.origin;
            if !self.noted_stamps().iter().any(covers) {
                self.add_stamps([last.up_to(seq)]);
            }
        }
    }

    /// Returns the notes for the events in the cut or in `given`. Each stamp names its origin by a place from 1 on,
    /// and each start of a term names its stamp in the same way.
    pub(super) fn encode_stamps(&self, given: &Context) -> Carried {
        let mut notes = Carried::default();
        for (nth, (last, seq)) in self.stamps_within(given).enumerate() {
            let place = self.named_origins().take_while(|origin| **origin != last.origin).count();
            put_entry(&mut notes.stamps, place, seq, last.stamp);
            for start in last.starts_up_to(seq) {
                put_entry(&mut notes.terms, nth, start.seq, start.stamp);
            }
        }
        notes
    }

    /// Notes what [`encode_stamps`](Self::encode_stamps) made.
    pub(super) fn read_stamps(&mut self, stamps: &[u8], terms: &[u8]) {
        let stamps = entries(stamps).map_while(|(place, seq, stamp)| {
            let origin = self.named_origins().nth(place)?.clone();
            Some(LastStamp { origin, seq, stamp, term_starts: Vec::new() })
        });
        let mut stamps = Vec::from_iter(stamps);
        for (nth, seq, stamp) in entries(terms) {
            if let Some(last) = stamps.get_mut(nth) {
                last.term_starts.push(TermStart { seq, stamp });
            }
        }
        self.note_stamps(stamps);
    }

    /// Returns the origins of the cut, and then those of the given events.
    fn named_origins(&self) -> impl Iterator<Item = &Origin> {
        self.seqs.iter().chain(&self.given_or_cut().seqs).map(|(origin, _)| origin)
    }
}

fn put_entry(out: &mut Vec<u8>, place: usize, seq: Seq, stamp: Stamp) {
    // Every append writes entries, and they nearly always fit into one carrier.
    out.reserve(carrier::BYTES);
    out.put_varint(place as u64 + 1);
    out.put_varint(seq.0);
    out.put_u64(stamp.0);
}

/// Reads what [`put_entry`] wrote.
fn entries(note: &[u8]) -> impl Iterator<Item = (usize, Seq, Stamp)> {
    let mut reader = carrier::first(note, CARRIERS_MAX);
    std::iter::from_fn(move || {
        let place = reader.varint("place of a stamp").ok()?.checked_sub(1)?;
        let seq = Seq(reader.varint("number of a stamp").ok()?);
        let stamp = Stamp(u64::from_le_bytes(reader.array("stamp").ok()?));
        Some((usize::try_from(place).ok()?, seq, stamp))
    })
}
