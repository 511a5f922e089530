//! Drills: a disaster strikes while the clients of all features work, and an operator runs the real repair procedures.
//!
//! The operator interrupts the procedures, and repeats them. A repair changes the history on purpose, so the
//! [law of repairs](judge) replaces the other laws.
//!
//! Source: docs/adr/0056-one-replay.md.

mod box_office;
mod clocks;
mod disasters;
mod hands;
mod judge;
mod operator;
mod staging;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use rand::seq::IndexedRandom;

use self::disasters::Disaster;
use self::hands::Hands;
use self::operator::Operator;
use super::{Findings, Run, Settings};
use crate::cluster::{Cluster, Shape};
use crate::journal::Journal;
use crate::nemesis::{Fault, Plan, What};
use crate::world::seeds;

/// Longest drill. Each step of the operator has a shorter limit of its own.
const LASTS_MAX: Duration = Duration::from_secs(1_500);

/// Runs the drill of a seed.
pub(super) fn run(settings: &Settings) -> anyhow::Result<Findings> {
    let seed = settings.seed;
    let features = settings.choice.features_of(seed).map_err(anyhow::Error::msg)?;
    let mut shape = Shape::draw(seed, &features);
    let mut random = seeds::rng(seed, "drill");
    let disaster = *Disaster::ALL.choose(&mut random).expect("there are disasters");
    let struck = random.random_range(0..shape.regions());
    shape.backs_up |= matches!(disaster, Disaster::EverythingLost | Disaster::DisksCopied);
    if disaster == Disaster::DisksCopied {
        shape.nodes[struck] = 1;
    }
    if disaster == Disaster::MajorityLost {
        shape.nodes[struck] = shape.nodes[struck].max(3);
    }
    // The workloads expect losses only in the regions that the plan names. No nemesis carries it out.
    let lost = |region| Fault { at: LASTS_MAX, until: LASTS_MAX, what: What::LostRegion(region) };
    let plan = Plan { faults: (0..shape.regions()).map(lost).collect(), ..Plan::calm() };
    let journal = Journal::new(settings.echo);
    journal
        .note(format!("seed {seed}: {shape}; {features}; {disaster:?} in region {}", struck + 1));
    let mut run = Run::new(settings, features, Cluster::new(seed, shape, false, journal)?, plan);

    let hands = Hands::default();
    let operator = Operator::new(&run, struck, hands.clone(), random);
    let verdict = Rc::new(RefCell::new(None));
    let judged = Rc::clone(&verdict);
    run.cluster.near_host("operator", async move {
        judged.replace(Some(operator.drill(disaster).await));
        Ok(())
    });
    loop {
        if let Some(verdict) = verdict.take() {
            run.cluster.journal().note(format!("{} facts were judged", verdict.facts));
            return Ok(run.findings_of(verdict));
        }
        ensure!(run.cluster.elapsed() < LASTS_MAX, "the drill did not end");
        run.cluster.step()?;
        hands.work(&mut run.cluster);
    }
}
