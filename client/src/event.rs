//! Events to append, and events that were read.

use std::collections::BTreeMap;

use anabranch_core::happened::{TIME_KEY, parse_time};
use anabranch_core::query::{tag_key, tag_of};
use anabranch_core::{Bundle, Context, Dot, EventId, EventRef, Origin, ReadOrder, Stamp};
use anabranch_proto::convert::{self, ConvertError, Problem, required};
use anabranch_proto::v1;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::conflicts::Concurrency;
use crate::error::ReadError;

/// Event to append. Start with [`event`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewEvent {
    pub(crate) kind: String,
    id: Option<EventId>,
    metadata: BTreeMap<String, String>,
    payload: Bytes,
}

/// Returns an event of type `kind`, with an empty payload.
pub fn event(kind: impl Into<String>) -> NewEvent {
    NewEvent { kind: kind.into(), id: None, metadata: BTreeMap::new(), payload: Bytes::new() }
}

impl NewEvent {
    /// Sets the payload. The store does not look into it.
    pub fn payload(mut self, payload: impl Into<Bytes>) -> Self {
        self.payload = payload.into();
        self
    }
    /// Sets the payload as JSON, and the metadata `content-type`.
    ///
    /// # Errors
    /// If the value cannot be written as JSON.
    pub fn json(self, value: &impl Serialize) -> Result<Self, serde_json::Error> {
        let payload = serde_json::to_vec(value)?;
        Ok(self.payload(payload).metadata("content-type", "application/json"))
    }
    /// Adds a text pair as metadata. If a key is given twice, the last value counts.
    pub fn metadata(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.metadata.insert(key.into(), value.into());
        self
    }
    /// Adds a tag, by which [queries](crate::EventQuery) find the event. Tags are never encrypted.
    pub fn tag(self, tag: impl AsRef<str>) -> Self {
        self.metadata(tag_key(tag.as_ref()), "")
    }
    /// Adds several [tags](Self::tag).
    pub fn tags<T: AsRef<str>>(self, tags: impl IntoIterator<Item = T>) -> Self {
        tags.into_iter().fold(self, Self::tag)
    }
    /// Sets the time at which the event happened, in milliseconds since the Unix epoch. Reads can select by
    /// it. It does not change the order of events.
    pub fn happened_ms(self, unix_ms: u64) -> Self {
        self.metadata(TIME_KEY, unix_ms.to_string())
    }
    /// Sets an id of your own. If an event with the same id is appended to the same stream again, the
    /// result is that of the first append. If this event may have been sent before, say so with
    /// [`first_sent`](crate::Append::first_sent).
    pub fn id(mut self, id: EventId) -> Self {
        self.id = Some(id);
        self
    }
    /// Returns the id that was set with [`id`](Self::id), if there is one.
    pub fn own_id(&self) -> Option<EventId> {
        self.id
    }

    /// Converts an event that a server has prepared.
    pub(crate) fn from_wire(wire: v1::NewEvent) -> Result<Self, ConvertError> {
        let id = convert::event_id("event.id", &wire.id)?;
        Ok(Self { kind: wire.r#type, id, metadata: wire.metadata, payload: wire.payload })
    }
    #[doc(hidden)]
    pub fn into_wire(self, stream: String) -> v1::NewEvent {
        v1::NewEvent {
            stream,
            id: convert::event_id_bytes(self.id),
            r#type: self.kind,
            metadata: self.metadata,
            payload: self.payload,
        }
    }
}

/// Values that can be appended: one event or several.
pub trait IntoEvents {
    /// Returns the events, in order.
    fn into_events(self) -> Vec<NewEvent>;
}
impl IntoEvents for NewEvent {
    fn into_events(self) -> Vec<NewEvent> {
        vec![self]
    }
}
impl IntoEvents for Vec<NewEvent> {
    fn into_events(self) -> Vec<NewEvent> {
        self
    }
}
impl<const N: usize> IntoEvents for [NewEvent; N] {
    fn into_events(self) -> Vec<NewEvent> {
        self.into()
    }
}

/// Event that was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Identity of the event. It is the same in every region.
    pub dot: Dot,
    /// Id that the client gave to the event, if any; see [`id`](Self::id).
    pub own_id: Option<EventId>,
    /// Name of the stream.
    pub stream: String,
    /// Type of the event.
    pub kind: String,
    /// Metadata: text pairs beside the payload.
    pub metadata: BTreeMap<String, String>,
    /// Payload of the event.
    pub payload: Bytes,
    /// Time stamp that orders events. Equal stamps of different origins are ordered by the origin.
    pub stamp: Stamp,
    /// Revision: the place of the event in its stream, from 0, in the region that was read.
    pub revision: u64,
    /// Position of the event in the order that was read.
    pub place: Place,
    /// Events that this event is concurrent with. Only set if the read asked for conflicts.
    pub concurrency: Option<Box<Concurrency>>,
    /// Facts about the writing of the event. Only set if the read asked for sources.
    pub source: Option<Box<Source>>,
}

/// Facts about the writing of an event that decide its effect on aggregates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// Events of other origins that its region held.
    pub context: Context,
    /// Identity that the event shares with its retry in another region.
    pub identity: EventId,
    /// Stamp at which the event stands in the global order: its own, unless its region was parked.
    pub place: Stamp,
}

impl TryFrom<v1::Source> for Source {
    type Error = ConvertError;

    fn try_from(wire: v1::Source) -> Result<Self, ConvertError> {
        let identity = convert::event_id("source.identity", &wire.identity)?;
        Ok(Self {
            context: required("source.context", wire.context)?.try_into()?,
            identity: required("source.identity", identity)?,
            place: Stamp(wire.place),
        })
    }
}

/// Place of an event in the append that wrote it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppendPart {
    /// Number of events before it in that append.
    pub index: u64,
    /// Retry key of the append. Only a caller with the permission `operate` gets it.
    pub producer: Option<crate::ProducerTag>,
    /// True if another copy of the event comes before it in the order of the read.
    pub is_copy: bool,
}

impl TryFrom<&v1::Source> for AppendPart {
    type Error = ConvertError;

    fn try_from(wire: &v1::Source) -> Result<Self, ConvertError> {
        let producer = wire.producer.clone().map(TryInto::try_into).transpose()?;
        Ok(Self { index: wire.index, producer, is_copy: wire.is_copy })
    }
}

/// Position of an event in the order that was read.
pub use anabranch_proto::convert::Place;

impl Event {
    /// Parses the payload as JSON.
    ///
    /// # Errors
    /// If the payload is not valid JSON, does not fit the type `T`, or is [withheld](Self::is_withheld). Also if `T`
    /// would round a number: [`ExactJson`](crate::field::ExactJson) keeps every digit.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        if let Some(placeholder) = self.withheld() {
            return Err(serde::de::Error::custom(format!(
                "this region does not hold the payloads of {}; ask one of their holders: {}",
                self.stream,
                placeholder.regions.join(",")
            )));
        }
        crate::digits::decode(&self.payload)
    }
    /// Returns the id that the client gave to the event, or else an id made from its identity. It is the
    /// same in every region.
    pub fn id(&self) -> EventId {
        self.own_id.unwrap_or_else(|| EventId::of_dot(&self.dot))
    }
    /// Returns the tags, sorted. Each is also in the metadata, as the key `$tag:NAME`.
    pub fn tags(&self) -> impl Iterator<Item = &str> {
        self.metadata.iter().filter_map(|(key, value)| tag_of(key).filter(|_| value.is_empty()))
    }
    /// Returns the wall-clock time of the stamp, in milliseconds since the Unix epoch.
    pub fn unix_ms(&self) -> u64 {
        self.stamp.unix_ms()
    }
    /// Returns the event's [own time](NewEvent::happened_ms), or else the time of its stamp.
    pub fn happened_ms(&self) -> u64 {
        self.metadata.get(TIME_KEY).and_then(|time| parse_time(time)).unwrap_or(self.unix_ms())
    }
    /// Returns the regional position, if the event was read in regional order.
    pub fn position(&self) -> Option<u64> {
        match self.place {
            Place::Regional(position) => Some(position),
            Place::Global(_) => None,
        }
    }
    /// Returns the global position, if the event was read in global order.
    pub fn global_position(&self) -> Option<u64> {
        match self.place {
            Place::Regional(_) => None,
            Place::Global(position) => Some(position),
        }
    }
}

/// Converts the events of a run that was read in `order`.
pub(crate) fn of_run(
    run: v1::read_response::Run,
    order: ReadOrder,
    into: &mut impl Extend<Event>,
) -> Result<(), ReadError> {
    let bundle = Bundle::decode_trusted(run.bundle)?;
    let events = bundle.header().events as usize;
    let skipped = run.skipped as usize;
    let actual = run.revisions.len();
    let max = events.saturating_sub(skipped);
    if skipped > events || actual > max {
        let problem = Problem::Range { min: 0, max: max as u64, actual: actual as u64 };
        return Err(problem.of("runs.revisions").into());
    }
    let requests = bundle.try_look()?;
    let events = requests.iter().flat_map(|request| &request.events).skip(skipped);
    into.extend(events.zip(run.revisions).zip(run.position..).map(|((event, revision), at)| {
        let place = match order {
            ReadOrder::Regional => Place::Regional(at),
            ReadOrder::Global => Place::Global(at),
        };
        let payload = bundle.part(event.payload);
        of_parts(bundle.origin().clone(), event, payload, bundle.stamp(), revision, place)
    }));
    Ok(())
}

/// Converts an event that a group has delivered as it is stored.
pub(crate) fn of_stored(dot: Dot, stored: &v1::delivery::Stored) -> Result<Event, ReadError> {
    let event = EventRef::read(&stored.event, dot.seq)?;
    let payload = stored.event.slice_ref(event.payload);
    let place = Place::Regional(stored.position);
    Ok(of_parts(dot.origin, &event, payload, Stamp(stored.stamp), stored.revision, place))
}

fn of_parts(
    origin: Origin,
    event: &EventRef<'_>,
    payload: Bytes,
    stamp: Stamp,
    revision: u64,
    place: Place,
) -> Event {
    Event {
        dot: Dot { origin, seq: event.seq },
        own_id: event.id,
        stream: event.stream.to_owned(),
        kind: event.kind.to_owned(),
        metadata: event.metadata().map(|(k, v)| (k.to_owned(), v.to_owned())).collect(),
        payload,
        stamp,
        revision,
        place,
        concurrency: None,
        source: None,
    }
}

impl TryFrom<v1::RecordedEvent> for Event {
    type Error = ConvertError;

    fn try_from(wire: v1::RecordedEvent) -> Result<Self, ConvertError> {
        let missing = || Problem::Missing.of("events.id");
        let dot = required("events.dot", wire.dot)?.try_into()?;
        let id = convert::event_id("events.id", &wire.id)?.ok_or_else(missing)?;
        Ok(Self {
            own_id: (!id.is_of_dot(&dot)).then_some(id),
            dot,
            stream: wire.stream,
            kind: wire.r#type,
            metadata: wire.metadata,
            payload: wire.payload,
            stamp: Stamp(wire.stamp),
            revision: wire.revision,
            concurrency: wire.concurrency.map(Concurrency::try_from).transpose()?.map(Box::new),
            source: wire.source.map(Source::try_from).transpose()?.map(Box::new),
            place: wire.global_position.map_or(Place::Regional(wire.position), Place::Global),
        })
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::bundle::BundleHeader;
    use anabranch_core::event::Event as Asked;
    use anabranch_core::{Context, Incarnation, Origin, RegionName, Request, Seq, ShardId};
    use anabranch_proto::v1::read_response::Run;

    use super::*;

    fn bundle() -> Bundle {
        let region = RegionName::new("eu").unwrap();
        let origin = Origin { region, incarnation: Incarnation(1), shard: ShardId(0) };
        let event = |kind: &str| Asked {
            stream: "cart-1".into(),
            id: None,
            kind: kind.into(),
            metadata: BTreeMap::from([("trace".into(), "t-1".into())]),
            payload: Bytes::from_static(b"{}"),
        };
        let events = vec![event("A"), event("B"), event("C")];
        let first = Seq(10);
        let stamp = Stamp(7);
        let context = Context::new();
        let prev = Default::default();
        let header = BundleHeader { origin, first, events: 3, stamp, context, prev };
        Bundle::build(header, &[Request { producer: None, events }])
    }

    fn read(bundle: Bytes, skipped: u32, revisions: Vec<u64>) -> Result<Vec<Event>, ReadError> {
        let mut events = Vec::new();
        let run = Run { bundle, skipped, position: 40, revisions };
        of_run(run, ReadOrder::Global, &mut events)?;
        Ok(events)
    }

    #[test]
    fn a_run_is_read_as_its_events() {
        let events = read(bundle().encoded().clone(), 1, vec![5, 6]).unwrap();
        let told = |event: &Event| {
            (event.kind.clone(), event.dot.seq.0, event.revision, event.global_position())
        };
        let told: Vec<_> = events.iter().map(told).collect();
        let wanted = [("B".into(), 11, 5, Some(40)), ("C".into(), 12, 6, Some(41))];
        assert_eq!(told, wanted);
        assert_eq!(events[0].metadata["trace"], "t-1");
        assert_eq!(events[0].id(), EventId::of_dot(&events[0].dot));
    }

    #[test]
    fn a_run_that_is_damaged_is_refused() {
        let whole = bundle().encoded().clone();
        let error = anyhow::Error::from(read(whole.clone(), 2, vec![5, 6]).unwrap_err());
        let error = format!("{error:#}");
        assert!(error.contains("runs.revisions: is 2, allowed are 0 to 1"), "{error}");
        assert!(read(whole.clone(), u32::MAX, vec![5]).is_err());
        for len in 0..whole.len() {
            assert!(read(whole.slice(..len), 0, vec![1, 2, 3]).is_err(), "cut at {len}");
        }
    }
}
