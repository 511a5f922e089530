//! Gets the payloads that bundles lack from the other holders.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::codec::Reader;
use anabranch_core::planted::{self, Bug};
use anabranch_core::signing::SignedHead;
use anabranch_core::{Bundle, Dot, Origin, RegionName, Seq, Stamp};
use anabranch_gossip::{Gossip, LinkStatus};
use anyhow::{Context, Result, ensure};
use futures_util::future::join_all;
use tokio::sync::watch;

use super::Waits;
use super::give::give;
use super::wire::{Given, Question, Roster, SPANS_MAX, Span};
use crate::apply::state::ShardState;
use crate::exchange::keys;
use crate::exchange::recall::ask_last_received;

/// Longest wait for payloads. The end of a silent session ends it much earlier.
const GIVE_WITHIN: Duration = Duration::from_secs(30);
/// Longest wait for a roster.
const ROSTER_WITHIN: Duration = Duration::from_secs(2);

/// An event whose payload other holders may still give.
#[derive(Debug, Clone)]
pub(crate) struct Waiting {
    pub(super) at: Dot,
    /// The holders, each with the reason why it gave nothing.
    pub(super) holders: BTreeMap<RegionName, String>,
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "imports wait for the payload of {}", self.at)?;
        for (holder, why) in &self.holders {
            write!(
                f,
                "; {holder} may have it ({why}): reconnect {holder}, or give the payload up with \
                 `anabranch residency waive {holder}`"
            )?;
        }
        write!(f, " (docs/runbooks/payloads-missing.md)")
    }
}

/// A bundle that lacks payloads.
struct Want {
    span: Span,
    holders: BTreeSet<RegionName>,
}

/// One attempt to complete a sequence of bundles. It asks ahead, so that many bundles share a round trip.
pub(crate) struct Supply<'a> {
    state: &'a Arc<ShardState>,
    waits: &'a Waits,
    gossip: &'a Weak<watch::Receiver<Option<Gossip>>>,
    own: RegionName,
    wants: Vec<Want>,
    /// Number of wants that are settled.
    done: usize,
    /// Last answer of each holder, by the number of the want, or the reason why it gave none.
    answers: BTreeMap<RegionName, Result<BTreeMap<usize, Vec<Bundle>>, String>>,
    /// Rosters of the logs that know the newest change of the members.
    rosters: Option<Vec<Roster>>,
}

impl<'a> Supply<'a> {
    /// Returns `None` if the bundles have all payloads of which this region is a holder.
    pub(crate) fn for_bundles<'b>(
        state: &'a Arc<ShardState>,
        waits: &'a Waits,
        gossip: &'a Weak<watch::Receiver<Option<Gossip>>>,
        bundles: impl IntoIterator<Item = &'b Bundle>,
    ) -> Option<Self> {
        let mut resident = bundles.into_iter().filter(|bundle| bundle.has_resident()).peekable();
        resident.peek()?;
        let own = state.region(|region| Some(region.origin()?.region.clone()))?;
        let wants: Vec<_> = resident
            .map(|bundle| Want {
                span: Span::of(bundle),
                holders: lacking(bundle, &own).into_keys().collect(),
            })
            .filter(|want| !want.holders.is_empty())
            .collect();
        (!wants.is_empty() && !planted::is(Bug::ImportedWithoutPayload)).then(|| Self {
            state,
            waits,
            gossip,
            own,
            wants,
            done: 0,
            answers: BTreeMap::new(),
            rosters: None,
        })
    }

    /// Returns the next bundle with all payloads that can be had. Their keys are durable on this node by then.
    /// A payload that no holder has may be that of a deleted event, so only the status tells whether one is missing.
    ///
    /// # Errors
    /// [`Waiting`], which the status shows too. A further call for the same bundle asks anew.
    pub(crate) async fn complete(&mut self, bundle: &Bundle) -> Result<Bundle, Waiting> {
        let mut bundle = bundle.clone();
        let mut open = lacking(&bundle, &self.own);
        if open.is_empty() {
            return Ok(bundle);
        }
        // The own log has events of a snapshot that replaces it. The region that wrote an event is the next best.
        let mut holders: Vec<_> = open.keys().cloned().collect();
        holders.sort_by_key(|holder| (*holder != self.own, *holder != bundle.origin().region));
        let mut silent = Vec::new();
        for holder in holders {
            if !open.contains_key(&holder) {
                continue;
            }
            match self.copies(&holder).await {
                Ok(copies) => {
                    for copy in copies {
                        bundle = bundle.filled_from(&copy).withheld_for(&self.own);
                        open = lacking(&bundle, &self.own);
                    }
                }
                Err(why) => silent.push((holder, why)),
            }
        }
        self.check_final(&bundle, &open, silent).await?;
        self.waits.end(bundle.origin());
        self.done += 1;
        Ok(bundle)
    }

    /// Checks that none of the `silent` holders is worth waiting for.
    async fn check_final(
        &mut self,
        bundle: &Bundle,
        open: &BTreeMap<RegionName, Seq>,
        silent: Vec<(RegionName, String)>,
    ) -> Result<(), Waiting> {
        let mut waiting = None;
        for (holder, why) in silent {
            let Some(&seq) = open.get(&holder) else { continue };
            let at = Dot { origin: bundle.origin().clone(), seq };
            if holder == self.own || !self.is_given_up(&holder, &at, bundle.stamp()).await {
                let holders = BTreeMap::new();
                waiting.get_or_insert(Waiting { at, holders }).holders.insert(holder, why);
            }
        }
        let Some(waiting) = waiting else { return Ok(()) };
        self.answers.clear();
        self.rosters = None;
        self.waits.begin(waiting.clone());
        Err(waiting)
    }

    /// Returns all that a holder has of the next want, or the reason why that is not known.
    async fn copies(&mut self, holder: &RegionName) -> Result<Vec<Bundle>, String> {
        loop {
            match self
                .answers
                .get_mut(holder)
                .map(|answer| answer.as_mut().map(|all| all.remove(&self.done)))
            {
                Some(Ok(Some(copies))) => return Ok(copies),
                Some(Err(why)) => return Err(why.clone()),
                Some(Ok(None)) | None => {}
            }
            let answer = self.ask(holder).await.map_err(|error| error.to_string());
            self.answers.insert(holder.clone(), answer);
        }
    }

    /// Asks a holder about the next want, and about some after it.
    async fn ask(&self, holder: &RegionName) -> Result<BTreeMap<usize, Vec<Bundle>>> {
        let numbers =
            (self.done..self.wants.len()).filter(|nth| self.wants[*nth].holders.contains(holder));
        let numbers: Vec<_> = numbers.take(SPANS_MAX).collect();
        let spans = numbers.iter().map(|nth| self.wants[*nth].span.clone()).collect();
        let Given { life, is_guest, found } = self.fetch(holder, spans).await?;
        let mut answer = BTreeMap::new();
        let mut received = BTreeMap::new();
        for (nth, found) in numbers.into_iter().zip(found) {
            let Span { origin, last, .. } = &self.wants[nth].span;
            // The node that has answered may be behind its leader. A guest may have no importer to ask.
            if found.is_none() && *holder != self.own && !is_guest {
                if !received.contains_key(origin) {
                    received.insert(origin, self.last_received(holder, origin).await);
                }
                if life == *origin || received[origin].is_none_or(|received| received >= *last) {
                    break;
                }
            }
            answer.insert(nth, found.unwrap_or_default());
        }
        ensure!(answer.contains_key(&self.done), "its node is behind, or has no leader");
        Ok(answer)
    }

    async fn fetch(&self, holder: &RegionName, spans: Vec<Span>) -> Result<Given> {
        if *holder == self.own {
            let state = Arc::clone(self.state);
            let own = self.own.clone();
            return blocking(move || give(&state, &own, &spans)).await;
        }
        let gossip = self.gossip().context("gossip does not run")?;
        let shard = self.wants[0].span.origin.shard;
        let given =
            Given::decode(Question::Give(spans).ask(&gossip, holder, shard, GIVE_WITHIN).await?)?;
        // An excluded region has not fetched the keys of these payloads.
        let copies: Vec<_> = given.found.iter().flatten().flatten().cloned().collect();
        keys::fetch(self.state, self.gossip, holder, &copies).await?;
        Ok(given)
    }

    /// Returns the last event of `origin` that a holder has logged or queued. `None` if its leader does not answer.
    async fn last_received(&self, holder: &RegionName, origin: &Origin) -> Option<Seq> {
        let gossip = self.gossip()?;
        let answer = ask_last_received(&gossip, holder, origin).await?;
        let signed = SignedHead::decode(&mut Reader::new(answer)).map_or(Seq(0), |head| head.last);
        let link = gossip.links(origin.shard).into_iter().find(|link| link.region == *holder)?;
        Some(signed.max(link.holds.seq(origin)))
    }

    async fn is_given_up(&mut self, holder: &RegionName, at: &Dot, stamp: Stamp) -> bool {
        if self.waits.is_waived(holder) {
            return true;
        }
        if self.rosters.is_none() {
            self.rosters = self.ask_rosters(at).await;
        }
        self.rosters.iter().flatten().any(|roster| roster.gives_up(holder, stamp))
    }

    /// Returns `None` unless a neighbour that holds the event answers. Other logs may not know that a holder has joined.
    async fn ask_rosters(&self, at: &Dot) -> Option<Vec<Roster>> {
        let gossip = &self.gossip()?;
        let shard = at.origin.shard;
        let ask = |link: LinkStatus| async move {
            let answer = Question::Roster.ask(gossip, &link.region, shard, ROSTER_WITHIN).await;
            Some((Roster::decode(answer.ok()?).ok()?, link.holds.covers_dot(at)))
        };
        let answers = join_all(gossip.links(shard).into_iter().map(ask)).await;
        let (mut rosters, holds): (Vec<_>, Vec<_>) = answers.into_iter().flatten().unzip();
        rosters.push(self.state.region(Roster::of));
        let newest = rosters.iter().map(|roster| roster.change).max()?;
        rosters.retain(|roster| roster.change == newest);
        holds.contains(&true).then_some(rosters)
    }

    fn gossip(&self) -> Option<Gossip> {
        self.gossip.upgrade().and_then(|gossip| gossip.borrow().clone())
    }
}

/// Returns the holders of the payloads that `own` lacks, `own` among them. Each has the first such event that names it.
fn lacking(bundle: &Bundle, own: &RegionName) -> BTreeMap<RegionName, Seq> {
    let mut missing = bundle.missing(own);
    missing.dedup_by(|later, earlier| later.1 == earlier.1);
    let named = missing
        .iter()
        .rev()
        .flat_map(|(seq, holders)| holders.regions().map(move |name| (name, *seq)));
    named.collect()
}
