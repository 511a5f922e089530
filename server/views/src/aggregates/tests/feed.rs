//! Copies that follow the feed.

use std::collections::BTreeMap;

use anabranch_core::Stamp;
use anabranch_core::conflict::{Declaration, Policy};
use anabranch_core::feed::Place;
use anabranch_core::retention::{DELETED, Record, RetentionPolicy, Rule, Scope};

use super::*;
use crate::read::testing::event;

type Rows = BTreeMap<String, (u32, String)>;

#[derive(Default)]
struct Replica {
    rows: Rows,
    place: Place,
    given: Context,
    /// Number of aggregates that it has received.
    received: usize,
}

fn row(shown: &crate::aggregates::Shown) -> Option<(String, (u32, String))> {
    let value = anabranch_core::json::Json::Object(shown.value.clone()).to_string();
    shown.exists.then(|| (shown.stream.clone(), (shown.version, value)))
}

impl Replica {
    /// Takes up to `taken` aggregates of a page. Returns true once it has caught up.
    async fn step(&mut self, at: &mut Kept, limit: usize, taken: usize) -> bool {
        at.follow();
        let asked = (self.place.clone(), at.site.frontier());
        let (page, place) = at.aggregates().changes("file", asked, limit, soon()).await.unwrap();
        (self.place, self.given) = (place, at.site.frontier());
        for shown in page.aggregates.iter().take(taken) {
            self.place.pass(&shown.stream);
            self.rows.remove(&shown.stream);
            self.rows.extend(row(shown));
            self.received += 1;
        }
        page.is_last && page.aggregates.len() <= taken && self.place.end_round()
    }

    /// Catches up, and compares the rows with the aggregates. Returns the number of aggregates that this has taken.
    async fn check(&mut self, at: &mut Kept, what: &str) -> usize {
        let before = self.received;
        // The first round may have begun earlier.
        for _ in 0..2 {
            while !self.step(at, 3, 3).await {}
        }
        let (aggregates, none) = (at.aggregates(), Context::new());
        let page = aggregates.page("file", (None, 1_000), Arc::default(), &none, soon());
        let served = Rows::from_iter(page.await.unwrap().aggregates.iter().filter_map(row));
        assert_eq!(self.rows, served, "{what}");
        self.received - before
    }
}

fn deletion(scope: Scope, cut: Context) -> Event {
    Record::Deleted { not_before: Stamp(1), cuts: vec![(scope, cut)] }.event()
}

/// Returns a rule without which nothing of a category with aggregates may expire.
fn expiry() -> Event {
    let policy = RetentionPolicy::new(Rule::default(), Some(1)).unwrap();
    Record::Rule(Scope::Category("file".into()), policy).event()
}

/// Returns a version with an ordered field, or one that ignores losers.
fn version(version: u32, is_ordered: bool) -> Event {
    let kind = if is_ordered { "ordered" } else { "lww-register" };
    let fields = json!({ "lines": "pn-counter", "last": kind });
    let on = json!({ "Changed": [format!("lines += $.added * {version}"), "last = $.author"] });
    let mut json =
        json!({ "category": "file", "version": version, "fields": fields, "on": on, "format": 4 });
    if !is_ordered {
        json["losers"] = "ignore".into();
    }
    json_event(&Definition::stream_of("file"), Definition::EVENT_TYPE, &json)
}

#[tokio::test]
async fn a_copy_that_moves_between_regions_equals_the_aggregates() {
    for seed in 0..30 {
        let mut rng = Rng(seed);
        let sites = Vec::from_iter(REGIONS.iter().map(|region| Site::new(region, &REGIONS, 16)));
        sites.iter().for_each(|site| site.finalize());
        sites[0].append(1, vec![vec![expiry()], vec![version(1, seed % 2 == 0)]]);
        settle(&sites, 2);
        let mut regions = Vec::from_iter(sites.iter().map(Kept::new));
        let (mut copy, mut versions) = (Replica::default(), 1);
        for ms in (10..1_500).step_by(10) {
            let at = rng.below(3) as usize;
            let site = &sites[at];
            let stream = format!("file-{}", rng.below(if seed % 3 == 0 { 40 } else { 8 }));
            let append = |event| site.append(ms, vec![vec![event]]);
            match rng.below(40) {
                0 => append(event(&stream, DELETED, 0)),
                1 => append(deletion(Scope::Stream(stream), site.frontier())),
                2 => {
                    let cut = site.frontier().meet(&sites[(at + 1) % 3].frontier());
                    append(deletion(Scope::Category("file".into()), cut));
                }
                3 if ms % 30 == 0 => {
                    versions += 1;
                    append(version(versions, rng.below(2) == 0));
                }
                4 => {
                    let policy =
                        rng.pick(&[Policy::FirstWriterWins, Policy::LastWriterWins]).clone();
                    let declaration =
                        Declaration { category: "file".into(), version: ms as u32, policy };
                    let stream = Declaration::stream_of("file");
                    append(json_event(
                        &stream,
                        Declaration::EVENT_TYPE,
                        &Declare::to_json(&declaration),
                    ));
                }
                5..8 => settle(&sites, ms),
                8..14 => site.import(&sites[(at + 1 + rng.below(2) as usize) % 3], 3),
                14..17 => append(change("other-1", 1, 0, "x")),
                _ => append(change(&stream, 1 + rng.below(9) as i64, 0, REGIONS[at])),
            }
            let at = &mut regions[rng.below(3) as usize];
            if at.site.frontier().covers(&copy.given) {
                match rng.below(8) {
                    0 => drop(copy.check(at, &format!("seed {seed} at {ms}")).await),
                    taken => drop(copy.step(at, 4, taken as usize).await),
                }
            }
        }
        settle(&sites, 2_000);
        copy.check(&mut regions[0], &format!("seed {seed}")).await;
    }
}

#[tokio::test]
async fn a_copy_gets_the_final_values_of_a_region_that_is_behind_in_the_global_order() {
    let sites = ["eu", "us"].map(|region| Site::new(region, &["eu", "us"], 16));
    sites.iter().for_each(|site| site.finalize());
    sites[0].append(1, vec![vec![version(1, true)]]);
    settle(&sites, 2);
    sites[0].append(10, vec![vec![change("file-1", 1, 0, "a")]]);
    sites.iter().for_each(|site| site.close(11));
    sites[1].import(&sites[0], usize::MAX);
    let [mut eu, mut us] = sites.each_ref().map(Kept::new);
    let mut copy = Replica::default();
    copy.check(&mut us, "the event is final").await;
    let ahead = copy.rows.clone();
    copy.check(&mut eu, "eu has not heard that").await;
    assert_ne!(copy.rows, ahead);
}

/// Returns a region with 100 aggregates, and a copy of them.
async fn hundred() -> (Kept, Replica) {
    let site = Site::new("eu", &["eu"], 16);
    site.finalize();
    site.append(1, vec![vec![expiry()], vec![files(1)]]);
    (0..100).for_each(|nth| {
        site.append(2 + nth, vec![vec![change(&format!("file-{nth}"), 1, 0, "a")]])
    });
    let (mut kept, mut copy) = (Kept::new(&site), Replica::default());
    assert_eq!(copy.check(&mut kept, "the first copy").await, 100);
    (kept, copy)
}

#[tokio::test]
async fn a_change_costs_only_the_aggregates_that_it_touches() {
    let (mut kept, mut copy) = hundred().await;
    let site = Arc::clone(&kept.site);
    let first_five =
        Context::from_iter([(crate::read::testing::origin("eu"), anabranch_core::Seq(7))]);
    let changes = [
        (change("file-7", 1, 0, "b"), 1),
        (change("other-7", 1, 0, "b"), 0),
        (event("file-8", DELETED, 0), 1),
        (deletion(Scope::Stream("file-9".into()), site.frontier()), 1),
        (deletion(Scope::Category("file".into()), first_five), 5),
        (files(2), 100),
    ];
    for (ms, (event, touched)) in (200..).zip(changes) {
        let what = format!("{} of {}", event.kind, event.stream);
        site.append(ms, vec![vec![event]]);
        let asked = (copy.place.clone(), site.frontier());
        kept.follow();
        let has_reported = kept.aggregates().has_reported("file", asked, soon()).await.unwrap();
        assert_eq!(
            (copy.check(&mut kept, &what).await, has_reported),
            (touched, touched == 0),
            "{what}"
        );
    }
    assert_eq!(copy.rows.len(), 93);
}

#[tokio::test]
async fn a_deletion_whose_record_is_purged_is_still_reported() {
    let (mut kept, mut copy) = hundred().await;
    let site = Arc::clone(&kept.site);
    for nth in 0..3 {
        site.append(
            200 + nth,
            vec![vec![deletion(Scope::Stream(format!("file-{nth}")), site.frontier())]],
        );
    }
    settle(&[Arc::clone(&site)], 300);
    kept.follow();
    site.purge_keeping(&site.frontier(), |_, _| false);
    copy.check(&mut kept, "after the purge").await;
    assert_eq!(copy.rows.len(), 97);
}

#[test]
fn only_its_own_stream_wakes_a_watcher() {
    let site = Site::new("eu", &["eu"], 4);
    let causes = Kept::new(&site).aggregates().causes_of("file-1");
    site.append(1, vec![vec![change("file-2", 1, 0, "ada"), event("note-1", "Noted", 1)]]);
    assert!(!causes.has_changed());
    site.append(2, vec![vec![change("file-1", 1, 0, "ada")]]);
    assert!(causes.has_changed());
}
