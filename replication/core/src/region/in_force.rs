//! Changes that take something away. They report success only once enough regions hold them (ADR 0065).

use super::Region;
use crate::atlas::access::{Change, Holder, Setting};
use crate::context::Context;
use crate::event::Event;
use crate::id::RegionName;
use crate::planted::{self, Bug};
use crate::refusal::Unconfirmed;
use crate::retention::RULE_SET;
use crate::system::{SystemStream, is_marker};

/// Regions that must hold a change before it is in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// A second one, if there is one. The change then outlives the loss of its region.
    Second,
    /// A majority of the members. No region can then be suspended by others that all lack the change.
    Majority,
    /// Each region that may still serve. One that lacks the change would act against it.
    All,
}

impl Region {
    /// Returns the regions that these events need besides their own. Call it before they are appended.
    pub fn reach_of(&self, events: &[Event]) -> Option<Reach> {
        let needed = events.iter().filter_map(|event| self.reach_of_one(event)).max();
        needed.filter(|_| !planted::is(Bug::SuccessBeforeInForce))
    }

    fn reach_of_one(&self, event: &Event) -> Option<Reach> {
        use SystemStream::*;
        let Some(system) = SystemStream::of(&event.stream) else {
            return is_marker(&event.kind).then_some(Reach::Second);
        };
        match system {
            Residency(_) => Some(Reach::All),
            Access => self.revokes(&Change::read(&event.payload).ok()?).then_some(Reach::All),
            Retention if event.kind == RULE_SET => Some(Reach::Majority),
            Retention | Forgotten => Some(Reach::Second),
            Regions | Audit | Heartbeat | Definition(_) | Policy(_) | Home(_) | Schema(_)
            | Topic(_) | Partitions | Metadata | Group(_) | Savepoint | Prepared | Timer
            | TimerHolds | ProtocolState | Unknown => None,
        }
    }

    fn revokes(&self, Change { holder, setting, removed }: &Change) -> bool {
        match (holder, setting) {
            (_, Setting::Quota(..)) => false,
            (Holder::User(user), Setting::Password(_)) if !removed => {
                self.access().password(user).is_some()
            }
            _ => *removed,
        }
    }

    /// Checks by this log that enough regions hold the `written` events, and returns their number.
    ///
    /// # Errors
    /// The regions that are missing.
    pub fn check_in_force(&self, reach: Reach, written: &Context) -> Result<u32, Unconfirmed> {
        let counts = |name: &RegionName| reach == Reach::All || self.members.has(name);
        // A suspended region is not a member, but still holds its own events.
        let own = usize::from(!self.writers().any(|name| self.is_own(name) && counts(name)));
        let regions = own + self.writers().filter(|name| counts(name)).count();
        let mut missing = self.not_known_to_hold(written);
        missing.retain(counts);
        let wanted = match reach {
            Reach::Second => regions.min(2),
            Reach::Majority => regions / 2 + 1,
            Reach::All => regions,
        };
        let reached = regions - missing.len();
        if reached >= wanted {
            return Ok(reached as u32);
        }
        let missing = missing.iter().map(ToString::to_string).collect();
        Err(Unconfirmed { wanted: wanted as u32, reached: reached as u32, missing })
    }
}
