//! The payloads that this region lacks although it is one of their holders.
//!
//! The list is derived from the log, so it does not matter why a payload is missing.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::event::{Holders, category};
use anabranch_core::retention::Deleted;
use anabranch_core::{Command, Context, Dot, Origin, RegionName, Seq};
use bytes::Bytes;

/// Number of events that are listed one by one.
const EVENTS_MAX: usize = if cfg!(test) { 2 } else { 10_000 };

/// Categories in which payloads are missing, each with the holders of these payloads.
pub type Incomplete = BTreeSet<(String, Holders)>;

/// Events whose payloads are missing. Noting an event twice changes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Missing {
    events: BTreeMap<Dot, Listed>,
    /// Cuts that cover all further events. These count until the whole category is deleted up to there.
    further: BTreeMap<(String, Holders), Context>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Listed {
    stream: String,
    kind: String,
    holders: Holders,
}

impl Listed {
    fn is_needed(&self, Dot { origin, seq }: &Dot, deleted: &Deleted) -> bool {
        !deleted.has(&self.stream, origin, *seq)
            && !deleted.copies().is_spent(&self.stream, &self.kind, origin, *seq)
    }
}

impl Missing {
    /// Adds the withheld events of which `own` is a holder.
    pub(crate) fn note(&mut self, command: &Command, own: &RegionName) {
        let bundles = command.bundles().iter().map(|placed| &placed.bundle);
        for bundle in bundles.filter(|bundle| bundle.has_resident()) {
            let events = bundle.try_look().into_iter().flatten().flat_map(|request| request.events);
            for event in events.filter(|event| !event.excludes(own)) {
                let Some(holders) = event.withheld() else { continue };
                let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
                self.add(
                    dot,
                    Listed { stream: event.stream.into(), kind: event.kind.into(), holders },
                );
            }
        }
    }

    fn add(&mut self, dot: Dot, event: Listed) {
        if self.events.len() < EVENTS_MAX || self.events.contains_key(&dot) {
            self.events.insert(dot, event);
        } else {
            let cut = self.further.entry((category(&event.stream).into(), event.holders));
            cut.or_default().merge(&[(dot.origin, dot.seq)].into_iter().collect());
        }
    }

    /// Frees the places of deleted events.
    pub(crate) fn prune(&mut self, deleted: &Deleted) {
        self.events.retain(|dot, event| event.is_needed(dot, deleted));
    }

    /// Sums up the events that still need their payloads.
    pub(crate) fn incomplete(&self, deleted: &Deleted) -> Incomplete {
        let listed = self.events.iter().filter(|(dot, event)| event.is_needed(dot, deleted));
        let listed =
            listed.map(|(_, event)| (category(&event.stream).into(), event.holders.clone()));
        let further =
            self.further.iter().filter(|((of, _), cut)| !deleted.of_category(of).covers(cut));
        listed.chain(further.map(|(key, _)| key.clone())).collect()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_varint(self.events.len() as u64);
        for (dot, Listed { stream, kind, holders }) in &self.events {
            dot.origin.encode(&mut out);
            out.put_varint(dot.seq.0);
            out.put_slice_with_len(stream.as_bytes());
            out.put_slice_with_len(kind.as_bytes());
            holders.encode(&mut out);
        }
        for ((category, holders), cut) in &self.further {
            out.put_slice_with_len(category.as_bytes());
            holders.encode(&mut out);
            cut.encode(&mut out);
        }
        out.into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        let mut missing = Self::default();
        for _ in 0..reader.count("events", 1)? {
            let dot = Dot { origin: Origin::decode(reader)?, seq: Seq(reader.varint("seq")?) };
            let stream = reader.text("stream")?.as_str().into();
            let kind = reader.text("type")?.as_str().into();
            missing.events.insert(dot, Listed { stream, kind, holders: Holders::decode(reader)? });
        }
        while !reader.is_empty() {
            let key = (reader.text("category")?.as_str().into(), Holders::decode(reader)?);
            missing.further.insert(key, Context::decode(reader)?);
        }
        Ok(missing)
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::{Incarnation, ShardId};

    use super::*;

    #[test]
    fn a_full_list_still_names_every_category() {
        let holders: Holders = "ch,eu".parse().unwrap();
        let origin = Origin {
            region: "eu".parse().unwrap(),
            shard: ShardId(0),
            incarnation: Incarnation(1),
        };
        let mut missing = Missing::default();
        for (seq, stream) in [(1, "a-1"), (2, "a-2"), (3, "b-1"), (4, "b-2")].repeat(2) {
            let event =
                Listed { stream: stream.into(), kind: "T".into(), holders: holders.clone() };
            missing.add(Dot { origin: origin.clone(), seq: Seq(seq) }, event);
        }
        assert_eq!((missing.events.len(), missing.further.len()), (2, 1));
        assert_eq!(Missing::decode(missing.encode()).unwrap(), missing);
        let both = ["a", "b"].map(|name| (name.to_owned(), holders.clone()));
        assert_eq!(missing.incomplete(&Deleted::default()), both.into());
    }
}
