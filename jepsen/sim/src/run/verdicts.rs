//! Collects the evidence of a finished run, and checks it.

use std::collections::BTreeSet;
use std::mem::take;

use anabranch_core::region::REMEMBERED_BYTES;
use anabranch_history::checks::{self, Verdict};
use anabranch_history::evidence::{Death, Evidence, Expectations, Recovery, RightClocks};
use anabranch_history::{Case, Reports};

use super::{Findings, Run, backups, observe, workloads};
use crate::cluster::{NodeAt, region_name};
use crate::feature::Feature;
use crate::nemesis::{Kind, What};
use crate::panics;
use crate::world::EPOCH_MS;

impl Run {
    pub(super) fn judge(self, recovery: Recovery) -> Findings {
        let mut gathered = take(&mut *self.shared.lock());
        let mut recovery = recovery;
        recovery.not_converged.append(&mut gathered.unread);
        gathered.subscribed.sort_by(|one, other| one.name.cmp(&other.name));
        let evidence = Evidence {
            history: self.ledger.history(),
            regions: take(&mut gathered.regions),
            selections: take(&mut gathered.selections),
            served: take(&mut gathered.served),
            listed: take(&mut gathered.listed),
            prints: take(&mut gathered.prints),
            blames: take(&mut gathered.blames),
            subscribed: take(&mut gathered.subscribed),
            deaths: self.deaths(),
            recovery: Some(recovery),
            expectations: self.expectations(),
            ..Evidence::default()
        };
        let reports = self.complete(gathered.reports, &evidence);
        let verdicts = checks::with_reports(&evidence, &reports);
        self.findings(evidence, verdicts)
    }

    /// Adds what only a look into the nodes shows.
    fn complete(&self, mut reports: Reports, evidence: &Evidence) -> Reports {
        let shape = self.cluster.shape();
        let is_left = |node: &str| evidence.prints.contains_key(node);
        let reference = shape.reference.map(region_name);
        reports.logs = observe::logs(&self.cluster, |node| {
            is_left(node) && reference.as_ref().is_none_or(|region| node.starts_with(region))
        });
        let lost = self.nemesis.plan().lost();
        let seats = self.cluster.seats().filter(|seat| lost.contains(&seat.at.0));
        let deleted = Vec::from_iter(seats.flat_map(|seat| seat.deleted()));
        let lost_deletions = reports.log().iter().filter(|one| {
            deleted.iter().any(|it| it.has(&one.event.stream, &one.dot.origin, one.dot.seq))
        });
        reports.lost_deletions = lost_deletions.map(|one| one.dot.clone()).collect();
        if !evidence.expectations.hold_back().is_empty() {
            reports.final_in_shards = observe::final_in_shards(&self.cluster);
        }
        reports.reference = reference;
        reports.moves_events = self.features.has_any(&[Feature::Purging, Feature::Archive]);
        reports.unrecorded =
            workloads::of(&self.features).flat_map(|it| it.streams).copied().collect();
        reports.access = observe::access(&self.cluster);
        reports.access.retain(|node, _| is_left(node));
        if shape.has_residency {
            self.cluster.search_files();
            self.cluster.search_backups();
            reports.sightings = self.cluster.sightings().lock().clone();
            reports.custody.has_encrypted_disks = shape.encrypts;
        }
        // The hash makes two runs of a seed comparable.
        let Reports { met, told, sessions, backups, lived, decisions, custody, sightings, .. } =
            &reports;
        let all = (met, told, sessions, backups, lived, decisions, custody, sightings);
        let all = format!(
            "{all:?} {:?}",
            (
                &reports.alarms,
                &reports.followed,
                &reports.hooks,
                &reports.payments,
                &reports.workers
            )
        );
        let hash = blake3::hash(all.as_bytes()).to_hex();
        self.cluster.journal().note(format!("reports of the workloads: {hash:.16}"));
        reports
    }

    pub(super) fn findings(&self, evidence: Evidence, verdicts: Vec<Verdict>) -> Findings {
        let mut reached = self.wear.reached(&self.cluster);
        reached.extend(self.crashes.iter().flat_map(|crashes| &crashes.reached));
        reached.extend(backups::reached(&self.cluster));
        Findings {
            features: self.features.clone(),
            shape: self.cluster.shape().clone(),
            plan: self.nemesis.plan().clone(),
            struck: self.nemesis.struck().clone(),
            reached,
            evidence,
            healed: self.healed,
            verdicts,
            journal: self.cluster.journal().clone(),
            simulated: self.cluster.elapsed(),
        }
    }

    /// Returns the findings of a run that a fork has split. Of the usual checks, only that of the processes is added.
    pub(super) fn findings_of(&self, verdict: Verdict) -> Findings {
        let evidence = Evidence {
            history: self.ledger.history(),
            deaths: self.deaths(),
            ..Evidence::default()
        };
        let verdicts = vec![checks::processes::check(&Case::new(&evidence)), verdict];
        self.findings(evidence, verdicts)
    }

    /// Returns what the system still promises after the faults that cannot be undone.
    pub(super) fn expectations(&self) -> Expectations {
        // A region that was rebuilt or restored from an old copy counts as lost for the others. They keep its
        // events that they already have, and accept none from its new life unless it is renewed.
        let lost: BTreeSet<String> =
            self.nemesis.plan().lost().into_iter().map(region_name).collect();
        let rebuilt = self.nemesis.plan().active().filter_map(|(_, fault)| match fault.what {
            What::RebuiltRegion(region) => Some(region_name(region)),
            _ => None,
        });
        let plan = self.nemesis.plan();
        Expectations {
            rebuilt: rebuilt.collect(),
            parked: plan.parked().into_iter().map(region_name).collect(),
            left: plan.changed_by(Kind::LeftRegion).into_iter().map(region_name).collect(),
            lost,
            forgets_producers: self.cluster.shape().remembered < REMEMBERED_BYTES,
            right_clocks: self.right_clocks(),
        }
    }

    fn right_clocks(&self) -> Option<RightClocks> {
        let wrong: BTreeSet<usize> = self
            .nemesis
            .plan()
            .active()
            .filter(|(_, fault)| matches!(fault.what, What::Jump { .. } | What::Drift(..)))
            .flat_map(|(_, fault)| fault.what.nodes())
            .map(|at| at.0)
            .collect();
        let all = self.cluster.shape().regions();
        let right = (0..all).filter(|region| !wrong.contains(region)).map(region_name);
        let regions: BTreeSet<String> = right.collect();
        // If most clocks were wrong in the same way, the regions with right clocks could not know.
        let most = regions.len() * 2 > all;
        (most && !self.has_waited).then_some(RightClocks { began_unix_ms: EPOCH_MS, regions })
    }

    pub(super) fn deaths(&self) -> Vec<Death> {
        let excuse = |at: NodeAt, why: &str| {
            if self.wear.excuses(at, why) {
                return Some("damaged heads of purged events".to_owned());
            }
            let mut faults = self.nemesis.plan().active();
            faults.find_map(|(_, fault)| match fault.what {
                What::FailedSync(node) if node == at && why.contains("injected sync failure") => {
                    Some("a failed fsync".to_owned())
                }
                What::RottenBit(node, _) if node == at && why.contains("damaged") => {
                    Some("a flipped bit".to_owned())
                }
                _ => None,
            })
        };
        let ended = self.cluster.seats().flat_map(|seat| {
            let at = seat.at;
            seat.deaths().into_iter().map(move |why| (at, why))
        });
        let mut deaths: Vec<Death> = ended
            .map(|(at, why)| Death { excuse: excuse(at, &why), node: at.to_string(), why })
            .collect();
        let panics = panics::take().into_iter();
        deaths.extend(panics.map(|why| Death {
            node: "a task of a node or a client".into(),
            why,
            excuse: None,
        }));
        deaths
    }
}
