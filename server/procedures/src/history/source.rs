//! The source of an exported event, and its form in a line.

use anabranch_client::{ProducerId, ProducerTag};
use anabranch_core::{Context, Dot, EventId, Incarnation, Origin, Seq, ShardId, Stamp};
use anabranch_server::hex::{from_hex, to_hex};
use serde::{Deserialize, Serialize};

/// Facts about an event in the installation that exported it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Texts", into = "Texts")]
pub struct Source {
    /// Origin and number of the event.
    pub dot: Dot,
    /// Stamp of the event.
    pub stamp: Stamp,
    /// Stamp at which the event stands in the global order.
    pub place: Stamp,
    /// Events of other origins that its region held.
    pub context: Context,
    /// Identity that the event shares with its retry in another region.
    pub identity: EventId,
    /// Number of events before it in its append. Files of releases before 0.5.0 lack it.
    pub index: Option<u64>,
    /// Retry key of its append.
    pub producer: Option<ProducerTag>,
}

impl Source {
    /// Returns all events that the region held before this one.
    pub fn held(&self) -> Context {
        let mut held = self.context.clone();
        held.advance(&self.dot.origin, Seq(self.dot.seq.0.saturating_sub(1)));
        held
    }
}

/// Form of a source in a line. Stamps are texts, because many JSON tools round numbers of 64 bits.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Texts {
    dot: String,
    stamp: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    place: Option<String>,
    context: Vec<String>,
    identity: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    producer: Option<String>,
}

/// Field of a source that is not valid.
#[derive(Debug, thiserror::Error)]
#[error("source.{0} is not valid")]
pub struct BadField(&'static str);

impl From<Source> for Texts {
    fn from(Source { dot, stamp, place, context, identity, index, producer }: Source) -> Self {
        Self {
            dot: dot_text(&dot.origin, dot.seq),
            stamp: stamp.0.to_string(),
            place: (place != stamp).then(|| place.0.to_string()),
            context: context.iter().map(|(origin, seq)| dot_text(origin, seq)).collect(),
            identity: identity.to_string(),
            index,
            producer: producer
                .map(|tag| format!("{}/{}/{}", to_hex(&tag.id.0), tag.epoch, tag.sequence)),
        }
    }
}

impl TryFrom<Texts> for Source {
    type Error = BadField;

    fn try_from(texts: Texts) -> Result<Self, BadField> {
        let stamp = |text: &str, field| text.parse().map(Stamp).map_err(|_| BadField(field));
        let (origin, seq) = parse_dot(&texts.dot).ok_or(BadField("dot"))?;
        let context: Option<Context> = texts.context.iter().map(|text| parse_dot(text)).collect();
        Ok(Self {
            dot: Dot { origin, seq },
            stamp: stamp(&texts.stamp, "stamp")?,
            place: stamp(texts.place.as_ref().unwrap_or(&texts.stamp), "place")?,
            context: context.ok_or(BadField("context"))?,
            identity: parse_id(&texts.identity).ok_or(BadField("identity"))?,
            index: texts.index,
            producer: texts
                .producer
                .map(|text| parse_producer(&text).ok_or(BadField("producer")))
                .transpose()?,
        })
    }
}

/// Writes a dot with its whole incarnation. Its `Display` shortens that.
pub(crate) fn dot_text(origin: &Origin, seq: Seq) -> String {
    format!("{}/{}/{}:{seq}", origin.region, origin.incarnation, origin.shard)
}

pub(crate) fn parse_dot(text: &str) -> Option<(Origin, Seq)> {
    let (region, rest) = text.split_once('/')?;
    let (incarnation, rest) = rest.split_once('/')?;
    let (shard, seq) = rest.split_once(':')?;
    let origin = Origin {
        region: region.parse().ok()?,
        incarnation: Incarnation(u128::from_str_radix(incarnation, 16).ok()?),
        shard: ShardId(shard.parse().ok()?),
    };
    Some((origin, Seq(seq.parse().ok()?)))
}

fn parse_producer(text: &str) -> Option<ProducerTag> {
    let [id, epoch, sequence] = *Vec::from_iter(text.split('/')) else { return None };
    let sequence = sequence.parse().ok().filter(|sequence| *sequence > 0)?;
    Some(ProducerTag { id: ProducerId(parse_id(id)?.0), epoch: epoch.parse().ok()?, sequence })
}

/// Reads a UUID, with or without its dashes.
pub fn parse_id(text: &str) -> Option<EventId> {
    from_hex(&text.replace('-', ""))?[..].try_into().ok().map(EventId)
}
