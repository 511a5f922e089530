//! Positions rise from one life of a region to the next.
//!
//! A backup knows neither how many events were lost, nor if it was restored before. So positions jump by the time of the
//! vote that admitted the new life. All regions hold that vote.

use anabranch_core::atlas::members::{Change, Decided};
use anabranch_core::region::Region;
use anabranch_core::{Origin, Stamp};

use super::{EVENTS_MAX, Mark};

/// Largest jump. It is reached in 2093.
pub(super) const JUMP_MAX: u64 = 1 << 51;
const POSITIONS_PER_MS: u64 = 1 << 10;

fn jump_at(stamp: Stamp) -> u64 {
    (stamp.unix_ms() - Stamp::ZERO.unix_ms()).saturating_mul(POSITIONS_PER_MS).min(JUMP_MAX)
}

/// Returns the jump of a life that is not a founder, once it is admitted.
pub(super) fn jump_of(region: &Region, origin: &Origin) -> Option<u64> {
    let admits = |decided: &&Decided| match &decided.what {
        Change::Admit { life, .. } => life == origin && life.incarnation.is_of_guest(),
        Change::Restore { life } => life == origin,
        _ => false,
    };
    region.membership().decided().iter().find(admits).map(|decided| jump_at(decided.stamp))
}

/// Marks of the global order after each restore of the installation, with the number of events that kept their positions.
#[derive(Debug, Default)]
pub struct GlobalMarks(Vec<(u64, Mark)>);

impl GlobalMarks {
    pub(super) fn of(region: &Region) -> Self {
        let mut marks = Vec::new();
        let mut mark = Mark::GLOBAL;
        for one in region.membership().decided() {
            if matches!(&one.what, Change::Restore { life } if life.incarnation.has_rising_positions())
            {
                let kept = region.kept_by(one).events();
                mark = mark.max(Mark((2 * EVENTS_MAX + jump_at(one.stamp)).saturating_sub(kept)));
                marks.push((kept, mark));
            }
        }
        Self(marks)
    }

    /// Returns the position of the event that has `before` events before it.
    pub fn position(&self, before: u64) -> u64 {
        let restore = self.0.iter().rfind(|(kept, _)| *kept <= before);
        restore.map_or(Mark::GLOBAL, |(_, mark)| *mark).position(before)
    }

    /// Returns the mark that `position` counts from, and the number of events that the next restore kept.
    pub(super) fn around(&self, position: u64) -> (Mark, Option<u64>) {
        let begun = self.0.partition_point(|(kept, mark)| mark.0 + kept <= position);
        let mark = self.0[..begun].last().map_or(Mark::GLOBAL, |(_, mark)| *mark);
        (mark, self.0.get(begun).map(|(kept, _)| *kept))
    }
}
