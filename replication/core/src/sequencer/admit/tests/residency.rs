use super::*;
use crate::event::SaltSeed;
use crate::prepared::{COMMITTED, PREPARED};

/// Returns the event that sets a rule, or that removes it if there are no holders.
fn rule(category: &str, holders: &str) -> Event {
    Rule { category: category.into(), holders: holders.parse().ok() }.event()
}

fn with_rules(rules: &[(&str, &str)]) -> Lone {
    let mut eu = Lone::new();
    eu.sequencer.set_salt_seed(SaltSeed([7; 32]));
    rules.iter().for_each(|(category, holders)| eu.append(rule(category, holders)));
    eu
}

impl Lone {
    /// Returns the holders of the first event, `all`, or the refusal.
    fn outcome(&mut self, submission: impl Into<Submission>) -> String {
        match self.ask(submission.into()) {
            Verdict::Sequenced { .. } => {
                let bundle = &self.on_their_way.last().unwrap().command.bundles()[0].bundle;
                let holders = bundle.look()[0].events[0].holders();
                holders.map_or("all".into(), |holders| holders.to_string())
            }
            Verdict::Refused(refusal) => match refusal.withheld() {
                Some(withheld) => format!("ask {}", withheld.holders),
                None => refusal.to_string(),
            },
            Verdict::Joined { .. } | Verdict::Repeated(_) => "repeated".into(),
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn refuses(&mut self, submission: impl Into<Submission>, words: &str) {
        let outcome = self.outcome(submission);
        assert!(outcome.contains(words), "{outcome}");
    }
}

#[test]
fn the_most_specific_rule_counts_also_after_a_checkpoint() {
    let rules = [("*", "eu,us"), ("pa*", "eu"), ("pay", "us"), ("pat", "asia"), ("pat", "")];
    let mut eu = with_rules(&rules);
    let loaded = Region::decode_checkpoint(eu.region.encode_checkpoint()).unwrap();
    assert_eq!(loaded.residency(), eu.region.residency());
    for (stream, outcome) in
        [("cart-1", "eu,us"), ("pat-1", "eu"), ("pay", "ask us"), ("pays-1", "eu"), ("$x-1", "all")]
    {
        assert_eq!(eu.outcome(event(stream, "x")), outcome, "{stream}");
    }
    assert!(loaded.residency().ever().any(|(name, _)| name == "pat"));
}

#[test]
fn a_rule_counts_on_its_way_and_is_confirmed_by_receipts() {
    let mut eu = with_rules(&[]);
    eu.outcome(rule("a", "eu"));
    let theirs = Submission::from(rule("b", "us")).request;
    eu.import(Author::new(origin("us")).write(at(1), Context::new(), &[theirs]));
    assert_eq!(["a-1", "b-1"].map(|stream| eu.outcome(event(stream, ""))), ["eu", "ask us"]);
    eu.confirm(&["asia"], 1);
    assert_eq!(eu.region.residency_waits_for("a"), [name("us")]);
}

#[test]
fn a_holder_names_itself_only_if_it_is_the_only_one() {
    let eu = Lone::new();
    for (holders, to_ask) in [("asia,eu", "asia"), ("eu", "eu"), ("asia,us", "asia,us")] {
        assert_eq!(eu.region.holders_to_ask(&holders.parse().unwrap()).as_str(), to_ask);
    }
}

#[test]
fn a_bad_rule_is_refused() {
    let mut eu = with_rules(&[]);
    eu.refuses(rule("a", "mars"), "mars is not a region");
    eu.refuses(rule("$group", "eu"), "begins with '$'");
    eu.refuses(rule("a-1", "eu"), "has a '-'");
    eu.refuses(rule("lab-results-*", "eu"), "For a Kafka topic, use lab~results~*.");
    eu.refuses(Event { payload: r#"{"regions":[]}"#.into(), ..rule("a", "eu") }, "regions: ");
    assert!(!is_sequenced(&eu.verdict(vec![rule("a", "eu"), event("a-1", "x")])));
}

#[test]
fn a_retry_is_recognised_across_a_change_of_the_rule() {
    for (before, after) in [("", "eu"), ("eu", ""), ("eu", "us")] {
        for request in [tagged("a-1", tag(1, 1)), with_ids("a-1", &[1, 2])] {
            let mut eu = with_rules(&[("a", before)]);
            let sent = Submission { request, ..event("a-1", "").into() };
            assert!(is_sequenced(&eu.ask(sent.clone())));
            eu.outcome(rule("a", after));
            assert_eq!(eu.outcome(sent.clone()), "repeated");
            eu.settle();
            assert!(eu.region.remembers(&sent.request));
            assert_eq!(eu.outcome(sent), "repeated");
        }
    }
}

#[test]
fn events_that_every_region_reads_carry_no_data() {
    let mut eu = with_rules(&[]);
    eu.append(right(Action::Earn(5)));
    eu.append(rule("stock", "us"));
    let of_type = |kind: &str, payload| Event { kind: kind.into(), ..event("stock-1", payload) };
    for event in [right(Action::Spend(1)), of_type("$resolved", "ann"), of_type(TOMBSTONED, "ann")]
    {
        eu.refuses(event, "would go to every region");
    }
    eu.refuses(right(Action::Earn(1)), "bounded counter");
    assert_eq!(eu.outcome(right(Action::Pass { amount: 5, to: name("us") })), "all");
    assert_eq!(eu.outcome(of_type(TOMBSTONED, "")), "all");
}

#[test]
fn a_prepare_has_the_common_holders_and_no_later_rule_stops_its_commit() {
    let mut eu = with_rules(&[("a", "eu,us"), ("b", "asia,eu"), ("c", "us")]);
    let record = |kind| Event::bare("$prepared-t/eu".into(), kind, "copy".into());
    let on = |stream: &str, expected| Expectation { stream: stream.into(), expected };
    let prepare = |streams: &[&str]| Submission {
        expectations: streams.iter().map(|stream| on(stream, Expected::Any)).collect(),
        ..record(PREPARED).into()
    };
    eu.refuses(prepare(&["b-1", "c-1"]), "without a common holder");
    assert_eq!(eu.outcome(prepare(&["a-1", "c-1"])), "ask us");
    assert_eq!(eu.outcome(prepare(&["free-1", "a-1", "b-1"])), "eu");
    eu.append(rule("a", "asia"));
    let mut commit = Submission::from(event("a-1", "x"));
    commit.request.events.push(record(COMMITTED));
    commit.expectations.push(on("$prepared-t/eu", Expected::Revision(0)));
    assert_eq!(eu.outcome(commit), "asia,eu");
}

#[test]
fn homes_stay_with_holders() {
    let mut eu = with_rules(&[("account", "asia,eu")]);
    let all = Change::Declared { category: "*".into(), home: name("us"), epoch: 1 }.event();
    let words = "us may not hold the payloads of account";
    eu.refuses(all.clone(), words);
    eu.refuses(declared("us"), words);
    eu.append(declared("eu"));
    eu.confirm(&["asia", "us"], 2);
    eu.refuses(released(Some("account-1"), "us", 2), words);
    eu.append(all);
    let releases = eu.region.releases(&name("eu"), &name("us"));
    assert_eq!(Vec::from_iter(releases.iter().map(Change::event)), [released(None, "asia", 2)]);
}
