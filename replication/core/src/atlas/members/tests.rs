use super::*;
use crate::codec::Reader;
use crate::sample::{at, cut, name, origin};

/// Regions that vote. Every vote goes to a list, and each region reads the list up to its own end.
struct Town {
    votes: Vec<(Dot, Stamp, Vote)>,
    known: BTreeMap<&'static str, (Members, usize)>,
}

impl Town {
    fn of(names: &[&'static str]) -> Self {
        let members = Members::new(names.iter().copied().map(name).collect());
        let known = names.iter().map(|region| (*region, (members.clone(), 0))).collect();
        Self { votes: Vec::new(), known }
    }
    fn members(&self, region: &str) -> &Members {
        &self.known[region].0
    }
    fn hear(&mut self, region: &str) {
        let (members, read) = self.known.get_mut(region).unwrap();
        for (dot, stamp, vote) in &self.votes[*read..] {
            members.take(dot, *stamp, Vote::read_back(vote, *stamp));
        }
        *read = self.votes.len();
    }
    fn write(&mut self, region: &str, vote: Vote) {
        let written = self.votes.iter().filter(|(dot, ..)| dot.origin == origin(region)).count();
        let dot = Dot { origin: origin(region), seq: Seq(written as u64 + 1) };
        self.votes.push((dot, at(self.votes.len() as u64), vote));
        self.hear(region);
    }
    fn call(&mut self, region: &str, wish: Option<Change>) {
        let vote = self.members(region).call(&name(region), wish).expect("it is a member");
        self.write(region, vote);
    }
    /// The regions talk until none of them has a vote to write. Returns the votes of this time.
    fn talk(&mut self, regions: &[&str]) -> usize {
        let before = self.votes.len();
        loop {
            let votes = self.votes.len();
            for region in regions {
                self.hear(region);
                let held = cut(&[("eu", 7)]);
                if let Some(vote) = self.members(region).duty(&name(region), Some(&held)) {
                    self.write(region, vote);
                }
            }
            if self.votes.len() == votes {
                return votes - before;
            }
        }
    }
    /// Returns everything that a region holds once it has read the first `votes` votes.
    fn held_after(&self, votes: usize) -> Context {
        let dots = self.votes[..votes].iter().map(|(dot, ..)| (dot.origin.clone(), dot.seq));
        dots.collect()
    }
}

impl Vote {
    /// Returns the vote as the event that records it is read.
    fn read_back(&self, stamp: Stamp) -> Self {
        let event = self.event();
        assert_eq!(event.stream, STREAM);
        Self::read(&event.kind, &event.payload, stamp).unwrap()
    }
}

fn park(region: &str) -> Option<Change> {
    Some(Change::Park { life: origin(region), why: String::new() })
}
fn back(region: &str) -> Option<Change> {
    Some(Change::admit(origin(region)))
}

#[test]
fn two_of_three_park_the_third_and_let_it_return() {
    let mut town = Town::of(&["asia", "eu", "us"]);
    town.call("us", park("eu"));
    assert_eq!(town.talk(&["asia", "us"]), 5, "two promises, a proposal, two agree");
    for region in ["asia", "us"] {
        let members = town.members(region);
        assert_eq!(members.status(&name("eu")), Some(Status::Parked));
        assert_eq!((members.change(), members.names()), (1, &["asia", "us"].map(name)[..]));
        assert_eq!(members.all().len(), 3, "it may return");
        assert_eq!(members.duty(&name("eu"), None), None, "parked regions do not vote");
        assert_eq!(members.call(&name("eu"), None), None);
    }
    town.call("asia", back("eu"));
    town.talk(&["asia", "us"]);
    let members = town.members("us");
    assert!(members.has(&name("eu")));
    let proposed = members.decided()[1].stamp;
    let place = |seq| members.places().of(&origin("eu"), Seq(seq), at(0));
    assert_eq!((place(7), place(8)), (at(0), proposed), "what was held stays where it is");
    let later = Stamp(proposed.0 + 1);
    assert_eq!(members.places().of(&origin("eu"), Seq(9), later), later);
    assert_eq!(members.places().first_unknown(&origin("eu"), 1), Some(Seq(8)));
    assert_eq!(members.places().first_unknown(&origin("eu"), 2), None);
}

#[test]
fn one_region_alone_decides_nothing() {
    let mut town = Town::of(&["asia", "eu", "us"]);
    town.call("us", park("eu"));
    assert_eq!(town.talk(&["us"]), 1, "its own promise");
    assert_eq!(town.members("us").change(), 0);
}

#[test]
fn a_change_that_was_withdrawn_is_not_made_when_the_regions_meet_again() {
    let mut town = Town::of(&["eu", "us"]);
    town.call("us", park("eu"));
    assert_eq!(town.talk(&["us"]), 1, "eu does not hear it");
    town.call("us", None);
    town.talk(&["eu", "us"]);
    assert_eq!(town.members("us").change(), 0);
}

#[test]
fn two_operators_park_two_regions_one_after_the_other() {
    let mut town = Town::of(&["a", "b", "c", "d", "e"]);
    town.call("b", park("a"));
    town.call("c", park("e"));
    town.talk(&["b", "c", "d"]);
    assert_eq!(town.members("b").change(), 1);
    assert!(!town.members("b").has(&name("e")), "the later ballot wins");
    town.call("b", park("a"));
    town.talk(&["b", "c", "d"]);
    assert_eq!(town.members("d").names(), ["b", "c", "d"].map(name));
}

/// us has proposed, and asia alone has agreed. The next caller did not want that change.
#[test]
fn what_may_be_decided_is_proposed_again() {
    let mut town = Town::of(&["a", "asia", "b", "eu", "us"]);
    town.call("us", park("eu"));
    for region in ["us", "asia", "b", "us", "asia"] {
        town.hear(region);
        let vote = town.members(region).duty(&name(region), None).expect("a vote is due");
        town.write(region, vote);
    }
    assert!(matches!(town.votes.last().unwrap().2, Vote::Agreed { .. }));
    town.call("b", park("us"));
    town.talk(&["a", "asia", "b"]);
    assert_eq!(town.members("a").status(&name("eu")), Some(Status::Parked));
    assert!(town.members("a").has(&name("us")));
}

#[test]
fn a_region_that_promised_a_later_ballot_does_not_agree_to_an_earlier_one() {
    let mut town = Town::of(&["asia", "eu", "us"]);
    town.call("us", park("eu"));
    for region in ["us", "asia"] {
        town.hear(region);
        let vote = town.members(region).duty(&name(region), None).unwrap();
        town.write(region, vote);
    }
    town.call("asia", None);
    let promise = town.members("asia").duty(&name("asia"), None).unwrap();
    town.write("asia", promise);
    let ballot = Ballot { round: 1, region: name("us") };
    let what = Change::Park { life: origin("eu"), why: String::new() };
    town.write("us", Vote::Proposed { change: 1, ballot, what });
    town.hear("asia");
    assert_eq!(town.members("asia").duty(&name("asia"), None), None);
}

#[test]
fn a_region_knows_a_change_once_it_holds_a_majority_of_its_votes() {
    let mut town = Town::of(&["asia", "eu", "us"]);
    town.call("us", park("eu"));
    let votes = 1 + town.talk(&["asia", "us"]);
    let members = town.members("us");
    assert_eq!(members.known_to(&town.held_after(votes)), 1);
    assert_eq!(members.known_to(&town.held_after(votes - 1)), 0);
}

#[test]
fn members_come_back_from_a_checkpoint() {
    let mut town = Town::of(&["asia", "eu", "us"]);
    town.call("us", park("eu"));
    town.talk(&["asia", "us"]);
    town.call("us", back("eu"));
    town.talk(&["asia", "us"]);
    town.call("asia", park("us"));
    let members = town.members("asia");
    let mut bytes = Vec::new();
    members.encode(&mut bytes);
    let mut reader = Reader::new(bytes.into());
    let founders = ["asia", "eu", "us"].map(name).into();
    assert_eq!(Members::decode(founders, &mut reader).as_ref(), Ok(members));
    reader.finish("members").unwrap();
}

#[test]
fn bad_votes_are_refused_with_the_reason() {
    let cases = [
        (AGREED, "[]", "not an object"),
        (AGREED, r#"{"change":0,"round":1,"caller":"eu"}"#, "change is not a number from 1"),
        (AGREED, r#"{"change":1,"round":1}"#, "caller is not text"),
        (PROPOSED, r#"{"change":1,"round":1,"caller":"eu"}"#, "proposes nothing"),
        (CALLED, r#"{"change":1,"round":1,"caller":"eu","park":"eu/7"}"#, "does not name a life"),
        ("Other", r#"{"change":1,"round":1,"caller":"eu"}"#, "its type is \"Other\""),
    ];
    for (kind, payload, problem) in cases {
        let refused = Vote::read(kind, payload.as_bytes(), at(0)).unwrap_err().to_string();
        assert!(refused.contains(problem), "{payload}: {refused}");
    }
}

#[test]
fn a_region_votes_for_its_own_end_only_if_the_others_need_it() {
    let seal = || Some(Change::Seal { region: name("eu"), heir: name("us"), why: String::new() });
    let mut town = Town::of(&["asia", "eu", "us"]);
    town.call("us", seal());
    assert_eq!(town.talk(&["eu", "us"]), 1, "the promise of us");
    town.call("us", seal());
    town.talk(&["eu", "us"]);
    assert_eq!(town.members("us").status(&name("eu")), Some(Status::Sealed));
}

#[test]
fn one_of_two_needs_the_word_of_the_other_only_about_the_change_that_left_two() {
    let mut town = Town::of(&["asia", "eu", "us"]);
    let standby = Some(Change::StandBy { region: name("eu") });
    for (wish, since) in
        [(park("asia"), Some(1)), (standby, Some(1)), (park("eu"), Some(3)), (back("eu"), None)]
    {
        town.call("us", wish);
        town.talk(&["eu", "us"]);
        assert_eq!(town.members("us").needed_since(&name("us")), since);
    }
}
