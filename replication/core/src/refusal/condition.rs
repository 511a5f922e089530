//! The refusal of an append whose condition does not hold.
//!
//! Programs match [`Refusal`] exhaustively, so it cannot gain a variant. This refusal is a [`Refusal::NotNow`] whose
//! text has all its facts.

use super::{Invalid, Refusal};
use crate::id::{Dot, Incarnation, Origin, RegionName, Seq, ShardId};

const FIELD: &str = "condition";
const LEAD_IN: &str = "an event matches the query, and the cursor does not cover it: ";

/// An event that matches the query of a condition, and that its cursor does not cover. Read again, and decide again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{LEAD_IN}{kind} in {stream}, {event}")]
pub struct ConditionFailed {
    /// Identity of the event.
    pub event: Dot,
    /// Its stream.
    pub stream: String,
    /// Its type.
    pub kind: String,
}

impl From<ConditionFailed> for Refusal {
    fn from(ConditionFailed { event, stream, kind }: ConditionFailed) -> Self {
        let Dot { origin: Origin { region, incarnation: Incarnation(life), shard }, seq } = event;
        let kind = serde_json::Value::String(kind);
        let problem = format!("{LEAD_IN}{kind} in {stream}, {region}/{life:032x}/{shard}:{seq}");
        Self::NotNow(Invalid::new(FIELD, problem, 0, 0))
    }
}

impl Refusal {
    /// Returns the matching event, if the append was refused because its condition does not hold.
    pub fn condition_failed(&self) -> Option<ConditionFailed> {
        let Self::NotNow(Invalid { field, problem, .. }) = self else { return None };
        let facts = problem.strip_prefix(LEAD_IN).filter(|_| field == FIELD)?;
        let mut quoted = serde_json::Deserializer::from_str(facts).into_iter::<String>();
        let kind = quoted.next()?.ok()?;
        let rest = facts.get(quoted.byte_offset()..)?.strip_prefix(" in ")?;
        let (stream, event) = rest.rsplit_once(", ")?;
        Some(ConditionFailed { event: read_dot(event)?, stream: stream.to_owned(), kind })
    }
}

fn read_dot(text: &str) -> Option<Dot> {
    let mut parts = text.split(['/', ':']);
    let origin = Origin {
        region: RegionName::new(parts.next()?).ok()?,
        incarnation: Incarnation(u128::from_str_radix(parts.next()?, 16).ok()?),
        shard: ShardId(parts.next()?.parse().ok()?),
    };
    Some(Dot { origin, seq: Seq(parts.next()?.parse().ok()?) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::life;

    #[test]
    fn the_event_of_a_failed_condition_comes_back_whatever_its_names() {
        for name in ["seat-1", "a\" in b, eu/1/0:1\\", "é"] {
            let event = Dot { origin: life("eu-1", u128::MAX - 1), seq: Seq(7) };
            let failed = ConditionFailed { event, stream: name.into(), kind: name.into() };
            assert_eq!(Refusal::from(failed.clone()).condition_failed(), Some(failed));
        }
        assert_eq!(Refusal::NotNow(Invalid::new(FIELD, "other", 0, 0)).condition_failed(), None);
    }
}
