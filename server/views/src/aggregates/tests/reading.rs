//! Reads that depend on more than the present state: losers, lists that were seen, trials, and large pages.

use anabranch_core::aggregate::{EVENT_TYPE, State};
use anabranch_core::conflict::{Declaration, RESOLVED, Resolution};
use anabranch_core::{Dot, Seq};

use super::*;
use crate::read::testing::origin;

fn sites() -> Vec<Arc<Site>> {
    REGIONS.iter().map(|region| Site::new(region, &REGIONS, 16)).collect()
}

fn operations(operations: Json) -> Event {
    json_event("file-a", EVENT_TYPE, &json!({ "do": operations }))
}

#[tokio::test]
async fn losers_are_left_out_under_every_later_policy_and_resolution() {
    let sites = sites();
    sites[0].finalize();
    let seat = json!({ "category": "file", "version": 1, "losers": "ignore", "format": 4,
                       "fields": { "by": "or-set" }, "on": { "Taken": ["by add $.by"] } });
    let taken = |by: &str| vec![vec![json_event("file-a", "Taken", &json!({ "by": by }))]];
    sites[0].append(1, vec![vec![json_event("$definition-file", Definition::EVENT_TYPE, &seat)]]);
    sites[0].append(2, taken("ada"));
    sites[1].append(3, taken("eve"));
    settle(&sites, 10);
    sites[2].append(20, taken("later"));
    let policy = |version: u32, policy: &str| {
        let json = json!({ "category": "file", "version": version, "policy": policy });
        json_event(&Declaration::stream_of("file"), Declaration::EVENT_TYPE, &json)
    };
    let winner = Dot { origin: origin(REGIONS[0]), seq: Seq(2) };
    let resolution = Resolution { winner, observed: None }.to_json();
    let mut kept: Vec<_> = sites.iter().map(Kept::new).collect();
    for (ms, (event, wanted)) in (100..).step_by(100).zip([
        (policy(1, "keep-all"), json!(["ada", "eve", "later"])),
        (policy(2, "first-writer-wins"), json!(["ada", "later"])),
        (policy(3, "last-writer-wins"), json!(["eve", "later"])),
        (policy(4, "resolver"), json!(["ada", "eve", "later"])),
        (Event::bare("file-a".into(), RESOLVED, resolution.into()), json!(["ada", "later"])),
    ]) {
        sites[0].append(ms, vec![vec![event]]);
        settle(&sites, ms + 10);
        for region in &mut kept {
            region.follow();
            assert_eq!(region.value("file-a")["by"], wanted);
            let (aggregates, cut) = (region.aggregates(), region.site.frontier());
            let past = aggregates.get_at("file-a", Arc::default(), &cut, soon(), &account()).await;
            assert_eq!(past.unwrap().value["by"], wanted);
            region.follower.flush().unwrap();
        }
        let mut restarted = kept.pop().unwrap().restart();
        restarted.follow();
        assert_eq!(restarted.value("file-a")["by"], wanted);
        kept.push(restarted);
    }
}

#[tokio::test]
async fn an_index_refers_to_the_list_that_was_observed() {
    let site = &sites()[0];
    site.append(1, vec![vec![definition(1, json!({ "l": "list" }), json!({}))]]);
    let mut kept = Kept::new(site);
    let mut send = async |ms: u64, observed: Option<&Context>, operation: Json| {
        kept.follow();
        let aggregates = kept.aggregates();
        let newest = aggregates.newest("file").await.unwrap().unwrap();
        let place = move |definition: &Definition, state: &State| {
            let mut placed = operation.clone().into();
            state.place(definition, &mut placed).map(|()| placed.rounded())
        };
        let account = account();
        let placed = aggregates.with_lists("file-a", &newest, observed, (soon(), &account), place);
        site.append(ms, vec![vec![operations(json!([placed.await.unwrap().0.unwrap()]))]]);
    };
    for (ms, value) in [(2, "milk"), (3, "eggs"), (4, "tea")] {
        send(ms, None, json!({ "field": "l", "do": "insert", "value": value })).await;
    }
    let seen = site.frontier();
    send(5, Some(&seen), json!({ "field": "l", "do": "insert", "value": "jam", "at": 0 })).await;
    send(6, Some(&seen), json!({ "field": "l", "do": "delete", "at": 2 })).await;
    kept.follow();
    let list = kept.value("file-a");
    let values: Vec<_> = list["l"].as_array().unwrap().iter().map(|one| &one["value"]).collect();
    assert_eq!(values, ["jam", "milk", "eggs"]);
}

#[tokio::test]
async fn a_trial_looks_at_the_events_of_its_category_only() {
    let (sites, written) = history(2);
    let mut kept = Kept::new(&sites[0]);
    kept.follow();
    let aggregates = kept.aggregates();
    let old = aggregates.newest("file").await.unwrap().unwrap();
    let mut new = old.to_json();
    new["on"]["*"] = json!(["last = $.missing"]);
    let new = Definition::from_json(&new).unwrap();
    let mut calls = 1;
    let dropped = loop {
        match aggregates.dropped(&old, &new, &account()).await {
            Err(AggregateError::Trying { .. }) => calls += 1,
            outcome => break outcome.unwrap(),
        }
    };
    assert!(calls > 1, "each call continues the one before");
    let of_files = written.iter().flatten().filter(|(stream, ..)| stream.starts_with("file"));
    assert_eq!(dropped.count(), of_files.count() as u64);
}

#[tokio::test]
async fn large_aggregates_make_a_page_shorter() {
    let site = &sites()[0];
    site.append(1, vec![vec![definition(1, json!({ "s": "g-set" }), json!({}))]]);
    for nth in 0..4 {
        let add = |member| json!({ "field": "s", "do": "add", "value": format!("{member:4000}") });
        let event = operations((0..150).map(add).collect());
        site.append(2 + nth, vec![vec![Event { stream: format!("file-{nth}"), ..event }]]);
    }
    let mut kept = Kept::new(site);
    kept.follow();
    let (aggregates, none) = (kept.aggregates(), Context::new());
    let page = aggregates.page("file", (None, 200), Arc::default(), &none, soon()).await.unwrap();
    assert_eq!((page.aggregates.len(), page.is_last), (2, false));
}

#[test]
fn a_small_change_of_a_large_state_waits_for_its_write_and_survives_a_start() {
    let site = &sites()[0];
    site.append(1, vec![vec![definition(1, json!({ "m": "map of g-counter" }), json!({}))]]);
    let count = |key: u64| json!({ "field": "m", "key": key.to_string(), "do": "increment" });
    for nth in 0..100 {
        let event = operations((0..40).map(count).collect());
        site.append(2 + nth, vec![vec![Event { stream: format!("file-{nth}"), ..event }]]);
    }
    let mut kept = Kept::new(site);
    kept.follow();
    let stored = |kept: &Kept| kept.states.scan(b"aggregates", None, 1).unwrap().len();
    kept.follower.flush().unwrap();
    assert_eq!(stored(&kept), 0);
    let mut kept = kept.restart();
    kept.follow();
    assert_eq!(kept.value("file-99")["m"]["39"], 1);
    (0..40).for_each(|_| kept.follower.flush().unwrap());
    assert_eq!(stored(&kept), 1);
}
