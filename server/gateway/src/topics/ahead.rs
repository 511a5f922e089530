//! Consumers whose offset is beyond the end that this node knows.
//!
//! Such a consumer may come from a region that is further, and then it waits. Or its offset was never given out, or was lost
//! with a sealed home. Then waiting would skip records. The regions that write the partition know which is the case.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anabranch_core::class::Home;
use anabranch_core::kafka::Code;
use anabranch_core::{Context, RegionName};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::Topics;
use super::coordinator::frontier_of;
use super::metadata::Partition;
use crate::Gateway;

/// Pause before a region that has not answered is asked again.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// Longest wait of a commit for the records that other regions have written.
const ARRIVE_WITHIN: Duration = Duration::from_secs(3);

/// Question to the writers of a partition. It is asked until it is dropped.
pub(super) struct Inquiry {
    /// Home of a log topic's partition when the consumer came.
    home: Option<Home>,
    /// Everything that the consumer can have read.
    written: Arc<OnceLock<Context>>,
    _asking: JoinSet<()>,
}

/// Offsets of a connection that were beyond the end at its last fetch.
#[derive(Default)]
pub(super) struct Ahead(BTreeMap<(Partition, u64), Arc<Inquiry>>);

impl Ahead {
    pub(super) fn of(&self, partition: &Partition, offset: u64) -> Option<Arc<Inquiry>> {
        self.0.get(&(partition.clone(), offset)).cloned()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Keeps the inquiries about these offsets, and begins those that are missing. Ends all others.
    pub(super) fn follow(&mut self, kafka: &Topics, places: Vec<(Partition, u64)>) {
        let known = std::mem::take(&mut self.0);
        let mut begun: Vec<Arc<Inquiry>> = Vec::new();
        for place in places {
            let home = kafka.home_of(&place.0);
            let is_current = |one: &&Arc<Inquiry>| one.home == home || kafka.has_lost_home(one);
            let found = known.get(&place).into_iter().chain(&begun).find(is_current).cloned();
            let inquiry = found.unwrap_or_else(|| {
                let inquiry = Arc::new(Inquiry::begin(kafka.gateway().clone(), home));
                begun.push(Arc::clone(&inquiry));
                inquiry
            });
            self.0.insert(place, inquiry);
        }
    }
}

impl Inquiry {
    fn begin(gateway: Gateway, home: Option<Home>) -> Self {
        let written = Arc::new(OnceLock::new());
        let answer = Arc::clone(&written);
        let only = home.as_ref().map(|home| home.region.clone());
        let mut asking = JoinSet::new();
        asking.spawn(async move {
            loop {
                if let Some(all) = written_in(&gateway, only.clone()).await {
                    answer.get_or_init(|| all);
                    return;
                }
                sleep(ASK_EVERY).await;
            }
        });
        Self { home, written, _asking: asking }
    }
}

/// Returns what this node and a home hold. Without a home, asks all members.
async fn written_in(gateway: &Gateway, home: Option<RegionName>) -> Option<Context> {
    let state = gateway.first_shard().state();
    let members = || state.region(|region| region.members().to_vec());
    let mut all = state.frontier();
    for region in home.map_or_else(members, |home| vec![home]) {
        all.merge(&frontier_of(gateway, &region).await?);
    }
    // A node that has applied nothing does not know the members.
    (!all.is_empty() || !members().is_empty()).then_some(all)
}

impl Topics {
    pub(super) fn home_of(&self, partition: &Partition) -> Option<Home> {
        let Partition::Log(stream) = partition else { return None };
        self.region(|region| region.homes().of(stream).cloned())
    }

    /// Waits for all records that a consumer of the partition can have read anywhere. Returns false if they do not come.
    pub(super) async fn await_written(&self, partition: &Partition) -> bool {
        let home = self.home_of(partition);
        let writer = home.as_ref().map(|home| home.region.clone());
        if writer.as_ref().is_some_and(|home| self.region(|region| region.is_settled(home))) {
            return true;
        }
        let Some(written) = written_in(self.gateway(), writer).await else { return false };
        let deadline = Instant::now() + ARRIVE_WITHIN;
        if home.is_some() {
            return self.state().await_context(&written, deadline).await.is_ok()
                && self.home_of(partition) == home;
        }
        let mut walked = self.offsets.walked();
        let counted = walked.wait_for(|walked| *walked >= written.events());
        matches!(timeout_at(deadline, counted).await, Ok(Ok(_)))
    }

    fn has_lost_home(&self, inquiry: &Inquiry) -> bool {
        let is_settled = |home: &Home| self.region(|region| region.is_settled(&home.region));
        inquiry.home.as_ref().is_some_and(is_settled)
    }

    /// Returns true if the consumer cannot have read the record that this partition has, or will have, before `offset`.
    /// May wait for the disk.
    pub(super) fn is_beyond(
        &self,
        partition: &Partition,
        offset: u64,
        inquiry: &Inquiry,
    ) -> Result<bool, Code> {
        let written = inquiry.written.get();
        let Some(home) = &inquiry.home else {
            let is_counted = written.is_some_and(|written| self.offsets.has_counted(written));
            return Ok(is_counted && self.end(partition)? < offset);
        };
        // The end is read after these two, and the home after the end.
        let is_lost = self.has_lost_home(inquiry);
        let is_here = written.is_some_and(|written| self.state().covers(written));
        let has_record = offset <= self.end(partition)?;
        let has_stayed = self.home_of(partition) == inquiry.home;
        if !has_record {
            // Until a successor has the home, it is not known where the offsets go on.
            return Ok(if has_stayed { is_here && !is_lost } else { is_lost });
        }
        let Some((_, before)) = self.first_event(partition, offset - 1..offset)? else {
            return Ok(false);
        };
        Ok(if has_stayed {
            written.is_some_and(|written| !written.covers_dot(&before.dot()))
        } else {
            // The heir can write before this region knows that the old home is settled.
            before.origin().region != home.region
                && self.region(|region| region.membership().heir(&home.region).is_some())
        })
    }
}
