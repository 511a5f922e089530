//! Places of the events in a bundle, for readers that want only some of them.

use std::ops::Range;

use bytes::Bytes;

use super::Bundle;
use crate::codec::{DecodeError, SliceReader};
use crate::event::{EventRef, RequestRef};
use crate::id::Seq;

/// Events of a bundle that are found, but not decoded.
#[derive(Debug)]
pub struct Outline {
    body: Bytes,
    first: Seq,
    places: Vec<Range<usize>>,
}

impl Bundle {
    /// Finds the events by their lengths, which is much cheaper than [`look`](Self::look).
    ///
    /// # Errors
    /// The body is damaged.
    pub fn outline(&self) -> Result<Outline, DecodeError> {
        let mut places = Vec::new();
        let mut reader = SliceReader::new(&self.body);
        while !self.is_gap() && !reader.rest().is_empty() {
            let (_, count) = RequestRef::decode_head(&mut reader)?;
            places.reserve(count);
            for _ in 0..count {
                let length = reader.slice("event")?.len();
                let end = self.body.len() - reader.rest().len();
                places.push(end - length..end);
            }
        }
        Ok(Outline { body: self.body.clone(), first: self.first(), places })
    }
}

impl Outline {
    /// Decodes the `nth` event. That is faster if it has the stream and the type of the event `like`.
    ///
    /// # Errors
    /// The event is damaged or missing.
    #[inline]
    pub fn event<'a>(
        &'a self,
        nth: usize,
        like: Option<&EventRef<'a>>,
    ) -> Result<EventRef<'a>, DecodeError> {
        let encoded = self.places.get(nth).map_or(&[][..], |place| &self.body[place.clone()]);
        EventRef::read_like(encoded, self.first.plus(nth as u64), like)
    }
}
