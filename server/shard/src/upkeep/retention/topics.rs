//! The leader of a log topic's home removes the records that its settings no longer keep.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::Refusal;
use anabranch_core::kafka::Shape;
use anabranch_core::kafka::kind::log_partitions;
use anabranch_core::region::Region;
use anabranch_core::retention::Record;
use anabranch_views::read::revisions;
use anabranch_views::retention::Cleaner;
use tokio::time::{Instant, sleep};

use super::{APPEND_WITHIN, SWEEP_EVERY};
use crate::Shard;
use crate::lead::append::AppendError;
use crate::upkeep::{rest, step};

/// Returns the log topics that this region cleans.
fn to_clean(region: &Region) -> Vec<Shape> {
    let own = region.origin().filter(|_| region.inactive().is_none()).map(|own| &own.region);
    let topics = region.retention().topics().filter(|(name, topic)| {
        topic.settings.removes_records()
            && region.homes().of(name).is_some_and(|home| Some(&home.region) == own)
            && log_partitions(region, name).is_some()
            && !region.has_aggregates(name)
    });
    topics.map(|(name, _)| Shape::of(region, name)).collect()
}

impl Shard {
    /// Cleans one partition after the other, while this node leads. Never returns.
    pub(super) async fn clean_topics(&self) {
        let mut cleaners = BTreeMap::new();
        loop {
            sleep(SWEEP_EVERY).await;
            let mut known = std::mem::take(&mut cleaners);
            if !self.leads() || !self.awaited_since_start().is_empty() {
                continue;
            }
            let origin = self.region(|region| region.origin().cloned());
            for shape in self.region(to_clean) {
                for stream in Vec::from_iter(shape.streams()) {
                    // A new incarnation may have other records at the same offsets.
                    let key = (stream.clone(), shape.states, origin.clone());
                    let new = || Cleaner::new(stream.clone(), shape.topic.settings);
                    let cleaner = known.remove(&key).unwrap_or_else(new);
                    match self.clean(cleaner, &shape, &stream).await {
                        Ok(cleaner) => cleaners.extend(cleaner.map(|cleaner| (key, cleaner))),
                        Err(error) => tracing::warn!(
                            stream,
                            error = format!("{error:#}"),
                            "old records of a partition were not removed; retrying"
                        ),
                    }
                }
            }
        }
    }

    /// Does the work that is due now. Returns `None` if the topic has changed.
    async fn clean(
        &self,
        mut cleaner: Cleaner,
        shape: &Shape,
        stream: &str,
    ) -> anyhow::Result<Option<Cleaner>> {
        let Some(now_ms) = self.trusted_unix_ms() else { return Ok(Some(cleaner)) };
        let end = self.region(|region| revisions(region, stream));
        while end > 0 && cleaner.has_work(end, now_ms) {
            let state = Arc::clone(self.state());
            let (found, work);
            (cleaner, found, work) = step(cleaner, move |one| one.step(&*state, now_ms)).await;
            let events: Vec<_> = found?.iter().map(Record::event).collect();
            if !events.is_empty() {
                // A setting that has just been lifted must remove nothing more.
                let submission = shape.append(events, []);
                match self.append_here(Some(Instant::now() + APPEND_WITHIN), submission).await {
                    Err(AppendError::Refused(Refusal::WrongRevision { .. })) => return Ok(None),
                    appended => {
                        let is_in_time = appended?.receipt.stamp.unix_ms() >= now_ms;
                        anyhow::ensure!(is_in_time, "this node's clock has gone back");
                    }
                }
            }
            sleep(rest::usual(work)).await;
        }
        Ok(Some(cleaner))
    }
}
