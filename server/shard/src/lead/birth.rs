//! The first command of a new log, the one with which a log begins a new life, and the one with which it begins to sign.

use std::time::Duration;

use anabranch_core::region::Outcome;
use anabranch_core::signing::Secret;
use anabranch_core::{Command, Format, Incarnation, Origin, RegionName};
use anabranch_raft::{Leadership, Proposed};
use tokio::sync::watch;

use super::{CONFIRM, Lead, Reign};
use crate::exchange::founders::ask_founders;
use crate::guard::may_write::has_room_for_decisions;

/// Pause before a guest asks the other regions again.
const ASK_EVERY: Duration = Duration::from_millis(200);

impl Lead {
    /// Writes the first command of a new log, once all first members are there. Returns true once the log has
    /// it.
    ///
    /// Waiting for the members may take for ever. So it ends when the node stops, or when the leadership
    /// ends.
    pub(super) async fn found(
        &self,
        term: u64,
        leadership: &mut watch::Receiver<Leadership>,
    ) -> bool {
        let bearing = async {
            let members =
                if self.is_guest { self.await_invitation().await } else { self.members.clone() };
            // Once the log is born, an empty log of a voter means that the voter has lost its disk.
            let waits_for = |nodes: &[u64]| {
                tracing::info!(region = %self.region, ?nodes, "the new region waits for its first nodes");
            };
            self.raft.voters_are_there(waits_for).await;
            let incarnation = if self.is_guest {
                self.new_guest()
            } else {
                Incarnation::of_founder(self.seeds.next_u64(), self.read_by_all())
            };
            let origin =
                Origin { region: self.region.clone(), incarnation, shard: self.raft.shard() };
            let secret = Some(self.secret());
            self.bear(term, &Command::Genesis { origin, members, shards: self.shards, secret })
                .await
        };
        let mut stop = self.stop.clone();
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => false,
            _ = leadership.wait_for(|now| !now.ready || now.term != term) => false,
            born = bearing => born,
        }
    }

    /// Returns the newest format that all voters are known to read.
    fn read_by_all(&self) -> Format {
        let reads = |node| self.raft.identity().announced(node).map(|node| node.reads);
        self.raft.status().voters.into_keys().map(reads).min().flatten().unwrap_or_default()
    }

    pub(super) fn new_guest(&self) -> Incarnation {
        Incarnation::of_guest(self.seeds.next_u64()).with_rising_positions()
    }

    pub(super) fn secret(&self) -> Secret {
        let mut bytes = [0; 32];
        bytes
            .chunks_mut(8)
            .for_each(|part| part.copy_from_slice(&self.seeds.next_u64().to_le_bytes()));
        Secret(bytes)
    }

    pub(super) fn warn_if_unsigned(&self) {
        if self.state.region(|region| !region.signs() && region.regions().len() > 1) {
            tracing::warn!(region = %self.region,
                "this region neither signs nor checks signatures, so any region can speak in its name; run \
                 `anabranch regions sign` (docs/secure/signatures.md)"
            );
        }
    }

    async fn bear(&self, term: u64, genesis: &Command) -> bool {
        let proposed = self.raft.propose_in(term, genesis.encode()).await;
        let born = matches!(proposed, Ok(Proposed { outcome: Outcome::Accepted, .. }));
        if born && let Command::Genesis { origin, members, .. } = genesis {
            tracing::info!(%origin, ?members, "created the log of a new region");
        }
        born
    }

    /// Makes a guest of a log that lacks events of `forgotten`, if it can get them from the other regions. If
    /// this fails, the next leadership tries again.
    pub(super) async fn renew(&self, term: u64, forgotten: &Origin) {
        if !self.state.region(|region| region.may_renew(forgotten)) {
            return;
        }
        let renewal = Command::Renew { incarnation: self.new_guest() };
        if let Ok(Ok(_)) =
            tokio::time::timeout(CONFIRM, self.raft.propose_in(term, renewal.encode())).await
        {
            let region = &self.region;
            tracing::warn!(%region,
                "this region fetches what it has forgotten from the others; to let it accept appends again, run \
                 `anabranch regions rebuild {region}` in another region (docs/runbooks/region-set-back.md)"
            );
        }
    }

    /// Waits until another region lets this one in as a guest, and returns the founders that it names.
    async fn await_invitation(&self) -> Vec<RegionName> {
        let region = &self.region;
        tracing::info!(%region, "waiting for an invitation; run `anabranch regions join {region}` in a member region");
        let mut started = (*self.gossip).clone();
        let Ok(Some(gossip)) = started.wait_for(Option::is_some).await.map(|now| now.clone())
        else {
            return std::future::pending().await;
        };
        self.pull(true);
        loop {
            for other in self.members.iter().filter(|other| *other != region) {
                if let Some(founders) = ask_founders(&gossip, self.raft.shard(), other).await {
                    return founders;
                }
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
    }
}

impl Reign {
    /// Gives the log a secret, if an operator has asked for that. Returns false if there is nothing to write.
    pub(super) fn sign(&mut self, lead: &Lead) -> bool {
        let is_asked = has_room_for_decisions(&lead.log) && lead.wishes.take_secret();
        if is_asked {
            let command = self.sequencer.sign(lead.secret());
            self.propose(lead, command);
        }
        is_asked
    }
}
