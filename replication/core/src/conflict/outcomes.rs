//! Outcomes of a stream's events for readers, under a policy that ranks them.

use std::collections::BTreeMap;

use super::Conflict;
use super::contest::Contest;
use super::policy::{Policy, Standing};
use super::run::Run;
use crate::aggregate::Input;
use crate::context::Context;
use crate::id::{Dot, Origin, Seq};

/// Events of one stream that count. Of the copies of a retry, only the first does, so that a reader acts once.
///
/// Events with a final outcome leave only a few bytes for each conflict.
#[derive(Debug)]
pub struct Outcomes {
    policy: Policy,
    /// Events whose outcomes can still change, or matter for others.
    contest: Contest,
    settled: Winners,
    unsettled: Winners,
}

/// First and last seqs of the spans in which all of the stream's events count, by origin.
#[derive(Debug, Default)]
struct Winners(BTreeMap<Origin, Spans>);

#[derive(Debug, Default)]
struct Spans {
    spans: Vec<(Seq, Seq)>,
    last_counts: bool,
}

impl Winners {
    fn push(&mut self, dot: Dot, counts: bool) {
        let Spans { spans, last_counts } = self.0.entry(dot.origin).or_default();
        match spans.last_mut() {
            Some((_, last)) if counts && *last_counts => *last = dot.seq,
            _ => spans.extend(counts.then_some((dot.seq, dot.seq))),
        }
        *last_counts = counts;
    }

    /// Returns the oldest and the newest winner in a run.
    fn within(&self, run: &Run) -> Option<(Seq, Seq)> {
        let spans = &self.0.get(&run.origin)?.spans;
        let spans = &spans[spans.partition_point(|(_, last)| *last < run.first)..];
        let spans = &spans[..spans.partition_point(|(first, _)| *first <= run.last)];
        Some((spans.first()?.0.max(run.first), spans.last()?.1.min(run.last)))
    }
}

impl Outcomes {
    /// Returns the outcomes of a stream without events, or `None` unless the policy [ranks](Policy::ranks) events.
    pub fn new(policy: &Policy) -> Option<Self> {
        policy.ranks().then(|| Self {
            policy: policy.clone(),
            contest: Contest::default(),
            settled: Winners::default(),
            unsettled: Winners::default(),
        })
    }

    /// Returns the policy.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Takes in the next event of its origin. Call [`decide`](Self::decide) before you ask for an outcome.
    pub fn take(&mut self, event: &Input<'_>) {
        self.contest.take(event);
    }

    /// Decides the events so far. The region of every further event holds `stable`.
    pub fn decide(&mut self, stable: &Context) {
        let (outcomes, settled) = self.contest.settle(&self.policy, stable);
        self.unsettled = Winners::default();
        for (dot, counts) in outcomes {
            let is_settled = settled.covers_dot(&dot);
            if is_settled { &mut self.settled } else { &mut self.unsettled }.push(dot, counts);
        }
    }

    /// Returns the number of requests that the next [`decide`](Self::decide) looks at.
    pub fn unsettled(&self) -> usize {
        self.contest.requests()
    }

    /// Returns the approximate number of bytes of memory in use.
    pub fn memory(&self) -> usize {
        /// Bytes of a request, with its context.
        const REQUEST: usize = 512;
        let spans: usize = self.settled.0.values().map(|of| of.spans.capacity()).sum();
        (1 + self.unsettled()) * REQUEST + spans * size_of::<(Seq, Seq)>()
    }

    /// Returns the outcome for events of one bundle, which are concurrent with `against`. They have won if one of them counts.
    pub fn standing(&self, events: &Run, against: &[Run]) -> Standing {
        match self.winner_in(events) {
            None => Standing::Lost,
            // Only a retry connects them.
            Some(_) if against.iter().any(|run| self.winner_in(run).is_some()) => Standing::Kept,
            Some(_) => Standing::Won,
        }
    }

    /// Returns an event of the conflict that counts: under `first-writer-wins` the oldest of its run, otherwise the newest.
    /// Returns `None` if all of them have lost to other events.
    pub fn winner(&self, conflict: &Conflict) -> Option<Dot> {
        [&conflict.events].into_iter().chain(&conflict.against).find_map(|run| self.winner_in(run))
    }

    fn winner_in(&self, run: &Run) -> Option<Dot> {
        let [settled, unsettled] = [&self.settled, &self.unsettled].map(|of| of.within(run));
        let seq = match self.policy {
            Policy::FirstWriterWins => settled.or(unsettled)?.0,
            _ => unsettled.or(settled)?.1,
        };
        Some(Dot { origin: run.origin.clone(), seq })
    }
}
