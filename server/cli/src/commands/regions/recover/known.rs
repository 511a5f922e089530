//! The streams of a member, as far as they speak against appending a lost event.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_client::{Client, Context, Dot, Event, EventId, From, Stamp};
use anabranch_core::event::category;
use anabranch_core::happened::RECOVERED_KEY;
use anabranch_core::kafka::kind::adds_partition;
use anabranch_core::retention::is_marker;
use anabranch_core::rights;
use anabranch_core::sequencer::Expected;
use anabranch_server::kafka::recovery::{Key, key_of};
use anyhow::Result;

use anabranch_procedures::partitions::{self, state_of};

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
    /// Identities of its events: their ids, or else those that follow from their retry keys.
    identities: BTreeSet<EventId>,
    /// Cut that covers its events, except the recovered ones.
    written: Context,
    /// Stamp of its last deletion.
    deleted: Stamp,
    /// Deletions that have ended its bounded counters.
    ends: Vec<Dot>,
    /// Last record of each key, with the lost event that it stands for. Only compacted topics have them.
    newest: BTreeMap<Key, (Dot, Option<String>)>,
}

impl Known {
    /// Returns the reason not to append an event, if there is one.
    pub(super) async fn objection(
        &mut self,
        member: &Client,
        lost: &Event,
    ) -> Result<Option<&'static str>> {
        let topic = category(&lost.stream);
        if key_of(&lost.kind, &lost.metadata).is_some() && !self.compacts.contains_key(topic) {
            self.compacts
                .insert(topic.to_owned(), state_of(member, topic).await?.settings.compacts);
            // They were read without their keys.
            self.streams.retain(|stream, _| category(stream) != topic);
        }
        let compacts = self.compacts.get(topic) == Some(&true);
        let known = self.streams.entry(lost.stream.clone()).or_default();
        if !known.is_current {
            known.read(member, &lost.stream, compacts).await?;
            known.is_current = true;
        }
        let identity = lost.source.as_ref().map(|source| source.identity);
        let is_there = [lost.id()].iter().chain(&identity).any(|id| known.identities.contains(id))
            || (adds_partition(&lost.stream, &lost.kind) && lost.revision < known.length);
        Ok(if is_there {
            Some("is there already")
        } else if lost.stamp < known.deleted {
            // It may have been recovered before, and then deleted.
            Some("left out: its stream was deleted since")
        } else {
            known.has_newer_value(lost).then_some("left out: its key has a newer value")
        })
    }

    /// Returns the deletions that a lost change of rights must have seen, or it belongs to a counter that has ended.
    pub(super) fn ends(&self, lost: &Event) -> &[Dot] {
        let known = self.streams.get(&lost.stream).filter(|_| lost.kind == rights::EVENT_TYPE);
        known.map_or(&[], |known| &known.ends)
    }

    /// Returns the expectation that the last answer about an event depends on, if there is one.
    pub(super) fn expected(&self, lost: &Event) -> Option<Expected> {
        let known = self.streams.get(&lost.stream).filter(|_| self.depends_on_end(lost))?;
        Some(known.length.checked_sub(1).map_or(Expected::NoStream, Expected::Revision))
    }

    /// Returns true if the stream of a lost event has events that the sealed region did not hold when it wrote that one.
    pub(super) fn has_overtaken(&self, lost: &Event) -> bool {
        let known = self.streams.get(&lost.stream).zip(lost.source.as_ref());
        known.is_some_and(|(known, source)| {
            !source.context.covers(&known.written.without(&lost.dot.origin))
        })
    }

    /// Notes that a stream has grown, if an answer depends on its end.
    pub(super) fn note_appended(&mut self, lost: &Event) {
        if self.depends_on_end(lost) {
            self.outdate(&lost.stream);
        }
    }

    /// Makes the next answer about a stream read its new events.
    pub(super) fn outdate(&mut self, stream: &str) {
        if let Some(known) = self.streams.get_mut(stream) {
            known.is_current = false;
        }
    }

    fn depends_on_end(&self, lost: &Event) -> bool {
        self.compacts.get(category(&lost.stream)) == Some(&true)
    }
}

impl Stream {
    /// Reads the events that have come since the last call.
    async fn read(&mut self, member: &Client, stream: &str, compacts: bool) -> Result<()> {
        let from = From::Revision(self.length);
        if compacts && self.length == 0 {
            // All its events may be deleted.
            self.length = partitions::length(member, stream).await?;
        }
        let mut events = member.read_stream(stream).with_sources().from(from).events();
        while let Some(mut event) = events.next().await.transpose()? {
            self.length = self.length.max(event.revision + 1);
            self.identities.extend(event.source.map(|source| source.identity));
            if !event.metadata.contains_key(RECOVERED_KEY) {
                self.written.advance(&event.dot.origin, event.dot.seq);
            }
            if is_marker(&event.kind) {
                self.deleted = event.stamp.max(self.deleted);
            }
            if is_marker(&event.kind) && event.metadata.contains_key(rights::MARK) {
                self.ends.push(event.dot.clone());
            }
            if let Some(key) = key_of(&event.kind, &event.metadata).filter(|_| compacts) {
                self.newest.insert(key, (event.dot, event.metadata.remove(RECOVERED_KEY)));
            }
        }
        Ok(())
    }

    /// Returns true if the last record of a lost record's key did not precede it in the sealed region.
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
