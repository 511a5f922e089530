//! Purging changes nothing about the events that stay.

use std::collections::BTreeMap;

use anabranch_core::bundle::BundleHeader;
use anabranch_core::event::{category, part_of};
use anabranch_core::kafka::has_topic;
use anabranch_core::purge::thin_ranges;
use anabranch_core::region::Outcome;
use anabranch_core::retention::DELETED;
use anabranch_core::{
    Bundle, Chain, Command, Context, Dot, Event, EventRef, Region, Request, Seq, Stamp,
};

use crate::rng::Rng;
use crate::site::Site;

/// Everything that a reader can learn about the place of an event.
#[derive(Debug, Default, PartialEq)]
struct Place {
    revision: u64,
    nth_of_request: u64,
    stamp: Stamp,
    context: Context,
    regional: Context,
    global: Context,
    /// Offset in a topic of 1 to 8 partitions.
    offsets: [u64; 8],
}

/// Purges the log of a site several times, with ever fewer survivors: in random ranges, and as a whole. Returns the number
/// of bundles that went.
pub fn check(site: &Site, rng: &mut Rng) -> usize {
    let decode = |bytes| Command::decode(bytes).unwrap();
    let whole = Vec::from_iter(site.log.iter().cloned().map(decode));
    let region = with_all_deleted(site);
    let expected = places(&whole, &region);
    let order = global_order(&whole, &region);
    let mut log = whole.clone();
    for (one_in, is_whole) in [(3, false), (3, true), (9, false), (9, false), (27, true)] {
        let is_needed = |_: &Bundle, event: &EventRef<'_>| event.seq.0.is_multiple_of(one_in);
        let live = log.split_off(log.len() - rng.below(log.len() / 4 + 1));
        let passed = cut(bundles(&log));
        let below = order.iter().copied().take(order.len() - rng.below(order.len() / 4 + 1));
        let horizon = cut(below.take_while(|bundle| passed.covers_dot(&bundle.first_dot())));
        let before = places(&log, &region);
        let mut bounds = vec![0, log.len()];
        if !is_whole {
            bounds = (0..2 + 2 * rng.below(3)).map(|_| rng.below(log.len() + 1)).collect();
            bounds.sort_unstable();
        }
        let ranges = Vec::from_iter(bounds.chunks(2).map(|pair| pair[0]..pair[1]));
        let kept = thin_ranges(&log, &ranges, &region, &horizon, is_needed);
        log = kept.iter().map(Command::encode).map(decode).chain(live).collect();

        let found = places(&log, &region);
        assert_eq!(cut(bundles(&log)), *site.region.frontier());
        for (dot, place) in &found {
            assert_eq!(*place, expected[dot], "{dot}");
        }
        for dot in before.keys().filter(|dot| !found.contains_key(dot)) {
            assert!(horizon.covers_dot(dot) && !dot.seq.0.is_multiple_of(one_in), "{dot} is lost");
        }
    }
    order.len().saturating_sub(bundles(&log).count())
}

/// Returns the state of a site after it has deleted all streams.
fn with_all_deleted(site: &Site) -> Region {
    let mut region = site.region.clone();
    let origin = region.origin().unwrap().clone();
    let head = region.head(&origin);
    let streams = site.record.stream_events.iter().filter(|(name, _)| !name.starts_with('$'));
    let (events, revisions): (Vec<_>, _) =
        streams.map(|(name, next)| (Event::bare(name.clone(), DELETED, "".into()), *next)).unzip();
    if !events.is_empty() {
        let header = BundleHeader {
            context: region.frontier().without(&origin),
            origin,
            first: head.seq.next(),
            events: events.len() as u32,
            stamp: Stamp(region.last_stamp().0 + 1),
            prev: head.chain,
        };
        let requests = [Request { producer: None, events }];
        let (command, _) = Command::local(region.position(), revisions, header, &requests);
        assert_eq!(region.apply(&command), Outcome::Accepted);
    }
    region
}

fn bundles(log: &[Command]) -> impl Iterator<Item = &Bundle> {
    log.iter().flat_map(Command::bundles).map(|placed| &placed.bundle)
}

fn cut<'a>(bundles: impl Iterator<Item = &'a Bundle>) -> Context {
    bundles.map(|bundle| (bundle.origin().clone(), bundle.last())).collect()
}

fn global_order<'a>(log: &'a [Command], region: &Region) -> Vec<&'a Bundle> {
    let places = region.membership().places();
    let mut order = Vec::from_iter(bundles(log));
    order.sort_by_key(|one| {
        (places.of(one.origin(), one.last(), one.stamp()), one.stamp(), one.origin())
    });
    order
}

/// Returns the place of each event. Checks that positions, numbers and chain hashes continue each other.
fn places(log: &[Command], region: &Region) -> BTreeMap<Dot, Place> {
    let mut places = BTreeMap::<Dot, Place>::new();
    let mut held = Context::new();
    let mut chains = BTreeMap::new();
    for command in log {
        assert!(command.position().is_none_or(|position| position == held.events()));
        for placed in command.bundles() {
            let BundleHeader { origin, first, stamp, context, prev, .. } = placed.bundle.header();
            assert_eq!(*first, held.seq(origin).next());
            assert_eq!(*prev, chains.insert(origin, placed.bundle.chain()).unwrap_or(Chain::START));
            for request in placed.bundle.look() {
                for (nth, EventRef { seq, .. }) in (request.purged..).zip(request.events) {
                    let place = places.entry(Dot { origin: origin.clone(), seq }).or_default();
                    place.revision = placed.revisions[(seq.0 - first.0) as usize];
                    place.nth_of_request = nth;
                    place.stamp = *stamp;
                    place.context = context.clone();
                    place.regional = through(&mut held, &placed.bundle, seq);
                }
            }
            held.advance(origin, placed.bundle.last());
        }
    }
    add_global_places(&global_order(log, region), &mut places);
    places
}

fn add_global_places(order: &[&Bundle], places: &mut BTreeMap<Dot, Place>) {
    let mut held = Context::new();
    let mut ends = BTreeMap::<String, [[u64; 8]; 8]>::new();
    for bundle in order {
        for (name, counts) in bundle.tally().iter() {
            for (parts, ends) in (1..).zip(ends.entry(name.into()).or_default()) {
                ends.iter_mut().zip(counts.by_part(parts)).for_each(|(end, more)| *end += more);
            }
        }
        for event in bundle.events() {
            let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
            let place = places.get_mut(&dot).unwrap();
            place.global = through(&mut held, bundle, event.seq);
            let name = category(&event.stream);
            if has_topic(name) {
                let ends = ends.entry(name.into()).or_default();
                for ((parts, ends), offset) in (1..).zip(ends).zip(&mut place.offsets) {
                    let end = &mut ends[usize::from(part_of(&event.stream, parts))];
                    *offset = *end;
                    *end += 1;
                }
            }
        }
        held.advance(bundle.origin(), bundle.last());
    }
}

fn through(held: &mut Context, bundle: &Bundle, seq: Seq) -> Context {
    held.advance(bundle.origin(), seq);
    held.clone()
}
