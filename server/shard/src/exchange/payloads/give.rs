//! Answers the questions of other regions about resident payloads.

use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::RegionName;
use anabranch_core::limits::BUNDLE_BYTES_MAX;
use anabranch_gossip::Tuning;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tonic::Status;

use super::wire::{Found, Given, Question, Roster, Span, is_guest};
use crate::Shard;
use crate::apply::state::ShardState;

/// Bytes after which an answer takes no further span.
const ANSWER_BYTES: usize = 1024 * 1024;
const _: () = assert!(ANSWER_BYTES + BUNDLE_BYTES_MAX < Tuning::DEFAULT.question_bytes);

impl Shard {
    /// Answers a question of the region `asker` about resident payloads. It gets only those that it may hold.
    ///
    /// # Errors
    /// The question is invalid, or this node cannot read the events.
    pub async fn give_payloads(
        &self,
        asker: &RegionName,
        question: Bytes,
    ) -> Result<Bytes, Status> {
        let question = Question::decode(question)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let answer = match question {
            Question::Give(spans) => {
                let state = Arc::clone(self.state());
                let asker = asker.clone();
                blocking(move || give(&state, &asker, &spans).map(|given| given.encode())).await
            }
            Question::Roster => Ok(self.region(Roster::of).encode()),
            Question::Confirm(span) => self.confirm_payloads(span).await,
            Question::Incomplete(said) => self.tell_incomplete(&said),
        };
        answer.map_err(|error| Status::unavailable(format!("{error:#}")))
    }
}

/// Reads the first of `spans` for the region `to`. Waits for the disk.
pub(super) fn give(state: &ShardState, to: &RegionName, spans: &[Span]) -> Result<Given> {
    let (life, is_guest) = state.region(|region| (region.origin().cloned(), is_guest(region)));
    let mut given = Given { life: life.context("its log is empty")?, is_guest, found: Vec::new() };
    let mut bytes = 0;
    for span in spans {
        let mut found = find(state, span)?;
        for bundle in found.iter_mut().flatten() {
            bytes += bundle.encoded().len();
            *bundle = bundle.withheld_for(to);
        }
        given.found.push(found);
        if bytes >= ANSWER_BYTES {
            break;
        }
    }
    Ok(given)
}

/// Reads a span as it is stored. Waits for the disk.
pub(super) fn find(state: &ShardState, span: &Span) -> Result<Found> {
    if state.region(|region| region.frontier().seq(&span.origin)) < span.last {
        return Ok(None);
    }
    let mut bundles = Vec::new();
    let mut bytes = 0;
    let mut next = span.first;
    while next <= span.last {
        let read = state.store().read_origin(&span.origin, next, 1)?;
        let bundle = read.first().context("the events cannot be read yet")?.bundle();
        bytes += bundle.encoded().len();
        ensure!(bytes <= Tuning::DEFAULT.question_bytes, "the events are not those of one batch");
        next = bundle.last().next();
        bundles.extend(bundle.has_resident().then(|| bundle.clone()));
    }
    Ok(Some(bundles))
}
