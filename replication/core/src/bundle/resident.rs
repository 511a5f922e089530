//! Bundles with resident events: building them, withholding payloads, and filling payloads in.
//!
//! Their hashes are those of the bundle with every resident payload withheld. So any region can withhold a payload or put it
//! back, and the signature still holds. The hash in each label binds the payload.

#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;

use super::{Bundle, BundleHeader, CHAIN_LEN, Chain, RESIDENT, VERSION};
use crate::codec::{DecodeError, Put, SliceReader, varint_len};
use crate::event::{EventRef, Holders, Labels, Request, RequestRef};
use crate::id::{RegionName, Seq};

impl Bundle {
    /// Builds a bundle like [`build`](Self::build). The events that `labels` names become resident.
    ///
    /// # Panics
    /// In the same cases, or if a label names an event of another bundle.
    pub fn build_labelled(header: BundleHeader, requests: &[Request], labels: &Labels) -> Self {
        if labels.is_empty() {
            return Self::build(header, requests);
        }
        header.assert_describes(requests);
        let seqs = header.first..header.first.plus(header.events.into());
        assert!(labels.iter().all(|(seq, _)| seqs.contains(seq)), "a label is outside {seqs:?}");
        let mut out = header.encode(VERSION | RESIDENT);
        let head_len = out.len();
        let mut salted = labels.salted(&out, header.first);
        let added: usize = labels.iter().map(|(_, holders)| 1 + holders.label_len()).sum();
        out.reserve(requests.iter().map(Request::encoded_len).sum::<usize>() + added + CHAIN_LEN);
        for request in requests {
            request.encode_labelled(|| salted.next().flatten(), &mut out);
        }
        let body = head_len..out.len();
        let chain = hash(&out, body.clone()).expect("its events are valid");
        out.put(&chain.0);
        let encoded = Bytes::from(out);
        Self { header, chain, body: encoded.slice(body), encoded, signature: None }
    }

    /// Returns true if any event is resident, whether its payload is here or not.
    #[inline]
    pub fn has_resident(&self) -> bool {
        self.encoded[0] & RESIDENT != 0
    }

    /// Returns the withheld events of which `region` is a holder.
    pub fn missing(&self, region: &RegionName) -> Vec<(Seq, Holders)> {
        let held = self.resident().filter(|event| !event.excludes(region));
        held.filter_map(|event| Some((event.seq, event.withheld()?))).collect()
    }

    /// Returns the bundle without the payloads that `region` may not hold.
    #[must_use]
    pub fn withheld_for(&self, region: &RegionName) -> Self {
        self.without(|event| event.excludes(region))
    }

    /// Returns the bundle without any resident payload.
    #[must_use]
    pub fn withheld(&self) -> Self {
        self.without(|_| true)
    }

    /// Returns the bundle with those of its withheld payloads that `other` has. That may be a compacted copy or a piece.
    /// It need not be trusted: a payload that does not match its label here is ignored.
    #[must_use]
    pub fn filled_from(&self, other: &Self) -> Self {
        if !self.has_resident() || !other.has_resident() {
            return self.clone();
        }
        let requests = other.try_look().unwrap_or_default();
        let offered: Vec<_> = requests.iter().flat_map(|request| &request.events).collect();
        self.with_forms(|event| {
            let nth = offered.binary_search_by_key(&event.seq, |offer| offer.seq);
            let fitting = nth.ok().map(|nth| offered[nth]).filter(|offer| {
                offer.withheld_form() == event.encoded && offer.check_label(Some(event)).is_ok()
            });
            fitting.map_or(event.encoded, |offer| offer.encoded)
        })
    }

    /// Checks the labels of the bundle's `requests`, and that its version tells of them.
    pub(super) fn check_labels(&self, requests: &[RequestRef<'_>]) -> Result<(), DecodeError> {
        let mut checked = None;
        for request in requests {
            for event in request.events.iter().filter(|event| event.is_resident()) {
                event.check_label(checked.replace(event))?;
            }
        }
        if checked.is_some() == self.has_resident() {
            Ok(())
        } else {
            Err(DecodeError::Invalid { what: "bundle version", value: self.encoded[0].into() })
        }
    }

    fn resident(&self) -> impl Iterator<Item = EventRef<'_>> {
        let requests = if self.has_resident() { self.look() } else { Vec::new() };
        requests.into_iter().flat_map(|request| request.events).filter(EventRef::is_resident)
    }

    fn without(&self, goes: impl Fn(&EventRef<'_>) -> bool) -> Self {
        if !self.has_resident()
            || !self.resident().any(|event| goes(&event) && !event.is_withheld())
        {
            return self.clone();
        }
        self.with_forms(|event| if goes(event) { event.withheld_form() } else { event.encoded })
    }

    /// Returns the bundle with each event in the given form. Hashes and signature stay.
    fn with_forms<'a>(&'a self, form: impl Fn(&EventRef<'a>) -> &'a [u8]) -> Self {
        let mut out = rewrite(&self.encoded, self.body_range(), self.first(), form)
            .unwrap_or_else(|e| panic!("bundle at {}: {e}", self.first_dot()));
        // Queues and caches count a bundle by its length.
        out.shrink_to_fit();
        let bundle = Self::decode_trusted(out.into()).expect("its header is as before");
        bundle.with_signature(self.signature.clone())
    }
}

/// Returns the hash with which a bundle ends. `bytes` are all before it, and have their requests at `body`.
pub(super) fn hash(bytes: &[u8], body: Range<usize>) -> Result<Chain, DecodeError> {
    if bytes[0] & RESIDENT == 0 {
        return Ok(Chain::of(bytes));
    }
    Ok(Chain::of(&rewrite(bytes, body, Seq(1), EventRef::withheld_form)?))
}

/// Copies `bytes`, with each event of their `body` in the given form. The first event has the number `seq`.
fn rewrite<'a>(
    bytes: &'a [u8],
    body: Range<usize>,
    mut seq: Seq,
    form: impl Fn(&EventRef<'a>) -> &'a [u8],
) -> Result<Vec<u8>, DecodeError> {
    let mut out = bytes[..body.start].to_vec();
    let mut reader = SliceReader::new(&bytes[body.clone()]);
    let mut before = None;
    while let rest @ [_, ..] = reader.rest() {
        let (_, count) = RequestRef::decode_head(&mut reader)?;
        out.put(&rest[..rest.len() - reader.rest().len()]);
        for _ in 0..count {
            let left = reader.rest().len();
            let encoded = reader.slice("event")?;
            // Lengths are written anew, so the hash would not notice a padded one.
            let length = encoded.len() as u64;
            if left - reader.rest().len() != varint_len(length) + encoded.len() {
                return Err(DecodeError::Invalid {
                    what: "padded length of an event",
                    value: length,
                });
            }
            let event = EventRef::read_like(encoded, seq, before.as_ref())?;
            out.put_slice_with_len(form(&event));
            (before, seq) = (Some(event), seq.next());
        }
    }
    out.put(&bytes[body.end..]);
    Ok(out)
}
