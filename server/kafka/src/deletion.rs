//! Deleting log topics, and their oldest records.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::Stamp;
use anabranch_core::atlas::access::Verb;
use anabranch_core::kafka::{Code, Shape};
use anabranch_core::retention::Record;
use anabranch_views::retention::truncation;

use super::connection::Session;
use super::partition::unreadable;
use super::produce::submission;
use super::topics::{NO_ID, Partition};
use super::wire::{Fault, In, Out, Read};

/// Offset that stands for the end of a partition.
const END: i64 = -1;

pub(super) async fn delete_topics(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let asked = if from.version >= 6 {
        from.structs(|from| Ok((from.text()?, from.uuid()?)))?
    } else {
        from.list(|from| Ok((from.text()?, NO_ID)))?
    };
    session.kafka.catch_up().await;
    let has_ids = asked.iter().any(|(_, id)| *id != NO_ID);
    let names = if has_ids { session.topics_by_id().await } else { BTreeMap::new() };
    out.throttle(1).length(asked.len());
    for (name, id) in asked {
        let name = if id == NO_ID { Some(&name) } else { names.get(&id) };
        let fault = match name {
            Some(name) => session.delete_topic(name).await.err(),
            None => Some(Code::UnknownTopicId.into()),
        };
        out.optional_text(name.map(String::as_str)).since(6, |out| out.uuid(id));
        out.fault(5, fault.as_ref()).tags();
    }
    Ok(true)
}

pub(super) async fn delete_records(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let asked = from.by_topic(In::i64)?;
    let is_current = session.kafka.catch_up().await;
    out.throttle(0).length(asked.len());
    for (topic, partitions) in asked {
        out.text(&topic).length(partitions.len());
        for (nth, before) in partitions {
            let first = if is_current {
                session.truncate(&topic, nth, before).await
            } else {
                Err(Code::NotLeaderOrFollower)
            };
            out.i32(nth).i64(first.map_or(-1, u64::cast_signed)).code(first.err()).tags();
        }
        out.tags();
    }
    Ok(true)
}

impl Session {
    async fn delete_topic(&self, topic: &str) -> Result<(), Fault> {
        let name = self.category_for(&[Verb::Declare, Verb::Delete], topic)?;
        if self.announced(&name).await.is_some() {
            return self.announce(&name, 0).await;
        }
        let life = self.kafka.life(topic);
        let plan = |shape: &Shape| {
            // Another client may delete it first, and create it again.
            let is_same = shape.topic.life == life;
            is_same.then(|| shape.deletion()).ok_or(Fault::from(Code::UnknownTopicOrPartition))
        };
        self.change_log_topic(&name, false, &plan).await
    }

    /// Deletes the records before an offset. Returns the first offset of the partition.
    async fn truncate(&self, topic: &str, nth: i32, before: i64) -> Result<u64, Code> {
        let kafka = Arc::clone(&self.kafka);
        let partition = kafka.partition(&self.pass, &[Verb::Delete], topic, nth)?;
        let stream = match &partition {
            Partition::Log(stream) if kafka.settings_of(stream).deletes => stream.clone(),
            _ => return self.partitions(topic, Ok(())).await.and(Err(Code::PolicyViolation)),
        };
        let revision = || kafka.jumps(&partition).revision(before.cast_unsigned());
        let may_be_behind = before == END || revision() > kafka.end(&partition)?;
        if may_be_behind && !kafka.await_written(&partition).await {
            return Err(Code::RequestTimedOut);
        }
        let end = kafka.end(&partition)?;
        let before = if before == END { end } else { revision() };
        let jumps = kafka.jumps(&partition);
        if before > end {
            return Err(Code::OffsetOutOfRange);
        }
        let find = move |_: &_| {
            let first = kafka.first(&partition)?;
            if before <= first {
                return Ok((first, Vec::new()));
            }
            let records = truncation(&**kafka.state(), &stream, before, Stamp::ZERO);
            records.map(|records| (before, records)).map_err(unreadable)
        };
        let (first, records) = self.pass.account.long_work(find).await?;
        if !records.is_empty() {
            let append = submission(None, records.iter().map(Record::event).collect());
            let plan = |_: &_| Ok(Some(append.clone()));
            self.change(self.admin_call(), &plan).await.map_err(|fault| fault.code)?;
        }
        Ok(jumps.start(first..end))
    }
}
