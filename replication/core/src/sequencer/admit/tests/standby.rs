use super::*;
use crate::atlas::members::{self, Ballot, Vote};

/// Regions that decide changes without eu.
struct Others([Author; 2]);

impl Others {
    fn decide(&mut self, eu: &mut Lone, what: members::Change) {
        let change = eu.region.membership().change() + 1;
        let ballot = Ballot { round: 1, region: name("us") };
        let agreed = Vote::Agreed { change, ballot: ballot.clone() };
        let proposed = Vote::Proposed { change, ballot, what };
        let votes = [vec![proposed.event(), agreed.event()], vec![agreed.event()]];
        for (nth, (author, events)) in (0..).zip(self.0.iter_mut().zip(votes)) {
            let stamp = at(u64::from(change) * 2 + nth);
            let held = eu.region.frontier().without(&author.origin);
            eu.import(author.write(stamp, held, &[Request { producer: None, events }]));
            eu.settle();
        }
        assert_eq!(eu.region.membership().change(), change);
    }
}

#[test]
fn a_leaving_region_stops_the_records_of_groups_until_it_is_promoted() {
    let mut eu = Lone::new();
    let mut others = Others(["us", "asia"].map(|region| Author::new(origin(region))));
    let region = || name("eu");
    let record = || event(&format!("{}carts/eu", kafka::GROUP_PREFIX), "{}");
    let refused = Verdict::Refused(Refusal::Inactive { region: region(), why: Inactive::Standby });

    others.decide(&mut eu, members::Change::StandBy { region: region() });
    assert_eq!(eu.verdict(vec![event("cart-1", "x")]), refused);
    eu.append(record());

    others.decide(&mut eu, members::Change::Leave { region: region() });
    assert_eq!(eu.verdict(vec![record()]), refused);
    eu.region = Region::decode_checkpoint(eu.region.encode_checkpoint()).unwrap();
    assert_eq!(eu.verdict(vec![record()]), refused, "after a restart");

    others.decide(&mut eu, members::Change::Promote { region: region() });
    eu.append(record());
    eu.append(event("cart-1", "x"));
}
