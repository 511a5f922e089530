//! Rules in categories with a policy for conflicts. The type of each event is its name.

use anabranch_core::Event;
use anabranch_core::conflict::{Policy, RESOLVED, Resolution};

use anabranch_core::conflict::Declaration;
use anabranch_core::declared::Declare;

use super::*;

fn priority(region: &str) -> Policy {
    Policy::RegionPriority(vec![region.parse().unwrap()])
}

fn declare(site: &Site, ms: u64, policy: Policy) {
    let json = Declaration { category: "seat".into(), version: 1, policy }.to_json().to_string();
    site.append(
        ms,
        vec![vec![Event::bare(
            Declaration::stream_of("seat"),
            Declaration::EVENT_TYPE,
            json.into(),
        )]],
    );
}

fn take(site: &Site, ms: u64, name: &str) {
    site.append(ms, vec![vec![event("seat-1", name, 1)]]);
}

/// Returns two regions that are cut off. Both hold `old`; one has `ada` and the policy, the other `eve` and the rule.
fn conflict(policy: Policy, scope: Scope, rule: Rule) -> [Arc<Site>; 2] {
    let sites = ["eu", "us"].map(|name| Site::new(name, &["eu", "us"], 100));
    take(&sites[0], 10, "old");
    settle(&sites, 20);
    take(&sites[0], 100, "ada");
    declare(&sites[0], 101, policy);
    take(&sites[1], 500, "eve");
    sites[1].append(501, vec![vec![Record::Rule(scope, rule.into()).event()]]);
    sites
}

fn newest_only(policy: Policy) -> [Arc<Site>; 2] {
    conflict(policy, Scope::Category("seat".into()), Rule::new(Some(1), None).unwrap())
}

/// Lets all regions meet and sweep, and returns the events that stay.
async fn kept_at(sites: &[Arc<Site>], ms: u64) -> Vec<String> {
    settle(sites, ms - 10);
    sites.iter().for_each(|site| _ = sweep(site, ms));
    settle(sites, ms);
    assert_eq!(sweep(&sites[0], ms), 0, "nothing is left to delete");
    let dots = read(&sites[0], Spec::of(Target::Category("seat".into()))).await;
    global(&sites[0])
        .into_iter()
        .filter(|one| dots.contains(&one.dot))
        .map(|one| one.kind)
        .collect()
}

#[tokio::test]
async fn a_winner_stays_as_long_as_its_loser() {
    for (policy, kept) in [
        (Policy::KeepAll, &["eve"][..]),
        (Policy::LastWriterWins, &["eve"]),
        (priority("us"), &["eve"]),
        (priority("eu"), &["ada", "eve"]),
        (Policy::FirstWriterWins, &["ada", "eve"]),
        (Policy::Resolver, &["ada", "eve"]),
    ] {
        for scope in [Scope::Category("seat".into()), Scope::Stream("seat-1".into())] {
            for rule in [Rule::new(Some(1), None).unwrap(), Rule::new(None, Some(1_000)).unwrap()] {
                let sites = conflict(policy.clone(), scope.clone(), rule);
                assert_eq!(kept_at(&sites, 1_300).await, kept, "{policy} {scope} {rule:?}");
                take(&sites[0], 1_400, "new");
                assert_eq!(kept_at(&sites, 2_000).await, ["new"], "{policy} {scope} {rule:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_conflict_holds_back_no_other_stream() {
    let rule = Rule::new(None, Some(1_000)).unwrap();
    let sites = conflict(Policy::FirstWriterWins, Scope::Category("seat".into()), rule);
    sites[0].append(200, vec![vec![event("seat-2", "other", 1)]]);
    assert_eq!(kept_at(&sites, 1_300).await, ["ada", "eve"]);
}

#[tokio::test]
async fn a_resolution_keeps_its_winner() {
    let sites = newest_only(Policy::Resolver);
    settle(&sites, 600);
    let winner = dots_of(sites[0].known(), "seat-1").remove(1);
    let payload = Resolution { winner, observed: None }.to_json().into();
    sites[1].append(700, vec![vec![Event { payload, ..event("seat-1", RESOLVED, 0) }]]);
    assert_eq!(kept_at(&sites, 800).await, ["ada", "eve", RESOLVED]);
}

#[tokio::test]
async fn a_winner_stays_while_its_loser_may_still_arrive() {
    let sites = newest_only(Policy::FirstWriterWins);
    kept_at(&sites, 600).await;
    take(&sites[0], 700, "first");
    take(&sites[1], 710, "second");
    take(&sites[0], 720, "third");
    sweep(&sites[0], 730);
    assert_eq!(kept_at(&sites, 800).await, ["first", "second", "third"]);
}

#[tokio::test]
async fn a_sweeper_returns_to_a_stream_once_the_reason_to_spare_is_gone() {
    let sites = newest_only(Policy::FirstWriterWins);
    kept_at(&sites, 600).await;
    let eu = &*sites[0];
    let mut sweeper = Sweeper::default();
    let mut deletes = |ms| {
        sweeper.begin(eu, EPOCH_UNIX_MS + ms);
        sweeper.step(eu).map(|record| eu.append(ms, vec![vec![record.event()]])).is_some()
    };
    assert!(!deletes(610));
    declare(eu, 620, priority("us"));
    assert!(deletes(630));
    take(eu, 640, "first");
    take(eu, 650, "second");
    assert!(deletes(660) && !deletes(670));
    settle(&sites, 680);
    assert!(deletes(690));
}
