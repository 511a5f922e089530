//! The offsets that producers are told for staged batches.
//!
//! Of two open transactions on one partition, the first to commit gets the next offsets. So the later one is told none.
//! Stream processors need a number all the same, and a lower bound serves them: Kafka Streams warns at each record without
//! one, and state stores note the offsets of their changelogs.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::event::category;
use anabranch_core::kafka::Code;
use anabranch_core::kafka::transaction::{Answer, Request, Transaction};
use parking_lot::Mutex;

use super::ledger::events_in;
use super::unfinished;
use crate::Gateway;

/// Streams of the open transactions that this node has staged batches for, by id.
#[derive(Default)]
pub(super) struct Writers(Mutex<BTreeMap<String, BTreeSet<String>>>);

impl Writers {
    /// Notes the state of an id, once it is stored.
    pub(super) fn note(&self, id: &str, state: &Transaction) {
        let open = state.streams().filter(|stream| state.unwritten(stream) > 0);
        let streams: BTreeSet<_> = open.map(str::to_owned).collect();
        if streams.is_empty() {
            self.0.lock().remove(id);
        } else {
            self.0.lock().insert(id.to_owned(), streams);
        }
    }

    /// Returns true if another id has an open transaction on a stream.
    fn has_other(&self, gateway: &Gateway, id: &str, stream: &str) -> bool {
        let writes = |all: &BTreeMap<String, BTreeSet<String>>| {
            all.iter().any(|(other, streams)| other != id && streams.contains(stream))
        };
        let mut all = self.0.lock();
        if writes(&all) {
            // Another node may have ended them.
            let open = unfinished::ids(gateway);
            all.retain(|id, _| open.contains(id));
        }
        writes(&all)
    }

    /// Returns the offsets that staged batches get if no other producer comes first. This node holds the copies of earlier commits.
    pub(super) fn place(
        &self,
        gateway: &Gateway,
        (id, state): (&str, &Transaction),
        request: &Request,
        answer: &Result<Answer, Code>,
    ) -> Option<Answer> {
        let (Request::Place(_, heads), Ok(Answer::Staged(outcomes))) = (request, answer) else {
            return None;
        };
        let log = gateway.first_shard().state();
        let is_told = |stream: &str| {
            state.is_processor()
                || log.region(|region| region.retention().topic(category(stream)).settings.compacts)
                || !self.has_other(gateway, id, stream)
        };
        let offsets = heads.iter().zip(outcomes).map(|((stream, batch), outcome)| {
            let before = state.records_before(stream, *batch).filter(|_| is_told(stream));
            outcome.map(|_| Some(events_in(log, stream) + before?))
        });
        Some(Answer::Placed(offsets.collect()))
    }
}
