//! Takes in what other regions send. The leader's importer keeps it, within a limit on its bytes.

mod sink;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anabranch_core::import::{Batch, Held, Importer, Witnesses};
use anabranch_core::region::Region;
use anabranch_core::signing::SignedHead;
use anabranch_core::{Context, Digest, Origin, RegionName, Seq};
use anabranch_gossip::OfferError;
use parking_lot::Mutex;
pub(crate) use sink::InletSink;
use tokio::sync::{Notify, watch};

use super::forks::Fork;
use super::payloads::Waits;
use crate::apply::state::ShardState;
use crate::guard::evidence::Evidence;

/// Importer of the current leadership, if this node leads.
pub(crate) struct Inlet {
    /// Lock order: the region first, then the importer. The importer may also be locked alone.
    importer: Mutex<Option<Importer>>,
    /// Wakes the leader, when another region has offered something.
    offered: Arc<Notify>,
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
    /// Regions that now have another incarnation than the one that this region knows.
    reborn: Mutex<BTreeMap<RegionName, Origin>>,
    /// Forks that this leadership has found by comparing with other regions.
    forks: Mutex<Vec<Fork>>,
    /// Text for people that says why the log does not get the snapshot that it needs.
    behind: Mutex<Option<String>>,
    /// Bytes of one origin's bundles that may wait for import.
    queue_bytes: usize,
    pub(crate) evidence: Arc<Evidence>,
}

impl Inlet {
    pub(crate) fn new(evidence: Arc<Evidence>, offered: Arc<Notify>, queue_bytes: usize) -> Self {
        Self {
            importer: Mutex::new(None),
            offered,
            lacks_key: Notify::new(),
            began_as_guest: AtomicBool::default(),
            waits: Waits::default(),
            keyless: Mutex::default(),
            taken: watch::Sender::new(0),
            heard: watch::Sender::new(0),
            reborn: Mutex::default(),
            forks: Mutex::default(),
            behind: Mutex::default(),
            queue_bytes,
            evidence,
        }
    }

    pub(crate) fn last_received(
        &self,
        region: &Region,
        origin: &Origin,
    ) -> Result<Option<SignedHead>, OfferError> {
        let importer = self.importer.lock();
        Ok(importer.as_ref().ok_or(OfferError::NotLeader)?.last_received(region, origin))
    }

    pub(crate) fn set_forks(&self, forks: Vec<Fork>) {
        *self.forks.lock() = forks;
    }

    /// Returns the forks that comparisons have shown, and those that the importer has met.
    pub(crate) fn forks(&self) -> Vec<Fork> {
        let mut forks = self.forks.lock().clone();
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

    /// Sets why the log does not get the snapshot that it needs. Logs each reason once.
    pub(crate) fn set_behind(&self, why: Option<String>) {
        let problem = why.map(|why| {
            format!(
                "this region lacks events that are purged: {why} (docs/runbooks/region-set-back.md)"
            )
        });
        let before = std::mem::replace(&mut *self.behind.lock(), problem.clone());
        if problem.is_some() && problem != before {
            tracing::warn!(problem, "this region cannot catch up yet");
        }
    }

    /// Begins a leadership with an empty importer, or ends it with `None`.
    pub(crate) fn set(&self, importer: Option<Importer>) {
        *self.importer.lock() = importer;
        self.evidence.set_forgetful(None);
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

    /// Returns true if bundles of an origin wait for import.
    pub(crate) fn has_queued(&self, region: &Region, origin: &Origin) -> bool {
        self.importer.lock().as_ref().is_some_and(|importer| importer.bytes_of(region, origin) > 0)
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
        let reborn = self.reborn.lock().values().cloned().collect::<Vec<_>>();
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
        let trouble = self.evidence.trouble().or_else(|| self.behind.lock().clone());
        trouble.or_else(|| self.unconfirmed(&self.evidence.own()?.region))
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
