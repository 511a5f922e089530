//! The streams of a member, as far as they speak against appending a lost event.

use std::collections::{BTreeMap, HashMap};

use anabranch_client::{Appended, Client, Context, Dot, Event, EventId, Expect, From, Stamp};
use anabranch_core::event::category;
use anabranch_core::happened::RECOVERED_KEY;
use anabranch_core::kafka::kind::adds_partition;
use anabranch_core::retention::is_marker;
use anabranch_core::rights;
use anabranch_server::gateway::topics::recovery::{Key, key_of};
use anyhow::Result;

use super::copies::Lost;
use super::decide::{Part, StandIn};
use super::forks::{Tail, precedes};
use super::kinds::Kind;
use super::outcome::Reason;
use crate::partitions::{self, state_of};

/// Streams that were read so far. A region itself remembers ids and retry keys only for a while.
#[derive(Default)]
pub(super) struct Known {
    streams: BTreeMap<String, Stream>,
    /// True for each category that is a compacted topic.
    compacts: BTreeMap<String, bool>,
}

#[derive(Default)]
struct Stream {
    /// False if it must be read up to its end before the next answer.
    is_current: bool,
    /// Number of its events that were read, deleted ones included.
    length: u64,
    /// Its events, by their ids or else by the identities that follow from their retry keys. A deleted one has no place.
    identities: HashMap<EventId, Option<StandIn>>,
    /// Cut that covers its events, except the copies.
    written: Context,
    /// Its copies. Each has the dot of its lost event, once the replay has come to that.
    copies: BTreeMap<Dot, Option<Dot>>,
    /// Stamp before which its events are deleted or purged.
    deleted: Stamp,
    /// Deletions that have ended its bounded counters.
    ends: Vec<Dot>,
    /// Last record of each key, with the lost event that it stands for. Only compacted topics have them.
    newest: BTreeMap<Key, (Dot, Option<String>)>,
}

impl Known {
    /// Returns `Some` if the member has a lost event or has had it, with the place if it is not deleted.
    ///
    /// The other answers about an event are valid only after this call.
    pub(super) async fn find(
        &mut self,
        member: &Client,
        lost: &Lost,
    ) -> Result<Option<Option<StandIn>>> {
        let Event { stream, kind, metadata, dot, revision, .. } = &lost.event;
        let topic = category(stream);
        if key_of(kind, metadata).is_some() && !self.compacts.contains_key(topic) {
            self.compacts
                .insert(topic.to_owned(), state_of(member, topic).await?.settings.compacts);
            // They were read without their keys.
            self.streams.retain(|stream, _| category(stream) != topic);
        }
        let compacts = self.is_compacted(stream);
        let replaces = matches!(lost.kind, Kind::Deletion | Kind::Declaration);
        let known = self.streams.entry(stream.clone()).or_default();
        if !known.is_current || replaces {
            // The last events may be deleted, and an expected revision counts them. The store's own streams lose none,
            // and a listing may count them once for each shard.
            let may_end_deleted = (compacts || replaces) && !stream.starts_with('$');
            let length =
                if may_end_deleted { partitions::length(member, stream).await? } else { 0 };
            known.read(member, stream, compacts).await?;
            known.length = known.length.max(length);
            known.is_current = true;
        }
        let readable = lost.aliases.iter().find_map(|id| known.identities.get(id)?.clone());
        let found = known.identities.get(&lost.id).cloned().or(readable.map(Some));
        if let Some(stands_for) =
            found.iter().flatten().next().and_then(|(at, _)| known.copies.get_mut(at))
        {
            *stands_for = Some(dot.clone());
        }
        Ok(found.or((adds_partition(stream, kind) && *revision < known.length).then_some(None)))
    }

    /// Returns the reason why an event would be gone by now, had it never been lost.
    pub(super) fn objection(&self, tail: &Tail, Lost { event, .. }: &Lost) -> Option<Reason> {
        let known = self.streams.get(&event.stream)?;
        let has_ended = || !known.ends.iter().all(|end| known.was_held(tail, event, end));
        if event.stamp < known.deleted {
            // It may also have been recovered before, and then deleted.
            Some(Reason::StreamDeleted)
        } else if event.kind == rights::EVENT_TYPE && has_ended() {
            Some(Reason::CounterDeleted)
        } else {
            known.has_newer_value(event).then_some(Reason::NewerValue)
        }
    }

    /// Decides about an event that deletes or replaces all earlier ones of its stream.
    pub(super) fn replacement(&self, tail: &Tail, lost: &Lost) -> Result<Part, Reason> {
        let known = &self.streams[&lost.event.stream];
        if self.has_overtaken(tail, &lost.event)
            || !known.copies.keys().all(|copy| known.was_held(tail, &lost.event, copy))
        {
            return Err(Reason::Overtaken);
        }
        Ok(Part::Write { copy: lost.copy(), expected: Some(known.end()) })
    }

    /// Returns the expectation that the last [objection](Self::objection) depends on, if there is one.
    pub(super) fn expected(&self, Lost { event, .. }: &Lost) -> Option<Expect> {
        self.streams
            .get(&event.stream)
            .filter(|_| self.is_compacted(&event.stream))
            .map(Stream::end)
    }

    /// Returns true if the stream of a lost event has events that its writer did not hold. Copies do not count.
    pub(super) fn has_overtaken(&self, tail: &Tail, lost: &Event) -> bool {
        let mut last =
            self.streams.get(&lost.stream).into_iter().flat_map(|known| known.written.iter());
        last.any(|(origin, seq)| !tail.has_held(lost, &Dot { origin: origin.clone(), seq }))
    }

    /// Notes the places that the copies have got.
    pub(super) fn note_appended(&mut self, lost: &[Lost], parts: &mut [Part], appended: &Appended) {
        let written = lost.iter().zip(parts).filter(|(_, part)| part.is_written());
        for ((one, part), dot) in written.zip(appended.dots()) {
            let copy = (dot.clone(), appended.stamp);
            if let Some(known) = self.streams.get_mut(&one.event.stream) {
                known.identities.insert(one.id, Some(copy.clone()));
                known.copies.insert(dot, Some(one.event.dot.clone()));
            }
            // Only the member's memory of ids finds an acknowledgement that an earlier run has appended.
            *part = if appended.repeated { Part::There(Some(copy)) } else { Part::Written(copy) };
        }
    }

    /// Makes the next answer about a stream read its new events, if they may matter after an append.
    pub(super) fn outdate(&mut self, stream: &str, was_accepted: bool) {
        let is_needed = !was_accepted || self.is_compacted(stream);
        if let Some(known) = self.streams.get_mut(stream).filter(|_| is_needed) {
            known.is_current = false;
        }
    }

    fn is_compacted(&self, stream: &str) -> bool {
        self.compacts.get(category(stream)) == Some(&true)
    }
}

impl Stream {
    fn end(&self) -> Expect {
        self.length.checked_sub(1).map_or(Expect::NoStream, Expect::Revision)
    }

    /// Returns true if the writer of a lost event held an event of this stream, or the lost event that it stands for.
    fn was_held(&self, tail: &Tail, lost: &Event, dot: &Dot) -> bool {
        let stands_for = self.copies.get(dot).and_then(Option::as_ref);
        tail.has_held(lost, dot) || stands_for.is_some_and(|original| precedes(original, lost))
    }

    /// Reads the events that have come since the last call.
    async fn read(&mut self, member: &Client, stream: &str, compacts: bool) -> Result<()> {
        let is_first = self.length == 0;
        let mut readable = 0;
        let mut events = member
            .read_stream(stream)
            .payloads_required(false)
            .with_sources()
            .with_copies()
            .from(From::Revision(self.length))
            .events();
        while let Some(event) = events.next().await.transpose()? {
            readable += 1;
            self.take(event, compacts);
        }
        // The store's own streams are never deleted.
        if is_first && (readable == 0 || readable < self.length) && !stream.starts_with('$') {
            self.read_deleted(member, stream, compacts).await?;
        }
        Ok(())
    }

    fn take(&mut self, mut event: Event, compacts: bool) {
        self.length = self.length.max(event.revision + 1);
        // An identity that follows from the dot is also that of an event in another branch.
        let identity = event.source.as_ref().map(|source| source.identity);
        if let Some(identity) = identity.filter(|id| event.own_id.is_some() || *id != event.id()) {
            self.identities.insert(identity, Some((event.dot.clone(), event.stamp)));
        }
        let is_copy = event.metadata.contains_key(RECOVERED_KEY);
        if is_copy {
            self.copies.entry(event.dot.clone()).or_default();
        } else {
            self.written.advance(&event.dot.origin, event.dot.seq);
        }
        if is_marker(&event.kind) {
            // The lost events that followed a lost deletion are older than its copy.
            let stamp =
                if is_copy { Stamp::from_unix_ms(event.happened_ms()) } else { event.stamp };
            self.deleted = stamp.max(self.deleted);
            if event.metadata.contains_key(rights::MARK) {
                self.ends.push(event.dot.clone());
            }
        }
        if let Some(key) = key_of(&event.kind, &event.metadata).filter(|_| compacts) {
            self.newest.insert(key, (event.dot, event.metadata.remove(RECOVERED_KEY)));
        }
    }

    /// Reads the ids of the deleted events. Retention may have deleted the copies of an earlier replay.
    async fn read_deleted(&mut self, member: &Client, stream: &str, compacts: bool) -> Result<()> {
        let mut ids = Vec::new();
        let purged = member.deleted_ids(&[stream.to_owned()], &mut |_, id, _| ids.push(id)).await?;
        for id in ids {
            self.identities.entry(id).or_default();
        }
        // Compaction removes single keys, and a replayed deletion only what its writer knew.
        if let Some(purged) =
            purged.get(stream).filter(|_| !compacts && self.deleted == Stamp::ZERO)
        {
            self.deleted = Stamp::from_unix_ms(purged.until_unix_ms);
        }
        Ok(())
    }

    /// Returns true if the last record of a lost record's key did not precede it in its source.
    fn has_newer_value(&self, lost: &Event) -> bool {
        let key = key_of(&lost.kind, &lost.metadata);
        let Some((dot, stands_for)) = key.and_then(|key| self.newest.get(&key)) else {
            return false;
        };
        let origin = format!("{}:", lost.dot.origin);
        let lost_seq = stands_for.as_ref().and_then(|dot| dot.strip_prefix(&origin)?.parse().ok());
        let is_older = dot.origin == lost.dot.origin
            || lost.source.as_ref().is_some_and(|source| source.context.covers_dot(dot))
            || lost_seq.is_some_and(|seq: u64| seq < lost.dot.seq.0);
        !is_older
    }
}
