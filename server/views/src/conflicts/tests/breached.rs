//! Breaches of conditions, compared with their definition.

use std::sync::atomic::Ordering;

use anabranch_core::conflict::{RESOLVED, Resolution, Standing};
use anabranch_core::query::{self as dcb, CONDITION_KEY, Item, StoredCondition, Within, tag_key};
use anabranch_core::retention::{Record, Scope};

use super::*;
use crate::read::groups::by_dots;
use crate::read::testing::KINDS;

const TAGS: [&str; 4] = ["a", "b", "c", "d"];

fn sites() -> Vec<Arc<Site>> {
    let sites = REGIONS.map(|region| Site::new(region, &REGIONS, 8));
    sites.iter().for_each(|site| site.finalize());
    sites.into()
}

fn some(rng: &mut Rng, of: &[&str], most: u64) -> Vec<String> {
    (0..rng.below(most + 1)).map(|_| (*rng.pick(of)).to_owned()).collect()
}

fn with_condition(mut event: Event, items: Vec<Item>, within: Within) -> Event {
    // Conditions of both formats lie in one log.
    let all_types = items.len() != 1;
    let condition = StoredCondition { query: dcb::Query { items }, within, all_types };
    event.metadata.insert(CONDITION_KEY.into(), condition.text());
    event
}

fn random_event(rng: &mut Rng) -> Event {
    let kind = *rng.pick(&["Added", "Removed", "Added", "$own"]);
    let mut event = event(rng.pick::<&str>(&STREAMS), kind, 1);
    event.metadata.extend(some(rng, &TAGS, 3).iter().map(|tag| (tag_key(tag), String::new())));
    event
}

fn random_request(rng: &mut Rng) -> Vec<Event> {
    if rng.below(3) == 0 {
        return vec![random_event(rng)];
    }
    let items =
        (0..rng.below(4)).map(|_| Item { types: some(rng, &KINDS, 2), tags: some(rng, &TAGS, 3) });
    let items = items.collect();
    let within = [Within::All, Within::Category("cart".into()), Within::Stream("plain".into())];
    vec![with_condition(random_event(rng), items, rng.pick(&within).clone()), random_event(rng)]
}

/// Returns three regions after a random history, whose followers have crashed on the way.
fn followed(seed: u64) -> Vec<Kept> {
    let mut rng = Rng(seed);
    let sites = sites();
    let mut kept = Vec::from_iter(sites.iter().map(Kept::new));
    for ms in 1_000..1_300 {
        let at = rng.below(3) as usize;
        match rng.below(10) {
            0..6 => sites[at].import(&sites[(at + 1 + rng.below(2) as usize) % 3], 4),
            6 => {
                kept[at].follow();
                if rng.below(3) > 0 {
                    kept[at].flush();
                }
                if rng.below(2) == 0 {
                    kept[at] = Kept::open(&sites[at], kept[at].states.clone());
                }
            }
            _ => {
                let requests = (0..=rng.below(2)).map(|_| random_request(&mut rng));
                sites[at].append(ms, requests.collect());
            }
        }
    }
    settle(&sites, 2_000);
    kept.iter_mut().for_each(Kept::follow);
    kept
}

/// Returns each breached append with the first breaching event of each origin, sorted.
fn by_definition(site: &Site) -> Vec<(Dot, Dot)> {
    let dots = site.known().into_iter().map(|one| one.dot).collect();
    let all = by_dots(site.store(), dots, |one| (one.held(), one.event)).unwrap();
    let mut pairs = Vec::new();
    for (append, (held, event)) in &all {
        let metadata = event.metadata();
        let Some((_, text)) = metadata.iter().find(|(key, _)| &**key == CONDITION_KEY) else {
            continue;
        };
        let condition = StoredCondition::from_text(text).unwrap();
        let breaching = all.iter().filter(|(dot, (theirs, other))| {
            let is_match = (condition.all_types || &*other.kind != "$own")
                && condition.within.contains(&other.stream)
                && condition.query.matches_view(other);
            !held.covers_dot(dot) && !theirs.covers_dot(append) && is_match
        });
        pairs.extend(breaching.map(|(dot, _)| (append.clone(), dot.clone())));
    }
    pairs.dedup_by_key(|(append, by)| (append.clone(), by.origin.clone()));
    pairs
}

fn breaches<'a>(list: impl IntoIterator<Item = &'a Shown>) -> Vec<(Dot, Dot)> {
    let breaches = list.into_iter().filter_map(|one| one.breach.clone());
    let mut pairs = Vec::from_iter(breaches.map(|one| (one.append.dot, one.by.dot)));
    pairs.sort();
    pairs
}

fn counted(kept: &Kept, order: ReadOrder) -> usize {
    kept.conflicts.overview(order).counts.values().map(|of| of.conflicts as usize).sum()
}

#[tokio::test]
async fn every_region_lists_each_breach_once_despite_crashes() {
    for seed in 0..4 {
        let kept = followed(seed);
        let wanted = by_definition(&kept[0].site);
        assert!(wanted.len() > 30, "seed {seed}: only {} breaches", wanted.len());
        for one in &kept {
            for order in BOTH {
                let list = one.all(order).await;
                assert_eq!(breaches(&list), wanted, "seed {seed}, {order:?}");
                assert_eq!(counted(one, order), list.len());
                let plain = Query { target: Target::Stream("plain".into()), ..query(order) };
                let of_plain = list.iter().filter(|one| &*one.conflict.stream == "plain");
                assert!(of_plain.eq(&one.pages(&plain).await.0));
                let without = Query { with_breaches: false, ..query(order) };
                let others = list.iter().filter(|one| one.breach.is_none());
                assert!(others.eq(&one.pages(&without).await.0));
            }
            assert!(one.all(ReadOrder::Global).await == kept[0].all(ReadOrder::Global).await);
        }
    }
}

#[tokio::test]
async fn a_cursor_continues_between_the_breaches_of_one_event() {
    let kept = followed(10);
    for order in BOTH {
        let all = kept[0].all(order).await;
        let amid = (1..all.len()).filter(|at| all[at - 1].position == all[*at].position);
        assert!(amid.clone().count() > 10);
        for at in amid.step_by(4) {
            let after = Some(Cursor::decode(all[at - 1].cursor.encode()).unwrap());
            let query = Query { after, of_any_region: true, ..query(order) };
            assert!(kept[0].pages(&query).await.0 == all[at..], "{order:?}, {at}");
            let abroad = kept[1].pages(&query).await.0;
            assert!(order == ReadOrder::Regional || abroad == all[at..], "{at}");
            let mut told = breaches(all[..at].iter().chain(&abroad));
            told.dedup();
            assert_eq!(told, breaches(&all), "{order:?}, {at}");
        }
    }
}

/// Returns regions of which two have made `appends` appends with one boundary, while they were cut off.
fn partitioned(appends: usize) -> Vec<Arc<Site>> {
    let sites = sites();
    let items = KINDS.map(|kind| Item { types: vec![kind.into()], tags: Vec::new() });
    for (site, stream) in sites.iter().zip(["cart-1", "order-1"]) {
        let request = vec![with_condition(event(stream, "Added", 1), items.to_vec(), Within::All)];
        site.append(10, vec![request; appends]);
    }
    settle(&sites, 20);
    sites
}

#[tokio::test]
async fn a_long_partition_takes_no_more_searches_and_leaves_no_notes() {
    let mut uses = Vec::new();
    for appends in [2, 200] {
        let sites = partitioned(appends);
        let mut kept = Kept::new(&sites[0]);
        kept.follow();
        uses.push(sites[0].store_uses.load(Ordering::Relaxed));
        assert_eq!(kept.all(ReadOrder::Regional).await.len(), 2 * appends);
        let notes = kept.conflicts.regional.keys.notes();
        assert_eq!(kept.states.scan(&notes, None, 1).unwrap().is_empty(), appends == 2);
        for ms in 3..30 {
            sites.iter().for_each(|site| site.append(ms * 10, vec![vec![event("plain", "E", 1)]]));
            settle(&sites, ms * 10 + 1);
        }
        kept.follow();
        kept.flush();
        assert_eq!(kept.states.scan(&notes, None, 1).unwrap(), []);
    }
    assert_eq!(uses[0], uses[1]);
}

#[tokio::test]
async fn a_breach_is_open_until_a_resolution_covers_it_and_names_its_event() {
    let sites = partitioned(2);
    let mut kept = Kept::new(&sites[0]);
    kept.follow();
    let open = |order| Query { open_only: true, ..query(order) };
    let all = breaches(&kept.pages(&open(ReadOrder::Regional)).await.0);
    assert_eq!(all.len(), 4);
    let of_cart = Vec::from_iter(
        all.iter().filter(|(append, _)| append.origin.region.as_str() == REGIONS[0]),
    );
    // The second author had not seen the breaching event.
    let only_own = Context::from_iter([(of_cart[1].0.origin.clone(), of_cart[1].0.seq)]);
    for ((winner, _), observed) in of_cart.iter().zip([None, Some(only_own)]) {
        let payload = Resolution { winner: winner.clone(), observed }.to_json().into();
        sites[1].append(30, vec![vec![Event::bare("cart-1".into(), RESOLVED, payload)]]);
    }
    settle(&sites, 40);
    kept.follow();
    for order in BOTH {
        let mut list = kept.all(order).await;
        list.retain(|one| one.standing == Standing::Kept && one.resolved_by.is_some());
        assert_eq!(breaches(&list), [of_cart[0].clone()]);
        assert_eq!(kept.pages(&open(order)).await.0.len(), 3);
        kept.flush();
    }
}

#[tokio::test]
async fn a_breach_leaves_the_list_when_its_append_is_purged() {
    let sites = partitioned(20);
    let site = &sites[0];
    let cuts = vec![(Scope::Category("cart".into()), site.frontier())];
    site.append(30, vec![vec![Record::Deleted { not_before: Stamp::ZERO, cuts }.event()]]);
    settle(&sites, 40);
    let mut kept = Kept::new(site);
    kept.follow();
    assert_eq!(BOTH.map(|order| counted(&kept, order)), [40; 2]);
    site.purge_keeping(&site.final_cut(), |_, _| false);
    kept.follow();
    for order in BOTH {
        let list = kept.all(order).await;
        assert!(list.iter().all(|one| &*one.conflict.stream == "order-1"));
        assert_eq!((list.len(), counted(&kept, order)), (20, 20));
    }
}

#[tokio::test]
async fn an_origin_breaches_once_if_its_first_event_is_compacted_before_a_restart() {
    let sites = sites();
    let [here, there] = [&sites[0], &sites[1]];
    let items = vec![Item { types: vec!["Added".into()], tags: Vec::new() }];
    here.append(10, vec![vec![with_condition(event("cart-1", "Added", 1), items, Within::All)]]);
    there.append(10, vec![vec![event("order-1", "Added", 1)]]);
    let cuts = vec![(Scope::Category("order".into()), there.frontier())];
    there.append(20, vec![vec![Record::Deleted { not_before: Stamp::ZERO, cuts }.event()]]);
    here.import(there, usize::MAX);
    let mut kept = Kept::new(here);
    kept.follow();
    kept.flush();
    let first = breaches(&kept.all(ReadOrder::Regional).await);
    assert_eq!(first.len(), 1);

    here.purge_keeping(&here.frontier(), |_, _| true);
    there.append(30, vec![vec![event("order-2", "Added", 1)]]);
    here.import(there, usize::MAX);
    let mut kept = kept.restart();
    kept.follow();
    assert_eq!(breaches(&kept.all(ReadOrder::Regional).await), first);
}

#[tokio::test]
async fn a_node_that_missed_a_compacted_breach_lists_the_next_until_a_resolution_covers_it() {
    let sites = sites();
    let [here, there] = [&sites[0], &sites[1]];
    let items = vec![Item { types: vec!["Added".into()], tags: Vec::new() }];
    here.append(10, vec![vec![with_condition(event("cart-1", "Added", 1), items, Within::All)]]);
    there.append(10, vec![vec![event("order-1", "Added", 1)]]);
    let cuts = vec![(Scope::Category("order".into()), there.frontier())];
    there.append(20, vec![vec![Record::Deleted { not_before: Stamp::ZERO, cuts }.event()]]);
    here.import(there, usize::MAX);
    let mut early = Kept::new(here);
    early.follow();
    let [(append, first)] = &breaches(&early.all(ReadOrder::Regional).await)[..] else { panic!() };
    let resolve = |ms| {
        let payload = Resolution { winner: append.clone(), observed: None }.to_json().into();
        here.append(ms, vec![vec![Event::bare("cart-1".into(), RESOLVED, payload)]]);
    };
    let open = async |kept: &mut Kept| {
        kept.follow();
        breaches(&kept.pages(&Query { open_only: true, ..query(ReadOrder::Regional) }).await.0)
    };
    resolve(25);
    there.append(30, vec![vec![event("order-2", "Added", 1)]]);
    here.import(there, usize::MAX);
    assert_eq!(open(&mut early).await, []);

    here.purge_keeping(&here.frontier(), |_, _| true);
    let mut late = Kept::new(here);
    let unseen = Dot { seq: first.seq.plus(2), ..first.clone() };
    assert_eq!(open(&mut late).await, [(append.clone(), unseen)]);
    resolve(40);
    assert_eq!([open(&mut early).await, open(&mut late).await], [[], []]);
}
