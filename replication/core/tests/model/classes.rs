//! Homed streams and bounded counters: requests about them, and rules that must hold over all
//! regions at once.

use std::collections::BTreeMap;

use anabranch_core::aggregate::{
    self, Action, Definition, Input, Operation, Operations, Origins, State,
};
use anabranch_core::class::{self, Change};
use anabranch_core::event::{Event, Request};
use anabranch_core::rights;
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::{Bundle, Context, Dot};

use crate::site::OnItsWay;
use crate::world::World;

/// Category whose streams become homed during a run.
const HOMED: &str = "account";

/// Events appended in any region, even if no other region knows of them.
#[derive(Default)]
pub struct Everywhere {
    events: BTreeMap<String, u64>,
    left: BTreeMap<String, i128>,
}

impl World {
    /// Returns a random submission about homes or rights, as a client of the region could send it.
    pub fn special(&mut self, at: usize) -> Submission {
        if self.is_mortal
            && self.rng.chance(20)
            && let Some(attempt) = self.take_over(at)
        {
            return attempt;
        }
        match self.rng.below(10) {
            0..2 => self.change(at),
            2..7 => self.homed(at),
            _ => self.right(),
        }
    }

    fn change(&mut self, at: usize) -> Submission {
        let next = self.sites[self.rng.below(self.sites.len())].origin.region.clone();
        let category = HOMED.to_owned();
        let stream = self.rng.chance(50).then(|| self.account());
        let ends = self.rng.chance(30);
        let region = &self.sites[at].region;
        let change = match region.homes().of_category(HOMED) {
            None => {
                let epoch = region.homes().next_epoch(HOMED);
                Change::Declared { category, home: next, epoch }
            }
            Some(_) if ends => Change::Ended { epoch: region.homes().next_epoch(HOMED), category },
            Some(declared) => {
                let of_stream = stream.as_ref().and_then(|stream| region.homes().of(stream));
                let epoch = of_stream.unwrap_or(&declared.home).epoch + 1;
                Change::Released { from: None, category, stream, to: next, epoch }
            }
        };
        let request = Request { producer: None, events: vec![change.event()] };
        Submission::from(request)
    }

    fn account(&mut self) -> String {
        format!("{HOMED}-{}", self.rng.below(2))
    }

    fn homed(&mut self, at: usize) -> Submission {
        let stream = self.account();
        let events = self.sites[at].region.stream(&stream).map_or(0, |head| head.next_revision);
        let expected = match (self.rng.chance(75), events.checked_sub(1)) {
            (true, Some(revision)) => Expected::Revision(revision),
            (true, None) => Expected::NoStream,
            (false, _) => Expected::Any,
        };
        let mut event = self.event(false);
        event.stream.clone_from(&stream);
        let request = Request { producer: None, events: vec![event] };
        let expectations = vec![Expectation { stream, expected }];
        Submission {
            request,
            expectations,
            condition: None,
            first_sent: None,
            regional_checks: false,
            searched_to: None,
            earlier_holders: Default::default(),
        }
    }

    fn right(&mut self) -> Submission {
        let amount = 1 + self.rng.below(5) as u64;
        let action = match self.rng.below(10) {
            0..3 => Action::Earn(amount),
            3..8 => Action::Spend(amount),
            _ => {
                let to = self.sites[self.rng.below(self.sites.len())].origin.region.clone();
                Action::Pass { amount, to }
            }
        };
        let operations = vec![Operation { field: "left".into(), key: None, action }];
        let payload = Operations { operations, observed: None }.to_json().into();
        let event = Event {
            stream: format!("stock-{}", self.rng.below(2)),
            id: None,
            kind: rights::EVENT_TYPE.into(),
            metadata: BTreeMap::new(),
            payload,
        };
        let request = Request { producer: None, events: vec![event] };
        Submission::from(request)
    }

    /// Notes what clients wrote and expected, for law 7 on homed streams: an expectation holds for the
    /// events of all regions that are not lost. Call it before the command is added to the record.
    pub fn check_homed(&mut self, at: usize, own: Option<&Bundle>, way: &OnItsWay) {
        let mut homes = self.sites[at].record.homes;
        for promised in way.promised.iter().filter(|promised| promised.fresh) {
            let Submission { request, expectations, .. } = &promised.submission;
            let strict =
                expectations.iter().find(|on| homes.is_homed() && on.stream.starts_with(HOMED));
            let expected = strict.and_then(|on| match on.expected {
                Expected::NoStream => Some(0),
                Expected::Revision(revision) => Some(revision + 1),
                Expected::Exists | Expected::Any => None,
            });
            for (nth, event) in (0..).zip(&request.events) {
                if !event.is_of_the_store() || anabranch_core::kafka::is_ledger(&event.stream) {
                    let dot = Dot {
                        origin: promised.receipt.origin.clone(),
                        seq: promised.receipt.first.plus(nth),
                    };
                    self.lives.written.push((dot, event.stream.clone(), expected));
                }
                homes.take(&event.stream, &event.kind, &event.payload);
            }
        }
        if let Some(bundle) = own {
            for event in bundle.events() {
                *self.everywhere.events.entry(event.stream.to_string()).or_default() += 1;
                count(&mut self.everywhere.left, &event.stream, &event.kind, &event.payload);
            }
            // Spends that are lost with a sealed region no longer count, once its rights are taken.
            for (stream, left) in self.everywhere.left.iter().filter(|_| !self.lives.takes_rights) {
                assert!(*left >= 0, "{stream} went to {left}, over all regions");
            }
        }
    }

    /// Checks that no bounded counter, and no region's rights to it, is ever seen below zero.
    pub fn check_rights(&mut self, at: usize, bundle: &Bundle) {
        let definition = stock();
        let record = &mut self.sites[at].record;
        for event in bundle.events() {
            record.homes.take(&event.stream, &event.kind, &event.payload);
            if *event.kind != *rights::EVENT_TYPE {
                continue;
            }
            let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
            let input = Input {
                is_marked: false,
                dot: &dot,
                stamp: bundle.stamp(),
                held: &bundle.header().context,
                identity: aggregate::identity(event.id, None, 0, &dot),
                stream: &event.stream,
                kind: &event.kind,
                payload: &event.payload,
                happened: Default::default(),
            };
            let new = || State::new(&definition);
            let state = record.stocks.entry(event.stream.to_string()).or_insert_with(new);
            let none = Context::new();
            state.apply(&definition, &input, &none, &mut Origins::default()).expect("made here");
            let left = &state.value(&definition)["left"];
            let rights = left["rights"].as_object().expect("by region").values();
            for number in rights.chain([&left["value"]]) {
                assert!(number.as_i64() >= Some(0), "{}: {left}", event.stream.as_str());
            }
        }
    }

    /// Returns how many homes of the category have ended.
    pub fn homes_ended(&self) -> u32 {
        let events = self.history.values().flatten().flat_map(Bundle::events);
        events.filter(|event| *event.kind == *class::ENDED).count() as u32
    }

    /// Checks that all regions agree on homes, and that all rights together are the value of the
    /// counter.
    pub fn check_classes_agree(&self) {
        for pair in self.sites.windows(2) {
            assert_eq!(pair[0].region.homes(), pair[1].region.homes(), "law 5: homes");
        }
        // The rights of a sealed region are frozen, and some of its events may be lost.
        if self.newest().lives() > self.newest().all().len() {
            return;
        }
        for (stream, left) in &self.everywhere.left {
            let counter = rights::Counter { stream: stream.as_str().into(), field: "left".into() };
            let held = self
                .sites
                .iter()
                .map(|site| site.region.rights().of(&site.origin.region, &counter));
            assert_eq!(held.sum::<u128>() as i128, *left, "all rights to {stream}");
            for site in &self.sites {
                let seen = site.record.stocks[stream].value(&stock());
                assert_eq!(seen["left"]["value"].as_i64(), i64::try_from(*left).ok(), "{stream}");
                let rights = seen["left"]["rights"].get(site.origin.region.as_str());
                let held = site.region.rights().of(&site.origin.region, &counter) as u64;
                assert_eq!(rights.map_or(Some(0), |rights| rights.as_u64()), Some(held));
            }
        }
        let known: Context = self.sites[0].region.frontier().clone();
        assert_eq!(known.events(), self.everywhere.events.values().sum::<u64>());
    }
}

/// Returns the definition that has the bounded counters as fields.
fn stock() -> Definition {
    let json = serde_json::json!({
        "category": "stock", "version": 1, "fields": { "left": "bounded-counter" },
    });
    Definition::from_json(&json).expect("a definition")
}

fn count(left: &mut BTreeMap<String, i128>, stream: &str, kind: &str, payload: &[u8]) {
    if kind != rights::EVENT_TYPE {
        return;
    }
    let operations = Operations::from_json(payload).expect("made here").operations;
    for operation in operations {
        let left = left.entry(stream.to_owned()).or_default();
        match operation.action {
            Action::Earn(amount) => *left += i128::from(amount),
            Action::Spend(amount) => *left -= i128::from(amount),
            _ => {}
        }
    }
}
