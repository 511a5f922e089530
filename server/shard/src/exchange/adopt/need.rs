//! Notices that this log lacks events which the members have purged.

use std::time::Duration;

use anabranch_core::atlas::members::Status;
use anabranch_core::signing::Scheme;
use anabranch_core::{Context, Region};
use anabranch_gossip::LinkStatus;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::Taker;
use super::wire::{Asker, Offer, Question};
use crate::exchange::payloads::caution;

/// Time without progress after which the neighbours are asked.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Longest wait for an offer, and for a quorum.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Next step of a log that cannot catch up by gossip.
#[derive(Debug)]
pub(crate) enum Need {
    /// The log must become a guest first.
    Renewal,
    /// The log can begin from the snapshot of any of these members. There is at least one.
    Snapshot(Vec<Offer>),
}

impl Taker {
    /// Returns once the log has a need. Asks other regions only while the events of some origin do not arrive.
    pub(crate) async fn await_need(&self) -> Need {
        loop {
            let before = self.state.frontier();
            let mut known = Context::new();
            self.links().iter().for_each(|link| known.merge(&link.holds));
            sleep(LOOK_EVERY).await;
            let asker = self.state.region(|region| {
                let is_stuck = known.iter().any(|(origin, seq)| {
                    seq > before.seq(origin) && region.frontier().seq(origin) == before.seq(origin)
                });
                Asker::of(region).filter(|_| is_stuck && may_need(region))
            });
            let need = match asker {
                Some(asker) => self.ask_around(asker).await,
                None => Ok(None),
            };
            match need {
                Ok(Some(need)) => return need,
                Ok(None) if known.is_empty() => {}
                Ok(None) => self.inlet.set_behind(None),
                Err(problem) => self.inlet.set_behind(Some(problem)),
            }
        }
    }

    /// Returns the open sessions with logs whose format this one has reached.
    fn links(&self) -> Vec<LinkStatus> {
        let links = self.gossip.borrow().as_ref().map(|gossip| gossip.links(self.raft.shard()));
        let format = self.state.region(Region::format);
        links.into_iter().flatten().filter(|link| link.connected && link.format == format).collect()
    }

    async fn ask_around(&self, asker: Asker) -> Result<Option<Need>, String> {
        let question = &Question::Offer(asker);
        let ask = |link: LinkStatus| async move {
            let answer = self.ask(&link.region, question, ANSWER_WITHIN).await.ok()?;
            Offer::decode(answer).ok().filter(|offer| offer.giver.region == link.region)
        };
        let offers = join_all(self.links().into_iter().map(ask)).await;
        let offers: Vec<Offer> = offers.into_iter().flatten().collect();
        if offers.iter().all(|offer| self.state.covers(&offer.purged)) {
            return Ok(None);
        }
        // Another node of this region may have applied more than this one, and have given a receipt for it.
        let Ok(index) = self.raft.read_index(ANSWER_WITHIN).await else { return Ok(None) };
        let _ = self.state.applied().wait_for(|applied| applied.index >= index).await;
        self.state.region(|region| judge(region, offers, &*self.scheme))
    }
}

fn may_need(region: &Region) -> bool {
    region.shards() == Some(1) && region.status() != Some(Status::Sealed) && !region.is_restoring()
}

/// Returns the need that the offers show, or a problem for the operator.
fn judge(
    region: &Region,
    mut offers: Vec<Offer>,
    scheme: &dyn Scheme,
) -> Result<Option<Need>, String> {
    // A giver that misses a change may be parked or sealed, and hold events that no member has.
    let newest = offers.iter().map(|offer| offer.change).max();
    offers.retain(|offer| Some(offer.change) == newest && !region.frontier().covers(&offer.purged));
    let Some(first) = offers.first().cloned() else { return Ok(None) };
    let giver = &first.giver.region;
    let caution = region.origin().map_or("", |own| caution(region, &own.region));
    if region.status().is_some_and(|status| status != Status::Guest) {
        if is_life_over(region, &offers, scheme) {
            return Ok(Some(Need::Renewal));
        }
        return Err(format!(
            "{giver} says so, without a proof that this region was rolled back or removed. If it was, save its \
             events with `anabranch export`, and start it with empty data directories{caution}"
        ));
    }
    offers.retain(|offer| offer.uncovered.is_none());
    match first.uncovered {
        Some(origin) if offers.is_empty() => Err(format!(
            "it holds events of {origin} that a snapshot of {giver} lacks. If that lasts, save them with \
             `anabranch export`, and start it with empty data directories{caution}"
        )),
        _ => Ok(Some(Need::Snapshot(offers))),
    }
}

/// Returns true if the offers prove that this log was set back or sealed. The bare word of one region among several must
/// not stop a member.
fn is_life_over(region: &Region, offers: &[Offer], scheme: &dyn Scheme) -> bool {
    let mut receipts = offers.iter().filter_map(|offer| offer.receipt.as_ref());
    let known = || offers.iter().filter(|offer| region.admits(&offer.giver));
    // A region that does not sign keeps no signatures, so it has no proof to show.
    let is_unsigned = |offer: &Offer| offer.key.or(region.key_of(&offer.giver)).is_none();
    let witnesses = if region.regions().len() > 2 { 2 } else { 1 };
    receipts.any(|word| region.origin() == Some(&word.origin) && region.has_forgotten(word, scheme))
        || known().any(|offer| !region.signs() || is_unsigned(offer))
        || known().filter(|offer| offer.is_sealed).count() >= witnesses
}
