//! Raises the format of the log. An operator finalizes one log, and all other shards and regions follow.
//!
//! The command assigns no numbers, so it goes past the sequencer.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::{Command, Format, Region};
use anabranch_gossip::Gossip;
use anabranch_log::Log;
use anabranch_raft::RaftGroup;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::wishes::Wishes;
use super::{CONFIRM, Lead};
use crate::Shard;
use crate::apply::state::ShardState;
use crate::guard::may_write::has_room_for_decisions;

/// Pause between two looks for a higher format, at the start of a term. A new installation finalizes then.
const PAUSE_FIRST: Duration = Duration::from_millis(25);
/// Longest such pause. An operator may wait for weeks. But a region that has finalized sends no events until this
/// one follows.
const PAUSE_MAX: Duration = Duration::from_millis(500);

pub(super) struct Upgrade {
    state: Arc<ShardState>,
    raft: RaftGroup,
    log: Log,
    wishes: Arc<Wishes>,
    gossip: watch::Receiver<Option<Gossip>>,
}

impl Lead {
    /// Raises the log of an earlier release, or a new one, to the floor. Returns true once it is there.
    ///
    /// This needs no operator, because no node that is admitted reads less.
    pub(super) async fn reach_floor(&self, term: u64) -> bool {
        let is_there = || self.state.region(Region::format) >= Format::FLOOR;
        if !is_there() {
            let finalize = Command::Finalize { format: Format::FLOOR };
            // After a failure, the next leadership tries again.
            let _ = timeout(CONFIRM, self.raft.propose_in(term, finalize.encode())).await;
        }
        is_there()
    }
}

impl Upgrade {
    pub(super) fn of(lead: &Lead) -> Self {
        Self {
            state: Arc::clone(&lead.state),
            raft: lead.raft.clone(),
            log: lead.log.clone(),
            wishes: Arc::clone(&lead.wishes),
            gossip: (*lead.gossip).clone(),
        }
    }

    /// Finalizes every format that becomes due in this term.
    pub(super) async fn run(self, term: u64) -> Infallible {
        let identity = self.raft.identity();
        let began = Instant::now();
        while self.state.region(Region::format) < identity.reads() {
            let format = self.due().min(identity.reads());
            if format > self.state.region(Region::format)
                && has_room_for_decisions(&self.log)
                && self.raft.propose_in(term, Command::Finalize { format }.encode()).await.is_ok()
            {
                tracing::info!(region = %identity.region(), shard = %self.raft.shard(), %format, "finalized the log");
            }
            sleep((began.elapsed() / 200).clamp(PAUSE_FIRST, PAUSE_MAX)).await;
        }
        std::future::pending().await
    }

    fn due(&self) -> Format {
        // Gossip reads the state while it holds the lock of the links. So the links are read first.
        let links = self.gossip.borrow().as_ref().map(|gossip| gossip.links(self.raft.shard()));
        let here =
            self.wishes.take_format().unwrap_or_default().max(self.state.siblings().format());
        self.state.region(|region| {
            let followed = links.iter().flatten().filter(|link| {
                link.life.as_ref().is_some_and(|life| region.follows_format_of(life))
            });
            followed.map(|link| link.format).fold(here.max(region.founded_with()), Format::max)
        })
    }
}

impl Shard {
    /// Asks the leader of the shard to finalize a format, for the whole installation. The caller has checked that
    /// all nodes read it. Has an effect only on the node that leads.
    pub fn call_for_format(&self, format: Format) {
        self.inner.wishes.put_format(format);
    }
}
