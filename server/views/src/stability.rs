//! The events that every region holds, as of a place in the log or in the global order.

use std::collections::BTreeMap;

use anabranch_core::atlas::members::Status;
use anabranch_core::planted::{self, Bug};
use anabranch_core::region::Region;
use anabranch_core::{Bundle, Context, Origin, RegionName, Seq};

/// A cut that every member region held before it wrote any later event of this log.
///
/// A bundle tells what its region held: everything in its context, and all of the region's own events before
/// it. Regions also tell between bundles what they hold. Such a report counts from the place in the log where
/// it was heard.
#[derive(Debug, Default)]
pub(crate) struct Stability {
    /// All regions that have written, or may write.
    writers: Vec<Writer>,
    /// Events that are known to every region that joins after `writers` was made.
    limit: Context,
    known: BTreeMap<Origin, Context>,
    heard: Option<(u64, Vec<(Origin, Context)>)>,
    cut: Context,
    stale: bool,
}

#[derive(Debug)]
struct Writer {
    /// Its log, once that is known.
    life: Option<Origin>,
    /// Events that it held before it wrote any.
    first: Context,
    /// Its last event, if it is sealed and no more will come. It does not count once that one is passed.
    last: Option<Seq>,
}

impl Writer {
    fn all_of(state: &Region) -> Vec<Self> {
        let members = state.membership();
        let present = |region: &RegionName| {
            let life = state.life_of(region).cloned();
            let held = life.as_ref().map_or(Seq(0), |life| state.frontier().seq(life));
            let first = state.held_at_first(region).cloned().unwrap_or_default();
            Self { life, first, last: state.is_settled(region).then_some(held) }
        };
        let former = state.frontier().iter().filter(|(life, _)| members.is_former(life));
        let former = former.map(|(life, last)| Self {
            life: Some(life.clone()),
            first: Context::new(),
            last: Some(last),
        });
        state
            .regions()
            .iter()
            .chain(members.with(Status::Sealed))
            .map(present)
            .chain(former)
            .collect()
    }
}

impl Stability {
    /// Takes the current reports of all regions, unless the previous ones are still waiting for their place
    /// in the log.
    pub fn hear(&mut self, region: &Region) {
        self.writers = Writer::all_of(region);
        self.limit = region.known_to_all();
        if self.heard.is_some() {
            return;
        }
        let own = region.origin().cloned().map(|origin| (origin, region.frontier().clone()));
        let peers = region.peers().map(|peer| (peer.origin.clone(), peer.frontier.clone()));
        self.heard = Some((region.position(), own.into_iter().chain(peers).collect()));
    }

    /// Passes the next bundle of the log, which begins at `position`.
    pub fn pass(&mut self, bundle: &Bundle, position: u64) {
        if let Some((_, heard)) = self.heard.take_if(|(from, _)| *from <= position) {
            self.learn(heard);
        }
        self.take_in(bundle);
    }

    /// Passes the next bundle of the global order. `cut` is everything up to the end of that bundle.
    ///
    /// The reports of the regions count once the walk has passed every event that these regions had written
    /// by then.
    pub(crate) fn pass_in_order(&mut self, bundle: &Bundle, cut: &Context) {
        let made = |(origin, held): &(Origin, Context)| held.seq(origin) <= cut.seq(origin);
        if let Some((_, heard)) = self.heard.take_if(|(_, heard)| heard.iter().all(made)) {
            self.learn(heard);
        }
        self.take_in(bundle);
    }

    fn learn(&mut self, heard: Vec<(Origin, Context)>) {
        for (origin, frontier) in heard {
            self.known.entry(origin).or_default().merge(&frontier);
        }
    }

    fn take_in(&mut self, bundle: &Bundle) {
        let known = self.known.entry(bundle.origin().clone()).or_default();
        known.merge(&bundle.header().context);
        known.advance(bundle.origin(), bundle.last());
        self.stale = true;
    }

    /// Returns the cut. It is empty while nothing is known about one of the members.
    pub fn cut(&mut self) -> &Context {
        if planted::is(Bug::StableWhenHeldHere) {
            self.cut = self.known.values().fold(Context::new(), |mut held, known| {
                held.merge(known);
                held
            });
            return &self.cut;
        }
        if std::mem::take(&mut self.stale) {
            self.cut = self.writers.iter().fold(self.limit.clone(), |cut, writer| {
                let mut held = writer.first.clone();
                let mut passed = Seq(0);
                if let Some((life, known)) =
                    writer.life.as_ref().and_then(|life| self.known.get_key_value(life))
                {
                    held.merge(known);
                    passed = known.seq(life);
                }
                let has_ended = writer.last.is_some_and(|last| last <= passed);
                if has_ended { cut } else { cut.meet(&held) }
            });
        }
        &self.cut
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::ShardId;

    use super::*;
    use crate::read::testing::{Site, event, origin};

    fn cut(seqs: &[(&str, u64)]) -> Context {
        seqs.iter().map(|(region, seq)| (origin(region), Seq(*seq))).collect()
    }

    fn followed(site: &Site) -> Stability {
        let mut stability = Stability::default();
        site.state.region(|region| {
            stability.hear(region);
            stability.heard = None;
        });
        let mut next = 0;
        let store = site.state.store();
        let forward = anabranch_log::index::Direction::Forward;
        loop {
            let slices = store.read_positions(next, forward, 100, 1 << 20).unwrap();
            let Some(last) = slices.last() else { return stability };
            next = last.positions().end;
            slices.iter().for_each(|slice| stability.pass(slice.bundle(), slice.positions().start));
        }
    }

    #[test]
    fn events_in_every_regions_context_are_stable() {
        assert_eq!(origin("eu").shard, ShardId(0));
        let eu = Site::new("eu", &["eu", "us"], 8);
        let us = Site::new("us", &["eu", "us"], 8);
        eu.append(1, vec![vec![event("a-1", "E", 1), event("a-1", "E", 1)]]);
        assert_eq!(followed(&eu).cut(), &Context::new(), "nothing is known of us");
        us.import(&eu, 9);
        us.append(2, vec![vec![event("a-1", "E", 1)]]);
        eu.import(&us, 9);
        assert_eq!(followed(&eu).cut(), &cut(&[("eu", 2)]), "us held eu's two when it wrote");
        eu.append(3, vec![vec![event("a-1", "E", 1)]]);
        assert_eq!(followed(&eu).cut(), &cut(&[("eu", 2), ("us", 1)]), "eu holds us's, too");
    }

    #[test]
    fn a_regions_report_counts_from_the_place_where_it_was_heard() {
        let eu = Site::new("eu", &["eu", "us"], 8);
        let us = Site::new("us", &["eu", "us"], 8);
        eu.append(3, vec![vec![event("a-1", "E", 1)]]);
        us.import(&eu, 9);
        us.append(2, vec![vec![event("a-1", "E", 1)]]);
        eu.import(&us, 9);
        let mut stability = followed(&eu);
        eu.append(3, vec![vec![event("a-1", "E", 1)]]);
        eu.state.region(|region| stability.hear(region));
        assert_eq!(stability.cut(), &cut(&[("eu", 1)]), "heard after three events, two are passed");
        let slices = eu.state.store();
        let slices =
            slices.read_positions(2, anabranch_log::index::Direction::Forward, 9, 1 << 20).unwrap();
        stability.pass(slices[0].bundle(), 2);
        assert_eq!(stability.cut(), &cut(&[("eu", 1), ("us", 1)]));
    }
}
