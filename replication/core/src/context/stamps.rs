//! The stamps by which a region recognises the events of a cursor.
//!
//! After an unnoticed rollback, new events get the numbers of lost ones. Their stamps are later, so a cursor notes the last
//! stamp of the region that made it (docs/adr/0047-given-events.md). Earlier releases read past the note.

use super::{Context, carrier};
use crate::codec::{Put, Reader};
use crate::id::{Origin, Seq};
use crate::stamp::Stamp;

/// Region name of the entries, and so the version of their format.
const CARRIER: &str = "3";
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
}

impl Context {
    /// Returns the noted stamps. Each speaks only for events that the reader has passed, or depends on.
    pub fn last_stamps(&self) -> impl Iterator<Item = LastStamp> {
        self.noted_stamps().iter().filter_map(|last| {
            let reached = self.seq(&last.origin).max(self.given_or_cut().seq(&last.origin));
            let seq = last.seq.min(reached);
            (seq > Seq(0)).then(|| LastStamp { seq, ..last.clone() })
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

    /// Returns the origins whose incarnations hold the note. Each stamp names its origin by a place from 1 on.
    pub(super) fn carriers_of_stamps(&self) -> Vec<Origin> {
        let mut bytes = Vec::new();
        for last in self.last_stamps() {
            let place = self.named_origins().take_while(|origin| **origin != last.origin).count();
            bytes.put_varint(place as u64 + 1);
            bytes.put_varint(last.seq.0);
            bytes.put_u64(last.stamp.0);
        }
        carrier::pack(CARRIER, bytes)
    }

    /// Notes what [`carriers_of_stamps`](Self::carriers_of_stamps) made.
    pub(super) fn read_stamps<'a>(&mut self, origins: impl Iterator<Item = &'a Origin>) {
        let mut reader = Reader::new(carrier::unpack(CARRIER, origins, CARRIERS_MAX));
        let stamps = Vec::from_iter(std::iter::from_fn(|| {
            let place = reader.varint("origin of a stamp").ok()?.checked_sub(1)?;
            Some(LastStamp {
                origin: self.named_origins().nth(usize::try_from(place).ok()?)?.clone(),
                seq: Seq(reader.varint("number of a stamp").ok()?),
                stamp: Stamp(reader.u64("stamp").ok()?),
            })
        }));
        self.note_stamps(stamps);
    }

    /// Returns the origins of the cut, and then those of the given events.
    fn named_origins(&self) -> impl Iterator<Item = &Origin> {
        self.seqs.iter().chain(&self.given_or_cut().seqs).map(|(origin, _)| origin)
    }
}
