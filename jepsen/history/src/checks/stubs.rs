//! Law of bare stubs: behind a load balancer and gRPC's retry policy, an append is stored at most once, and its answer is true.
//! A linearizable read at any node shows what the region has acknowledged.
//!
//! Source: docs/develop/other-languages.md.
//!
//! It cannot see: a stale read in a region that later loses its log.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::event::category;

use super::Verdict;
use super::deletion::Stored;
use crate::evidence::Expectations;

/// Category of the streams that the stubs write. Each append has one event, with a payload of its own.
pub const TILLS: &str = "till";

/// Last answer to an append. The application sees no other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// It was written.
    Acknowledged,
    /// It was not written.
    Refused,
    /// It may have been written.
    Unknown,
}

/// One append, with all its attempts.
#[derive(Debug)]
pub struct Sent {
    /// Payload of its event.
    pub payload: String,
    /// True if its event has an id.
    pub has_id: bool,
    /// True if the balancer lost an answer that said it was written.
    pub lost_its_answer: bool,
    /// What the application was told.
    pub answer: Answer,
}

/// Experiences of the bare stubs.
#[derive(Debug, Default)]
pub struct Tills {
    /// Regions whose stubs still write.
    pub busy: BTreeSet<String>,
    /// All appends.
    pub sent: Vec<Sent>,
    /// For each linearizable read: its region, and the payloads that it lacked of those acknowledged there before.
    pub reads: Vec<(String, Vec<String>)>,
}

/// Compares the answers with a log that was never purged.
pub fn check(expectations: &Expectations, log: &[Stored], tills: &Tills) -> Verdict {
    let mut copies: BTreeMap<&[u8], usize> = BTreeMap::new();
    for one in log.iter().filter(|one| category(&one.event.stream) == TILLS) {
        *copies.entry(&one.event.payload).or_default() += 1;
    }
    let mut verdict = Verdict::new("stubs", "a stub's retries and linearizable reads are safe");
    let forgetful = expectations.forgetful();
    for sent in &tills.sent {
        let stored = copies.get(sent.payload.as_bytes()).copied().unwrap_or(0);
        // A region that loses its log also loses its last events, and the ids that it knew.
        let most = if sent.has_id && !forgetful.is_empty() { 2 } else { 1 };
        let allowed = match sent.answer {
            Answer::Acknowledged => usize::from(forgetful.is_empty())..=most,
            Answer::Refused => 0..=0,
            Answer::Unknown => 0..=most,
        };
        verdict.check(allowed.contains(&stored), || format!("{sent:?} is stored {stored} times"));
        let situation =
            if sent.has_id { "a stub's retry with an id" } else { "a stub's retry without an id" };
        verdict.reach(situation, sent.lost_its_answer.into());
    }
    for (region, lacked) in tills.reads.iter().filter(|read| !forgetful.contains(&*read.0)) {
        verdict.check(lacked.is_empty(), || {
            format!("a linearizable read in {region} lacks the acknowledged {lacked:?}")
        });
    }
    verdict
}
