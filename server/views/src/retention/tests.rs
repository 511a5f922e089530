//! Deleting, rules and compaction over real logs and stores, compared with a plain list of the events.

mod expiry;
mod topics;
mod winners;

use std::collections::BTreeSet;
use std::sync::Arc;

use anabranch_core::ReadOrder;
use anabranch_core::retention::{DELETED, Rule};
use anabranch_core::stamp::EPOCH_UNIX_MS;
use anabranch_log::store::Compactor;

use super::*;
use crate::read::testing::{Known, Site, event, global, settle, world};
use crate::read::{self, Content, From, Reader, Spec, Tuning};

async fn read(site: &Arc<Site>, spec: Spec) -> Vec<Dot> {
    let mut reader =
        Reader::open(Arc::clone(site), spec, Tuning { batch_events: 7, ..Tuning::DEFAULT })
            .await
            .unwrap();
    let mut dots = Vec::new();
    while let Some(frame) = reader.next().await.unwrap() {
        match frame.content {
            Content::Batch(events) => dots.extend(events.iter().map(|one| one.event.dot())),
            Content::Runs(runs) => {
                dots.extend(runs.iter().flat_map(|run| run.slice.events()).map(|one| one.dot()))
            }
            _ => {}
        }
    }
    dots
}

/// Reads in every way, and expects all events but those that are `gone`.
async fn check(site: &Arc<Site>, gone: &BTreeSet<Dot>) {
    for (order, known) in [(ReadOrder::Regional, site.known()), (ReadOrder::Global, global(site))] {
        for (target, prefix) in [
            (Target::All, ""),
            (Target::Category("order".into()), "order"),
            (Target::Stream("cart-1".into()), "cart-1"),
        ] {
            let kept = known
                .iter()
                .filter(|one| one.stream.starts_with(prefix) && !gone.contains(&one.dot));
            let mut kept: Vec<_> = kept.map(|one| one.dot.clone()).collect();
            let spec = Spec { order, ..Spec::of(target) };
            assert_eq!(read(site, spec.clone()).await, kept, "{spec:?}");
            assert_eq!(read(site, Spec { runs: true, ..spec.clone() }).await, kept, "{spec:?}");
            assert_eq!(read(site, Spec { max_events: Some(2), ..spec.clone() }).await, kept[..2]);
            kept.reverse();
            assert_eq!(
                read(site, Spec { direction: read::Direction::Backwards, from: From::End, ..spec })
                    .await,
                kept
            );
        }
    }
}

/// Sweeps at `ms`, and returns the number of records.
fn sweep(site: &Site, ms: u64) -> usize {
    let mut sweeper = Sweeper::default();
    sweeper.begin(site, EPOCH_UNIX_MS + ms);
    let mut records = Vec::new();
    while !sweeper.is_done() {
        records.extend(sweeper.step(site).map(|record| vec![record.event()]));
    }
    site.append(ms, records.clone());
    records.len()
}

fn round(compactor: &mut Compactor, site: &Site) {
    compactor.begin(site.region(|region| region.retention().deleted().clone())).unwrap();
    while !compactor.is_done() {
        compactor.step(&|| ()).unwrap();
    }
}

fn dots_of(known: Vec<Known>, stream: &str) -> Vec<Dot> {
    known.into_iter().filter(|one| one.stream == stream).map(|one| one.dot).collect()
}

#[tokio::test]
async fn readers_see_exactly_what_stays_before_and_after_compaction() {
    for seed in 0..6 {
        let sites = world(seed, 120);
        let most = 2 + 5 * seed;
        let rule = |name: &str, rule: Result<_, _>| {
            Record::Rule(Scope::Category(name.into()), Rule::into(rule.unwrap())).event()
        };
        let rules = vec![
            rule("cart", Rule::new(Some(most), None)),
            rule("order", Rule::new(None, Some(1_000))),
        ];
        let mut gone: BTreeSet<_> = dots_of(sites[0].known(), "plain").into_iter().collect();
        sites[0].append(2_000, vec![rules, vec![event("plain", DELETED, 0)]]);
        sites[1].append(1_999, vec![vec![event("plain", "Concurrent", 1)]]);
        settle(&sites, 2_001);
        // Each region has its own order, and none knows of the other's sweep.
        assert!(sites.iter().take(1 + seed as usize % 3).all(|site| sweep(site, 2_060) == 2));
        settle(&sites, 2_060);
        assert_eq!(sweep(&sites[2], 2_060), 0, "nothing is left to delete");

        for stream in ["cart-1", "cart-2"] {
            gone.extend(dots_of(global(&sites[0]), stream).into_iter().rev().skip(most as usize));
        }
        let is_old = |one: &Known| {
            one.stream.starts_with("order") && one.stamp.unix_ms() <= EPOCH_UNIX_MS + 1_060
        };
        gone.extend(sites[0].known().into_iter().filter(is_old).map(|one| one.dot));
        for site in &sites {
            check(site, &gone).await;
            round(&mut Compactor::new(site.store().clone()), site);
            assert!(!site.stubs().is_empty() && site.stubs().is_subset(&gone));
            check(site, &gone).await;
        }
    }
}

#[tokio::test]
async fn a_truncation_goes_by_the_revisions_of_its_region() {
    let sites = world(1, 120);
    let cuts =
        vec![(Scope::Stream("cart-1".into()), before_revision(&*sites[1], "cart-1", 9).unwrap())];
    sites[1].append(2_000, vec![vec![Record::Deleted { not_before: Stamp::ZERO, cuts }.event()]]);
    settle(&sites, 2_001);
    check(&sites[0], &dots_of(sites[1].known(), "cart-1").into_iter().take(9).collect()).await;
}

/// Returns a region with several segments, in which the 20 events of `gone-1` are deleted.
fn with_deleted(bytes: usize) -> Arc<Site> {
    let site = Site::new("eu", &["eu"], 100);
    (0..20).for_each(|ms| {
        site.append(ms, vec![vec![event("gone-1", "A", bytes), event("kept-1", "A", 500)]])
    });
    site.append(20, vec![vec![event("gone-1", DELETED, 0), event("kept-1", "A", 5_000)]]);
    site
}

#[test]
fn a_few_deleted_bytes_wait_without_being_read_again_and_then_go_too() {
    let site = with_deleted(1);
    let mut compactor = Compactor::new(site.store().clone());
    round(&mut compactor, &site);
    assert!(compactor.waste() > 0 && site.stubs().is_empty());
    site.flip_log();
    (0..99).for_each(|_| round(&mut compactor, &site));
    site.flip_log();
    round(&mut compactor, &site);
    assert_eq!((compactor.waste(), site.stubs().len()), (0, 20));
}

#[test]
fn a_failed_sync_and_a_power_loss_at_any_step_of_compaction_lose_nothing() {
    for failing in 1..=12 {
        let site = with_deleted(500);
        let whole = site.region(Region::clone);
        let mut compactor = Compactor::new(site.store().clone());
        compactor.begin(whole.retention().deleted().clone()).unwrap();
        site.disk.fail_sync(failing);
        while !compactor.is_done() {
            let _ = compactor.step(&|| ());
            let mut replayed = Region::new();
            site.after_power_loss(failing).iter().for_each(|command| drop(replayed.apply(command)));
            assert!(replayed == whole, "sync {failing}");
        }
        site.disk.fail_sync(1_000);
        round(&mut compactor, &site);
        assert_eq!(site.stubs().len(), 20);
    }
}

#[test]
fn a_limit_on_events_counts_the_copies_of_a_retry_once() {
    let [eu, us] = ["eu", "us"].map(|region| Site::new(region, &["eu", "us"], 4));
    eu.finalize();
    let id = Some(anabranch_core::EventId([1; 16]));
    let retried = || vec![vec![anabranch_core::Event { id, ..event("level-1", "Set", 5) }]];
    eu.append(1, vec![vec![event("level-1", "Set", 4)]]);
    eu.append(2, retried());
    us.append(3, retried());
    eu.import(&us, 10);
    let deleted = |most| {
        let cut = too_many(&*eu, "level-1", most).unwrap().unwrap_or_default();
        eu.known().iter().filter(|one| cut.covers_dot(&one.dot)).count()
    };
    assert_eq!([1, 2].map(deleted), [1, 0]);
    eu.append(4, vec![vec![event("level-1", "Set", 6)]]);
    assert_eq!([1, 2, 3].map(deleted), [3, 1, 0]);
}
