//! Evidence about this region's log and this node's clock, from which the guard decides. It lasts as long as the process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::planted::{self, Bug};
use anabranch_core::region::Region;
use anabranch_core::{Digest, Origin, RegionName, Seq};
use anabranch_gossip::{ClockAnswer, ClockTrust};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::backup_check::BackupCheck;
use super::clock_guard::{Judged, Reading, Times};
use super::fitness::Forgetful;
use super::node_time::NodeTime;

/// Statements of other regions, of the backup and of this node's clock.
#[derive(Default)]
pub(crate) struct Evidence {
    /// No other lock is taken while this one is held.
    about_us: Mutex<AboutUs>,
    pub(crate) time: Arc<NodeTime>,
    /// Wakes the leader.
    news: Arc<Notify>,
}

/// Knowledge about this region itself, from the other regions and from this node's own clock.
#[derive(Default)]
struct AboutUs {
    /// Times of the other regions' clocks.
    times: Times,
    /// Log of this region that `known`, `fork` and `other_life` are about.
    own: Option<Origin>,
    /// Last event of this region that each other region holds. It never goes down: a region keeps what it
    /// holds. Of a region that signs, only what it has proven beyond this log is here.
    known: BTreeMap<RegionName, Seq>,
    /// A region that has proven another history of this log, and its last event there.
    fork: Option<(RegionName, Seq)>,
    /// Another incarnation of this region that some region knows: the region that knows it, the origin, and
    /// the last event that it holds of that origin.
    other_life: Option<(RegionName, Origin, Seq)>,
    /// True if another region has taken `own` into its log. Then this log is not one that began anew, whatever
    /// a third region says.
    is_accepted: bool,
    /// Regions that were logged as not signing.
    unsigned: BTreeSet<RegionName>,
    /// Regions that have said themselves what they hold.
    spoken: BTreeSet<RegionName>,
    /// Regions whose leaders have yet to say what they have received of this log.
    awaited: Vec<RegionName>,
    /// Regions whose leaders have said that to this process.
    recalled: BTreeSet<RegionName>,
    /// Regions that had not answered when this process stopped listening.
    unheard: Vec<RegionName>,
    /// Result of the last comparison with the backup.
    backup: BackupCheck,
    /// Result of the last check of this node's own clock.
    judged: Option<Judged>,
    /// Text for people that says what is wrong with this node's clock.
    trouble: Option<String>,
    /// Text for people that says what this region's log has forgotten.
    forgetful: Option<String>,
}

impl AboutUs {
    /// Forgets what was said about another life of this log.
    fn follow(&mut self, own: &Origin) {
        if self.own.as_ref() != Some(own) {
            self.own = Some(own.clone());
            self.known.clear();
            self.fork = None;
            self.other_life = None;
            self.is_accepted = false;
        }
    }

    fn note_held(&mut self, holder: &RegionName, seq: Seq) {
        let known = self.known.entry(holder.clone()).or_default();
        *known = seq.max(*known);
    }
}

impl Evidence {
    pub(crate) fn new(time: Arc<NodeTime>, news: Arc<Notify>) -> Self {
        Self { about_us: Mutex::default(), time, news }
    }

    /// Notes what another region holds of this region's own events.
    pub(crate) fn hear_digest(&self, via: &RegionName, state: &Region, digest: &Digest) {
        let mut about_us = self.about_us.lock();
        let region = &digest.origin.region;
        if let Some(own) = state.origin() {
            about_us.follow(own);
            let holds_ours = |word: &Digest| word.origin == *own || word.frontier.seq(own) > Seq(0);
            about_us.is_accepted |= state.peers().chain([digest]).any(holds_ours);
            // A region that does not sign keeps no signatures, so it has no proof to show.
            let is_unsigned =
                region == via && digest.proof.is_none() && state.key_of(&digest.origin).is_none();
            if state.signs() && is_unsigned && about_us.unsigned.insert(via.clone()) {
                tracing::warn!(%via, "another region does not sign, so its claims are believed without proof (docs/secure/signatures.md)");
            }
            if !state.signs() || is_unsigned {
                // A neighbour could invent any number of names.
                let holder = if state.membership().status(region).is_some() && digest.origin != *own
                {
                    region
                } else {
                    via
                };
                about_us.note_held(holder, digest.frontier.seq(own));
            }
            let members = state.membership();
            let is_rival = |life: &Origin| {
                life.region == own.region
                    && life != own
                    && members.is_present(own)
                    && !members.is_former(life)
            };
            // A life that has written nothing is in no frontier. But the region that passes its digest on has
            // it in its log, and takes nothing from any other life of our region.
            let mut lives = digest.frontier.iter().chain([(&digest.origin, digest.seq())]);
            if let Some((life, seq)) = lives.find(|(life, _)| is_rival(life)) {
                let knows = if *region == own.region { via } else { region };
                about_us.other_life = Some((knows.clone(), life.clone(), seq));
            }
        }
        if region == via && !about_us.spoken.contains(via) {
            about_us.spoken.insert(via.clone());
        }
    }

    pub(crate) fn hear_clock(&self, via: &RegionName, answer: ClockAnswer, monotonic: Duration) {
        self.about_us.lock().times.hear(via, answer, monotonic);
        self.news.notify_one();
    }

    /// Gives `look` the times of the other regions' clocks, as far as they are known at `monotonic`.
    pub(crate) fn with_times<T>(&self, monotonic: Duration, look: impl FnOnce(&Times) -> T) -> T {
        let times = &mut self.about_us.lock().times;
        times.expire(monotonic);
        look(times)
    }

    /// Returns true if `region` itself has said what it holds and what time it is there.
    pub(crate) fn has_answered(&self, region: &RegionName) -> bool {
        let about_us = self.about_us.lock();
        about_us.spoken.contains(region)
            && !about_us.awaited.contains(region)
            && about_us.times.regions().any(|told| told == region)
    }

    /// Returns true if `region` has told this process, at any time, what it holds of this log.
    pub(crate) fn has_ever_answered(&self, region: &RegionName) -> bool {
        let about_us = self.about_us.lock();
        about_us.recalled.contains(region)
            || (about_us.spoken.contains(region) && !about_us.awaited.contains(region))
    }

    pub(crate) fn await_leaders(&self, regions: &[RegionName]) {
        self.about_us.lock().awaited = regions.to_vec();
    }

    pub(crate) fn hear_leader(&self, region: &RegionName) {
        let mut about_us = self.about_us.lock();
        about_us.awaited.retain(|other| other != region);
        about_us.recalled.insert(region.clone());
        self.news.notify_one();
    }

    pub(crate) fn set_unheard(&self, regions: Vec<RegionName>) {
        self.about_us.lock().unheard = regions;
    }

    pub(crate) fn unheard(&self) -> Vec<RegionName> {
        self.about_us.lock().unheard.clone()
    }

    /// Notes the proof that `holder` has events of `own` up to `last`.
    pub(crate) fn note_held(&self, own: &Origin, holder: &RegionName, last: Seq) {
        let mut about_us = self.about_us.lock();
        about_us.follow(own);
        about_us.note_held(holder, last);
    }

    /// Notes the proof that `holder` has other events of `own` up to `last` than this log.
    pub(crate) fn note_fork(&self, own: &Origin, holder: &RegionName, last: Seq) {
        let mut about_us = self.about_us.lock();
        about_us.follow(own);
        about_us.fork = Some((holder.clone(), last));
    }

    /// Returns what this region's log has forgotten, if anything: another branch of `own`, events after `ours`, or another
    /// incarnation of the region. The last means that the region was started anew under a name that already
    /// had a history.
    pub(crate) fn knows_more(&self, own: &Origin, ours: Seq) -> Option<Forgetful> {
        let about_us = self.about_us.lock();
        if about_us.own.as_ref() != Some(own) {
            return None;
        }
        if let Some((knows, theirs)) = about_us.fork.clone() {
            return Some(Forgetful { origin: own.clone(), knows, theirs, ours });
        }
        let most = about_us.known.iter().max_by_key(|(_, seq)| **seq);
        if let Some((knows, &theirs)) = most.filter(|(_, theirs)| **theirs > ours) {
            return Some(Forgetful { origin: own.clone(), knows: knows.clone(), theirs, ours });
        }
        let (knows, origin, theirs) = about_us
            .other_life
            .clone()
            .filter(|_| !about_us.is_accepted || planted::is(Bug::OtherLifeBelieved))?;
        Some(Forgetful { origin, knows, theirs, ours: Seq(0) })
    }

    pub(crate) fn set_backup_check(&self, check: BackupCheck) {
        self.about_us.lock().backup = check;
        self.news.notify_one();
    }

    pub(crate) fn end_wait_for_backup(&self) -> bool {
        let check = &mut self.about_us.lock().backup;
        let waits = *check == BackupCheck::Pending;
        if waits {
            *check = BackupCheck::Passed;
            self.news.notify_one();
        }
        waits
    }

    /// Returns the result of the comparison with the backup. A log that was renewed since then has new numbers.
    pub(crate) fn backup_check(&self, own: Option<&Origin>) -> BackupCheck {
        match &self.about_us.lock().backup {
            BackupCheck::Ahead(ahead) if Some(&ahead.log) != own => BackupCheck::Passed,
            check => check.clone(),
        }
    }

    /// Sets the result of the last check of this node's own clock.
    pub(crate) fn trust_clock(&self, judged: Judged) {
        self.about_us.lock().judged = Some(judged);
    }

    /// Returns how far this node trusts its own clock, which now shows `now`.
    pub(crate) fn clock_trust(&self, now: Reading) -> ClockTrust {
        let judged = self.about_us.lock().judged;
        judged.map_or(ClockTrust::Unproven, |judged| judged.trust_at(now))
    }

    /// Returns true if this node may act on its clock, which now shows `now`.
    pub(crate) fn believes_clock(&self, now: Reading) -> bool {
        self.about_us.lock().judged.is_some_and(|judged| judged.believes(now))
    }

    /// Sets what is wrong with this node's clock; `None` if nothing is.
    pub(crate) fn set_trouble(&self, trouble: Option<String>) {
        self.about_us.lock().trouble = trouble;
    }

    /// Sets what this region's log has forgotten.
    pub(crate) fn set_forgetful(&self, forgetful: Option<String>) {
        self.about_us.lock().forgetful = forgetful;
    }

    /// Returns what is wrong with this region's log or this node's clock, if this node leads and knows it.
    pub(crate) fn trouble(&self) -> Option<String> {
        let about_us = self.about_us.lock();
        about_us.forgetful.clone().or_else(|| about_us.trouble.clone())
    }

    /// Returns the log of this region that other regions have spoken about.
    pub(crate) fn own(&self) -> Option<Origin> {
        self.about_us.lock().own.clone()
    }
}

#[cfg(test)]
impl Evidence {
    /// Acts as if `region` had said what it holds and what time it is there.
    pub(crate) fn hear_for_test(
        &self,
        region: &RegionName,
        answer: ClockAnswer,
        monotonic: Duration,
    ) {
        let mut about_us = self.about_us.lock();
        about_us.spoken.insert(region.clone());
        about_us.times.hear(region, answer, monotonic);
    }
}
