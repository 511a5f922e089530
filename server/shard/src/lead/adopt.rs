//! The leader of a log that lacks purged events ([`adopt`](crate::exchange::adopt)).

use std::sync::Arc;

use anabranch_core::refusal::Inactive;
use anabranch_core::{Origin, Refusal};
use anabranch_raft::Leadership;
use tokio::sync::watch;

use super::Lead;
use crate::exchange::adopt::{Need, Taker};

impl Lead {
    pub(super) fn taker(&self, term: u64) -> Taker {
        Taker {
            term,
            state: Arc::clone(&self.state),
            machine: Arc::clone(&self.machine),
            raft: self.raft.clone(),
            log: self.log.clone(),
            inlet: Arc::clone(&self.inlet),
            gossip: Arc::clone(&self.gossip),
            scheme: Arc::clone(&self.scheme),
        }
    }

    /// Takes the step that the log `own` needs, while no sequencer runs. If it fails, the next leadership finds the need again.
    pub(super) async fn meet(
        &mut self,
        need: Need,
        own: &Origin,
        taker: &Taker,
        leadership: &mut watch::Receiver<Leadership>,
    ) {
        let Need::Snapshot(offers) = need else { return self.renew(taker.term, own).await };
        // The giver is drawn, so that one that always fails does not stop the region.
        let id = self.seeds.next_u64();
        let offer = &offers[id as usize % offers.len()];
        let mut taking = Box::pin(taker.take(offer, id, self.new_guest()));
        let refusal = Refusal::Inactive { region: self.region.clone(), why: Inactive::Guest };
        let mut stop = self.stop.clone();
        // Questions need sessions. Without an importer, these pull no events.
        self.pull(true);
        loop {
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => break,
                _ = leadership.wait_for(|now| !now.ready || now.term != taker.term) => break,
                () = &mut taking => break,
                Some(job) = self.jobs.recv() => drop(job.reply.send(Err(refusal.clone().into()))),
            }
        }
        self.pull(false);
    }
}
