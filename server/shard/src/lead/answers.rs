//! Answers of a leader to its callers. Each waits until the sequencer's prediction has come true, or has failed.

use std::time::Duration;

use anabranch_core::Refusal;
use anabranch_core::planted::{self, Bug};
use anabranch_core::region::Outcome;
use anabranch_core::sequencer::{Ticket, Verdict};
use anabranch_raft::{ProposeError, Proposed, ReadIndexError};
use futures_util::{FutureExt, StreamExt};
use tokio::time::Instant;

use super::append::AppendError;
use super::may_write::Aside;
use super::turns::Fact;
use super::{CONFIRM, Done, Lead, Reign, Reply};

/// Time that a lost leadership waits to learn what became of its last commands.
const SETTLE: Duration = Duration::from_millis(500);

/// Caller that waits for a command, and its answer once the command is accepted.
pub(super) struct Waiter {
    reply: Reply,
    answer: Result<Done, AppendError>,
}

impl Waiter {
    /// Answers after a command that is not known to be committed. An append that was to be refused was not
    /// part of that command, so it is still refused. But the reason that was found may no longer hold.
    fn fail(self, error: AppendError) {
        let answer = match self.answer {
            Ok(_) => error,
            Err(_) => AppendError::not_leader(None),
        };
        let _ = self.reply.send(Err(answer));
    }
}

impl Reign {
    /// Answers a caller, or lets it wait until its verdict is certain.
    pub(super) fn hear(&mut self, lead: &Lead, verdict: Verdict, reply: Reply) {
        let refused = match verdict {
            Verdict::Sequenced { ticket, receipt } => {
                let answer = Ok(Done { receipt, repeated: false, entry: None });
                return self.wait(ticket, Waiter { reply, answer });
            }
            Verdict::Joined { ticket, receipt } => {
                let answer = Ok(Done { receipt, repeated: true, entry: None });
                return self.wait(ticket, Waiter { reply, answer });
            }
            Verdict::Repeated(receipt) => {
                let _ = reply.send(Ok(Done { receipt, repeated: true, entry: None }));
                return;
            }
            Verdict::Refused(Refusal::NotHome { stream, home }) => {
                // No quorum has to confirm this refusal: the home decides for itself.
                let _ = reply.send(Err(Refusal::NotHome { stream, home }.into()));
                return;
            }
            Verdict::Unsearched(submission) => {
                let _ = reply.send(Err(AppendError::Unsearched(submission)));
                return;
            }
            // The events that it overlaps may be on their way.
            Verdict::Overlaps(submission) => AppendError::Overlaps(submission),
            Verdict::Refused(refusal) => refusal.into(),
            Verdict::Forgotten { until } => AppendError::Forgotten { until },
        };
        self.refuse(lead, refused, reply);
    }

    fn wait(&mut self, ticket: Ticket, waiter: Waiter) {
        if planted::is(Bug::AcknowledgedWhenProposed) {
            let _ = waiter.reply.send(waiter.answer);
            return;
        }
        self.waiting.entry(ticket).or_default().push(waiter);
    }

    /// Refuses an append, but only once the state that the refusal is based on is certain.
    ///
    /// If commands are on their way, the refusal waits for the last of them. Otherwise a quorum has to
    /// confirm that no other node leads. Without this, a refused expectation could report a revision that
    /// never comes to exist, or one that is long past.
    fn refuse(&mut self, lead: &Lead, refused: AppendError, reply: Reply) {
        if planted::is(Bug::ConflictUnconfirmed) {
            let _ = reply.send(Err(refused));
            return;
        }
        if !self.on_their_way.is_empty() {
            return self.wait(self.last_ticket, Waiter { reply, answer: Err(refused) });
        }
        let raft = lead.raft.clone();
        self.aside.push(
            async move {
                let answer = match raft.read_index(CONFIRM).await {
                    Ok(_) => refused,
                    Err(ReadIndexError::NotLeader { leader }) => AppendError::not_leader(leader),
                    Err(ReadIndexError::NoQuorum { .. }) => AppendError::no_quorum(),
                    Err(ReadIndexError::Stopped { reason }) => AppendError::stopped(&reason),
                };
                let _ = reply.send(Err(answer));
                Aside::Done
            }
            .boxed(),
        );
    }

    /// Answers the callers that waited for a command.
    pub(super) fn landed(&mut self, ticket: Ticket, result: Result<Proposed, ProposeError>) {
        self.turns.handle(Instant::now(), Fact::Landed);
        let waiters = self.waiting.remove(&ticket).unwrap_or_default();
        let error = match result {
            Ok(Proposed { outcome: Outcome::Accepted, index, .. }) => {
                self.sequencer.applied(ticket);
                for waiter in waiters {
                    let answer = waiter.answer.map(|done| Done { entry: Some(index), ..done });
                    let _ = waiter.reply.send(answer);
                }
                return;
            }
            Ok(Proposed { outcome: Outcome::Refused(refused), index, .. }) => {
                tracing::warn!(index, %refused, "a command was refused, so the leader starts over");
                AppendError::not_leader(None)
            }
            Err(error) => {
                tracing::debug!(%error, "a command is not known to be committed");
                refusal(error)
            }
        };
        self.over = true;
        waiters.into_iter().for_each(|waiter| waiter.fail(error.clone()));
    }

    /// Ends a leadership: tells all callers that still wait what became of their commands.
    ///
    /// A leader that was cut off may not learn that for long. After a while, callers are told that the
    /// outcome is unknown.
    pub(super) async fn settle(mut self) {
        let deadline = Instant::now() + SETTLE;
        while let Ok(Some((ticket, result))) =
            tokio::time::timeout_at(deadline, self.on_their_way.next()).await
        {
            self.landed(ticket, result);
        }
        while let Ok(Some(_)) = tokio::time::timeout_at(deadline, self.aside.next()).await {}
        let reason = "leadership was lost while the append was on its way".to_owned();
        let unknown = AppendError::Unknown { reason };
        let waiters = self.waiting.into_values().flatten();
        waiters.for_each(|waiter| waiter.fail(unknown.clone()));
    }
}

fn refusal(error: ProposeError) -> AppendError {
    match error {
        ProposeError::NotLeader { leader } => AppendError::not_leader(leader),
        ProposeError::NoQuorum => AppendError::no_quorum(),
        ProposeError::Busy => {
            Refusal::too_many("commands waiting", Duration::from_millis(100)).into()
        }
        ProposeError::Stopped { reason } => AppendError::stopped(&reason),
        ProposeError::Unknown { reason } => AppendError::Unknown { reason },
    }
}
