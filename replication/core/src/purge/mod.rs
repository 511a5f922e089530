//! Purging: old ranges of a log are copied without their [`Garbage`].
//!
//! A run of purged events of one origin becomes a *gap* ([`Bundle::gap`]). A gap takes the numbers and positions of its
//! events. It never reaches across a retained event, in the regional or in the global order. So each retained event has the
//! same events before it as ever, in both orders, and keeps its positions and its offset.
//!
//! Between two retained events, the gaps of several origins stand in no causal order.
//!
//! A bundle that has retained events is trimmed to one *piece*, from the first of them to the last.

mod compaction;
mod garbage;
mod records;
mod scout;
#[cfg(test)]
mod tests;
mod thinner;

pub use garbage::Garbage;
pub use thinner::Thinner;

use std::convert::Infallible;
use std::ops::Range;

use crate::bundle::Bundle;
use crate::command::{Command, PlacedBundle};
use crate::context::Context;
use crate::event::EventRef;
use crate::id::{Origin, Seq};
use crate::order::{Finality, Merge, Mergeable};
use crate::region::Region;

/// Number of bundles that a log in memory gives at a time. It is small, so that tests meet the ends of pages.
const PAGE_BUNDLES: usize = 3;

/// Log that is being thinned.
pub trait Source {
    /// Reason why it cannot be read.
    type Error;

    /// Returns some consecutive bundles of `origin`. The first one holds `from`.
    fn bundles(&mut self, origin: &Origin, from: Seq) -> Result<Vec<PlacedBundle>, Self::Error>;

    /// Returns true if a view needs this event, although it is garbage. An event is asked about twice, out of order. Both
    /// answers must be the same.
    fn is_needed(&mut self, bundle: &Bundle, event: &EventRef<'_>) -> Result<bool, Self::Error>;
}

/// Thins a whole log in memory, up to the end of the final order. `region` has applied the log.
pub fn thin(commands: &[Command], region: &Region) -> Vec<Command> {
    let finality = Finality::of(region);
    let mut merge = Merge::after(Context::new());
    for PlacedBundle { bundle, .. } in bundles_of(commands) {
        let (first, last) = (bundle.first(), bundle.last());
        let next =
            Mergeable { first, last, stamp: bundle.stamp(), chain: bundle.chain(), item: () };
        merge.push(bundle.origin(), [next]);
    }
    while merge.next(&finality).is_some() {}
    thin_below(commands, region, merge.cut(), |_, _| false)
}

/// Thins the first commands of a log in memory. The arguments are those of [`Thinner::new`] and [`Source::is_needed`].
pub fn thin_below(
    commands: &[Command],
    region: &Region,
    horizon: &Context,
    is_needed: impl FnMut(&Bundle, &EventRef<'_>) -> bool,
) -> Vec<Command> {
    thin_ranges(commands, std::slice::from_ref(&(0..commands.len())), region, horizon, is_needed)
}

/// Does the same for some rising ranges of `commands`. The result has the other commands as they are.
pub fn thin_ranges(
    commands: &[Command],
    ranges: &[Range<usize>],
    region: &Region,
    horizon: &Context,
    is_needed: impl FnMut(&Bundle, &EventRef<'_>) -> bool,
) -> Vec<Command> {
    let held = |end: usize| -> Context {
        let bundles = bundles_of(&commands[..end]).map(|placed| &placed.bundle);
        bundles.map(|bundle| (bundle.origin().clone(), bundle.last())).collect()
    };
    let cuts = Vec::from_iter(ranges.iter().map(|range| held(range.start)..held(range.end)));
    let mut thinner = Thinner::new(Garbage::of(region), horizon.clone(), &cuts);
    let mut source = InMemory { commands, is_needed };
    let mut kept = Vec::new();
    let mut next = 0;
    for range in ranges {
        kept.extend_from_slice(&commands[next..range.start]);
        for command in &commands[range.clone()] {
            let Ok(more) = thinner.push(command, &mut source);
            kept.extend(more);
        }
        kept.extend(thinner.end_range());
        next = range.end;
    }
    kept.extend_from_slice(&commands[next..]);
    kept
}

fn bundles_of(commands: &[Command]) -> impl Iterator<Item = &PlacedBundle> {
    commands.iter().flat_map(Command::bundles)
}

struct InMemory<'a, F> {
    commands: &'a [Command],
    is_needed: F,
}

impl<F: FnMut(&Bundle, &EventRef<'_>) -> bool> Source for InMemory<'_, F> {
    type Error = Infallible;

    fn bundles(&mut self, origin: &Origin, from: Seq) -> Result<Vec<PlacedBundle>, Infallible> {
        let is_wanted = |PlacedBundle { bundle, .. }: &&PlacedBundle| {
            bundle.origin() == origin && bundle.last() >= from
        };
        Ok(bundles_of(self.commands).filter(is_wanted).take(PAGE_BUNDLES).cloned().collect())
    }

    fn is_needed(&mut self, bundle: &Bundle, event: &EventRef<'_>) -> Result<bool, Infallible> {
        Ok((self.is_needed)(bundle, event))
    }
}
