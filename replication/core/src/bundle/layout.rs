//! Layouts of large bundles, with which a reader takes a few events from the disk without the others.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::{Bundle, BundleHeader, CHAIN_LEN};
use crate::codec::{Put, SliceReader, varint_len};
use crate::event::{EventRef, RequestRef};

/// A bundle's division into sections of whole events. It has all facts of the bundle but the bytes of these.
#[derive(Debug)]
pub struct Layout {
    header: BundleHeader,
    /// The last one is empty, and only marks the end.
    sections: Box<[Section]>,
    /// Encoded heads of the requests in which sections begin, and revisions.
    notes: Box<[u8]>,
}

#[derive(Debug, Default)]
struct Section {
    /// Offset of its bytes in the record.
    start: u32,
    checksum: u32,
    /// Index of its first event in the bundle, and in that event's request.
    nth: u32,
    nth_in_request: u32,
    /// Offsets in the notes. Each revision is stored as its XOR with the one before, which is mostly small.
    head: u32,
    revisions: u32,
}

impl Layout {
    /// Divides a bundle into sections of at least `section_bytes`. The bundle ends at the offset `end` of its record.
    ///
    /// Shape: `None` for a gap, or a damaged bundle.
    pub fn new(
        bundle: &Bundle,
        revisions: &[u64],
        end: usize,
        section_bytes: usize,
    ) -> Option<Self> {
        let body = &bundle.body[..];
        let hashes = if bundle.is_compacted() { 2 * CHAIN_LEN } else { CHAIN_LEN };
        let base = end.checked_sub(body.len() + hashes).filter(|_| !bundle.is_gap())?;
        let mut reader = SliceReader::new(body);
        let mut sections = Vec::new();
        let mut notes = Vec::with_capacity(2 * revisions.len());
        let mut due = 0;
        let mut nth = 0;
        let mut last = 0;
        while let rest @ [_, ..] = reader.rest() {
            let (_, count) = RequestRef::decode_head(&mut reader).ok()?;
            let head = &rest[..rest.len() - reader.rest().len() - varint_len(count as u64)];
            let mut noted = None;
            for nth_in_request in 0..count as u32 {
                let at = body.len() - reader.rest().len();
                if at >= due {
                    let head = *noted.get_or_insert_with(|| {
                        let at = notes.len() as u32;
                        notes.put(head);
                        // A head decodes only if enough bytes follow for its events. So it states one, before the true count.
                        notes.put_varint(1);
                        notes.put_u64(count as u64);
                        at
                    });
                    let start = (base + at) as u32;
                    let revisions = notes.len() as u32;
                    sections.push(Section {
                        start,
                        checksum: 0,
                        nth,
                        nth_in_request,
                        head,
                        revisions,
                    });
                    (due, last) = (at + section_bytes, 0);
                }
                reader.slice("event").ok()?;
                let revision = *revisions.get(nth as usize)?;
                notes.put_varint(revision ^ last);
                (nth, last) = (nth + 1, revision);
            }
        }
        let mut rest = body;
        for section in sections.iter_mut().rev() {
            let (before, bytes) = rest.split_at(section.start as usize - base);
            (rest, section.checksum) = (before, xxh3_64(bytes) as u32);
        }
        sections.push(Section { start: (base + body.len()) as u32, nth, ..Section::default() });
        Some(Self { header: bundle.header.clone(), sections: sections.into(), notes: notes.into() })
    }

    /// Returns an estimate of its size in memory.
    pub fn bytes(&self) -> usize {
        512 + size_of_val(&*self.sections) + self.notes.len()
    }

    /// Returns the indexes of the events in the section of the `nth` event, and the section's place in the record.
    pub fn section_of(&self, nth: u64) -> Option<(Range<u64>, Range<usize>)> {
        let [section, next] = self.around(nth)?;
        Some((section.nth.into()..next.nth.into(), section.start as usize..next.start as usize))
    }

    /// Returns a [piece](Bundle::is_piece) with the `wanted` events of one section, and their revisions. It is only for
    /// reading: its requests do not have their content hashes.
    ///
    /// Shape: `None` if `bytes` are not those of the section, because they are damaged or were compacted.
    pub fn excerpt(&self, wanted: Range<u64>, bytes: &[u8]) -> Option<(Bundle, Vec<u64>)> {
        let [section, _] = self.around(wanted.start)?;
        if wanted.is_empty() || xxh3_64(bytes) as u32 != section.checksum {
            return None;
        }
        let notes = |at: u32| SliceReader::new(&self.notes[at as usize..]);
        let mut head = notes(section.head);
        let (mut request, _) = RequestRef::decode_head(&mut head).ok()?;
        let count = u64::from_le_bytes(head.array("events").ok()?) as usize;
        request.purged += u64::from(section.nth_in_request);
        let mut left = count - section.nth_in_request as usize;
        let mut reader = SliceReader::new(bytes);
        let mut noted = notes(section.revisions);
        let mut requests = Vec::new();
        let mut revisions = Vec::new();
        let mut revision = 0;
        for nth in u64::from(section.nth)..wanted.end {
            if left == 0 {
                requests.extend(Some(request).filter(|request| !request.events.is_empty()));
                (request, left) = RequestRef::decode_head(&mut reader).ok()?;
            }
            left -= 1;
            revision ^= noted.varint("revision").ok()?;
            let event = reader.slice("event").ok()?;
            if nth < wanted.start {
                request.purged += 1;
            } else {
                request.events.push(EventRef::read(event, self.header.first.plus(nth)).ok()?);
                revisions.push(revision);
            }
        }
        requests.push(request);
        let first = self.header.first.plus(wanted.start);
        let header = BundleHeader { first, events: revisions.len() as u32, ..self.header.clone() };
        Some((Bundle::piece(&header, requests), revisions))
    }

    fn around(&self, nth: u64) -> Option<&[Section; 2]> {
        let after = self.sections.partition_point(|section| u64::from(section.nth) <= nth);
        self.sections[after.checked_sub(1)?..].first_chunk()
    }
}
