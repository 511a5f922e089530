//! Runs, for callers who get their events one by one. Reading runs is cheapest for the node too.

use anabranch_base::grpc::encoded::Messages;
use anabranch_core::{Bundle, Dot, EventId, EventRef, ReadOrder};
use anabranch_proto::convert::{Place, recorded_event};
use anabranch_proto::v1;
use anabranch_proto::v1::read_response::Frame;
use tonic::Status;

/// Bytes that the message of an event has besides the stored event, about.
const EVENT_BYTES: usize = 100;

/// Run whose bundle was read.
pub struct Run<'a> {
    /// Bundle of its events.
    pub bundle: Bundle,
    wire: &'a v1::read_response::Run,
    order: ReadOrder,
}

/// Event of a [`Run`].
pub struct InRun<'a> {
    /// The event as it is stored.
    pub event: EventRef<'a>,
    /// Its revision in this region.
    pub revision: u64,
    /// Its position in the order of the read.
    pub position: u64,
}

impl<'a> Run<'a> {
    /// Reads a run that this node has made for a read in `order`.
    ///
    /// # Errors
    /// Its bundle is damaged.
    pub fn read(wire: &'a v1::read_response::Run, order: ReadOrder) -> Result<Self, Status> {
        let bundle = Bundle::decode_trusted(wire.bundle.clone()).map_err(damaged)?;
        Ok(Self { bundle, wire, order })
    }

    /// Returns its events.
    ///
    /// # Errors
    /// Its bundle is damaged.
    pub fn events(&self) -> Result<impl Iterator<Item = InRun<'_>>, Status> {
        let requests = self.bundle.try_look().map_err(damaged)?;
        let events = requests.into_iter().flat_map(|request| request.events);
        let events = events.skip(self.wire.skipped as usize).zip(&self.wire.revisions);
        let placed = events.zip(self.wire.position..);
        Ok(placed.map(|((event, revision), position)| InRun {
            event,
            revision: *revision,
            position,
        }))
    }

    /// Returns the message for one of its events.
    pub fn recorded(&self, one: &InRun<'_>) -> v1::RecordedEvent {
        let Self { bundle, .. } = self;
        let place = match self.order {
            ReadOrder::Regional => Place::Regional(one.position),
            ReadOrder::Global => Place::Global(one.position),
        };
        let event = bundle.view(&one.event);
        recorded_event(bundle.origin(), bundle.stamp(), &event, one.revision, place)
    }

    /// Returns the bytes of the messages for its events, about.
    fn size(&self) -> usize {
        let each = self.wire.bundle.len() / self.bundle.header().events as usize;
        self.wire.revisions.len() * (each + EVENT_BYTES)
    }

    /// Writes what [`recorded`](Self::recorded) returns for each event, as the field `events` of a batch.
    fn write(&self, out: &mut Messages) -> Result<(), Status> {
        let mut dot = self.bundle.first_dot();
        let origin = anabranch_proto::Message::encode_to_vec(&v1::Origin::from(&dot.origin));
        let stamp = self.bundle.stamp();
        for InRun { event, revision, position } in self.events()? {
            dot = Dot { seq: event.seq, ..dot };
            out.nested(1, event.encoded.len() + EVENT_BYTES, |out| {
                out.nested(1, origin.len(), |out| {
                    out.bytes(1, &origin);
                    out.number(2, dot.seq.0);
                });
                out.bytes(2, event.id.unwrap_or_else(|| EventId::of_dot(&dot)).0);
                out.bytes(3, event.stream);
                out.bytes(4, event.kind);
                event.metadata().for_each(|(key, value)| out.pair(5, key, value));
                out.bytes(6, event.payload);
                out.number(7, stamp.0);
                out.number(8, stamp.unix_ms());
                out.number(9, revision);
                match self.order {
                    ReadOrder::Regional => out.number(10, position),
                    ReadOrder::Global => out.optional(11, position),
                }
            });
        }
        Ok(())
    }
}

fn damaged(error: anabranch_core::DecodeError) -> Status {
    Status::data_loss(format!("a stored bundle cannot be read: {error}"))
}

/// Turns the runs of a frame into events of that order.
pub(super) fn expand(response: &mut v1::ReadResponse, order: ReadOrder) -> Result<(), Status> {
    let Some(Frame::Batch(batch)) = &mut response.frame else { return Ok(()) };
    for run in std::mem::take(&mut batch.runs) {
        let run = Run::read(&run, order)?;
        batch.events.extend(run.events()?.map(|one| run.recorded(&one)));
    }
    Ok(())
}

/// Encodes a frame. With an order, its runs become events of that order.
pub fn encode(
    response: &v1::ReadResponse,
    events_in: Option<ReadOrder>,
) -> Result<Messages, Status> {
    let mut out = Messages::default();
    let runs = match (&response.frame, events_in) {
        (Some(Frame::Batch(batch)), Some(order)) if !batch.runs.is_empty() => {
            batch.runs.iter().map(|run| Run::read(run, order)).collect::<Result<Vec<_>, _>>()?
        }
        _ => {
            out.push(response);
            return Ok(out);
        }
    };
    let size = runs.iter().map(Run::size).sum();
    out.reserve(size + response.cursor.len() + response.session_token.len() + EVENT_BYTES);
    let mut written = Ok(());
    out.message(|out| {
        out.nested(1, size, |out| written = runs.iter().try_for_each(|run| run.write(out)));
        out.bytes(5, &response.cursor);
        out.bytes(6, &response.session_token);
        out.bytes(7, response.gap.as_bytes());
    });
    written.map(|()| out)
}

#[cfg(test)]
mod tests {
    use anabranch_core::bundle::BundleHeader;
    use anabranch_core::{Event, Incarnation, Origin, RegionName, Request, Seq, ShardId, Stamp};
    use anabranch_proto::v1::read_response::Batch;
    use bytes::Bytes;

    use super::*;

    fn run(shard: u16, skipped: u32, position: u64) -> v1::read_response::Run {
        let region = RegionName::new("eu").unwrap();
        let origin = Origin { region, incarnation: Incarnation(9), shard: ShardId(shard) };
        let event = |size: usize| Event {
            id: size.is_multiple_of(2).then_some(EventId([size as u8; 16])),
            metadata: (0..size % 3).map(|nth| (format!("k{nth}"), "ü".repeat(nth * 90))).collect(),
            ..Event::bare(format!("cart-{size}"), "Added", vec![1; size].into())
        };
        let events: Vec<_> = (0..140).chain([20_000]).map(event).collect();
        let header = BundleHeader {
            origin,
            first: Seq(100),
            events: events.len() as u32,
            stamp: Stamp::from_unix_ms(1_767_225_600_000),
            context: Default::default(),
            prev: Default::default(),
        };
        let revisions = (0..events.len() as u64 - 2 * u64::from(skipped)).collect();
        let requests =
            events.chunks(50).map(|some| Request { producer: None, events: some.into() });
        let bundle = Bundle::build(header, &Vec::from_iter(requests)).encoded().clone();
        v1::read_response::Run { bundle, skipped, position, revisions }
    }

    #[test]
    fn runs_are_encoded_as_their_events_would_be() {
        let frame = |batch| v1::ReadResponse {
            frame: Some(Frame::Batch(batch)),
            cursor: "cursor".into(),
            session_token: "token".into(),
            gap: "cart-1".into(),
        };
        let runs = vec![run(0, 0, 0), run(3, 60, 500)];
        for order in [ReadOrder::Regional, ReadOrder::Global] {
            let mut events = Vec::new();
            for wire in &runs {
                let run = Run::read(wire, order).unwrap();
                events.extend(run.events().unwrap().map(|one| run.recorded(&one)));
            }
            let last = events.last().unwrap();
            assert_eq!((&*last.stream, last.revision), ("cart-80", 20));
            assert_eq!(last.global_position.unwrap_or(last.position), 520);
            let of_events = encode(&frame(Batch { events, runs: Vec::new() }), None).unwrap();
            let of_runs = frame(Batch { events: Vec::new(), runs: runs.clone() });
            assert!(Bytes::from(encode(&of_runs, Some(order)).unwrap()) == Bytes::from(of_events));
        }
    }
}
