//! Reads of a thinned store, compared with those of a twin that never purges.

use std::collections::BTreeSet;

use anabranch_core::groups::Settings;

use super::*;
use crate::read::groups::{Search, by_dots, purged};
use crate::read::testing::{deleting_world, settle};
use crate::read::{View, cut_abroad, is_deleted, revisions};
use crate::retention::{before_revision, too_many};

const STEPS: u64 = 48;

/// One region twice, and another region that does not purge.
struct Twins {
    full: Arc<Site>,
    thin: Arc<Site>,
    other: Arc<Site>,
    gone: BTreeSet<Dot>,
}

fn dots(site: &Site) -> Vec<Dot> {
    site.known().into_iter().map(|one| one.dot).collect()
}

impl Twins {
    fn new(seed: u64, steps: u64) -> Self {
        let at = seed as usize % 3;
        let sites = deleting_world(seed, steps);
        let thin = deleting_world(seed, steps).remove(at);
        let other = sites[(at + 1) % 3].clone();
        Self { full: sites[at].clone(), thin, other, gone: BTreeSet::new() }
    }

    /// Purges the sealed segments the first time, and everything the second time.
    fn purge(&mut self) {
        if self.gone.is_empty() {
            self.thin.purge_before(self.thin.frontier().events());
        } else {
            self.thin.purge_keeping(&self.thin.frontier(), |_, _| false);
        }
        let gone = purged(self.thin.store(), dots(&self.thin)).unwrap();
        assert!(!gone.is_empty() && gone.is_superset(&self.gone));
        let may_go = by_dots(self.full.store(), gone.iter().cloned().collect(), |one| {
            is_deleted(&*self.full, &one) || one.event.stream.starts_with('$')
        });
        assert!(may_go.unwrap().into_values().all(|may_go| may_go));
        self.gone = gone;
    }

    /// Reads the full store, and leaves out the spent records that the other has purged.
    async fn expected(&self, spec: &Spec) -> Vec<Got> {
        let mut all = read(&self.full, spec, &Tuning::DEFAULT).await;
        all.retain(|one| !self.gone.contains(&one.known.dot));
        all
    }

    /// Returns every position, revision and time, and every cut of two regions' orders as a cursor.
    fn starts(&self, order: ReadOrder) -> Vec<From> {
        let known = self.full.known();
        let times = BTreeSet::from_iter(known.iter().map(|one| one.stamp.unix_ms()));
        let revisions = known.iter().map(|one| one.revision).max().unwrap();
        let mut starts = vec![From::Start, From::End];
        starts.extend((0..known.len() as u64 + 2).map(From::Position));
        starts.extend((0..revisions + 3).map(From::Revision));
        starts.extend(times.into_iter().map(From::UnixMs));
        for events in [model(&self.full, order), model(&self.other, ReadOrder::Regional)] {
            let mut context = Context::new();
            for Got { known, .. } in events {
                context.advance(&known.dot.origin, known.dot.seq);
                let start = From::Cursor(Cursor { order, context: context.clone() });
                if !starts.contains(&start) {
                    starts.push(start);
                }
            }
        }
        starts
    }
}

/// Returns all kinds of reads, in both directions.
fn kinds() -> Vec<Spec> {
    let mut kinds = specs();
    for order in [ReadOrder::Regional, ReadOrder::Global] {
        let streams = ["gone-1", "rare-1", "plain"].map(|name| Target::Stream(name.into()));
        kinds.extend(streams.map(|target| Spec { order, ..Spec::of(target) }));
    }
    let back = |spec| Spec { direction: Direction::Backwards, from: From::End, ..spec };
    kinds.extend(kinds.clone().into_iter().filter(|spec| !spec.runs).map(back));
    kinds
}

#[tokio::test]
async fn every_read_from_every_start_gives_the_same_events() {
    let [mut once, mut twice] = [(); 2].map(|()| Twins::new(1, STEPS / 2));
    once.purge();
    twice.purge();
    twice.purge();
    for kind in kinds() {
        let specs = once.starts(kind.order).into_iter().map(|from| Spec { from, ..kind.clone() });
        for spec in specs.filter(|spec| spec.check().is_ok()) {
            let mut expected = read(&once.full, &spec, &Tuning::DEFAULT).await;
            for (twins, batch) in [(&once, 7), (&twice, 512)] {
                expected.retain(|one| !twins.gone.contains(&one.known.dot));
                let frames = frames(&twins.thin, &spec, &frames_of(batch)).await;
                assert_eq!(got(&frames), expected, "{spec:?}");
                if spec.direction == Direction::Forwards {
                    let end = frames.last().unwrap().cursor.clone().unwrap();
                    assert_eq!(end.context, twins.full.frontier(), "{spec:?}");
                }
            }
        }
    }
}

#[tokio::test]
async fn readers_go_on_through_purges_and_their_cursors_resume_in_both_stores() {
    for seed in 0..3 {
        let mut twins = Twins::new(seed, STEPS);
        let mut readers = Vec::new();
        for spec in kinds() {
            let reader = Reader::open(twins.thin.clone(), spec.clone(), frames_of(1));
            readers.push((spec, reader.await.unwrap(), Vec::new()));
        }
        for _ in 0..2 {
            for (_, reader, frames) in &mut readers {
                frames.extend(reader.next().await.unwrap());
            }
            twins.purge();
        }
        for (spec, mut reader, mut frames) in readers {
            while let Some(frame) = reader.next().await.unwrap() {
                frames.push(frame);
            }
            let all = got(&frames);
            let full = read(&twins.full, &spec, &Tuning::DEFAULT).await;
            assert!(all.iter().all(|one| full.contains(one)), "seed {seed}: {spec:?}");
            let left = |from: usize| {
                let left = all[from..].iter().filter(|one| !twins.gone.contains(&one.known.dot));
                Vec::from_iter(left.cloned())
            };
            assert_eq!(left(0), twins.expected(&spec).await, "seed {seed}: {spec:?}");
            if spec.direction == Direction::Forwards {
                for (count, cursor) in cursors_met(&frames) {
                    let spec = Spec { from: From::Cursor(cursor), ..spec.clone() };
                    assert_eq!(twins.expected(&spec).await, left(count));
                    assert_eq!(read(&twins.thin, &spec, &Tuning::DEFAULT).await, left(count));
                }
            }
        }
    }
}

#[test]
fn groups_limits_and_places_of_other_regions_mean_the_same_events() {
    let settings = Settings {
        category: String::new(),
        types: Vec::new(),
        stream_prefixes: Vec::new(),
        is_regional: false,
        is_paused: false,
        timeout: Duration::from_secs(1),
        attempts: 1,
        foreign: String::new(),
    };
    let of_group = |site: &Site, read: &Context| {
        let mut found = Vec::new();
        let step =
            Search::new(site, &settings, &[]).unwrap().scan(site, read.clone(), |bundle, event| {
                found.push((bundle.origin().clone(), event.seq));
            });
        (found, step.unwrap().read)
    };
    for seed in 0..3 {
        let mut twins = Twins::new(seed, STEPS);
        for _ in 0..2 {
            twins.purge();
            let Twins { full, thin, other, gone } = &twins;
            let held = by_dots(thin.store(), dots(thin), |one| one).unwrap();
            assert_eq!(held.len() + gone.len(), dots(thin).len());

            let abroad = other.region(|region| region.origin().cloned().unwrap());
            let entries = 1..*thin.applied().borrow() + 1;
            let mut before = Context::new();
            for dot in dots(other) {
                before.advance(&dot.origin, dot.seq);
                assert_eq!(of_group(thin, &before), of_group(full, &before));
                let cut = cut_abroad(&**thin, &abroad, before.events(), entries.clone()).unwrap();
                assert!(before.covers(&cut), "seed {seed}: {cut:?} skips events behind {before:?}");
            }

            for stream in ["cart-1", "cart-2", "plain", "gone-1"] {
                let outside = |cut: Context| {
                    let left = held.values().filter(|one| *one.event.stream == *stream);
                    let left = left.filter(|one| !is_deleted(&**thin, one)).map(|one| one.dot());
                    BTreeSet::from_iter(left.filter(|dot| !cut.covers_dot(dot)))
                };
                for count in 1..=full.region(|region| revisions(region, stream)) {
                    let truncated =
                        |site: &Site| outside(before_revision(site, stream, count).unwrap());
                    assert_eq!(truncated(thin), truncated(full));
                    let limited = |site: &Site| {
                        outside(too_many(site, stream, count).unwrap().unwrap_or_default())
                    };
                    assert!(limited(thin).is_superset(&limited(full)), "seed {seed}");
                    assert!(limited(thin).len() as u64 <= count, "seed {seed}");
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_of_a_purged_stream_catches_up_and_gets_the_next_event() {
    for order in [ReadOrder::Regional, ReadOrder::Global] {
        let sites = deleting_world(0, STEPS);
        sites[0].purge_keeping(&sites[0].frontier(), |_, _| false);
        let spec = Spec { order, follow: true, ..Spec::of(Target::Stream("gone-1".into())) };
        let mut reader = Reader::open(sites[0].clone(), spec, Tuning::DEFAULT).await.unwrap();
        assert_eq!(reader.next().await.unwrap().unwrap().content, Content::CaughtUp);
        sites[1].append(5_000, vec![vec![event("gone-1", "Added", 1)]]);
        settle(&sites, 5_001);
        let next = got(&[reader.next().await.unwrap().unwrap()]);
        assert_eq!(next, [model(&sites[0], order).pop().unwrap()]);
    }
}
