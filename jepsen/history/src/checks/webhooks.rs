//! Law of webhooks: a customer whom the target refuses holds up no other, and only a bad event is parked for an answer.
//!
//! Source: docs/develop/webhooks.md; ADR 0054.
//!
//! It uses only what the writers and the target saw, and the list of parked events.
//!
//! It cannot see: a pause of the other customers while the cluster itself has faults.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Verdict;

/// Category of the streams.
pub const HOOKED: &str = "hooked";
/// Type of the events that the target accepts, unless it is down.
pub const GOOD: &str = "Good";
/// Type of the events for which it is always busy.
pub const LIMITED: &str = "Limited";
/// Type of the events for which it always fails.
pub const BAD: &str = "Bad";
/// Reason of each failure that the target answers.
pub const ANSWERED: &str = "answered by the target";

/// Longest time from an append to its post, while other streams fail.
const POSTED_WITHIN: Duration = Duration::from_secs(5);

/// An event, as its stream and its number there.
pub type Numbered = (String, u64);

/// Experiences around the webhook of one region.
#[derive(Debug, Default)]
pub struct Hook {
    /// Good events that were acknowledged.
    pub written: BTreeSet<Numbered>,
    /// Events that the target has accepted, in that order.
    pub accepted: Vec<Numbered>,
    /// Stream, type and reason of each parked event in the end.
    pub parked: Vec<(String, String, String)>,
    /// Time until a good event was posted, behind many limited ones.
    pub waited: Option<Duration>,
    /// Number of posts during an outage of the target.
    pub in_outage: u64,
    /// True if the region has kept its log, and its group has existed after the faults.
    pub is_judged: bool,
}

/// Experiences of all webhooks.
#[derive(Debug, Default)]
pub struct Hooks {
    /// Regions whose writer still works.
    pub busy: BTreeSet<String>,
    /// Experiences by region.
    pub of: BTreeMap<String, Hook>,
}

impl Hook {
    /// Returns the good events that the target lacks. Faults of the cluster can use up the attempts of a stream's event.
    pub fn missing(&self) -> impl Iterator<Item = &Numbered> {
        let accepted = BTreeSet::from_iter(&self.accepted);
        let mut excuses = BTreeMap::<&str, usize>::new();
        let good = self.parked.iter().filter(|(_, kind, _)| kind == GOOD);
        good.for_each(|(stream, ..)| *excuses.entry(stream).or_default() += 1);
        self.written.iter().filter(move |event| !accepted.contains(event)).filter(
            move |(stream, _)| {
                let left = excuses.entry(stream).or_default();
                std::mem::replace(left, left.saturating_sub(1)) == 0
            },
        )
    }
}

/// Checks each webhook whose region has kept its log.
pub fn check(hooks: &Hooks) -> Verdict {
    let law =
        "a webhook posts each event in order, whatever other streams get, and parks only bad ones";
    let mut verdict = Verdict::new("webhooks", law);
    for (region, hook) in hooks.of.iter().filter(|(_, hook)| hook.is_judged) {
        let missing = Vec::from_iter(hook.missing());
        verdict.check(missing.is_empty(), || format!("the target of {region} lacks {missing:?}"));
        for (stream, kind, reason) in &hook.parked {
            verdict.reach("a bad event that a webhook has parked", (kind == BAD).into());
            verdict.check(kind == BAD || reason != ANSWERED, || {
                format!("the webhook of {region} has parked a {kind} event of {stream}")
            });
        }
        verdict.reach("a post during an outage of the target", hook.in_outage);
        verdict.check(hook.waited.is_none_or(|waited| waited <= POSTED_WITHIN), || {
            format!("a good event of {region} has waited {:?} behind limited ones", hook.waited)
        });
        check_order(&mut verdict, hook);
    }
    verdict
}

/// An acknowledged event is first accepted after those before it. A repetition may come later.
fn check_order(verdict: &mut Verdict, hook: &Hook) {
    let mut seen = BTreeSet::new();
    let mut last = BTreeMap::new();
    for event @ (stream, number) in hook.accepted.iter().filter(|it| hook.written.contains(*it)) {
        if seen.insert(event) {
            let before = last.insert(stream, number);
            verdict.check(before < Some(number), || {
                format!("event {number} of {stream} was accepted after event {before:?}")
            });
        }
    }
}
