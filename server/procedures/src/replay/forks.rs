//! Finds where a lost tail begins. After a fork, its events have numbers that the member has given to others.

use std::collections::BTreeSet;

use anabranch_client::{Client, Context, Cursor, Event, From, Order, Origin, Stamp};
use anabranch_core::{Dot, Seq};
use anyhow::Result;

/// Number of events that are compared first. It grows by this factor until both regions have one of them.
const WINDOW: u64 = 16;

/// Number, stamp and stream of an event. Two branches agree in all three only before they part.
pub(crate) type Mark = (Seq, Stamp, String);

/// Border between the events that the member shares with a source, and the lost ones.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tail {
    /// Events of the source that were never lost.
    pub kept: Context,
    /// Origins of which the member has another branch.
    pub forked: BTreeSet<Origin>,
}

impl Tail {
    /// Notes that the branches of an origin part after the event `common`.
    pub fn fork(&mut self, origin: &Origin, common: Seq) {
        self.kept = up_to(&self.kept, origin, common);
        self.forked.insert(origin.clone());
    }

    /// Returns true if a dot of the source is lost.
    pub fn has(&self, dot: &Dot) -> bool {
        !self.kept.covers_dot(dot)
    }

    /// Returns true if the writer of a lost event held an event of the member.
    pub(super) fn has_held(&self, lost: &Event, dot: &Dot) -> bool {
        self.kept.covers_dot(dot) && precedes(dot, lost)
    }
}

/// Returns true if the writer of a lost event held the event that has this dot in its own branch.
pub(super) fn precedes(dot: &Dot, lost: &Event) -> bool {
    (dot.origin == lost.dot.origin && dot.seq < lost.dot.seq)
        || lost.source.as_ref().is_some_and(|source| source.context.covers_dot(dot))
}

/// Result of comparing a part of two histories.
#[derive(Debug, PartialEq, Eq)]
struct Compared {
    last_common: Option<Seq>,
    differ: bool,
}

/// Returns the last common event if two histories of an origin differ. Both have reached `end`.
///
/// `marks` returns the events of both that follow a number.
pub(crate) async fn fork_point(
    end: Seq,
    marks: impl AsyncFn(Seq) -> Result<[Vec<Mark>; 2]>,
) -> Result<Option<Seq>> {
    let mut window = WINDOW;
    let mut after = end;
    while after > Seq(0) {
        after = Seq(end.0.saturating_sub(window));
        window = window.saturating_mul(WINDOW);
        let [one, other] = marks(after).await?;
        let Compared { last_common, differ } = compare(one, other);
        if last_common.is_some() || after == Seq(0) {
            return Ok(differ.then(|| last_common.unwrap_or_default()));
        }
    }
    Ok(None)
}

/// Reads the events of `origin` that follow `after`, up to the first one that reaches `end`. Deleted ones are missing.
pub(crate) async fn marks_in(
    client: &Client,
    holds: &Context,
    origin: &Origin,
    after: Seq,
    end: Seq,
) -> Result<Vec<Mark>> {
    let from =
        From::Cursor(Cursor { order: Order::Regional, context: up_to(holds, origin, after) });
    let mut events = client.read_all().with_sources().with_copies().from(from).events();
    let mut marks: Vec<Mark> = Vec::new();
    while marks.last().is_none_or(|(seq, ..)| *seq < end)
        && let Some(event) = events.next().await.transpose()?
    {
        if event.dot.origin == *origin {
            marks.push((event.dot.seq, event.stamp, event.stream));
        }
    }
    Ok(marks)
}

/// Compares the events that two regions have kept of an origin. In one history, stamps never fall as numbers rise.
fn compare(mut all: Vec<Mark>, other: Vec<Mark>) -> Compared {
    all.extend(other);
    all.sort_unstable();
    let pairs = || all.iter().zip(all.iter().skip(1));
    Compared {
        last_common: pairs().filter(|(one, next)| one == next).map(|(one, _)| one.0).next_back(),
        differ: pairs().any(|(one, next)| (one.0 == next.0 && one != next) || one.1 > next.1),
    }
}

/// Returns a context without the events of `origin` after `last`.
fn up_to(context: &Context, origin: &Origin, last: Seq) -> Context {
    let cut =
        |(one, seq): (&Origin, Seq)| (one.clone(), if one == origin { seq.min(last) } else { seq });
    context.iter().map(cut).filter(|(_, seq)| *seq > Seq(0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_events_are_no_fork_and_do_not_hide_one() {
        let check = |one: &[(u64, u64)], other: &[(u64, u64)], last_common: Option<u64>, differ| {
            let marks = |all: &[(u64, u64)]| {
                all.iter().map(|&(seq, stamp)| (Seq(seq), Stamp(stamp), "a-1".to_owned())).collect()
            };
            let expected = Compared { last_common: last_common.map(Seq), differ };
            assert_eq!(compare(marks(one), marks(other)), expected);
            assert_eq!(compare(marks(other), marks(one)), expected);
        };
        check(&[(1, 10), (2, 10), (3, 30)], &[(1, 10), (2, 10), (3, 30)], Some(3), false);
        check(&[(1, 10), (2, 20), (3, 30)], &[(1, 10), (4, 40)], Some(1), false);
        check(&[(1, 10), (2, 20)], &[], None, false);
        check(&[(1, 10), (2, 20), (3, 30)], &[(1, 10), (2, 50), (3, 60)], Some(1), true);
        check(&[(1, 10), (4, 40)], &[(1, 10), (2, 50), (3, 60)], Some(1), true);
        check(&[(1, 10)], &[(1, 11)], None, true);
    }
}
