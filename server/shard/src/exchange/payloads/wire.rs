//! Questions about resident payloads, and their answers.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_core::atlas::members::Status;
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::{Bundle, Context, Origin, Region, RegionName, Seq, ShardId, Stamp};
use anabranch_gossip::Gossip;
use anabranch_proto::carried;
use anyhow::anyhow;
use bytes::Bytes;

/// Most spans in one question.
pub(super) const SPANS_MAX: usize = 1024;

/// Consecutive events of one bundle. Both ends belong to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) origin: Origin,
    pub(super) first: Seq,
    pub(super) last: Seq,
}

impl Span {
    pub(super) fn of(bundle: &Bundle) -> Self {
        Self { origin: bundle.origin().clone(), first: bundle.first(), last: bundle.last() }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.origin.encode(out);
        out.put_varint(self.first.0);
        out.put_varint(self.last.0);
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let origin = Origin::decode(reader)?;
        let first = Seq(reader.varint("first seq")?);
        let last = Seq(reader.varint("last seq")?);
        if !(Seq(1)..=last).contains(&first) {
            return Err(DecodeError::Invalid { what: "first seq", value: first.0 });
        }
        Ok(Self { origin, first, last })
    }
}

/// Question to another region. Each may be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Question {
    /// Asks a holder for its [`Given`] copies.
    Give(Vec<Span>),
    /// Asks any neighbour for its [`Roster`].
    Roster,
    /// Asks if a holder has all payloads. The answer is the origin of its log, or empty if it went on without some.
    Confirm(Span),
    /// Asks a holder for the origin of its log, and the categories in which it lacks payloads. The node must hold this cut.
    Incomplete(Context),
}

const GIVE: u8 = 1;
const ROSTER: u8 = 2;
const CONFIRM: u8 = 3;
const INCOMPLETE: u8 = 4;

impl Question {
    pub(super) async fn ask(
        &self,
        gossip: &Gossip,
        region: &RegionName,
        shard: ShardId,
        within: Duration,
    ) -> anyhow::Result<Bytes> {
        let answer =
            gossip.ask(region, shard, carried::ask_payloads(self.encode()), within).await?;
        carried::read_answered(answer)?.map_err(|status| anyhow!("{}", status.message()))
    }

    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::Give(spans) => {
                out.put_byte(GIVE);
                spans.iter().for_each(|span| span.encode(&mut out));
            }
            Self::Incomplete(cut) => {
                out.put_byte(INCOMPLETE);
                cut.encode(&mut out);
            }
            Self::Roster => out.put_byte(ROSTER),
            Self::Confirm(span) => {
                out.put_byte(CONFIRM);
                span.encode(&mut out);
            }
        }
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        match reader.byte("question")? {
            GIVE => {
                let mut spans = Vec::new();
                while !reader.is_empty() && spans.len() < SPANS_MAX {
                    spans.push(Span::decode(reader)?);
                }
                Ok(Self::Give(spans))
            }
            ROSTER => Ok(Self::Roster),
            CONFIRM => Ok(Self::Confirm(Span::decode(reader)?)),
            INCOMPLETE => Ok(Self::Incomplete(Context::decode(reader)?)),
            value => Err(DecodeError::Invalid { what: "question", value: value.into() }),
        }
    }
}

/// Bundles with resident events that a log has for a span: none after a compaction, and perhaps several after a purge.
/// `None` if the log does not reach the end of the span.
pub(super) type Found = Option<Vec<Bundle>>;

/// Answer of a holder.
pub(super) struct Given {
    pub(super) life: Origin,
    pub(super) is_guest: bool,
    /// Findings for the first spans of the question.
    pub(super) found: Vec<Found>,
}

impl Given {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.life.encode(&mut out);
        out.put_byte(self.is_guest.into());
        for found in &self.found {
            out.put_byte(found.is_some().into());
            out.put_varint(found.as_ref().map_or(0, Vec::len) as u64);
            found.iter().flatten().for_each(|bundle| out.put_slice_with_len(bundle.encoded()));
        }
        out.into()
    }

    /// Checks no hash: a payload is taken only if it fits the label in the asker's own bundle.
    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        let life = Origin::decode(reader)?;
        let is_guest = reader.byte("guest")? > 0;
        let mut found = Vec::new();
        while !reader.is_empty() && found.len() < SPANS_MAX {
            let is_held = reader.byte("flag")? > 0;
            let mut bundles = Vec::new();
            for _ in 0..reader.count("bundles", 1)? {
                let bundle = Bundle::decode_trusted(reader.slice("bundle")?)?;
                bundle.try_look()?;
                bundles.push(bundle);
            }
            found.push(is_held.then_some(bundles));
        }
        Ok(Self { life, is_guest, found })
    }
}

/// Regions that are worth waiting for, as one log knows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Roster {
    /// Number of changes of the members that the log knows.
    pub(super) change: u32,
    /// Regions that are not sealed, each with the stamp of an open ballot to seal it, or 0. Empty in a guest, which may
    /// be reading old changes.
    regions: BTreeMap<RegionName, Stamp>,
}

impl Roster {
    pub(super) fn of(region: &Region) -> Self {
        let members = region.membership();
        let regions = members
            .statuses()
            .filter(|(_, status)| !is_guest(region) && *status != Status::Sealed)
            .map(|(name, _)| (name.clone(), members.called_to_seal(name).unwrap_or(Stamp(0))));
        Self { change: members.change(), regions: regions.collect() }
    }

    /// Returns true if an event with this stamp need not wait for `holder`. A ballot that is never decided does not
    /// waive the events after it.
    pub(super) fn gives_up(&self, holder: &RegionName, stamp: Stamp) -> bool {
        !self.regions.is_empty() && self.regions.get(holder).is_none_or(|called| stamp <= *called)
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_u32(self.change);
        for (name, called) in &self.regions {
            name.encode(&mut out);
            out.put_u64(called.0);
        }
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        let change = reader.u32("change")?;
        let mut regions = BTreeMap::new();
        while !reader.is_empty() {
            regions.insert(RegionName::decode(reader)?, Stamp(reader.u64("stamp")?));
        }
        Ok(Self { change, regions })
    }
}

pub(super) fn is_guest(region: &Region) -> bool {
    matches!(region.status(), None | Some(Status::Guest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_roster_gives_up_sealed_holders_and_the_events_before_a_ballot() {
        let [ch, de, eu] = ["ch", "de", "eu"].map(|name| RegionName::new(name).unwrap());
        let regions = [(ch.clone(), Stamp(0)), (eu.clone(), Stamp(7))].into();
        let roster = Roster::decode(Roster { change: 1, regions }.encode()).unwrap();
        let given_up = |stamp| [&ch, &de, &eu].map(|holder| roster.gives_up(holder, Stamp(stamp)));
        assert_eq!(given_up(7), [false, true, true]);
        assert_eq!(given_up(8), [false, true, false]);
        let of_guest = Roster { change: 1, regions: BTreeMap::new() };
        assert!(!of_guest.gives_up(&de, Stamp(7)));
    }
}
