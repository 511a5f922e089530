//! Counts the regions that have the resident payloads of an append, for `regions = n`.
//!
//! The holders are asked at once, and answer when they have applied the events. So this takes one round trip, like a receipt.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::codec::Reader;
use anabranch_core::region::Receipt;
use anabranch_core::{Bundle, Origin, RegionName};
use anyhow::{Context, Result};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout_at};

use super::give::find;
use super::wire::{Question, Span};
use crate::Shard;

/// Longest time for which a holder keeps a question open. A node that stops waits for it.
const ARRIVE_WITHIN: Duration = Duration::from_secs(1);
/// Longest wait for an answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Pause before a question is repeated.
const REPEAT_AFTER: Duration = Duration::from_millis(100);

/// Summary of the labels in a span.
struct Resident {
    /// Members and parked regions that may hold all payloads.
    holders: Vec<RegionName>,
    /// True if this log has all payloads.
    is_whole: bool,
}

impl Shard {
    /// Returns the number of regions that have all payloads of an append, once it is `wanted` or the deadline has passed.
    /// `None` if no event is resident.
    pub(crate) async fn await_holders(
        &self,
        receipt: &Receipt,
        wanted: u32,
        deadline: Instant,
    ) -> Option<u32> {
        let last = receipt.first.plus(u64::from(receipt.events) - 1);
        let span = Span { origin: receipt.origin.clone(), first: receipt.first, last };
        let Resident { holders, is_whole } = match self.resident(span.clone()).await {
            Ok(resident) => resident?,
            Err(error) => {
                tracing::warn!(%error, "cannot read an append to count its holders");
                return Some(1);
            }
        };
        let question = Question::Confirm(span);
        let own = self.raft().identity().region();
        let mut answers = FuturesUnordered::new();
        for holder in holders.iter().filter(|holder| *holder != own) {
            answers.push(self.confirms(holder, &question));
        }
        let mut reached = u32::from(is_whole);
        while reached < wanted
            && let Ok(Some(has_all)) = timeout_at(deadline, answers.next()).await
        {
            reached += u32::from(has_all);
        }
        Some(reached)
    }

    /// Asks until a log that counts as `holder` has answered.
    async fn confirms(&self, holder: &RegionName, question: &Question) -> bool {
        loop {
            let gossip = self.inner.gossip.upgrade().and_then(|gossip| gossip.borrow().clone());
            let Some(gossip) = gossip else { return false };
            if let Ok(answer) = question.ask(&gossip, holder, self.id(), ANSWER_WITHIN).await {
                let Ok(life) = Origin::decode(&mut Reader::new(answer)) else { return false };
                let counts = self.region(|region| {
                    region.regions().contains(holder) && region.membership().is_present(&life)
                });
                if counts && life.region == *holder {
                    return true;
                }
            }
            sleep(REPEAT_AFTER).await;
        }
    }

    /// Answers [`Question::Confirm`].
    pub(super) async fn confirm_payloads(&self, span: Span) -> Result<Bytes> {
        let wanted = [(span.origin.clone(), span.last)].into_iter().collect();
        let arrived = self.await_context(&wanted, Instant::now() + ARRIVE_WITHIN).await;
        arrived.ok().context("the events have not arrived")?;
        let life = self.region(|region| region.origin().cloned());
        let mut answer = Vec::new();
        if self.resident(span).await?.is_none_or(|resident| resident.is_whole) {
            life.context("its log is empty")?.encode(&mut answer);
        }
        Ok(answer.into())
    }

    /// Returns `None` if no event of the span is resident.
    async fn resident(&self, span: Span) -> Result<Option<Resident>> {
        let is_plain = |bundle: &Bundle| !bundle.has_resident() && bundle.last() >= span.last;
        let at_hand = self.state().store().at_hand(&span.origin, span.first);
        if at_hand.is_some_and(|slice| is_plain(slice.bundle())) {
            return Ok(None);
        }
        let state = Arc::clone(self.state());
        blocking(move || {
            let bundles = find(&state, &span)?.context("the events have not arrived")?;
            let events = bundles.iter().flat_map(Bundle::look).flat_map(|request| request.events);
            let events: Vec<_> = events
                .filter(|event| {
                    event.is_resident() && (span.first..=span.last).contains(&event.seq)
                })
                .collect();
            let mut holders = state.region(|region| region.regions().to_vec());
            holders.retain(|name| !events.iter().any(|event| event.excludes(name)));
            let is_whole = !events.iter().any(|event| event.is_withheld());
            Ok((!events.is_empty()).then_some(Resident { holders, is_whole }))
        })
        .await
    }
}
