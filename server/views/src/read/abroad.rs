//! Places in the order of another region.
//!
//! Each digest and each bundle of a region tells a *prefix* of its order: all that it held at some moment. The place
//! after `n` of its events lies between two such prefixes. So this node finds it in its own log, even if that region is
//! gone. The result never holds an event from behind the place. It is exact if one origin wrote all events between the
//! two prefixes.

use std::ops::Range;

use anabranch_core::command::Command;
use anabranch_core::{Context, Origin, Seq};
use anabranch_log::store::StoreError;

use super::place::in_one_generation;
use super::view::View;

/// Largest number of entries that one search reads.
const PROBES: usize = 4_096;

/// The nearest known prefixes on both sides of a place.
struct Bounds {
    events: u64,
    below: Context,
    above: Option<Context>,
}

impl Bounds {
    /// Takes a prefix in. Returns true if it ends at or before the place.
    fn narrow(&mut self, prefix: Context) -> bool {
        let is_below = prefix.events() <= self.events;
        if is_below {
            self.below.merge(&prefix);
        } else if self.above.as_ref().is_none_or(|above| prefix.events() < above.events()) {
            self.above = Some(prefix);
        }
        is_below
    }

    /// Returns the events that are certainly before the place. In the worst case, all that `above` has too many are of
    /// one origin.
    fn certain(mut self) -> Context {
        let Some(above) = self.above else { return self.below };
        let too_many = above.events() - self.events;
        for (origin, seq) in above.iter() {
            self.below.advance(origin, Seq(seq.0.saturating_sub(too_many)));
        }
        self.below
    }
}

/// Returns events that are among the first `events` in the order of `origin`'s log. `entries` are the applied ones.
pub fn cut_abroad(
    view: &impl View,
    origin: &Origin,
    events: u64,
    entries: Range<u64>,
) -> Result<Context, StoreError> {
    let store = view.store();
    in_one_generation(store, || {
        let live = entries.start.max(store.first_live())..entries.end;
        search(view, origin, events, live)
    })
}

/// Searches the kept commands and the `live` entries, counted from 0. Many of them tell nothing about that log, so it
/// always reads the middle of the longest range that is left.
fn search(
    view: &impl View,
    origin: &Origin,
    events: u64,
    live: Range<u64>,
) -> Result<Context, StoreError> {
    let store = view.store();
    let kept = store.kept_commands();
    let mut open = vec![0..kept, kept..kept + live.end.saturating_sub(live.start)];
    let mut bounds = Bounds { events, below: Context::new(), above: None };
    let newest = view.region(|region| region.peers().find(|word| word.origin == *origin).cloned());
    if newest.is_some_and(|newest| bounds.narrow(newest.frontier)) {
        return Ok(bounds.below);
    }
    for _ in 0..PROBES {
        open.retain(|range| !range.is_empty() && bounds.below.events() < events);
        open.sort_by_key(|range| range.end - range.start);
        let Some(range) = open.pop() else { break };
        let middle = range.start.midpoint(range.end);
        open.extend([range.start..middle, middle + 1..range.end]);
        let entry = middle.checked_sub(kept).map(|nth| live.start + nth);
        let Some(entry) = entry.or_else(|| store.kept_entry(middle)) else { continue };
        let command = match store.read_entry(entry) {
            Err(StoreError::NoCommand { .. }) => continue,
            command => command?,
        };
        for prefix in prefixes(&command, origin) {
            let is_below = bounds.narrow(prefix);
            open.retain(|range| (range.start > middle) == is_below);
        }
    }
    Ok(bounds.certain())
}

fn prefixes(command: &Command, origin: &Origin) -> Vec<Context> {
    let mut found = Vec::new();
    for bundle in command
        .bundles()
        .iter()
        .map(|placed| &placed.bundle)
        .filter(|bundle| bundle.origin() == origin)
    {
        // A gap has the context of its end only.
        let start = (!bundle.is_gap()).then(|| Seq(bundle.first().0 - 1));
        for seq in start.into_iter().chain([bundle.last()]) {
            let mut prefix = bundle.header().context.clone();
            prefix.advance(origin, seq);
            found.push(prefix);
        }
    }
    if let Command::Import { digests, .. } = command {
        found.extend(
            digests
                .iter()
                .filter(|digest| digest.origin == *origin)
                .map(|digest| digest.frontier.clone()),
        );
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::testing::{REGIONS, Site, event, origin, world};
    use super::*;

    /// Returns, for each place in the order of `there`, the number of events before it that `here` does not know to be.
    fn repeated(here: &Site, there: &Site, name: &str) -> Vec<u64> {
        let entries = 1..*View::applied(here).borrow() + 1;
        let mut before = Context::new();
        let repeated = there.known().into_iter().map(|known| {
            before.advance(&known.dot.origin, known.dot.seq);
            let cut = cut_abroad(here, &origin(name), before.events(), entries.clone()).unwrap();
            assert!(before.covers(&cut), "{cut:?} skips events behind {before:?}");
            before.events() - cut.events()
        });
        repeated.collect()
    }

    #[test]
    fn a_place_of_another_region_never_skips_an_event_and_repeats_few() {
        for seed in 0..4 {
            let sites = world(seed, 80);
            let all = repeated(&sites[0], &sites[1], REGIONS[1]);
            assert!(all.iter().sum::<u64>() < 20 * all.len() as u64, "{all:?}");
        }
    }

    #[test]
    fn with_one_writer_the_place_is_exact_also_behind_a_long_silence() {
        let [writer, reader] = [0, 1].map(|nth| Site::new(REGIONS[nth], &REGIONS, 8));
        for ms in 0..300 {
            writer.append(1_000 + ms, vec![vec![event("a-1", "Happened", 1)]]);
            if !(20..280).contains(&ms) && ms % 3 == 2 {
                reader.import(&writer, usize::MAX);
                writer.import(&reader, usize::MAX);
            }
        }
        assert_eq!(repeated(&writer, &reader, REGIONS[1]), [0; 300]);
    }
}
