//! Takes in what other regions send. The leader's importer keeps it, within a limit on its bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anabranch_base::env::Clock;
use anabranch_core::atlas::members::Status;
use anabranch_core::import::{Batch, Held, Importer, Offered, Witnesses};
use anabranch_core::planted::{self, Bug};
use anabranch_core::region::Region;
use anabranch_core::signing::SignedHead;
use anabranch_core::{Bundle, Context, Digest, Origin, RegionName, Seq};
use anabranch_gossip::{BoxFuture, ClockAnswer, ClockTrust, Gossip, OfferError, Sink};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::clock_guard::{Judged, Reading, Times};
use super::fitness::Forgetful;
use super::memory::ShardMemory;
use super::state::ShardState;
use super::witnesses::are_confirmed;

/// Time for which a full queue may hold up its session while it waits for other origins.
const OTHERS_WITHIN: Duration = Duration::from_millis(500);
/// Number of bundles after which other tasks get a turn. Each costs a check of its signature, and a backlog has thousands:
/// without a pause, the leader would miss its heartbeats.
const OFFERED_AT_ONCE: usize = 32;

/// Importer of the current leadership, if this node leads.
pub(super) struct Inlet {
    /// Lock order: the region first, then the importer. The importer may also be locked alone.
    importer: Mutex<Option<Importer>>,
    /// Notified when another region has offered something.
    pub(super) offered: Notify,
    /// Notified when a neighbour has news of a log that has not told its key.
    pub(super) lacks_key: Notify,
    /// True if the log that lacks the key has joined, or was renewed.
    pub(super) began_as_guest: AtomicBool,
    /// Changes when bundles were taken from the importer, and when the importer itself changes.
    taken: watch::Sender<u64>,
    /// Changes with every digest heard. Appends that wait for other regions' receipts then look again.
    heard: watch::Sender<u64>,
    /// Statements of other regions that concern this region. Kept as long as the process runs. No other lock
    /// is taken while this one is held.
    about_us: Mutex<AboutUs>,
    /// Bytes of one origin's bundles that may wait for import.
    queue_bytes: usize,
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
    /// Regions that had not answered when this process stopped listening.
    unheard: Vec<RegionName>,
    /// Regions that now have another incarnation than the one that this region knows.
    reborn: BTreeMap<RegionName, Origin>,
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
    pub(super) fn new() -> Self {
        Self {
            importer: Mutex::new(None),
            offered: Notify::new(),
            lacks_key: Notify::new(),
            began_as_guest: AtomicBool::default(),
            taken: watch::Sender::new(0),
            heard: watch::Sender::new(0),
            about_us: Mutex::default(),
            queue_bytes: ShardMemory::default().imports,
        }
    }

    pub(super) fn queueing(self, queue_bytes: usize) -> Self {
        Self { queue_bytes, ..self }
    }

    /// Gives `look` the times of the other regions' clocks, as far as they are known at `monotonic`.
    pub(super) fn with_times<T>(&self, monotonic: Duration, look: impl FnOnce(&Times) -> T) -> T {
        let times = &mut self.about_us.lock().times;
        times.expire(monotonic);
        look(times)
    }

    /// Returns true if `region` itself has said what it holds and what time it is there.
    pub(super) fn has_answered(&self, region: &RegionName) -> bool {
        let about_us = self.about_us.lock();
        about_us.spoken.contains(region)
            && !about_us.awaited.contains(region)
            && about_us.times.regions().any(|told| told == region)
    }

    pub(super) fn await_leaders(&self, regions: &[RegionName]) {
        self.about_us.lock().awaited = regions.to_vec();
    }

    pub(super) fn hear_leader(&self, region: &RegionName) {
        self.about_us.lock().awaited.retain(|other| other != region);
        self.offered.notify_one();
    }

    pub(super) fn set_unheard(&self, regions: Vec<RegionName>) {
        self.about_us.lock().unheard = regions;
    }

    pub(super) fn unheard(&self) -> Vec<RegionName> {
        self.about_us.lock().unheard.clone()
    }

    /// Notes the proof that `holder` has events of `own` up to `last`.
    pub(super) fn note_held(&self, own: &Origin, holder: &RegionName, last: Seq) {
        let mut about_us = self.about_us.lock();
        about_us.follow(own);
        about_us.note_held(holder, last);
    }

    /// Notes the proof that `holder` has other events of `own` up to `last` than this log.
    pub(super) fn note_fork(&self, own: &Origin, holder: &RegionName, last: Seq) {
        let mut about_us = self.about_us.lock();
        about_us.follow(own);
        about_us.fork = Some((holder.clone(), last));
    }

    pub(super) fn last_received(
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
    pub(super) fn knows_more(&self, own: &Origin, ours: Seq) -> Option<Forgetful> {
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

    /// Sets the result of the last check of this node's own clock.
    pub(super) fn trust_clock(&self, judged: Judged) {
        self.about_us.lock().judged = Some(judged);
    }

    /// Returns how far this node trusts its own clock, which now shows `now`.
    pub(super) fn clock_trust(&self, now: Reading) -> ClockTrust {
        let judged = self.about_us.lock().judged;
        judged.map_or(ClockTrust::Unproven, |judged| judged.trust_at(now))
    }

    /// Sets what is wrong with this node's clock; `None` if nothing is.
    pub(super) fn set_trouble(&self, trouble: Option<String>) {
        self.about_us.lock().trouble = trouble;
    }

    /// Sets what this region's log has forgotten.
    pub(super) fn set_forgetful(&self, forgetful: Option<String>) {
        self.about_us.lock().forgetful = forgetful;
    }

    /// Sets why the log does not get the snapshot that it needs. Logs each reason once.
    pub(super) fn set_behind(&self, why: Option<String>) {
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
    pub(super) fn set(&self, importer: Option<Importer>) {
        *self.importer.lock() = importer;
        self.set_forgetful(None);
        self.taken.send_modify(|count| *count += 1);
    }

    pub(super) fn take(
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
    pub(super) fn backlog(&self) -> usize {
        self.importer.lock().as_ref().map_or(0, Importer::bytes)
    }

    /// Returns true if a region is heard whose incarnation or key the log lacks. Only the log can tell them from
    /// other ones.
    pub(super) fn hears_a_stranger(&self, region: &Region) -> bool {
        let is_known = |origin: &Origin| region.peers().any(|known| known.origin == *origin);
        let importer = self.importer.lock();
        importer.as_ref().is_some_and(|importer| {
            importer.has_new_key(region) || importer.heard().any(|word| !is_known(&word.origin))
        })
    }

    /// Returns true if a region says that it holds the same events as this one, and the log does not know that yet.
    pub(super) fn hears_a_last_receipt(&self, region: &Region) -> bool {
        let holds_all = |word: &Digest| word.frontier.covers(region.frontier());
        let is_news = |word: &Digest| {
            word.frontier == *region.frontier()
                && region.peers().any(|known| known.origin == word.origin && !holds_all(known))
        };
        self.importer.lock().iter().flat_map(Importer::heard).any(is_news)
    }

    pub(super) fn hear_witnesses(&self, witnesses: Witnesses) {
        if let Some(importer) = &mut *self.importer.lock() {
            importer.hear_witnesses(witnesses);
        }
    }

    pub(super) fn lift(&self, region: &RegionName, via: Option<&RegionName>) -> bool {
        let Some(importer) = &mut *self.importer.lock() else { return false };
        via.into_iter().for_each(|via| importer.vouch(region, via));
        importer.lift(region)
    }

    pub(super) fn held(&self) -> Vec<(Origin, String)> {
        let importer = self.importer.lock();
        if importer.is_none() {
            return Vec::new();
        }
        let held = importer.iter().flat_map(Importer::held);
        let held: BTreeMap<_, _> =
            held.map(|(origin, held)| (origin.clone(), told(held))).collect();
        drop(importer);
        let reborn = self.about_us.lock().reborn.values().cloned().collect::<Vec<_>>();
        let not_member = |origin: Origin| (origin.clone(), told(&Held::NotMember { origin }));
        reborn.into_iter().map(not_member).chain(held).collect()
    }

    /// Returns what is wrong with this region itself, if this node leads and knows it.
    pub(super) fn trouble(&self) -> Option<String> {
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

    pub(super) fn heard(&self, state: &ShardState) -> Vec<Digest> {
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
    pub(super) fn holders(&self, state: &ShardState, origin: &Origin, seq: Seq) -> usize {
        state.region(|region| match &*self.importer.lock() {
            Some(importer) => importer.holders(region, origin, seq),
            None => Importer::new(Duration::MAX).holders(region, origin, seq),
        })
    }

    /// Returns the first event of `origin` that the region `asker` must not be given yet. Only the leader hears
    /// other regions. The other nodes know what the log says, so they may withhold events for longer.
    pub(super) fn withheld(
        &self,
        region: &Region,
        origin: &Origin,
        asker: &RegionName,
    ) -> Option<Seq> {
        let importer = self.importer.lock();
        region.withheld(origin, asker, importer.iter().flat_map(Importer::heard))
    }

    pub(super) fn heard_moved(&self) -> watch::Receiver<u64> {
        self.heard.subscribe()
    }
}

#[cfg(test)]
impl Inlet {
    /// Acts as if `region` had said what it holds and what time it is there.
    pub(super) fn hear_for_test(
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

/// Inlet as gossip sees it, for one leadership.
pub(super) struct InletSink {
    inlet: Arc<Inlet>,
    state: Arc<ShardState>,
    clock: Arc<dyn Clock>,
    /// Gossip keeps the sink, so the sink must not keep gossip.
    gossip: Weak<watch::Receiver<Option<Gossip>>>,
    /// Reason that was last logged for each origin that is held back.
    said: Mutex<BTreeMap<Origin, String>>,
    /// Regions whose wrong signatures were logged.
    forgers: Mutex<BTreeSet<RegionName>>,
}

impl InletSink {
    pub(super) fn new(
        inlet: Arc<Inlet>,
        state: Arc<ShardState>,
        clock: Arc<dyn Clock>,
        gossip: Weak<watch::Receiver<Option<Gossip>>>,
    ) -> Self {
        Self { inlet, state, clock, gossip, said: Mutex::default(), forgers: Mutex::default() }
    }

    /// Counts a wrong signature from the region `via`, and logs the first one.
    fn note_forgery(&self, via: &RegionName, forged: &Held) {
        self.state.tally().forgeries.fetch_add(1, Ordering::Relaxed);
        if self.forgers.lock().insert(via.clone()) {
            tracing::error!(%via, reason = told(forged), "refusing what another region sent");
        }
    }

    /// Notes what another region holds of this region's own events.
    fn hear_about_us(&self, via: &RegionName, state: &Region, digest: &Digest) {
        let mut about_us = self.inlet.about_us.lock();
        let region = &digest.origin.region;
        if let Some(own) = state.origin() {
            about_us.follow(own);
            let holds_ours = |word: &Digest| word.origin == *own || word.frontier.seq(own) > Seq(0);
            about_us.is_accepted |= state.peers().chain([digest]).any(holds_ours);
            // A region that does not sign keeps no signatures, so it has no proof to show.
            let is_unsigned =
                region == via && digest.proof.is_none() && state.key_of(&digest.origin).is_none();
            if state.signs() && is_unsigned && about_us.unsigned.insert(via.clone()) {
                tracing::warn!(%via, "another region does not sign, so its claims are believed without proof (docs/signatures.md)");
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

    /// Notes a region that now has another incarnation than the one that this region knows.
    fn hear_whose_life(&self, via: &RegionName, known: &Region, origin: &Origin) {
        let is_member = known.regions().contains(via);
        let is_own = known.origin().is_some_and(|own| own.region == *via);
        if origin.region != *via || is_own {
            return;
        }
        let reborn = &mut self.inlet.about_us.lock().reborn;
        // A guest reads old changes, and may not know the newest life of its neighbour yet.
        if !is_member || !known.is_member() || known.admits(origin) {
            reborn.remove(via);
        } else if reborn.insert(via.clone(), origin.clone()).as_ref() != Some(origin) {
            let reason = told(&Held::NotMember { origin: origin.clone() });
            tracing::error!(%origin, reason, "refusing all events of a region");
        }
    }

    fn offer_one(&self, via: &RegionName, bundle: Bundle) -> Result<(), OfferError> {
        let origin = bundle.origin().clone();
        let offered = self.state.region(|region| {
            let mut importer = self.inlet.importer.lock();
            importer.as_mut().map(|importer| importer.offer_from(region, via, bundle))
        });
        match offered {
            None => Err(OfferError::NotLeader),
            Some(Offered::Queued | Offered::Repeated) => Ok(()),
            Some(Offered::Gap { from }) => Err(OfferError::Held {
                origin,
                reason: format!("events from {from} on are missing"),
            }),
            // These pass by themselves: another region is chosen to give the events, or what they wait for arrives.
            Some(Offered::Held(
                held @ (Held::Parked { .. } | Held::Restored { .. } | Held::KeyUnknown { .. }),
            )) => Err(OfferError::Held { origin, reason: held.to_string() }),
            Some(Offered::Held(forged @ (Held::Forged { .. } | Held::KeyDisputed { .. }))) => {
                self.note_forgery(via, &forged);
                Err(OfferError::Held { origin, reason: forged.to_string() })
            }
            Some(Offered::Held(held)) => {
                let reason = told(&held);
                // Gossip asks for it again and again, but each reason is logged once.
                let before = self.said.lock().insert(origin.clone(), reason.clone());
                if before.as_ref() != Some(&reason) {
                    tracing::error!(%origin, reason, "holding back events that another region sent");
                }
                Err(OfferError::Held { origin, reason })
            }
        }
    }

    /// Asks the other neighbours about the bundles that only a second region can prove.
    async fn confirm(&self, via: &RegionName, bundles: &[Bundle]) -> Result<(), OfferError> {
        if bundles.iter().all(Bundle::is_as_signed) {
            return Ok(());
        }
        let unproven: Vec<Bundle> = self.ask(|importer, region| {
            let unproven =
                bundles.iter().filter(|one| importer.needs_confirmation(region, via, one));
            unproven.cloned().collect()
        })?;
        let gossip = self.gossip.upgrade().and_then(|gossip| gossip.borrow().clone());
        let (Some(gossip), Some(first)) = (gossip, unproven.first()) else { return Ok(()) };
        if are_confirmed(&gossip, first.origin().shard, via, &unproven).await {
            self.inlet.importer.lock().iter_mut().for_each(|importer| importer.confirm(&unproven));
        }
        Ok(())
    }

    /// Waits until `origin`'s queue has room. Gives up if the queue waits for other origins: their events may be
    /// next on the very session that waits here.
    async fn room(&self, origin: &Origin) -> Result<(), OfferError> {
        let mut taken = self.inlet.taken.subscribe();
        let until = Instant::now() + OTHERS_WITHIN;
        while self.ask(|importer, region| importer.bytes_of(region, origin))?
            >= self.inlet.queue_bytes
        {
            if Instant::now() >= until
                && self.ask(|importer, region| importer.awaits_others(region, origin))?
            {
                let reason = "they follow events of other regions that are not here yet".to_owned();
                return Err(OfferError::Held { origin: origin.clone(), reason });
            }
            // A change of the members can empty the queue, too.
            let _ = timeout(OTHERS_WITHIN, taken.changed()).await;
        }
        Ok(())
    }

    fn ask<T>(&self, look: impl FnOnce(&Importer, &Region) -> T) -> Result<T, OfferError> {
        self.state
            .region(|region| Some(look(self.inlet.importer.lock().as_ref()?, region)))
            .ok_or(OfferError::NotLeader)
    }
}

impl Sink for InletSink {
    fn next_wanted(&self, origin: &Origin) -> Seq {
        self.state.region(|region| match &*self.inlet.importer.lock() {
            Some(importer) => importer.next_wanted(region, origin),
            None => region.head(origin).seq.next(),
        })
    }

    fn may_take(&self, origin: &Origin, via: &RegionName) -> bool {
        self.ask(|importer, region| importer.may_take(region, origin, via)).unwrap_or(false)
    }

    fn offer(
        &self,
        via: &RegionName,
        bundles: Vec<Bundle>,
    ) -> BoxFuture<'_, Result<(), OfferError>> {
        let via = via.clone();
        Box::pin(async move {
            if let Err(error) = super::keys::fetch(&self.state, &self.gossip, &via, &bundles).await
            {
                let reason = format!("their keys are not here: {error} (docs/forgetting.md)");
                return Err(OfferError::Held { origin: bundles[0].origin().clone(), reason });
            }
            self.confirm(&via, &bundles).await?;
            for (bundle, count) in bundles.into_iter().zip(1_usize..) {
                self.room(bundle.origin()).await?;
                self.offer_one(&via, bundle)?;
                self.inlet.offered.notify_one();
                if count.is_multiple_of(OFFERED_AT_ONCE) {
                    tokio::task::yield_now().await;
                }
            }
            Ok(())
        })
    }

    fn offer_digest(&self, via: &RegionName, digest: Digest) -> bool {
        let is_believed = self.state.region(|region| {
            let is_direct = digest.origin.region == *via;
            let mut awaits_key = false;
            let checked = self.inlet.importer.lock().as_mut().map(|importer| {
                if importer.needs_witnesses(region, via, &digest) {
                    let is_new = region.origin().is_some_and(|own| own.incarnation.is_of_guest());
                    self.inlet.began_as_guest.store(is_new, Ordering::Relaxed);
                    self.inlet.lacks_key.notify_one();
                }
                awaits_key = !is_direct && importer.awaits_key(region, via, &digest.origin);
                importer.check_digest(region, via, digest.clone())
            });
            // A rebuilt region must hear of its past before it writes, so that cannot wait for a key.
            if awaits_key && !is_guest(region, via) {
                self.hear_about_us(via, region, &digest);
            }
            // A new guest hears other regions before it has an importer.
            let checked = checked.unwrap_or(Ok(Some(digest)));
            let Ok(Some(digest)) = checked.inspect_err(|forged| self.note_forgery(via, forged))
            else {
                return false;
            };
            if !is_guest(region, via) {
                self.hear_about_us(via, region, &digest);
            }
            if region.origin() == Some(&digest.origin) {
                return false;
            }
            self.hear_whose_life(via, region, &digest.origin);
            let is_believed = is_direct || region.admits(&digest.origin);
            if let Some(importer) = &mut *self.inlet.importer.lock() {
                if is_direct {
                    importer.meet(&digest.origin);
                }
                importer.offer_digest(region, digest);
            }
            is_believed
        });
        if is_believed {
            self.inlet.heard.send_modify(|count| *count += 1);
            self.inlet.offered.notify_one();
        }
        is_believed
    }

    fn offer_head(&self, via: &RegionName, head: &SignedHead) {
        let proves_loss = self.state.region(|region| {
            self.inlet
                .importer
                .lock()
                .as_mut()
                .map(|importer| importer.offer_head(region, via, head))
        });
        match proves_loss {
            Some(Ok(true)) => self.inlet.note_held(&head.origin, via, head.last),
            Some(Err(forged)) => self.note_forgery(via, &forged),
            Some(Ok(false)) | None => {}
        }
    }

    fn hear_clock(&self, via: &RegionName, answer: ClockAnswer) {
        if self.state.region(|region| is_guest(region, via)) {
            return;
        }
        let monotonic = self.clock.monotonic();
        self.inlet.about_us.lock().times.hear(via, answer, monotonic);
        self.inlet.offered.notify_one();
    }
}

/// Nothing that a guest says may stop a member from writing.
fn is_guest(known: &Region, other: &RegionName) -> bool {
    known.membership().status(other) == Some(Status::Guest)
}

#[cfg(test)]
mod tests;
