//! The wall clock for work that removes data because of its age.

use std::sync::Arc;

use anabranch_base::env::Clock;

use super::clock_guard::Reading;
use super::evidence::Evidence;
use super::node_time::NodeTime;
use crate::Shard;

/// Wall clock that shows no time while the [guard](super::clock_guard) doubts it, or it has left the [counted time](super::node_time).
#[derive(Clone)]
pub(crate) struct TrustedClock {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) evidence: Arc<Evidence>,
}

impl TrustedClock {
    pub(crate) fn unix_ms(&self) -> Option<u64> {
        let now = Reading::of(&*self.clock);
        self.evidence.time.earliest_ms(now).filter(|_| self.evidence.believes_clock(now))
    }
}

impl Shard {
    /// Returns the judgement of this node's clock, which all its shards share.
    pub fn node_time(&self) -> &Arc<NodeTime> {
        &self.inner.evidence.time
    }

    /// Returns the wall time, unless this node doubts its clock, or has not checked it since its start or a jump.
    pub fn trusted_unix_ms(&self) -> Option<u64> {
        let clock = Arc::clone(&self.inner.clock);
        TrustedClock { clock, evidence: Arc::clone(&self.inner.evidence) }.unix_ms()
    }
}
