//! The wall clock for work that removes data because of its age.

use std::sync::Arc;

use anabranch_base::env::Clock;

use super::clock_guard::Reading;
use super::node_time::NodeTime;
use crate::Shard;
use crate::exchange::inlet::Inlet;

/// Wall clock that shows no time while the [guard](super::clock_guard) doubts it, or it has left the [counted time](super::node_time).
#[derive(Clone)]
pub(crate) struct TrustedClock {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) inlet: Arc<Inlet>,
}

impl TrustedClock {
    pub(crate) fn unix_ms(&self) -> Option<u64> {
        let now = Reading::of(&*self.clock);
        self.inlet.time.earliest_ms(now).filter(|_| self.inlet.believes_clock(now))
    }
}

impl Shard {
    /// Returns the judgement of this node's clock, which all its shards share.
    pub fn node_time(&self) -> &Arc<NodeTime> {
        &self.inner.inlet.time
    }

    /// Returns the wall time, unless this node doubts its clock, or has not checked it since its start or a jump.
    pub fn trusted_unix_ms(&self) -> Option<u64> {
        let clock = Arc::clone(&self.inner.clock);
        TrustedClock { clock, inlet: Arc::clone(&self.inner.inlet) }.unix_ms()
    }
}
