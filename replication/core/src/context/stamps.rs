//! The stamps by which a region recognises the events of a cursor or a session token.
//!
//! After an unnoticed rollback, new events get the numbers of lost ones. Their stamps are later, so a cursor notes the last
//! stamp of the region that made it (docs/adr/0047-given-events.md). A cursor that has the new events may meet the old ones,
//! whose stamps are earlier, so it also notes the first stamps of recent terms. Earlier releases read past both notes.

use super::{Context, carrier};
use crate::codec::{Put, Reader};
use crate::id::{Origin, Seq};
use crate::stamp::Stamp;

/// Region name of the entries, and so the version of their format.
const CARRIER: &str = "3";
/// The same for the starts of terms.
const CARRIER_OF_TERMS: &str = "4";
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

impl Context {
    /// Returns the noted stamps. Each speaks only for events that the reader has passed, or depends on.
    pub fn last_stamps(&self) -> impl Iterator<Item = LastStamp> {
        self.noted_stamps().iter().filter_map(|last| {
            let reached = self.seq(&last.origin).max(self.given_or_cut().seq(&last.origin));
            let seq = last.seq.min(reached);
            let mut last = LastStamp { seq, ..last.clone() };
            last.term_starts.retain(|start| start.seq <= seq);
            (seq > Seq(0)).then_some(last)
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

    /// Returns the origins whose incarnations hold the note. Each stamp names its origin by a place from 1 on,
    /// and each start of a term names its stamp in the same way.
    pub(super) fn carriers_of_stamps(&self) -> Vec<Origin> {
        let mut bytes = Vec::new();
        let mut of_terms = Vec::new();
        for (nth, last) in self.last_stamps().enumerate() {
            let place = self.named_origins().take_while(|origin| **origin != last.origin).count();
            put_entry(&mut bytes, place, last.seq, last.stamp);
            for start in last.term_starts {
                put_entry(&mut of_terms, nth, start.seq, start.stamp);
            }
        }
        let mut carriers = carrier::pack(CARRIER, bytes);
        carriers.extend(carrier::pack(CARRIER_OF_TERMS, of_terms));
        carriers
    }

    /// Notes what [`carriers_of_stamps`](Self::carriers_of_stamps) made.
    pub(super) fn read_stamps<'a>(&mut self, origins: impl Iterator<Item = &'a Origin> + Clone) {
        let stamps = entries(CARRIER, origins.clone()).map_while(|(place, seq, stamp)| {
            let origin = self.named_origins().nth(place)?.clone();
            Some(LastStamp { origin, seq, stamp, term_starts: Vec::new() })
        });
        let mut stamps = Vec::from_iter(stamps);
        for (nth, seq, stamp) in entries(CARRIER_OF_TERMS, origins) {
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
    out.reserve(16);
    out.put_varint(place as u64 + 1);
    out.put_varint(seq.0);
    out.put_u64(stamp.0);
}

/// Reads what [`put_entry`] wrote into the carriers of this name.
fn entries<'a>(
    name: &str,
    origins: impl Iterator<Item = &'a Origin>,
) -> impl Iterator<Item = (usize, Seq, Stamp)> {
    let mut reader = Reader::new(carrier::unpack(name, origins, CARRIERS_MAX));
    std::iter::from_fn(move || {
        let place = reader.varint("place of a stamp").ok()?.checked_sub(1)?;
        let seq = Seq(reader.varint("number of a stamp").ok()?);
        Some((usize::try_from(place).ok()?, seq, Stamp(reader.u64("stamp").ok()?)))
    })
}
