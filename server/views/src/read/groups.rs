//! Reads for consumer groups. They may wait for the disk, unless their bundles are [`AtHand`].

mod search;

pub use search::{Scanned, Search};

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::groups::Group;
use anabranch_core::{Context, Dot, EventRef, Region, RegionName, RequestRef, Seq, Stamp};
use anabranch_log::store::{BundleRef, BundleSlice, PlacedEvent, Store, StoreError};

use super::place::{Snapshot, cut_at, first_at_time};
use super::view::View;

/// Largest number of events in the bundles that are [`AtHand`]. Decoding more would take too long.
const AT_HAND_EVENTS: usize = 4_096;

/// Returns the events before the first one that is stamped at or after `unix_ms`.
pub fn before_time(view: &impl View, unix_ms: u64) -> Result<Context, StoreError> {
    let snapshot = Snapshot::of(view);
    cut_at(view.store(), &snapshot, first_at_time(view.store(), &snapshot, unix_ms)?)
}

/// Returns what `keep` makes of each of these events that the store holds.
pub fn by_dots<T>(
    store: &Store,
    dots: Vec<Dot>,
    keep: impl Fn(PlacedEvent) -> T,
) -> Result<BTreeMap<Dot, T>, StoreError> {
    let mut found = BTreeMap::new();
    visit(store, &AtHand::default(), dots.iter().collect(), |_, source, _, event| {
        let event = source.keep(event);
        found.insert(event.dot(), keep(event));
        Ok::<_, StoreError>(())
    })?;
    Ok(found)
}

/// Returns those of these events that are purged.
pub fn purged(
    store: &Store,
    dots: impl IntoIterator<Item = Dot>,
) -> Result<BTreeSet<Dot>, StoreError> {
    let mut purged = BTreeSet::new();
    for dot in dots {
        let slices = store.read_origin(&dot.origin, dot.seq, 1)?;
        if slices.iter().any(|slice| slice.bundle().is_gap() && slice.seqs().contains(&dot.seq)) {
            purged.insert(dot);
        }
    }
    Ok(purged)
}

/// Shows `visitor` each of these events that the store holds, with its place in `dots`. Reads each bundle once.
pub fn visit<E: From<StoreError>>(
    store: &Store,
    at_hand: &AtHand,
    dots: Vec<&Dot>,
    mut visitor: impl FnMut(usize, &BundleRef, &RequestRef<'_>, &EventRef<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut dots: Vec<_> = dots.into_iter().zip(0..).collect();
    dots.sort_unstable();
    let mut dots = dots.into_iter().peekable();
    while let Some(&(first, _)) = dots.peek() {
        let slice = match at_hand.with(first) {
            Some(slice) => Some(slice.clone()),
            None => store.read_origin(&first.origin, first.seq, 1)?.pop(),
        };
        let slice = slice.filter(|slice| !slice.bundle().is_gap());
        let Some(slice) = slice.filter(|slice| slice.seqs().contains(&first.seq)) else {
            dots.next();
            continue;
        };
        for request in &slice.bundle().look() {
            for event in &request.events {
                while let Some((_, place)) =
                    dots.next_if(|(dot, _)| dot.seq == event.seq && dot.origin == first.origin)
                {
                    visitor(place, &slice.source, request, event)?;
                }
            }
        }
    }
    Ok(())
}

/// Bundles that were in memory, by their last event.
#[derive(Default)]
pub struct AtHand(BTreeMap<Dot, BundleSlice>);

impl AtHand {
    /// Returns the bundles of all these events, if they are in memory and small. A [`visit`] is then quick.
    pub fn all(store: &Store, dots: &[&Dot]) -> Option<Self> {
        let mut all = Self::default();
        let mut events = 0;
        for dot in dots {
            if all.with(dot).is_none() {
                let slice = store.at_hand(&dot.origin, dot.seq)?;
                events += slice.len();
                if events > AT_HAND_EVENTS {
                    return None;
                }
                all.0.insert(Dot { origin: dot.origin.clone(), seq: slice.bundle().last() }, slice);
            }
        }
        Some(all)
    }

    fn with(&self, dot: &Dot) -> Option<&BundleSlice> {
        let (last, slice) = self.0.range(dot..).next()?;
        (last.origin == dot.origin && slice.bundle().first() <= dot.seq).then_some(slice)
    }
}

/// Events that a group has neither done nor parked.
#[derive(Debug, Default)]
pub struct Lag {
    /// Their number.
    pub events: u64,
    /// Their size. Replayed events count only in `events`.
    pub bytes: u64,
    /// Number of those whose payload is withheld from this region.
    pub withheld: u64,
    /// Stamp of the oldest one.
    pub oldest: Option<Stamp>,
    /// True if the count stopped before the end of the log.
    pub is_partial: bool,
    /// Events before the first one of each origin that the group has yet to pass.
    pub settled: Context,
}

impl Lag {
    /// Counts the lag of a group, in at most `steps` steps.
    pub fn of(view: &impl View, group: &Group, steps: usize) -> Result<Self, StoreError> {
        Self::of_writers(view, group, steps, |_| true)
    }

    /// Counts only the events that some regions wrote.
    pub fn of_writers(
        view: &impl View,
        group: &Group,
        steps: usize,
        counts: impl Fn(&RegionName) -> bool,
    ) -> Result<Self, StoreError> {
        let replayed = group.replayed().filter(|(dot, _)| counts(&dot.origin.region));
        let mut lag = Self { events: replayed.count() as u64, ..Self::default() };
        let mut read: Context = view.region(|region| {
            let others = region.frontier().iter().filter(|(origin, _)| !counts(&origin.region));
            others.map(|(origin, seq)| (origin.clone(), seq)).collect()
        });
        let search = Search::of(view, group)?;
        let (mut first_open, mut is_end) = (BTreeMap::new(), false);
        for _ in 0..steps {
            let step = search.scan(view, group.skip(&read), |bundle, event| {
                let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
                let is_copy = |region: &Region| {
                    let copies = region.twins().copies_of(&dot.origin, dot.seq);
                    let mut counted = copies.iter().filter(|twin| counts(&twin.dot.origin.region));
                    counted.next().is_some_and(|first| first.dot != dot)
                        || group.has_passed_twin(region.twins(), &dot)
                };
                if counts(&dot.origin.region) && !group.has_passed(&dot) && !view.region(is_copy) {
                    first_open.entry(dot.origin.clone()).or_insert(dot.seq);
                    lag.events += 1;
                    lag.withheld += u64::from(event.is_withheld());
                    lag.bytes += event.encoded.len() as u64;
                    lag.oldest = lag.oldest.into_iter().chain([bundle.stamp()]).min();
                }
            })?;
            (read, is_end) = (step.read, step.is_end);
            if is_end {
                break;
            }
        }
        let settled = read.iter().map(|(origin, seq)| {
            (origin.clone(), first_open.get(origin).map_or(seq, |open| Seq(open.0 - 1)))
        });
        // Until the group has passed the rest, that is work too.
        let events = lag.events.max(u64::from(!is_end));
        Ok(Self { is_partial: !is_end, events, settled: settled.collect(), ..lag })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use anabranch_core::groups::Settings;

    use super::super::testing::{Known, Site, event, world};
    use super::*;

    fn settings(category: &str, types: &[&str]) -> Settings {
        Settings {
            category: category.to_owned(),
            types: types.iter().map(|kind| (*kind).to_owned()).collect(),
            stream_prefixes: Vec::new(),
            is_regional: false,
            is_paused: false,
            timeout: Duration::from_secs(1),
            attempts: 1,
            foreign: String::new(),
        }
    }

    /// Returns the events of each step.
    fn steps(site: &Site, settings: &Settings, mut read: Context) -> Vec<Vec<Dot>> {
        let mut steps = Vec::new();
        loop {
            let mut found = Vec::new();
            let step =
                Search::new(site, settings, &[]).unwrap().scan(site, read, |bundle, event| {
                    found.push(Dot { origin: bundle.origin().clone(), seq: event.seq });
                });
            let step = step.unwrap();
            steps.push(found);
            if step.is_end {
                assert_eq!(step.read, site.frontier());
                return steps;
            }
            read = step.read;
        }
    }

    #[test]
    fn a_scan_finds_the_events_of_a_group_after_a_cut_of_another_region() {
        let sites = world(1, 60);
        let there = sites[1].known();
        for count in [0, there.len() / 3, there.len() / 2] {
            let mut read = Context::new();
            there[..count].iter().for_each(|one| read.advance(&one.dot.origin, one.dot.seq));
            for settings in [settings("", &[]), settings("order", &[]), settings("", &["Removed"])]
            {
                let is_wanted = |one: &Known| {
                    !read.covers_dot(&one.dot)
                        && settings.has(&one.stream)
                        && settings.types.iter().all(|kind| *kind == one.kind)
                };
                let wanted = sites[0].known().into_iter().filter(is_wanted);
                let wanted: Vec<_> = wanted.map(|one| one.dot).collect();
                assert!(!wanted.is_empty());
                assert_eq!(steps(&sites[0], &settings, read.clone()).concat(), wanted);
            }
        }
    }

    #[test]
    fn a_filter_of_types_follows_the_upcasters_of_each_category() {
        let site = Site::new("eu", &["eu"], 1_000);
        let settings = settings("", &["SentV3"]);
        let mut before = Search::new(&*site, &settings, &[]).unwrap();
        let schema = r#"{"upcasters": {"Sent": {"to": "SentV2"}, "SentV2": {"to": "SentV3"}}}"#;
        let set = anabranch_core::Event::bare("$schema-mail".into(), "SchemaSet", schema.into());
        let sent = ["mail-1", "fax-1"].map(|stream| event(stream, "Sent", 1));
        site.append(1_000, vec![sent.into(), vec![set], vec![event("fax-1", "SentV3", 1)]]);
        let found = steps(&site, &settings, Context::new()).concat();
        assert_eq!(Vec::from_iter(found.iter().map(|dot| dot.seq.0)), [1, 4]);
        assert!(!before.is_current(&*site).unwrap());
    }

    #[test]
    fn one_step_finds_rare_events_however_many_lie_between() {
        let site = Site::new("eu", &["eu"], 1_000);
        for ms in [1_000, 2_000, 3_000] {
            site.append(ms, vec![vec![event("order-10", "Placed", 1); 3_000]]);
            site.append(ms + 1, vec![vec![event("rare-1", "Rare", 1)]]);
        }
        let subscription = |by_stream: bool, prefixes: &[&str], regex: &str| {
            let filter =
                serde_json::json!({"by_stream": by_stream, "prefixes": prefixes, "regex": regex});
            let foreign = serde_json::json!({"source": "$all", "filter": filter}).to_string();
            Settings { foreign, ..settings("", &[]) }
        };
        for settings in [
            settings("rare", &[]),
            settings("", &["Rare"]),
            Settings { stream_prefixes: vec!["ra".into()], ..settings("", &[]) },
            subscription(false, &["Ra"], ""),
            subscription(false, &[], "are$"),
            subscription(true, &[], "^rare-.*"),
        ] {
            let steps = steps(&site, &settings, Context::new());
            assert_eq!(Vec::from_iter(steps.iter().map(Vec::len)), [3], "{settings:?}");
        }
    }

    #[test]
    fn a_step_is_as_long_among_single_appends_and_a_large_bundle_is_not_at_hand() {
        let site = Site::new("eu", &["eu"], 1_000);
        (0..600).for_each(|ms| site.append(ms + 1_000, vec![vec![event("order-1", "Placed", 1)]]));
        site.append(2_000, vec![vec![event("order-1", "Placed", 1); AT_HAND_EVENTS + 1]]);
        let steps = steps(&site, &settings("order", &[]), Context::new());
        assert_eq!(steps.iter().map(Vec::len).collect::<Vec<_>>(), [2_048, 2_048, 601]);
        let is_at_hand = |dot: &Dot| {
            site.store().read_origin(&dot.origin, dot.seq, 1).unwrap();
            AtHand::all(site.store(), &[dot]).is_some()
        };
        assert!(is_at_hand(&steps[0][599]) && !is_at_hand(&steps[0][600]));
    }
}
