//! Making and keeping the promises of [`anabranch_core::kafka::promise`].
//!
//! A promise is stored before it is told, in a stream of the region that was asked. The fetches of that region then keep it.
//! So it outlasts the node, and a partition gets holes only if a client may wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::Event;
use anabranch_core::kafka::promise::{Promise, end_after};
use anabranch_core::kafka::transaction::Transaction;
use anabranch_core::kafka::{Code, HOLE, PROMISED_PREFIX};
use anabranch_core::sequencer::{Expectation, Expected};
use anabranch_views::read::revisions;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::Topics;
use super::coordinator::open_transactions;
use super::partition::unreadable;
use super::produce::submission;
use crate::Call;

/// Longest wait for transactions to end, which makes a promise needless, and the pause between two looks.
const ENDED_WITHIN: Duration = Duration::from_millis(500);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Time for an append of a promise or of holes.
const APPEND_WITHIN: Duration = Duration::from_secs(2);
/// Largest number of holes in an append.
const HOLES_AT_ONCE: usize = 4096;
/// Code after which consumers ask again.
const AGAIN: Code = Code::NotLeaderOrFollower;

/// Effect of promises on the fetches of a partition.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Promised {
    /// Offset up to which no consumer is out of range.
    pub(super) end: u64,
    /// Offset at which a consumer of committed records waits.
    pub(super) limit: Option<u64>,
}

impl Topics {
    fn length(&self, stream: &str) -> u64 {
        self.region(|region| revisions(region, stream))
    }

    fn promises_of(&self, stream: &str) -> String {
        format!("{PROMISED_PREFIX}{stream}/{}", self.gateway().identity().region())
    }

    /// Reads the last one of so many promises.
    async fn read_promise(&self, promises: &str, count: u64) -> Result<Promise, Code> {
        let Some(last) = count.checked_sub(1) else { return Ok(Promise::default()) };
        let (state, promises) = (Arc::clone(self.state()), promises.to_owned());
        let found = blocking(move || state.store().read_revision(&promises, last)).await;
        let found = found.map_err(unreadable)?.ok_or(AGAIN)?;
        Ok(serde_json::from_slice(&found.event.payload).unwrap_or_default())
    }

    /// Appends to a stream, if it still has that length.
    async fn append_after(&self, length: u64, events: Vec<Event>) -> Result<(), Code> {
        let stream = events[0].stream.clone();
        let expected = length.checked_sub(1).map_or(Expected::NoStream, Expected::Revision);
        let mut append = submission(None, events);
        append.expectations.push(Expectation { stream: stream.clone(), expected });
        let call = Call::new(self.gateway().access().own_pass(), Some(APPEND_WITHIN)).checked();
        self.gateway().appends().submit(call, append.into()).await.map(drop).map_err(|failed| {
            tracing::debug!(stream, error = %failed.error, "the Kafka client will ask again");
            AGAIN
        })
    }

    /// Returns the end of each stream, with the records that may still commit. This node must hold what their homes hold.
    pub(super) async fn uncommitted_ends(
        &self,
        streams: BTreeSet<String>,
    ) -> BTreeMap<String, Result<u64, Code>> {
        let open = self.lasting_writers(&streams).await;
        let open = open.as_deref().map_err(|code| *code);
        let end = async |stream: String| {
            let end = match open {
                Ok(open) => self.promise_end(&stream, open).await,
                Err(code) => Err(code),
            };
            (stream, end)
        };
        join_all(streams.into_iter().map(end)).await.into_iter().collect()
    }

    /// Returns the transactions that write these streams now, and do not end soon. Later ones do not count.
    async fn lasting_writers(&self, streams: &BTreeSet<String>) -> Result<Vec<Transaction>, Code> {
        if streams.is_empty() {
            return Ok(Vec::new());
        }
        let deadline = Instant::now() + ENDED_WITHIN;
        let writes = |one: &Transaction| streams.iter().any(|stream| one.unwritten(stream) > 0);
        let mut open = open_transactions(self.gateway()).await?;
        open.retain(writes);
        while !open.is_empty() && Instant::now() < deadline {
            sleep(LOOK_EVERY).await;
            let tickets: BTreeSet<_> = open.iter().map(Transaction::ticket).collect();
            open = open_transactions(self.gateway()).await?;
            open.retain(|one| tickets.contains(&one.ticket()) && writes(one));
        }
        Ok(open)
    }

    async fn promise_end(&self, stream: &str, open: &[Transaction]) -> Result<u64, Code> {
        let length = self.length(stream);
        let end = end_after(stream, length, open);
        if end == length {
            return Ok(end);
        }
        let promises = self.promises_of(stream);
        let count = self.length(&promises);
        let known = self.read_promise(&promises, count).await?;
        let new = known.with(stream, end, open);
        if new != known {
            let payload = serde_json::to_vec(&new).expect("texts and numbers are valid JSON");
            self.append_after(count, vec![Event::bare(promises, "EndPromised", payload.into())])
                .await?;
        }
        Ok(end)
    }

    /// Keeps the promises for a consumer that is at `offset`. `known` saves reading the open transactions for the next partition.
    pub(super) async fn keep_promises(
        &self,
        stream: &str,
        offset: u64,
        known: &mut Option<Vec<Transaction>>,
    ) -> Result<Promised, Code> {
        if !self.settings_of(stream).compacts {
            return Ok(Promised::default());
        }
        let promises = self.promises_of(stream);
        let count = self.length(&promises);
        if count == self.kept_promises.of(&promises).unwrap_or_default() {
            return Ok(Promised::default());
        }
        let promise = self.read_promise(&promises, count).await?;
        let open = match known {
            Some(open) => open,
            None => known.insert(open_transactions(self.gateway()).await?),
        };
        // A commit that is over has its records here, so the length is read after the transactions.
        let length = self.length(stream);
        let limit = promise.limit(stream, open);
        if limit.is_none() && length >= promise.end {
            self.kept_promises.keep(promises, count);
        }
        let most = self.gateway().settings().limits.append_events.min(HOLES_AT_ONCE);
        let holes = (promise.holes(stream, length, open) as usize).min(most);
        if holes > 0 && offset >= length {
            let hole = Event::bare(stream.to_owned(), HOLE, Bytes::new());
            // The next fetch tries again.
            let _ = self.append_after(length, vec![hole; holes]).await;
            *known = None;
        }
        Ok(Promised { end: promise.end, limit })
    }
}
