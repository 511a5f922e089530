//! The order of an idempotent producer's batches.
//!
//! Such a producer is one of our producers for each partition, so the region recognises its retries. The sequence of an
//! append is the number that follows the batch. So the first number of a batch names the batch before it, which must be there.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_core::event::ProducerTag;
use anabranch_core::id::ProducerId;
use anabranch_core::kafka::transaction::Sequences;
use tokio::time::Instant;

/// Largest number of producers and partitions that a connection remembers.
const OUTCOMES_MAX: usize = 1024;
/// Time for which the retry of a failed batch is expected.
const RETRY_WITHIN: Duration = Duration::from_secs(10);

/// Outcome of the last batch that counts, for each producer and partition of a connection. The log may not show it here.
#[derive(Default)]
pub(super) struct Outcomes(BTreeMap<ProducerId, Outcome>);

#[derive(Debug, Clone, Copy)]
struct Outcome {
    epoch: u32,
    sequences: Sequences,
    is_written: bool,
    at: Instant,
    /// Time before which the batch was not written, if one is known. That holds for the next batch too.
    since: Option<Instant>,
}

/// Batch of an idempotent producer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Numbered {
    pub(super) id: ProducerId,
    pub(super) epoch: u32,
    pub(super) sequences: Sequences,
}

impl Numbered {
    /// Returns the retry key of the batch that ends before a sequence. No key may have the sequence 0.
    pub(super) fn tag(self, next: i32) -> ProducerTag {
        ProducerTag {
            id: self.id,
            epoch: self.epoch,
            sequence: if next == 0 { 1 << 31 } else { next as u64 },
        }
    }
}

impl Outcomes {
    fn of(&self, batch: Numbered) -> Option<&Outcome> {
        self.0.get(&batch.id).filter(|last| last.epoch == batch.epoch)
    }

    fn has_earlier_failure(&self, batch: Numbered) -> bool {
        self.of(batch)
            .is_some_and(|last| !last.is_written && last.sequences.is_before(batch.sequences.first))
    }

    /// Returns true if an earlier batch has just failed. Some producers give up at a gap, although they would fill it.
    pub(super) fn awaits_retry(&self, batch: Numbered) -> bool {
        self.has_earlier_failure(batch)
            && self.of(batch).is_some_and(|last| last.at.elapsed() < RETRY_WITHIN)
    }

    /// Returns true if the batch before this one is written, or this one itself. `in_log` asks the region about a retry key.
    pub(super) fn is_next(
        &self,
        batch: Numbered,
        in_log: impl Fn(ProducerTag) -> Option<bool>,
    ) -> bool {
        let Sequences { first, next } = batch.sequences;
        first == 0
            || self.of(batch).is_some_and(|last| last.is_written && last.sequences.next == first)
            || in_log(batch.tag(first)).unwrap_or(!self.has_earlier_failure(batch))
            || in_log(batch.tag(next)) == Some(true)
    }

    /// Returns a time before which a batch was not written.
    pub(super) fn since(&self, batch: Numbered) -> Option<Instant> {
        self.of(batch).filter(|last| last.sequences.next == batch.sequences.first)?.since
    }

    pub(super) fn note(&mut self, batch: Numbered, is_written: bool, since: Option<Instant>) {
        if is_written || !self.has_earlier_failure(batch) {
            if self.0.len() >= OUTCOMES_MAX && !self.0.contains_key(&batch.id) {
                self.0.pop_first();
            }
            self.0.insert(
                batch.id,
                Outcome {
                    epoch: batch.epoch,
                    sequences: batch.sequences,
                    is_written,
                    at: Instant::now(),
                    since,
                },
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(first: i32) -> Numbered {
        Numbered { id: ProducerId([1; 16]), epoch: 0, sequences: Sequences::of(first, 10) }
    }

    #[test]
    fn no_batch_overtakes_one_that_failed_even_if_the_log_has_forgotten_the_producer() {
        let mut outcomes = Outcomes::default();
        assert!(
            outcomes.is_next(batch(50), |_| None) && !outcomes.is_next(batch(50), |_| Some(false))
        );
        outcomes.note(batch(50), false, None);
        outcomes.note(batch(60), false, None);
        assert!(!outcomes.is_next(batch(60), |_| None) && !outcomes.is_next(batch(70), |_| None));
        assert!(
            outcomes.is_next(batch(60), |_| Some(true)),
            "the retry has gone through another node"
        );
        assert!(
            outcomes.is_next(Numbered { epoch: 1, ..batch(60) }, |_| None)
                && outcomes.is_next(batch(50), |_| None)
        );
        outcomes.note(batch(50), true, None);
        assert!(
            outcomes.is_next(batch(60), |_| Some(false))
                && !outcomes.is_next(batch(70), |_| Some(false))
        );
    }

    #[test]
    fn a_retry_goes_through_although_the_batch_before_it_is_forgotten() {
        let only_50_to_60 = |tag: ProducerTag| Some(tag.sequence == 60);
        assert!(Outcomes::default().is_next(batch(50), only_50_to_60));
        assert!(!Outcomes::default().is_next(batch(70), only_50_to_60));
    }
}
