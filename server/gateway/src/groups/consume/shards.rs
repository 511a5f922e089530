//! A fetch from several shards. No leader is asked to wait: what it handed out after another one has answered would
//! be lost.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::groups::{self, Receipt};
use anabranch_core::{Region, SessionToken};
use anabranch_proto::v1;
use anabranch_views::moved::Moved;
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::{IfWithheld, WAIT, check_credits};
use crate::sessions::session_token;
use crate::wire::read_receipts;
use crate::{Failed, Groups, Pass};

/// Shortest and longest pause before several shards are asked again. An event can become due without a change of the log.
const ASK_AGAIN: Range<Duration> = Duration::from_millis(20)..Duration::from_millis(250);

impl Groups {
    /// Asks the shards in rounds, until one has events or the time is up.
    pub(super) async fn fetch_from_all(
        &self,
        pass: Arc<Pass>,
        mut request: v1::FetchRequest,
    ) -> Result<v1::FetchResponse, Status> {
        check_credits(&request)?;
        let held = read_receipts("held", request.held.clone()).map_err(Failed::from)?;
        if held.iter().any(|receipt| self.is_suspect(&request.group, receipt)) {
            request.credits = 0;
        }
        let shards = self.gateway.shards();
        let until = Instant::now() + if request.at_once { Duration::ZERO } else { WAIT };
        let mut applied: Moved<_> = shards.iter().map(|shard| shard.state().applied()).collect();
        let mut shares = Shares::new(&request, shards.count());
        let mut answers =
            Answers { seen: session_token(request.session_token.clone())?, ..Answers::default() };
        loop {
            applied.mark_seen();
            for _ in 0..shares.rounds() {
                let asked =
                    shards.iter().zip(shares.next_round()).filter_map(|(shard, credits)| {
                        let request = v1::FetchRequest {
                            credits: credits?,
                            at_once: true,
                            ..request.clone()
                        };
                        Some(self.fetch_from(shard, Arc::clone(&pass), request, IfWithheld::Refuse))
                    });
                for answer in join_all(asked.collect::<Vec<_>>()).await {
                    answers.add(answer)?;
                }
                if !answers.all.deliveries.is_empty() {
                    self.keep_suspect_alone(&request.group, &mut answers.all.deliveries);
                    return answers.finish();
                }
            }
            if answers.failed.is_some() || Instant::now() >= until {
                return answers.finish();
            }
            let _ = join(sleep(ASK_AGAIN.start), timeout(ASK_AGAIN.end, applied.changed())).await;
        }
    }

    /// If one event is a suspect, leaves out the others. The member's next request frees them.
    fn keep_suspect_alone(&self, group: &str, deliveries: &mut Vec<v1::Delivery>) {
        let is_suspect = |one: &&v1::Delivery| {
            one.attempt > 1
                && Receipt::decode(one.receipt.clone())
                    .is_ok_and(|read| self.is_suspect(group, &read))
        };
        if let Some(suspect) = deliveries.iter().find(is_suspect) {
            *deliveries = vec![suspect.clone()];
        }
    }

    /// Returns true if an event may have crashed its members. A shard keeps it apart from its own events only.
    fn is_suspect(&self, group: &str, Receipt { dot, .. }: &Receipt) -> bool {
        let is_suspect = |region: &Region| {
            region.groups().named(group).is_ok_and(|group| groups::is_suspect(group, dot))
        };
        self.gateway.shards().get(dot.origin.shard).is_ok_and(|shard| shard.region(is_suspect))
    }
}

/// Shares the credits of a request among the shards. Those that remain go to the shards in turn.
struct Shares {
    credits: u32,
    shards: u32,
    turn: u32,
    is_first: bool,
}

impl Shares {
    fn new(request: &v1::FetchRequest, shards: u16) -> Self {
        let turn = (request.number % u64::from(shards)) as u32;
        Self { credits: request.credits, shards: shards.into(), turn, is_first: true }
    }

    /// Returns the number of rounds until each shard has had a credit.
    fn rounds(&self) -> u32 {
        self.shards.div_ceil(self.credits.max(1))
    }

    /// Returns the credits of each shard that is asked. In the first round all are, to hear what the member holds.
    fn next_round(&mut self) -> impl Iterator<Item = Option<u32>> + use<> {
        let Self { credits, shards, turn, is_first } = *self;
        (self.turn, self.is_first) = ((turn + credits) % shards, false);
        (0..shards).map(move |nth| {
            let share =
                credits / shards + u32::from((nth + shards - turn) % shards < credits % shards);
            (is_first || share > 0).then_some(share)
        })
    }
}

/// Answers of the shards so far.
#[derive(Default)]
struct Answers {
    all: v1::FetchResponse,
    seen: SessionToken,
    failed: Option<Status>,
}

impl Answers {
    fn add(&mut self, answer: Result<v1::FetchResponse, Status>) -> Result<(), Status> {
        match answer {
            Ok(answer) => {
                self.all.deliveries.extend(answer.deliveries);
                (self.all.timeout_ms, self.all.attempts) = (answer.timeout_ms, answer.attempts);
                self.all.gap = answer.gap.max(std::mem::take(&mut self.all.gap));
                self.seen.context.merge(&session_token(answer.session_token)?.context);
            }
            Err(status) => self.failed = self.failed.take().or(Some(status)),
        }
        Ok(())
    }

    /// A shard without a leader does not hold up the others.
    fn finish(self) -> Result<v1::FetchResponse, Status> {
        match self.failed {
            Some(status) if self.all.deliveries.is_empty() => Err(status),
            _ => Ok(v1::FetchResponse { session_token: self.seen.encode(), ..self.all }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_round_exceeds_the_credits_and_every_shard_gets_its_turn() {
        for (credits, number) in (1..10).flat_map(|credits| [(credits, 1), (credits, 3)]) {
            let mut shares =
                Shares::new(&v1::FetchRequest { credits, number, ..Default::default() }, 4);
            let rounds: Vec<Vec<_>> =
                (0..shares.rounds()).map(|_| shares.next_round().collect()).collect();
            assert!(rounds[0].iter().all(Option::is_some));
            assert!(rounds.iter().all(|round| round.iter().flatten().sum::<u32>() == credits));
            assert!(
                (0..4).all(|nth| rounds.iter().any(|round| round[nth] > Some(0))),
                "{rounds:?}"
            );
        }
    }
}
