//! Regions that try to create the same things at once, by the claims of `core::claim`.

use std::collections::BTreeMap;

use anabranch_core::atlas::members::{self, Status};
use anabranch_core::claim::{Candidate, Claims, Owned, Step};
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::{Event, Origin};

use crate::site::Site;
use crate::world::World;

const THINGS: usize = 4;

/// Attempts, by their log and their thing.
#[derive(Default)]
pub struct Owners(BTreeMap<(Origin, usize), Candidate>);

fn owned(thing: usize) -> Owned {
    Owned { stream: format!("$kafka.group-{thing}"), life: 0 }
}

fn has_created(site: &Site, thing: usize) -> bool {
    site.record.streams.contains_key(&format!("{}/{}", owned(thing).stream, site.origin.region))
}

fn as_it_is(site: &Site, stream: String) -> Expectation {
    let last = site.region.stream(&stream).map(|head| head.next_revision - 1);
    Expectation { stream, expected: last.map_or(Expected::NoStream, Expected::Revision) }
}

impl World {
    /// Lets a region take its next step towards a thing.
    pub fn try_to_own(&mut self, owners: &mut Owners, at: usize) {
        self.commit_votes(at);
        let thing = self.rng.below(THINGS);
        let owned = owned(thing);
        let site = &self.sites[at];
        let names = Vec::from_iter(site.region.membership().statuses().map(|(name, _)| name));
        let creations = names.iter().map(|name| format!("{}/{name}", owned.stream));
        if creations.clone().any(|stream| site.region.stream(&stream).is_some()) {
            return;
        }
        let claims: Claims = names
            .iter()
            .filter_map(|name| {
                let dot = site.record.streams.get(&owned.claims_of(name))?.last()?;
                let mut bundles = site.record.bundles[&dot.origin].iter();
                Some(((*name).clone(), bundles.find(|one| dot.seq <= one.last())?.stamp()))
            })
            .collect();
        let heard = site.leader.importer.heard().chain(site.region.peers());
        let candidate = owners.0.entry((site.origin.clone(), thing)).or_default();
        let own = &site.origin.region;
        let submission =
            match candidate.step(&site.region, &claims, &Vec::from_iter(heard.cloned())) {
                Step::Wait(_) => return,
                Step::Claim(Some(_)) if self.rng.chance(90) => return,
                Step::Claim(_) => owned.claim(own).into(),
                Step::Create => {
                    let stream = format!("{}/{own}", owned.stream);
                    let claims = names.iter().map(|name| owned.claims_of(name));
                    let watched = claims.chain([members::STREAM.to_owned(), stream.clone()]);
                    let expectations = watched.map(|stream| as_it_is(site, stream)).collect();
                    Submission { expectations, ..Event::bare(stream, "State", "{}".into()).into() }
                }
            };
        self.submit(at, vec![submission]);
    }

    /// Checks that no thing has two creators, apart from sealed ones. Returns the number of things that exist.
    pub fn check_owners(&self) -> usize {
        let members = self.newest();
        let counts = |site: &&Site| {
            members.is_present(&site.origin)
                && members.status_of(&site.origin) != Some(Status::Sealed)
        };
        let creators = (0..THINGS).map(|thing| {
            let sites = self.sites.iter().filter(counts).filter(|site| has_created(site, thing));
            Vec::from_iter(sites.map(|site| &site.origin))
        });
        creators.inspect(|all| assert!(all.len() <= 1, "two owners: {all:?}")).flatten().count()
    }
}
