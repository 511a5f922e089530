//! Carries out what the [guard](crate::guard::may_write) decides, and finds the regions that the leader does not hear.

use std::time::Duration;

use anabranch_core::RegionName;
use anabranch_core::class::is_of_classes;
use anabranch_core::sequencer::Submission;
use futures_util::FutureExt;

use super::{CONFIRM, Lead, Reign};
use crate::guard::may_write::Fitness;

/// Longest time that another node has to take over the lead.
const HAND_OVER: Duration = Duration::from_secs(3);
/// Silence after which a region has missed a heartbeat.
const SILENT_AFTER: Duration = Duration::from_millis(600);

/// Result of a task that ran beside the commands.
pub(super) enum Aside {
    /// Nothing to act on: a refusal was confirmed and sent, or leadership was handed over.
    Done,
    /// True if a quorum confirmed that this node leads, after another region seemed to hold more.
    Leads(bool),
}

/// Returns true if a submission changes the home of a category or a stream.
pub fn changes_home(submission: &Submission) -> bool {
    submission.request.events.iter().any(|event| is_of_classes(&event.stream))
}

impl Lead {
    /// Returns true if events of a region that has fallen silent wait for import. A successor could not fetch them again, and
    /// they may be the only proof that its disks were rolled back.
    fn holds_only_copies(&self) -> bool {
        let links = self.gossip.borrow().as_ref().map(|gossip| gossip.links(self.raft.shard()));
        let silent = links.into_iter().flatten().filter(|link| link.silent > SILENT_AFTER);
        let origins = Vec::from_iter(silent.filter_map(|link| link.life));
        self.state.region(|region| origins.iter().any(|one| self.inlet.has_queued(region, one)))
    }

    /// Returns the other regions that are parked, or that this leader has no session with. While sessions are
    /// `opening`, a member that never had one does not count.
    pub(super) fn silent(&self, opening: bool) -> Vec<RegionName> {
        // The events of a parked region come into the log only after its return.
        let members = self.state.region(|region| region.members().to_vec());
        let gossip = self.gossip.borrow();
        let links = gossip.as_ref().map(|gossip| gossip.links(self.raft.shard()));
        let links = links.unwrap_or_default();
        let hears = |member: &RegionName| {
            let link = links.iter().find(|link| link.region == *member);
            let opens = opening && link.is_none_or(|link| link.sessions == 0);
            let answers = opens || link.is_some_and(|link| link.connected);
            *member == self.region || (answers && members.contains(member))
        };
        self.state
            .region(|region| region.writers().filter(|other| !hears(other)).cloned().collect())
    }
}

impl Reign {
    /// Returns what this leader may do, and the best known time in Unix milliseconds.
    pub(super) fn fitness(&mut self, lead: &mut Lead) -> (Fitness, u64) {
        let (fitness, time_ms) = self.guard.judge(&mut lead.watch, &self.sequencer);
        if self.guard.take_question() {
            self.ask_quorum(lead);
        }
        lead.raft.tell_whole(fitness.is_whole());
        (fitness, time_ms)
    }

    fn ask_quorum(&mut self, lead: &Lead) {
        let raft = lead.raft.clone();
        let mut applied = lead.state.applied();
        let leads = async move {
            let Ok(index) = raft.read_index(CONFIRM).await else { return Aside::Leads(false) };
            Aside::Leads(applied.wait_for(|applied| applied.index >= index).await.is_ok())
        };
        self.aside.push(leads.boxed());
    }

    pub(super) fn went_aside(&mut self, lead: &Lead, aside: Aside) {
        let Aside::Leads(leads) = aside else { return };
        let ours = self.sequencer.frontier().seq(&self.own);
        // A command of an earlier leadership may have landed late. Then only the prediction has forgotten.
        if lead.state.region(|region| region.head(&self.own).seq > ours) {
            self.over = true;
        } else if let Some(forgetful) = self.guard.hear_quorum(leads, ours) {
            self.over |= !forgetful.has_forked()
                && lead.state.region(|region| region.may_renew(&forgetful.origin));
        }
    }

    /// Asks a node with room on its disk to lead, if this node's clock is doubted, its disk is full or its log is damaged, and it is time
    /// to ask. A leader with a damaged log could not fill the node that is to replace it.
    pub(super) fn hand_over(&mut self, lead: &mut Lead, fitness: &Fitness) {
        let is_full = lead.log.lack().is_some();
        let why = match fitness {
            Fitness::Doubted(_) => Some("clock doubted"),
            _ if is_full => Some("log cannot grow"),
            _ => lead.state.store().damage().map(|_| "log damaged"),
        };
        lead.watch.want_successor(why.is_some());
        let Some(why) = why else { return };
        if is_full && lead.holds_only_copies() {
            return;
        }
        let raft = lead.raft.clone();
        let own = raft.identity().node().0;
        let with_room = || {
            let mut status = raft.status();
            status.followers.retain(|node, _| !raft.knows_full(*node));
            status
        };
        let Some(to) = lead.watch.successor(own, with_room) else { return };
        let region = lead.region.clone();
        self.aside.push(
            async move {
                match raft.transfer_leadership(Some(to), HAND_OVER).await {
                    Ok(to) => tracing::warn!(%region, to, "handed leadership over: {why}"),
                    Err(error) => tracing::warn!(%region, to, %error, "still leading: {why}"),
                }
                Aside::Done
            }
            .boxed(),
        );
    }
}
