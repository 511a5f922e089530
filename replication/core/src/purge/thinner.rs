//! Turns the commands of a log into the commands that a purge keeps.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::scout::Scout;
use super::{Garbage, Source};
use crate::bundle::{Bundle, BundleHeader, Chain, Tally};
use crate::command::{Command, PlacedBundle};
use crate::context::Context;
use crate::digest::Digest;
use crate::event::{RequestRef, category};
use crate::id::Origin;
use crate::kafka::has_topic;
use crate::stamp::Stamp;

/// Number of categories at which a gap stops growing.
const CATEGORIES_MAX: usize = 4096;
/// Least time between two kept digests of an origin. Readers find places in the order of other regions by them.
const DIGEST_EVERY_MS: u64 = 60_000;

/// Filter for the accepted commands of some ranges of a log. They may have been thinned before.
///
/// The result has only [`Command::Local`] and [`Command::Import`]. Gaps stand in imports, also those of the log's own origin.
/// Deleted events that stay become stubs.
#[derive(Debug)]
pub struct Thinner {
    garbage: Garbage,
    horizon: Context,
    scout: Scout,
    /// Gaps that may still grow.
    open: BTreeMap<Origin, Gap>,
    /// Bundles of the next kept command.
    ready: Vec<PlacedBundle>,
    /// Regional position of that command.
    position: u64,
    /// Regional positions at which the later ranges begin.
    starts: VecDeque<u64>,
    /// Newest digest of each origin, if one is due.
    digests: BTreeMap<Origin, Digest>,
    digest_due_ms: BTreeMap<Origin, u64>,
    dropped: u64,
}

#[derive(Debug)]
struct Gap {
    header: BundleHeader,
    chain: Chain,
    tally: Tally,
}

impl Thinner {
    /// Creates a thinner that drops the garbage within `horizon`. That must be a cut of the global order, and must have been
    /// final when the garbage was taken.
    ///
    /// Each of `ranges` has the events that the log held before its first command, and after its last. They are in
    /// regional order. The rest of the log must stay as it is.
    pub fn new(garbage: Garbage, horizon: Context, ranges: &[Range<Context>]) -> Self {
        let mut starts = VecDeque::from_iter(ranges.iter().map(|range| range.start.events()));
        Self {
            garbage,
            scout: Scout::new(&horizon, ranges),
            horizon,
            open: BTreeMap::new(),
            ready: Vec::new(),
            position: starts.pop_front().unwrap_or(0),
            starts,
            digests: BTreeMap::new(),
            digest_due_ms: BTreeMap::new(),
            dropped: 0,
        }
    }

    /// Takes the next command. Returns the kept commands that are complete now.
    ///
    /// # Errors
    /// Those of the source. The thinner must not be used after one.
    pub fn push<S: Source>(
        &mut self,
        command: &Command,
        source: &mut S,
    ) -> Result<Vec<Command>, S::Error> {
        for placed in command.bundles() {
            self.take(placed, source)?;
        }
        if let Command::Import { digests, .. } = command {
            digests.iter().for_each(|digest| self.hear(digest));
        }
        if self.ready.is_empty() {
            return Ok(Vec::new());
        }
        let is_local = matches!(command, Command::Local { .. });
        let local = self.ready.pop_if(|placed| is_local && !placed.bundle.is_gap());
        let mut kept = Vec::from_iter(self.import());
        if let Some(placed) = local {
            let position = self.position;
            self.position += placed.events();
            kept.push(Command::Local { position, placed });
        }
        Ok(kept)
    }

    /// Returns the number of events that were dropped so far, without those of earlier purges.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Returns the last kept command of a range. The next command is the first of the next range.
    pub fn end_range(&mut self) -> Option<Command> {
        self.close_gaps();
        let last = self.import();
        self.position = self.starts.pop_front().unwrap_or(self.position);
        last
    }

    fn take<S: Source>(&mut self, placed: &PlacedBundle, source: &mut S) -> Result<(), S::Error> {
        let bundle = &placed.bundle;
        if bundle.last() > self.horizon.seq(bundle.origin()) {
            self.retain(placed.clone());
            return Ok(());
        }
        let adjoins = self.scout.adjoins(bundle, &self.garbage, source)?;
        let requests = bundle.look();
        let events = bundle.header().events as usize;
        let mut prev = bundle.header().prev;
        let Some(stay) = self.garbage.retained(placed, &requests, source)? else {
            self.drop_events(bundle, &requests, 0..events, prev, adjoins);
            return Ok(());
        };
        if stay.len() == events {
            self.retain(placed.clone());
            return Ok(());
        }
        if stay.start > 0 {
            self.drop_events(bundle, &requests, 0..stay.start, prev, adjoins);
            prev = bundle.chain();
        }
        self.retain(PlacedBundle {
            bundle: Bundle::piece(&header_of(bundle, &stay, prev), requests.clone()),
            revisions: placed.revisions[stay.clone()].to_vec(),
        });
        if stay.end < events {
            self.drop_events(bundle, &requests, stay.end..events, prev, adjoins);
        }
        Ok(())
    }

    fn retain(&mut self, mut placed: PlacedBundle) {
        self.close_gaps();
        if let Some((compacted, _)) = placed.bundle.compacted(&self.garbage, &|| ()) {
            placed.bundle = compacted;
        }
        self.ready.push(placed);
    }

    /// Adds a part of a bundle to the open gap of its origin, or begins a new gap with it.
    fn drop_events(
        &mut self,
        bundle: &Bundle,
        requests: &[RequestRef<'_>],
        part: Range<usize>,
        prev: Chain,
        adjoins: bool,
    ) {
        let origin = bundle.origin();
        let mut header = header_of(bundle, &part, prev);
        let delay = |seq| self.garbage.places.of(origin, seq, Stamp::ZERO);
        let mut tally = Tally::default();
        if let Some(open) = self.open.remove(origin) {
            if let Some(events) = open.header.events.checked_add(header.events)
                && adjoins
                && delay(open.header.first) == delay(bundle.last())
                && open.tally.iter().len() < CATEGORIES_MAX
            {
                let BundleHeader { first, prev, .. } = open.header;
                header = BundleHeader { first, events, prev, ..header };
                tally = open.tally;
            } else {
                self.ready.push(open.close());
            }
        }
        tally.add(bundle.tally());
        let events = requests.iter().flat_map(|request| &request.events);
        for event in events.take(part.end).skip(part.start) {
            self.dropped += 1;
            if has_topic(category(event.stream)) {
                tally.count(event.stream);
            }
        }
        self.open.insert(origin.clone(), Gap { header, chain: bundle.chain(), tally });
    }

    fn close_gaps(&mut self) {
        let mut gaps = Vec::from_iter(std::mem::take(&mut self.open).into_values());
        gaps.sort_by_key(|gap| gap.header.stamp);
        self.ready.extend(gaps.into_iter().map(Gap::close));
    }

    fn hear(&mut self, digest: &Digest) {
        if self.digest_due_ms.get(&digest.origin).is_none_or(|due| *due <= digest.stamp.unix_ms()) {
            self.digests.insert(digest.origin.clone(), Digest { proof: None, ..digest.clone() });
        }
    }

    /// Returns a command with the bundles and digests that are ready, if there are any.
    fn import(&mut self) -> Option<Command> {
        if self.ready.is_empty() && self.digests.is_empty() {
            return None;
        }
        let digests = Vec::from_iter(std::mem::take(&mut self.digests).into_values());
        for Digest { origin, stamp, .. } in &digests {
            self.digest_due_ms.insert(origin.clone(), stamp.unix_ms() + DIGEST_EVERY_MS);
        }
        let bundles = std::mem::take(&mut self.ready);
        let command = Command::Import { position: self.position, bundles, digests };
        self.position += command.events();
        Some(command)
    }
}

impl Gap {
    fn close(self) -> PlacedBundle {
        let bundle = Bundle::gap(self.header, self.chain, &self.tally);
        PlacedBundle { bundle, revisions: Vec::new() }
    }
}

fn header_of(bundle: &Bundle, part: &Range<usize>, prev: Chain) -> BundleHeader {
    let first = bundle.first().plus(part.start as u64);
    BundleHeader { first, events: part.len() as u32, prev, ..bundle.header().clone() }
}
