//! Conflicts before and after a purge.

use anabranch_core::retention::{Record, Scope};

use super::needed::is_spent;
use super::*;
use crate::read::groups::{by_dots, purged};
use crate::read::testing::play;

#[tokio::test]
async fn the_rival_of_a_survivor_holds_all_purged_events_of_its_stream() {
    let mut pairs = 0;
    for seed in 0..8 {
        let sites = world(seed, 80);
        let site = &sites[0];
        let events = known(site);
        let cut = events[events.len() / 2].held.clone();
        let cuts = vec![(Scope::Category("cart".into()), cut.clone())];
        let deletion = Record::Deleted { not_before: Stamp::ZERO, cuts }.event();
        site.append(2_000, vec![vec![deletion]]);
        settle(&sites, 3_000);
        let dots = events.iter().map(|one| one.dot.clone()).collect();
        let all = by_dots(site.store(), dots, |one| one).unwrap();
        let all = all.values().filter(|one| &*one.event.stream == "cart-1");
        let (gone, left): (Vec<_>, Vec<_>) = all.partition(|one| cut.covers_dot(&one.dot()));

        let mut running = Kept::new(site);
        running.follow();
        let horizon = site.final_cut();
        let deleted = site.region(|region| region.retention().deleted().clone());
        let needed = running.conflicts.needed(&horizon, deleted, soon()).await.unwrap();
        site.purge_keeping(&horizon, |bundle, event| needed.keeps(bundle, event));
        let purged = purged(site.store(), gone.iter().map(|one| one.dot())).unwrap();
        for rival in gone {
            if left.iter().any(|one| !one.held().covers_dot(&rival.dot())) {
                assert!(purged.iter().all(|dot| rival.held().covers_dot(dot)), "seed {seed}");
                pairs += purged.len();
            }
        }
    }
    assert!(pairs > 0);
}

#[tokio::test]
async fn a_purge_removes_the_spent_conflicts_and_changes_no_other() {
    for seed in 0..8 {
        let mut rng = Rng(seed);
        let sites = world(seed, 40);
        let site = &sites[0];
        let mut overtaken = Kept::new(site);
        overtaken.follow();
        overtaken.flush();
        let ms = play(&sites, &mut rng, 2_000, 100);
        let events = known(site);
        // These cuts split conflicts.
        for name in ["cart", "order", "plain"] {
            let cut = rng.pick(&events[events.len() / 2..]).held.clone();
            let cuts = vec![(Scope::Category(name.into()), cut)];
            site.append(ms, vec![vec![Record::Deleted { not_before: Stamp::ZERO, cuts }.event()]]);
        }
        let horizon = site.final_cut();
        play(&sites, &mut rng, ms, 60);
        let mut running = Kept::new(site);
        running.follow();
        let lists = [running.all(BOTH[0]).await, running.all(BOTH[1]).await];

        let deleted = site.region(|region| region.retention().deleted().clone());
        let needed = running.conflicts.needed(&horizon, deleted.clone(), soon()).await.unwrap();
        site.purge_keeping(&horizon, |bundle, event| needed.keeps(bundle, event));
        assert!(!site.store().purged().is_empty());

        let stay = |list: &[Shown]| {
            Vec::from_iter(
                list.iter().filter(|one| !is_spent(&one.conflict, &horizon, &deleted)).cloned(),
            )
        };
        running.follow();
        for mut kept in [running.restart(), Kept::new(site), overtaken] {
            kept.follow();
            for (order, list) in BOTH.into_iter().zip(&lists) {
                let wanted = stay(list);
                assert!((1..list.len()).contains(&wanted.len()));
                assert!(kept.all(order).await == wanted, "seed {seed}, {order:?}");
                let counts = kept.conflicts.overview(order).counts.into_values();
                assert_eq!(counts.map(|of| of.conflicts).sum::<u64>(), wanted.len() as u64);
                for (nth, old) in list.iter().enumerate().step_by(9) {
                    let after = Query { after: Some(old.cursor.clone()), ..query(order) };
                    assert!(kept.pages(&after).await.0 == stay(&list[nth + 1..]), "seed {seed}");
                }
            }
        }
    }
}
