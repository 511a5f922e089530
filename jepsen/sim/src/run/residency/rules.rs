//! Categories of these runs, and the operators who set their rules, move their homes and waive lost holders.

use std::collections::BTreeSet;

use anabranch_client::{Context, HandOver};
use anabranch_core::residency::{Holders, stream_of};
use futures_util::future::join_all;
use rand::Rng;
use tokio::time::sleep;

use super::{Actor, PAUSE};
use crate::cluster::{Shape, region_name};
use crate::nemesis::{Kind, Plan};
use crate::run::hosts::Stage;

/// Category of the first founder.
pub const SOLO: &str = "solo";
/// Category of the first two founders.
pub const PAIR: &str = "pair";
/// Category of the same two, with a home that moves.
pub const HOMED: &str = "homed";
/// Category of all founders but the first. Its rule is a pattern.
pub const ZONE: &str = "zone";
/// Category whose rule changes all the time.
pub const MOVING: &str = "moving";
/// Category without a rule.
pub const OPEN: &str = "open";
/// Category without a rule, and with a home that moves. It draws mixed appends towards excluded regions.
pub const HUB: &str = "hub";

/// Parts that the regions have in a run.
#[derive(Clone)]
pub struct Cast {
    founders: Vec<usize>,
    /// Lost regions but the first one that is sealed. A seal must get through without a waiver of its own region.
    to_waive: BTreeSet<usize>,
    pub lost: BTreeSet<usize>,
    pub lost_with_homes: BTreeSet<usize>,
}

impl Cast {
    pub fn new(shape: &Shape, plan: &Plan) -> Self {
        let leaving = plan.changed_by(Kind::LeftRegion);
        let sealed = &plan.changed_by(Kind::SealedRegion) | &plan.changed_by(Kind::RenewedRegion);
        let first_sealed = sealed.union(&leaving).take(1).copied().collect();
        Self {
            founders: (0..shape.regions()).filter(|at| !shape.guests.contains(at)).collect(),
            to_waive: &plan.lost() - &first_sealed,
            lost: plan.lost(),
            lost_with_homes: plan.lost_with_homes(),
        }
    }

    /// Returns the holders of a category whose rule never changes.
    pub fn holders(&self, category: &str) -> Option<Holders> {
        named(match category {
            SOLO => &self.founders[..1],
            PAIR | HOMED => &self.founders[..2],
            ZONE => &self.founders[1..],
            _ => &[],
        })
    }
}

fn named(regions: &[usize]) -> Option<Holders> {
    Holders::new(regions.iter().filter_map(|at| region_name(*at).parse().ok())).ok()
}

impl Actor {
    /// Returns true once the session covers the fixed rule of a category, if it has one. Sets a missing rule.
    pub(super) async fn sees_rule(&self, category: &str) -> bool {
        let Some(holders) = self.cast.holders(category) else { return true };
        let name = if category == ZONE { "zo*" } else { category };
        let rules = self.client.read_stream(stream_of(name)).limit(1).timeout(4 * PAUSE);
        let Ok(rules) = rules.collect().await else { return false };
        if rules.is_empty() {
            let _ = self.client.set_residency(name, holders.names()).keep_existing(true).await;
        }
        !rules.is_empty()
    }

    pub(super) async fn operate(mut self) {
        self.custody().busy.insert(self.name.clone());
        let here = region_name(self.home);
        while self.stage() == Stage::Work {
            let homed = if self.random.random() { HOMED } else { HUB };
            match self.random.random_range(0..6) {
                0 => drop(self.client.homes().hand_over(HandOver::category(homed, &here)).await),
                1..3 => drop(self.client.homes().declare(homed, &here).await),
                _ => self.change_rule().await,
            }
            self.pause(6 * PAUSE).await;
        }
        self.custody().busy.remove(&self.name);
        // A waiver ends with its leader.
        while self.stays() && self.stage() != Stage::Read {
            for holder in self.cast.to_waive.clone() {
                for lost in self.cast.lost.clone() {
                    if self.lacks_events_of(lost).await {
                        let _ = self.connect(self.home).waive_holder(region_name(holder)).await;
                    }
                }
            }
            sleep(5 * PAUSE).await;
        }
    }

    /// Returns true if another region holds events of the region `lost` that this one lacks.
    async fn lacks_events_of(&mut self, lost: usize) -> bool {
        let name = region_name(lost);
        let mut held = vec![0; self.regions()];
        let gone = self.cast.lost.clone();
        for region in (0..held.len()).filter(|region| !gone.contains(region)) {
            let status = self.connect(region).status().await.ok();
            let frontier =
                status.and_then(|it| Context::try_from(it.frontier?).ok()).unwrap_or_default();
            let of_lost = frontier.iter().filter(|(origin, _)| origin.region.as_str() == name);
            held[region] = of_lost.map(|(_, seq)| seq.0).sum();
        }
        held.iter().any(|other| *other > held[self.home])
    }

    /// Sets or removes the moving rule, and appends while it is on its way.
    async fn change_rule(&mut self) {
        let regions: Vec<_> = (0..self.regions()).filter(|_| self.random.random()).collect();
        let delays: [u32; 3] = std::array::from_fn(|_| self.random.random_range(0..8));
        let actor = &*self;
        let change = async {
            match named(&regions) {
                Some(holders) => {
                    actor.client.set_residency(MOVING, holders.names()).keep_existing(true).await
                }
                None => actor.client.remove_residency(MOVING).await,
            }
        };
        let appends = delays.map(|delay| async move {
            sleep(PAUSE / 40 * delay).await;
            actor.append(&[format!("{MOVING}-0")]).await
        });
        let _ = tokio::join!(biased; change, join_all(appends));
    }
}
