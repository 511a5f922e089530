//! Outcomes under the policies that rank events, as reads and the list show them.

use anabranch_core::retention::{Record, Scope};

use super::*;
use crate::read::testing::play;

/// Returns the standings of the events in `cart-1` that have conflicts. Checks that the list agrees.
async fn checked(kept: &mut Kept, events: &[Known]) -> BTreeMap<Dot, Standing> {
    kept.follow();
    let asked = events.iter().map(|known| Asked {
        stream: known.stream.clone(),
        dot: known.dot.clone(),
        stamp: known.stamp,
        position: known.position,
        bundle_position: known.bundle_position,
    });
    let mut found = BTreeMap::new();
    for asked in asked.filter(|asked| asked.stream == "cart-1") {
        let dot = asked.dot.clone();
        let one =
            kept.conflicts.concurrency(ReadOrder::Regional, vec![asked], soon()).await.unwrap();
        found.extend(one.into_iter().flatten().map(|one| (dot.clone(), one.standing)));
    }
    for shown in kept.all(ReadOrder::Regional).await {
        let of = |dot: &Dot| found.get(dot).copied();
        assert!(of(&shown.conflict.events.newest()).is_none_or(|read| read == shown.standing));
        assert!(shown.winner.as_ref().and_then(of).is_none_or(|read| read == Standing::Won));
    }
    found
}

#[tokio::test]
async fn an_event_has_lost_exactly_if_a_concurrent_event_has_won() {
    for (seed, ranking) in
        (0..6).zip([Policy::FirstWriterWins, Policy::LastWriterWins].iter().cycle())
    {
        let sites = world(seed, 30);
        sites[0].append(1_500, vec![vec![policy(ranking, 1)]]);
        let mut kept = Kept::new(&sites[0]);
        let mut ms = 2_000;
        for _ in 0..3 {
            ms = play(&sites, &mut Rng(seed + ms), ms, 40) + 100;
            let events = known(&sites[0]);
            let found = checked(&mut kept, &events).await;
            for event in events.iter().filter(|event| found.contains_key(&event.dot)) {
                let mut rivals = events.iter().filter(|other| concurrent(event, other));
                let is_beaten = rivals.any(|rival| found[&rival.dot] == Standing::Won);
                assert_eq!(
                    found[&event.dot] == Standing::Lost,
                    is_beaten,
                    "seed {seed}: {}",
                    event.dot
                );
            }
            let global = kept.all(ReadOrder::Global).await;
            let mut fresh = Kept::new(&sites[0]);
            fresh.follow();
            assert!(fresh.all(ReadOrder::Global).await == global, "seed {seed}");
        }
    }
}

#[tokio::test]
async fn a_purge_changes_no_outcome() {
    for seed in 0..12 {
        let sites = world(seed, 80);
        let site = &sites[0];
        let mut events = known(site);
        let cut = events[events.len() * 2 / 3].held.clone();
        events.retain(|event| !cut.covers_dot(&event.dot));
        let cuts = vec![(Scope::Category("cart".into()), cut)];
        let deletion = Record::Deleted { not_before: Stamp::ZERO, cuts }.event();
        site.append(2_000, vec![vec![policy(&Policy::FirstWriterWins, 1)], vec![deletion]]);
        settle(&sites, 3_000);
        let mut running = Kept::new(site);
        let before = checked(&mut running, &events).await;
        let horizon = site.final_cut();
        let deleted = site.region(|region| region.retention().deleted().clone());
        let needed = running.conflicts.needed(&horizon, deleted, soon()).await.unwrap();
        site.purge_keeping(&horizon, |bundle, event| needed.keeps(bundle, event));
        assert_eq!(checked(&mut Kept::new(site), &events).await, before, "seed {seed}");
    }
}

#[tokio::test]
async fn a_policy_that_is_set_after_a_purge_gives_the_same_outcomes() {
    for seed in 0..24 {
        let [whole, purged] = [false, true].map(async |purges| {
            let sites = world(seed, 80);
            let site = &sites[0];
            let mut events = known(site);
            let cut = events[events.len() * 2 / 3].held.clone();
            events.retain(|event| !cut.covers_dot(&event.dot));
            let cuts = vec![(Scope::Category("cart".into()), cut)];
            site.append(
                2_000,
                vec![vec![Record::Deleted { not_before: Stamp::ZERO, cuts }.event()]],
            );
            settle(&sites, 3_000);
            if purges {
                let mut running = Kept::new(site);
                running.follow();
                let horizon = site.final_cut();
                let deleted = site.region(|region| region.retention().deleted().clone());
                let needed = running.conflicts.needed(&horizon, deleted, soon()).await.unwrap();
                site.purge_keeping(&horizon, |bundle, event| needed.keeps(bundle, event));
            }
            site.append(4_000, vec![vec![policy(&Policy::FirstWriterWins, 1)]]);
            checked(&mut Kept::new(site), &events).await
        });
        assert_eq!(purged.await, whole.await, "seed {seed}");
    }
}
