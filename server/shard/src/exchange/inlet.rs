//! Takes in what other regions send. The leader's importer keeps it, within a limit on its bytes.

mod sink;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anabranch_core::import::{Batch, Held, Importer, Witnesses};
use anabranch_core::planted::{self, Bug};
use anabranch_core::region::Region;
use anabranch_core::signing::SignedHead;
use anabranch_core::{Context, Digest, Origin, RegionName, Seq};
use anabranch_gossip::{ClockTrust, OfferError};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::forks::Fork;
use super::payloads::Waits;
use crate::apply::state::ShardState;
use crate::guard::backup_check::BackupCheck;
use crate::guard::clock_guard::{Judged, Reading, Times};
use crate::guard::fitness::Forgetful;
use crate::guard::node_time::NodeTime;
use crate::memory::ShardMemory;

pub(crate) use sink::InletSink;

/// Importer of the current leadership, if this node leads.
pub(crate) struct Inlet {
    /// Lock order: the region first, then the importer. The importer may also be locked alone.
    importer: Mutex<Option<Importer>>,
    /// Notified when another region has offered something.
    pub(crate) offered: Notify,
    /// Notified when a neighbour has news of a log that has not told its key.
    pub(crate) lacks_key: Notify,
    /// True if the log that lacks the key has joined, or was renewed.
    pub(crate) began_as_guest: AtomicBool,
    /// Resident payloads that imports wait for.
    pub(crate) waits: Waits,
    /// Origins whose keys came under another master key, each with that reason.
    keyless: Mutex<BTreeMap<Origin, String>>,
    /// Changes when bundles were taken from the importer, and when the importer itself changes.
    taken: watch::Sender<u64>,
    /// Changes with every digest heard. Appends that wait for other regions' receipts then look again.
    heard: watch::Sender<u64>,
    /// Statements of other regions that concern this region. Kept as long as the process runs. No other lock
    /// is taken while this one is held.
    about_us: Mutex<AboutUs>,
    /// Bytes of one origin's bundles that may wait for import.
    queue_bytes: usize,
    pub(crate) time: Arc<NodeTime>,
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
    /// Regions that now have another incarnation than the one that this region knows.
    reborn: BTreeMap<RegionName, Origin>,
    /// Forks that this leadership has found by comparing with other regions.
    forks: Vec<Fork>,
    /// Result of the last comparison with the backup.
    backup: BackupCheck,
    /// Result of the last check of this node's own clock.
    judged: Option<Judged>,
    /// Text for people that says what is wrong with this node's clock.
    trouble: Option<String>,
    /// Text for people that says what this region's log has forgotten.
    forgetful: Option<String>,
    /// Text for people that says why the log does not get the snapshot that it needs.
    behind: Option<String>,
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

impl Inlet {
    pub(crate) fn new() -> Self {
        Self {
            importer: Mutex::new(None),
            offered: Notify::new(),
            lacks_key: Notify::new(),
            began_as_guest: AtomicBool::default(),
            waits: Waits::default(),
            keyless: Mutex::default(),
            taken: watch::Sender::new(0),
            heard: watch::Sender::new(0),
            about_us: Mutex::default(),
            queue_bytes: ShardMemory::default().imports,
            time: Arc::default(),
        }
    }

    pub(crate) fn timed_by(self, time: Arc<NodeTime>) -> Self {
        Self { time, ..self }
    }

    pub(crate) fn queueing(self, queue_bytes: usize) -> Self {
        Self { queue_bytes, ..self }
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
        self.offered.notify_one();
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

    pub(crate) fn last_received(
        &self,
        region: &Region,
        origin: &Origin,
    ) -> Result<Option<SignedHead>, OfferError> {
        let importer = self.importer.lock();
        Ok(importer.as_ref().ok_or(OfferError::NotLeader)?.last_received(region, origin))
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

    pub(crate) fn set_forks(&self, forks: Vec<Fork>) {
        self.about_us.lock().forks = forks;
    }

    /// Returns the forks that comparisons have shown, and those that the importer has met.
    pub(crate) fn forks(&self) -> Vec<Fork> {
        let mut forks = self.about_us.lock().forks.clone();
        for (origin, held) in self.importer.lock().iter().flat_map(Importer::held) {
            let holder = match held {
                Held::Fork { .. } => &origin.region,
                Held::TwoHistories { via, .. } => via,
                _ => continue,
            };
            forks.push(Fork { origin: origin.clone(), holder: holder.clone() });
        }
        forks
    }

    pub(crate) fn set_backup_check(&self, check: BackupCheck) {
        self.about_us.lock().backup = check;
        self.offered.notify_one();
    }

    pub(crate) fn end_wait_for_backup(&self) -> bool {
        let check = &mut self.about_us.lock().backup;
        let waits = *check == BackupCheck::Pending;
        if waits {
            *check = BackupCheck::Passed;
            self.offered.notify_one();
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

    /// Sets why the log does not get the snapshot that it needs. Logs each reason once.
    pub(crate) fn set_behind(&self, why: Option<String>) {
        let problem = why.map(|why| {
            format!(
                "this region lacks events that are purged: {why} (docs/runbooks/region-set-back.md)"
            )
        });
        let before = std::mem::replace(&mut self.about_us.lock().behind, problem.clone());
        if problem.is_some() && problem != before {
            tracing::warn!(problem, "this region cannot catch up yet");
        }
    }

    /// Begins a leadership with an empty importer, or ends it with `None`.
    pub(crate) fn set(&self, importer: Option<Importer>) {
        *self.importer.lock() = importer;
        self.set_forgetful(None);
        self.set_forks(Vec::new());
        self.taken.send_modify(|count| *count += 1);
    }

    pub(crate) fn take(
        &self,
        region: &Region,
        unix_ms: u64,
        frontier: &Context,
        bytes_max: usize,
        statements: bool,
    ) -> Batch {
        let batch = match &mut *self.importer.lock() {
            Some(importer) => importer.take(region, unix_ms, frontier, bytes_max, statements),
            None => Batch::default(),
        };
        if !batch.bundles.is_empty() {
            self.taken.send_modify(|count| *count += 1);
        }
        batch
    }

    /// Returns the bytes that other regions sent, and that are not in the log yet.
    pub(crate) fn backlog(&self) -> usize {
        self.importer.lock().as_ref().map_or(0, Importer::bytes)
    }

    /// Returns true if a region is heard whose incarnation or key the log lacks. Only the log can tell them from
    /// other ones.
    pub(crate) fn hears_a_stranger(&self, region: &Region) -> bool {
        let is_known = |origin: &Origin| region.peers().any(|known| known.origin == *origin);
        let importer = self.importer.lock();
        importer.as_ref().is_some_and(|importer| {
            importer.has_new_key(region) || importer.heard().any(|word| !is_known(&word.origin))
        })
    }

    /// Returns true if a region says that it holds the same events as this one, and the log does not know that yet.
    pub(crate) fn hears_a_last_receipt(&self, region: &Region) -> bool {
        let holds_all = |word: &Digest| word.frontier.covers(region.frontier());
        let is_news = |word: &Digest| {
            word.frontier == *region.frontier()
                && region.peers().any(|known| known.origin == word.origin && !holds_all(known))
        };
        self.importer.lock().iter().flat_map(Importer::heard).any(is_news)
    }

    pub(crate) fn hear_witnesses(&self, witnesses: Witnesses) {
        if let Some(importer) = &mut *self.importer.lock() {
            importer.hear_witnesses(witnesses);
        }
    }

    pub(crate) fn lift(&self, region: &RegionName, via: Option<&RegionName>) -> bool {
        let Some(importer) = &mut *self.importer.lock() else { return false };
        via.into_iter().for_each(|via| importer.vouch(region, via));
        importer.lift(region)
    }

    pub(crate) fn holds(&self) -> Vec<(Origin, Held)> {
        let importer = self.importer.lock();
        if importer.is_none() {
            return Vec::new();
        }
        let held = importer.iter().flat_map(Importer::held);
        let held: BTreeMap<_, _> =
            held.map(|(origin, held)| (origin.clone(), held.clone())).collect();
        drop(importer);
        let reborn = self.about_us.lock().reborn.values().cloned().collect::<Vec<_>>();
        let not_member = |origin: Origin| (origin.clone(), Held::NotMember { origin });
        reborn.into_iter().map(not_member).chain(held).collect()
    }

    pub(crate) fn held(&self) -> Vec<(Origin, String)> {
        let leads = self.importer.lock().is_some();
        let keyless = self.keyless.lock().clone().into_iter().filter(|_| leads);
        keyless
            .chain(self.holds().into_iter().map(|(origin, held)| (origin, told(&held))))
            .collect()
    }

    /// Returns what is wrong with this region itself, if this node leads and knows it.
    pub(crate) fn trouble(&self) -> Option<String> {
        let about_us = self.about_us.lock();
        let trouble = about_us.forgetful.clone().or_else(|| about_us.trouble.clone());
        let trouble = trouble.or_else(|| about_us.behind.clone());
        let own = about_us.own.clone();
        drop(about_us);
        trouble.or_else(|| self.unconfirmed(&own?.region))
    }

    /// Returns the reason if a log of `region` waits for a second witness.
    fn unconfirmed(&self, region: &RegionName) -> Option<String> {
        let importer = self.importer.lock();
        let mut held = importer.as_ref()?.held().filter(|(origin, _)| origin.region == *region);
        held.find_map(|(_, held)| matches!(held, Held::KeyUnconfirmed { .. }).then(|| told(held)))
    }

    pub(crate) fn heard(&self, state: &ShardState) -> Vec<Digest> {
        let logged: Vec<Digest> = state.region(|region| region.peers().cloned().collect());
        match &*self.importer.lock() {
            Some(importer) => {
                let mut heard: Vec<Digest> = importer.heard().cloned().collect();
                let named = |digest: &Digest| heard.iter().any(|h| h.origin == digest.origin);
                let rest: Vec<Digest> = logged.into_iter().filter(|d| !named(d)).collect();
                heard.extend(rest);
                heard
            }
            None => logged,
        }
    }

    /// Returns the number of regions that are known to hold `origin`'s events up to `seq`.
    ///
    /// Locks the region before the importer, as all code here does. In the other order, this call and an
    /// offer would wait for each other as soon as an apply waits between them.
    pub(crate) fn holders(&self, state: &ShardState, origin: &Origin, seq: Seq) -> usize {
        state.region(|region| match &*self.importer.lock() {
            Some(importer) => importer.holders(region, origin, seq),
            None => Importer::new(Duration::MAX).holders(region, origin, seq),
        })
    }

    /// Returns the first event of `origin` that the region `asker` must not be given yet. Only the leader hears
    /// other regions. The other nodes know what the log says, so they may withhold events for longer.
    pub(crate) fn withheld(
        &self,
        region: &Region,
        origin: &Origin,
        asker: &RegionName,
    ) -> Option<Seq> {
        let importer = self.importer.lock();
        region.withheld(origin, asker, importer.iter().flat_map(Importer::heard))
    }

    pub(crate) fn heard_moved(&self) -> watch::Receiver<u64> {
        self.heard.subscribe()
    }
}

#[cfg(test)]
impl Inlet {
    /// Acts as if `region` had said what it holds and what time it is there.
    pub(crate) fn hear_for_test(
        &self,
        region: &RegionName,
        answer: anabranch_gossip::ClockAnswer,
        monotonic: Duration,
    ) {
        let mut about_us = self.about_us.lock();
        about_us.spoken.insert(region.clone());
        about_us.times.hear(region, answer, monotonic);
    }
}

/// Returns the reason why something is held back, and the runbook that says what to do.
fn told(held: &Held) -> String {
    let runbook = match held {
        Held::Clock { .. } => "clock",
        Held::Parked { .. } => "region-silent",
        Held::Forged { .. }
        | Held::Unsigned { .. }
        | Held::KeyUnknown { .. }
        | Held::KeyUnconfirmed { .. }
        | Held::KeyDisputed { .. } => "signatures",
        Held::Fork { .. }
        | Held::TwoHistories { .. }
        | Held::Forgetful { .. }
        | Held::NotMember { .. }
        | Held::Restored { .. } => "region-set-back",
    };
    format!("{held} (docs/runbooks/{runbook}.md)")
}

#[cfg(test)]
mod tests;
