//! Passes what gossip has pulled to the importer, once the keys and payloads of the events are here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anabranch_base::env::Clock;
use anabranch_base::keys::KeyError;
use anabranch_core::atlas::members::Status;
use anabranch_core::import::{Held, Importer, Offered};
use anabranch_core::region::Region;
use anabranch_core::signing::SignedHead;
use anabranch_core::{Bundle, Digest, Origin, RegionName, Seq};
use anabranch_gossip::{BoxFuture, ClockAnswer, Gossip, OfferError, Sink};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{Inlet, told};
use crate::apply::state::ShardState;
use crate::exchange::keys;
use crate::exchange::payloads::Supply;
use crate::exchange::witnesses::are_confirmed;

/// Time for which a full queue may hold up its session while it waits for other origins.
const OTHERS_WITHIN: Duration = Duration::from_millis(500);
/// Number of bundles after which other tasks get a turn. Each costs a check of its signature, and a backlog has thousands:
/// without a pause, the leader would miss its heartbeats.
const OFFERED_AT_ONCE: usize = 32;

/// Inlet as gossip sees it, for one leadership.
pub(crate) struct InletSink {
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
    pub(crate) fn new(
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

    /// Notes a region that now has another incarnation than the one that this region knows.
    fn hear_whose_life(&self, via: &RegionName, known: &Region, origin: &Origin) {
        let is_member = known.regions().contains(via);
        let is_own = known.origin().is_some_and(|own| own.region == *via);
        if origin.region != *via || is_own {
            return;
        }
        let reborn = &mut self.inlet.reborn.lock();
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
            if let Err(error) = keys::fetch(&self.state, &self.gossip, &via, &bundles).await {
                let reason = format!(
                    "their keys are not here: {error} (docs/manage-data/crypto-shredding.md)"
                );
                let origin = bundles[0].origin().clone();
                if matches!(error, keys::FetchError::Keys(KeyError::WrongMaster)) {
                    self.inlet.keyless.lock().insert(origin.clone(), reason.clone());
                }
                return Err(OfferError::Held { origin, reason });
            }
            if let Some(first) = bundles.first() {
                self.inlet.keyless.lock().remove(first.origin());
            }
            self.confirm(&via, &bundles).await?;
            let mut supply =
                Supply::for_bundles(&self.state, &self.inlet.waits, &self.gossip, &bundles);
            for (mut bundle, count) in bundles.into_iter().zip(1_usize..) {
                self.room(bundle.origin()).await?;
                if let Some(supply) = &mut supply {
                    // Boxed, so that all other offers stay small.
                    let completed = Box::pin(supply.complete(&bundle)).await;
                    bundle = completed.map_err(|waiting| OfferError::Held {
                        origin: bundle.origin().clone(),
                        reason: waiting.to_string(),
                    })?;
                }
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
        self.inlet.waits.hear(via);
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
                self.inlet.evidence.hear_digest(via, region, &digest);
            }
            // A new guest hears other regions before it has an importer.
            let checked = checked.unwrap_or(Ok(Some(digest)));
            let Ok(Some(digest)) = checked.inspect_err(|forged| self.note_forgery(via, forged))
            else {
                return false;
            };
            if !is_guest(region, via) {
                self.inlet.evidence.hear_digest(via, region, &digest);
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
            Some(Ok(true)) => self.inlet.evidence.note_held(&head.origin, via, head.last),
            Some(Err(forged)) => self.note_forgery(via, &forged),
            Some(Ok(false)) | None => {}
        }
    }

    fn hear_clock(&self, via: &RegionName, answer: ClockAnswer) {
        if self.state.region(|region| is_guest(region, via)) {
            return;
        }
        self.inlet.evidence.hear_clock(via, answer, self.clock.monotonic());
    }

    fn hear_counted_time(&self, via: &RegionName, told: &bytes::Bytes, round_trip: Duration) {
        if !self.state.region(|region| is_guest(region, via)) {
            self.inlet.evidence.time.hear_region(via, told, round_trip);
        }
    }
}

/// Nothing that a guest says may stop a member from writing.
fn is_guest(known: &Region, other: &RegionName) -> bool {
    known.membership().status(other) == Some(Status::Guest)
}
