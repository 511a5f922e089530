//! Places in the global order of events that come late.

use std::sync::Arc;

use super::Life;
use crate::id::{Origin, Seq};
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

/// Events of an absent region that arrive after a region was admitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Late {
    /// Log that they were written to.
    pub life: Life,
    /// Last event of that region that is not late.
    pub after: Seq,
    /// Earliest place of the late events in the global order.
    pub at: Stamp,
    /// Number of the change that says so.
    pub change: u32,
}

/// Places of events in the global order. An event stands at its stamp, or later if it came late.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Places {
    late: Arc<Vec<Late>>,
}

impl From<Vec<Late>> for Places {
    fn from(late: Vec<Late>) -> Self {
        Self { late: Arc::new(late) }
    }
}

impl Places {
    pub(super) fn extend(&mut self, late: impl Iterator<Item = Late>) {
        Arc::make_mut(&mut self.late).extend(late);
    }

    /// Returns the place of an event. Places rise along an origin, like stamps.
    pub fn of(&self, origin: &Origin, seq: Seq, stamp: Stamp) -> Stamp {
        if planted::is(Bug::LateAtOwnStamp) {
            return stamp;
        }
        let late = self.late.iter().filter(|late| late.life.is(origin) && late.after < seq);
        late.map(|late| late.at).fold(stamp, Stamp::max)
    }

    /// Returns the first event of `origin` whose place only regions know that hold the changes after
    /// number `known`. Other regions must not be given it yet.
    pub fn first_unknown(&self, origin: &Origin, known: u32) -> Option<Seq> {
        if planted::is(Bug::LateGivenToAll) {
            return None;
        }
        let unknown = self.late.iter().filter(|late| late.life.is(origin) && late.change > known);
        unknown.map(|late| late.after.next()).min()
    }
}
