//! Checks that a leader makes before it writes: its clock and the log's memory (see
//! [`fitness`](crate::guard::fitness)), and the regions that it does not hear.

use std::time::Duration;

use anabranch_core::RegionName;
use anabranch_core::class::is_of_classes;
use anabranch_core::sequencer::Submission;
use futures_util::FutureExt;
use tokio::time::Instant;

use super::{CONFIRM, Lead, Reign};
use crate::BackupCheck;
use crate::guard::fitness::{Fitness, Forgetful};

/// Longest time that another node has to take over the lead.
const HAND_OVER: Duration = Duration::from_secs(3);

/// Memory of the log: does it hold all events that its region ever wrote?
pub(super) enum Memory {
    /// It does, as far as is known.
    Whole,
    /// Another region seems to hold more, so a quorum is asked if this node still leads. If another node
    /// leads, that node's log is the one to compare with.
    Asked,
    /// No quorum confirmed that this node leads. It is asked again at this time.
    Unsure(Instant),
    /// It does not.
    Forgetful(Box<Forgetful>),
}

/// Result of a task that ran beside the commands.
pub(super) enum Aside {
    /// Nothing to act on: a refusal was confirmed and sent, or leadership was handed over.
    Done,
    /// True if a quorum confirmed that this node leads, after another region seemed to hold more.
    Leads(bool),
}

/// Returns true if a submission changes the home of a category or a stream.
pub fn changes_class(submission: &Submission) -> bool {
    submission.request.events.iter().any(|event| is_of_classes(&event.stream))
}

impl Lead {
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
        let (fitness, time_ms) = lead.watch.judge(self.sequencer.last_stamp());
        let fitness = self.check_backup(lead).or_else(|| self.recall(lead)).unwrap_or(fitness);
        lead.raft.tell_whole(matches!(fitness, Fitness::Fit | Fitness::Doubted(_)));
        (fitness, time_ms)
    }

    /// Returns a fitness only if the backup forbids writing. It comes before the word of other regions, because
    /// that renews the log, and the seal that follows would give up the events that only the backup has.
    fn check_backup(&self, lead: &Lead) -> Option<Fitness> {
        match lead.inlet.backup_check(Some(&self.own)) {
            BackupCheck::Passed => None,
            BackupCheck::Pending => Some(Fitness::Waits),
            BackupCheck::Ahead(ahead) => {
                let ours = self.sequencer.frontier().seq(&self.own);
                let known = lead.inlet.knows_more(&self.own, ours);
                let is_covered = known.is_some_and(|known| ahead.is_covered_by(&known));
                (!is_covered).then_some(Fitness::BehindBackup(ahead, ours))
            }
        }
    }

    /// Compares this region's events in the log, and on their way into it, with those that other regions
    /// hold. Returns a fitness only if another region holds more.
    fn recall(&mut self, lead: &Lead) -> Option<Fitness> {
        let ours = self.sequencer.frontier().seq(&self.own);
        if lead.inlet.knows_more(&self.own, ours).is_none() {
            self.memory = Memory::Whole;
            return None;
        }
        match &self.memory {
            Memory::Forgetful(forgetful) => return Some(Fitness::Forgetful(forgetful.clone())),
            Memory::Asked => {}
            Memory::Unsure(until) if Instant::now() < *until => {}
            Memory::Unsure(_) | Memory::Whole => {
                self.memory = Memory::Asked;
                let raft = lead.raft.clone();
                let mut applied = lead.state.applied();
                let leads = async move {
                    let Ok(index) = raft.read_index(CONFIRM).await else {
                        return Aside::Leads(false);
                    };
                    Aside::Leads(applied.wait_for(|applied| applied.index >= index).await.is_ok())
                };
                self.aside.push(leads.boxed());
            }
        }
        Some(Fitness::Waits)
    }

    pub(super) fn went_aside(&mut self, lead: &Lead, aside: Aside) {
        let Aside::Leads(leads) = aside else { return };
        let ours = self.sequencer.frontier().seq(&self.own);
        // A command of an earlier leadership may have landed late. Then only the prediction has forgotten.
        if lead.state.region(|region| region.head(&self.own).seq > ours) {
            self.over = true;
            return;
        }
        let Some(forgetful) = lead.inlet.knows_more(&self.own, ours) else { return };
        if !leads {
            self.memory = Memory::Unsure(Instant::now() + CONFIRM);
            return;
        }
        tracing::error!(region = %lead.region, %forgetful, "this region writes no events now");
        lead.inlet.set_forgetful(Some(forgetful.to_string()));
        self.over |= !forgetful.has_forked()
            && lead.state.region(|region| region.may_renew(&forgetful.origin));
        self.memory = Memory::Forgetful(Box::new(forgetful));
    }

    /// Asks another node to lead, if this node's clock is doubted, its disk is full or its log is damaged, and it is time
    /// to ask. A leader with a damaged log could not fill the node that is to replace it.
    pub(super) fn hand_over(&mut self, lead: &mut Lead, fitness: &Fitness) {
        let why = match fitness {
            Fitness::Doubted(_) => Some("clock doubted"),
            _ if lead.log.lack().is_some() => Some("log cannot grow"),
            _ => lead.state.store().damage().map(|_| "log damaged"),
        };
        lead.watch.want_successor(why.is_some());
        let Some(why) = why else { return };
        let raft = lead.raft.clone();
        let own = raft.identity().node().0;
        let Some(to) = lead.watch.successor(own, || raft.status()) else { return };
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
