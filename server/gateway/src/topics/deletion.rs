//! Deleting log topics, and their oldest records.

use std::sync::Arc;

use anabranch_core::Stamp;
use anabranch_core::atlas::access::Verb;
use anabranch_core::kafka::{Code, Shape};
use anabranch_core::retention::Record;
use anabranch_views::retention::truncation;

use super::metadata::Partition;
use super::partition::unreadable;
use super::produce::submission;
use super::{Fault, Session};

/// Offset that stands for the end of a partition.
const END: i64 = -1;

impl Session {
    /// Deletes a log topic, or an announcement.
    pub async fn delete_topic(&self, topic: &str) -> Result<(), Fault> {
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
    pub async fn truncate(&self, topic: &str, nth: i32, before: i64) -> Result<u64, Code> {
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
