//! Aggregates of resident events.

use anabranch_core::retention::DELETED;

use super::super::Residence;
use super::*;
use crate::read::testing::event;

/// Returns the residence of an aggregate, which every way to read it must find.
async fn residence(kept: &Kept, stream: &str) -> Residence {
    let aggregates = kept.aggregates();
    let all = kept.site.frontier();
    let now = aggregates.get(stream, &all, soon()).await.unwrap();
    let past =
        aggregates.get_at(stream, Default::default(), &all, soon(), &account()).await.unwrap();
    assert_eq!(past.residence, now.residence);
    assert!(
        aggregates
            .page("file", (None, 9), Default::default(), &all, soon())
            .await
            .unwrap()
            .aggregates
            .contains(&now)
    );
    now.residence
}

#[tokio::test(start_paused = true)]
async fn an_aggregate_keeps_the_holders_of_its_events_until_these_are_deleted() {
    let sites = ["eu", "us"].map(|name| Site::new(name, &["eu", "us"], 4));
    sites.iter().for_each(|site| site.finalize());
    let eu = &sites[0];
    let on = json!({ "Changed": ["lines += $.added", "who = $.author"] });
    eu.append(1, vec![vec![definition(1, json!({ "lines": "pn-counter", "who": "ordered" }), on)]]);
    eu.keep_in(2, "file", "eu");
    let bad = json_event("file-a", "Changed", &json!({ "added": "secret" }));
    eu.append(3, vec![vec![change("file-a", 1, 0, "ada"), bad]]);
    eu.keep_in(4, "file", "eu,us");
    eu.append(5, vec![vec![change("file-a", 2, 0, "ada"), change("file-b", 2, 0, "ada")]]);
    eu.keep_in(6, "file", "");
    eu.append(7, vec![vec![change("file-a", 4, 0, "ada"), change("file-c", 4, 0, "ada")]]);
    settle(&sites, 1_000);

    let [holder, mut excluded] = sites.each_ref().map(|site| {
        let mut kept = Kept::new(site);
        kept.follow();
        kept.follower.flush().unwrap();
        let mut kept = kept.restart();
        kept.follow();
        kept
    });
    assert_eq!(holder.value("file-a")["lines"], 7);
    assert!(holder.aggregates().definitions()[0].tally.last_bad.ends_with("is not kept"));
    assert_eq!(residence(&holder, "file-a").await, Residence::Held("eu".parse().unwrap()));
    assert_eq!(residence(&excluded, "file-a").await, Residence::Withheld("eu".parse().unwrap()));
    assert_eq!(residence(&excluded, "file-b").await, Residence::Held("eu,us".parse().unwrap()));
    assert_eq!(residence(&excluded, "file-c").await, Residence::Anywhere);

    sites[1].append(2_000, vec![vec![event("file-a", DELETED, 0)]]);
    excluded.follow();
    assert_eq!(residence(&excluded, "file-a").await, Residence::Anywhere);
}
