//! Events as a reader gets them, with their links.

use std::sync::Arc;

use anabranch_core::atlas::access::Verb;
use anabranch_core::{EventId, ReadOrder};
use anabranch_gateway::Pass;
use anabranch_gateway::kurrentdb::link::{GONE, PIN, pin_of, target_in};
use anabranch_gateway::kurrentdb::{GlobalMarks, Mark};
use anabranch_proto::v1::read_request::{From, Target};
use anabranch_proto::v1::read_response::Frame;
use anabranch_proto::{kurrentdb as wire, v1};
use futures_util::TryStreamExt;
use tonic::{Code, Status};

use super::error::refused;
use super::event::{BINARY, LINK, Uuids, dot_in, id_in, named, recorded, system};
use super::filter::Source;
use super::{KurrentDb, withheld};

/// The way in which one reader gets its events.
pub(super) struct Show {
    pub(super) door: KurrentDb,
    pub(super) pass: Arc<Pass>,
    /// Name of the [`Source`].
    pub(super) source: String,
    pub(super) resolves_links: bool,
    pub(super) uuids: Uuids,
    /// Mark of this region's log.
    pub(super) mark: Mark,
    pub(super) global: GlobalMarks,
}

/// Returns the id of the link to an event, in `$ce-` or `$et-`. It is the same in every region.
pub(super) fn link_id(event: &v1::RecordedEvent) -> EventId {
    let hash = blake3::Hasher::new().update(&event.id).update(event.stream.as_bytes()).finalize();
    EventId(hash.as_bytes()[..16].try_into().expect("a hash has 32 bytes"))
}

impl Show {
    pub(super) fn position_of(&self, event: &v1::RecordedEvent) -> u64 {
        event
            .global_position
            .map_or(self.mark.position(event.position), |before| self.global.position(before))
    }

    /// Returns the position that clients see, for the place of an event in an order.
    pub(super) fn position_in(&self, order: ReadOrder, place: u64) -> u64 {
        match order {
            ReadOrder::Regional => self.mark.position(place),
            ReadOrder::Global => self.global.position(place),
        }
    }

    pub(super) async fn event(
        &self,
        mut event: v1::RecordedEvent,
    ) -> Result<wire::ReadEvent, Status> {
        self.door.streams.redact(&mut event);
        let position = self.position_of(&event);
        let made_up = Source::of(&self.source).has_links().then(|| self.link_to(&event, position));
        let shown = |event: v1::RecordedEvent| {
            let position = self.position_of(&event);
            match withheld::refusal(&event) {
                Some(withheld) => Err(refused(withheld)),
                None => Ok(recorded(event, position, self.uuids)),
            }
        };
        let (event, link) = if !self.resolves_links {
            (Some(made_up.map_or_else(|| shown(event), Ok)?), None)
        } else if event.r#type == LINK {
            let target = self.door.target_of(&self.pass, &event).await?.map(shown).transpose()?;
            (target, Some(made_up.map_or_else(|| shown(event), Ok)?))
        } else {
            (Some(shown(event)?), made_up)
        };
        Ok(wire::ReadEvent { event, link, position: Some(position), retries: None })
    }

    /// Makes up the link in a stream of links. Its revision is the position, because clients resume from it.
    fn link_to(&self, event: &v1::RecordedEvent, position: u64) -> wire::RecordedEvent {
        let cause =
            format!(r#"{{"$c":{position},"$p":{position},"$causedBy":"{}"}}"#, id_in(event));
        wire::RecordedEvent {
            id: self.uuids.write(link_id(event)),
            stream: named(&*self.source),
            revision: position,
            prepare: position,
            commit: position,
            system: system(LINK.to_owned(), BINARY.to_owned(), event.unix_ms),
            metadata: cause.into(),
            // KurrentDB never links to a link, but to its target.
            data: if event.r#type == LINK {
                event.payload.clone()
            } else {
                format!("{}@{}", event.revision, event.stream).into()
            },
        }
    }
}

/// Search for the targets of one reader's links.
struct Links<'a> {
    door: &'a KurrentDb,
    pass: &'a Arc<Pass>,
}

impl Links<'_> {
    async fn target_of(
        &self,
        link: &v1::RecordedEvent,
    ) -> Result<Option<v1::RecordedEvent>, Status> {
        let pin = link.metadata.get(PIN);
        let target =
            target_in(&link.r#type, &link.payload).filter(|_| pin.is_none_or(|pin| pin != GONE));
        let Some((revision, stream)) = target else { return Ok(None) };
        if self.pass.check_on(Verb::Read, stream).is_err() {
            return Ok(None);
        }
        match pin {
            Some(pin) => self.pinned(stream, revision, pin.clone()).await,
            None => self.unpinned(link, stream, revision).await,
        }
    }

    /// Finds the event of a link by its pin. It may have another revision in this region.
    async fn pinned(
        &self,
        stream: &str,
        near: u64,
        pin: String,
    ) -> Result<Option<v1::RecordedEvent>, Status> {
        let found = self.event_at(stream, near).await?;
        if found.as_ref().is_some_and(|event| pin_of(id_in(event)) == pin) {
            return Ok(found);
        }
        let found = self.door.streams.find_pinned(self.pass, stream, near, pin).await?;
        let Some(revision) = found else { return Ok(None) };
        self.event_at(stream, revision).await
    }

    async fn unpinned(
        &self,
        link: &v1::RecordedEvent,
        stream: &str,
        revision: u64,
    ) -> Result<Option<v1::RecordedEvent>, Status> {
        let Some(link) = dot_in(link) else { return Ok(None) };
        let found = self.door.streams.find_unpinned(self.pass, link, stream, revision).await?;
        let Some(revision) = found else { return Ok(None) };
        self.event_at(stream, revision).await
    }

    async fn event_at(
        &self,
        stream: &str,
        revision: u64,
    ) -> Result<Option<v1::RecordedEvent>, Status> {
        match self.door.event_at(self.pass, stream, revision).await {
            Err(status)
                if matches!(status.code(), Code::PermissionDenied | Code::InvalidArgument) =>
            {
                Ok(None)
            }
            found => found,
        }
    }
}

impl KurrentDb {
    /// Returns the event that a link points to, if it is there and the reader may read it.
    pub(super) async fn target_of(
        &self,
        pass: &Arc<Pass>,
        link: &v1::RecordedEvent,
    ) -> Result<Option<v1::RecordedEvent>, Status> {
        Links { door: self, pass }.target_of(link).await
    }

    /// Reads one event. Returns `None` if it is deleted, or not there yet.
    pub(super) async fn event_at(
        &self,
        pass: &Arc<Pass>,
        stream: &str,
        revision: u64,
    ) -> Result<Option<v1::RecordedEvent>, Status> {
        let target = Some(Target::Stream(stream.to_owned()));
        let request = v1::ReadRequest {
            target,
            from: Some(From::Revision(revision)),
            max_events: 1,
            payloads_required: Some(false),
            ..Default::default()
        };
        let mut frames = self.frames(pass, request).await?;
        while let Some(frame) = frames.try_next().await? {
            if let Some(Frame::Batch(batch)) = frame.frame {
                return Ok(batch.events.into_iter().find(|event| event.revision == revision));
            }
        }
        Ok(None)
    }
}
