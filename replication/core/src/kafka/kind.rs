//! The kind of a topic. Consumers create topics too, so `CreateTopics` does not tell who will write. The first write does:
//! an event outside the partitions turns an empty log topic into a category topic. A log topic with records refuses such an
//! event, because no consumer would get it.

use bytes::Bytes;

use super::{
    PARTITION_ADDED, PARTITIONS_MAX, Shape, has_topic, partition_stream, topic_of, topic_stream,
};
use crate::event::{Event, category};
use crate::prepared::PREPARED;
use crate::refusal::{Invalid, Refusal};
use crate::region::Region;
use crate::submission::Submission;
use crate::topic::Topic;

/// Category of the streams that declare category topics. The payload is the number of partitions.
pub const DECLARED: &str = "$kafka.category";
/// Category of the streams that say that a home was declared only because a client created a topic.
pub const HOMED: &str = "$kafka.homed";

/// Returns the stream that declares a category topic.
pub fn declaring_stream(category: &str) -> String {
    format!("{DECLARED}-{category}")
}

/// Returns the event that declares a category topic.
pub fn declaration(category: &str, partitions: u32) -> Event {
    Event::bare(declaring_stream(category), "CategoryTopicDeclared", partitions.to_string().into())
}

/// Returns the category and the number of partitions, if an event declares a category topic.
pub fn read_declaration<'a>(stream: &'a str, payload: &[u8]) -> Option<(&'a str, u32)> {
    let category = stream.strip_prefix(DECLARED)?.strip_prefix('-')?;
    let partitions = std::str::from_utf8(payload).ok()?.parse().ok()?;
    (1..=PARTITIONS_MAX).contains(&partitions).then_some((category, partitions))
}

/// Returns the event that says that the home of a category serves only its log topic.
pub fn homed_for_topic(category: &str) -> Event {
    Event::bare(format!("{HOMED}-{category}"), "HomedForTopic", Bytes::new())
}

/// Returns the number of partitions, if the category is a log topic.
pub fn log_partitions(region: &Region, category: &str) -> Option<u32> {
    partitions_by(region, category, |stream| applied(region, stream)).filter(|count| *count > 0)
}

/// Returns true if the category was a log topic, and is no topic now.
pub fn is_deleted(region: &Region, category: &str) -> bool {
    region.retention().topic(category).life > 0
        && partitions_by(region, category, |stream| applied(region, stream)) == Some(0)
}

pub(super) fn applied(region: &Region, stream: &str) -> u64 {
    region.stream(stream).map_or(0, |head| head.next_revision)
}

/// A deleted log topic has 0 partitions.
fn partitions_by(region: &Region, category: &str, length: impl Fn(&str) -> u64) -> Option<u32> {
    region.homes().ruling(category)?;
    let added = length(&topic_stream(category));
    let count = added.checked_sub(region.retention().topic(category).retired)?;
    (added > 0 && has_topic(category) && length(&declaring_stream(category)) == 0)
        .then(|| count.min(PARTITIONS_MAX.into()) as u32)
}

/// Returns true if a stream is a part of the log topic of its category.
pub fn is_part(topic: &Topic, stream: &str, partitions: u32) -> bool {
    topic.partition_of(stream).is_some_and(|nth| nth < partitions) || is_topic_stream(stream)
}

/// Returns true if the stream has the name that [`topic_stream`] gives.
pub fn is_topic_stream(stream: &str) -> bool {
    stream.split_once('-').is_some_and(|(_, id)| id == "partitions")
}

/// Returns true if the event only says that a topic has one more partition.
pub fn adds_partition(stream: &str, kind: &str) -> bool {
    kind == PARTITION_ADDED && is_topic_stream(stream)
}

/// Finds a stream that a submission writes outside the partitions of a log topic. Also returns their number.
fn stray<'a>(
    region: &Region,
    Submission { request, expectations, .. }: &'a Submission,
    length: impl Fn(&str) -> u64,
) -> Option<(&'a str, u32)> {
    // Only a region with one shard has topics.
    if region.homes().is_empty() || region.shards() != Some(1) {
        return None;
    }
    let written = request.events.iter().filter_map(|event| {
        if event.is_of_the_store() { event.scheduled_stream() } else { Some(&*event.stream) }
    });
    // The expectations of a prepare name the streams of its events.
    let is_prepare = request.events.last().is_some_and(|event| event.kind == PREPARED);
    let prepared = expectations.iter().filter(|_| is_prepare).map(|on| on.stream.as_str());
    let mut last = "";
    let streams = written.chain(prepared);
    streams.filter(|stream| std::mem::replace(&mut last, stream) != *stream).find_map(|stream| {
        let partitions = partitions_by(region, category(stream), &length)?;
        let retention = region.retention();
        // A late record for a former life is refused by its tombstone.
        let is_stray = !is_part(retention.topic(category(stream)), stream, partitions)
            && !retention.deleted().is_tombstoned(stream);
        is_stray.then_some((stream, partitions))
    })
}

/// Finds an empty or deleted log topic that a submission needs as a category topic.
pub fn to_convert(region: &Region, submission: &Submission) -> Option<Shape> {
    let (stream, _) = stray(region, submission, |stream| applied(region, stream))?;
    let shape = Shape::of(region, category(stream));
    // This node may not have heard yet that the topic was created again.
    let is_record = submission.request.events.iter().any(|event| event.kind == super::RECORD);
    let is_empty = shape.streams().all(|stream| region.stream(&stream).is_none());
    (is_empty && !is_record).then_some(shape)
}

/// Refuses events that would be missing from their topic. `length` returns the number of events in a stream.
pub(crate) fn forbids(
    region: &Region,
    submission: &Submission,
    length: impl Fn(&str) -> u64,
) -> Option<Refusal> {
    let miscounts = |event: &&Event| {
        is_topic_stream(&event.stream)
            && event.kind != PARTITION_ADDED
            && partitions_by(region, category(&event.stream), &length).is_some()
    };
    if !region.homes().is_empty()
        && region.shards() == Some(1)
        && let Some(Event { stream, .. }) = submission.request.events.iter().find(miscounts)
    {
        let problem = format!(
            "{stream} counts the partitions of a log topic, so it takes no other event and no deletion"
        );
        return Some(Refusal::NotNow(Invalid::new("events.stream", problem, 0, 0)));
    }
    let (stream, partitions) = stray(region, submission, length)?;
    let name = category(stream);
    let problem = format!(
        "{stream} is not a partition of the log topic {}, so no Kafka consumer would get its events; \
         append to a stream from {} to {}, or to another category",
        topic_of(name),
        partition_stream(region, name, 0),
        partition_stream(region, name, partitions.saturating_sub(1)),
    );
    Some(Refusal::NotNow(Invalid::new("events.stream", problem, 0, 0)))
}
