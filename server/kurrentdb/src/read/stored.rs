//! Events of `$all` that are sent straight from their stored bytes.

use anabranch_base::grpc::encoded::Messages;
use anabranch_core::residency::WITHHELD;
use anabranch_core::subject::FORGOTTEN;
use anabranch_core::{Dot, EventId, EventRef};
use anabranch_gateway::reads::runs::{InRun, Run};
use bytes::Bytes;

use crate::event::{CONTENT_TYPE, CREATED, Facts, LINK, TYPE, Uuids, created, type_of};

/// Bytes that the message of an event has besides the stored event, about.
const EVENT_BYTES: usize = 128;

/// Event that waits for its turn.
pub(super) struct Stored {
    pub(super) dot: Dot,
    encoded: Bytes,
    unix_ms: u64,
    revision: u64,
    position: u64,
}

impl Stored {
    /// Keeps an event whose position clients see as `position`. Returns `None` if it may be shown as something else.
    pub(super) fn of(run: &Run<'_>, one: &InRun<'_>, position: u64) -> Option<Self> {
        let InRun { event, revision, .. } = one;
        let is_plain = event.kind != LINK
            && event.kind != WITHHELD
            && event.metadata().all(|(key, _)| key != FORGOTTEN);
        is_plain.then(|| Self {
            dot: Dot { origin: run.bundle.origin().clone(), seq: event.seq },
            encoded: run.bundle.part(event.encoded),
            unix_ms: run.bundle.stamp().unix_ms(),
            revision: *revision,
            position,
        })
    }

    pub(super) fn event(&self) -> EventRef<'_> {
        EventRef::read(&self.encoded, self.dot.seq).expect("it was read from its bundle")
    }

    /// Writes the message with what [`recorded`](crate::event::recorded) returns. `event` is [`event`](Self::event).
    pub(super) fn write(&self, event: &EventRef<'_>, uuids: Uuids, out: &mut Messages) {
        let id = event.id.unwrap_or_else(|| EventId::of_dot(&self.dot));
        let facts = Facts::of(event.metadata(), event.payload, self.unix_ms);
        let recorded = |out: &mut Messages| {
            out.nested(1, 0, |out| write_id(id, uuids, out));
            out.nested(2, event.stream.len(), |out| out.bytes(3, event.stream));
            out.number(3, self.revision);
            out.number(4, self.position);
            out.number(5, self.position);
            out.pair(6, CONTENT_TYPE, facts.content_type);
            out.pair(6, CREATED, &created(facts.unix_ms));
            out.pair(6, TYPE, &type_of(event.stream, event.kind));
            out.bytes(7, &facts.metadata);
            out.bytes(8, event.payload);
        };
        let likely = self.encoded.len() + EVENT_BYTES;
        out.message(|out| {
            out.nested(1, likely, |out| {
                out.nested(1, likely, recorded);
                out.optional(3, self.position);
            });
        });
    }
}

fn write_id(id: EventId, uuids: Uuids, out: &mut Messages) {
    let number = u128::from_be_bytes(id.0);
    match uuids {
        Uuids::Text => out.bytes(2, id.to_string()),
        Uuids::Halves => out.nested(1, 0, |out| {
            out.number(1, (number >> 64) as u64);
            out.number(2, number as u64);
        }),
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::bundle::BundleHeader;
    use anabranch_core::happened::TIME_KEY;
    use anabranch_core::retention::TOMBSTONED;
    use anabranch_core::{
        Bundle, Event, Incarnation, Origin, ReadOrder, RegionName, Request, Seq, ShardId, Stamp,
    };
    use anabranch_proto::kurrentdb::read_response::Content;
    use anabranch_proto::{kurrentdb as wire, v1};

    use super::*;
    use crate::event::{JSON, metadata_of, recorded};

    #[test]
    fn a_stored_event_is_sent_as_any_other() {
        let bare =
            |stream: &str, kind, size| Event::bare(stream.into(), kind, vec![b'1'; size].into());
        let with = |key: &str| [(key.to_owned(), "5".to_owned())].into();
        let events = vec![
            bare("a-1", "Added", 0),
            bare("a-1", TOMBSTONED, 1),
            bare("$a", "Own", 20_000),
            Event { id: Some(EventId([0; 16])), metadata: with("by"), ..bare("a-1", "A", 9) },
            Event { id: Some(EventId([255; 16])), metadata: with(TIME_KEY), ..bare("a", "A", 9) },
            Event { metadata: metadata_of(JSON.into(), b"{}"), ..bare("a-1", "A", 300) },
            Event { metadata: metadata_of(String::new(), b"\xff"), ..bare("a-1", "A", 3) },
            bare("a-1", LINK, 3),
            Event { metadata: with(FORGOTTEN), ..bare("a-1", "A", 0) },
        ];
        let header = BundleHeader {
            origin: Origin {
                region: RegionName::new("eu").unwrap(),
                incarnation: Incarnation(7),
                shard: ShardId(0),
            },
            first: Seq(1),
            events: events.len() as u32,
            stamp: Stamp::from_unix_ms(1_767_225_600_000),
            context: Default::default(),
            prev: Default::default(),
        };
        let revisions = (0..events.len() as u64).collect();
        let bundle = Bundle::build(header, &[Request { producer: None, events }]).encoded().clone();
        let run = v1::read_response::Run { bundle, skipped: 0, position: 0, revisions };
        let run = Run::read(&run, ReadOrder::Regional).unwrap();
        for uuids in [Uuids::Halves, Uuids::Text] {
            for one in run.events().unwrap() {
                let Some(stored) = Stored::of(&run, &one, one.position) else {
                    assert!(one.position >= 7);
                    continue;
                };
                let event = wire::ReadEvent {
                    event: Some(recorded(run.recorded(&one), one.position, uuids)),
                    position: Some(one.position),
                    ..Default::default()
                };
                let [mut wanted, mut found] = [(); 2].map(|()| Messages::default());
                wanted.push(&wire::ReadResponse { content: Some(Content::Event(event)) });
                stored.write(&stored.event(), uuids, &mut found);
                assert_eq!(Bytes::from(found), Bytes::from(wanted));
                assert!(one.position < 7);
            }
        }
    }
}
