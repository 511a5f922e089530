//! The events that lose under a conflict policy.
//!
//! A long conflict has several outcomes that a user would accept. So the product proposes one, and this model checks what
//! a user expects of it.

use anabranch_core::aggregate::Input;
use anabranch_core::conflict::{self, Contest};
use anabranch_core::{Context, Dot, Incarnation, Origin, RegionName, Seq, ShardId, Stamp};

use super::Event;

/// Conflict policy of a category.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// No event loses.
    KeepAll,
    /// An event counts unless a later one is concurrent with it.
    LastWriterWins,
    /// An event loses only to an earlier one.
    FirstWriterWins,
}

impl Policy {
    /// Returns the policy of the latest declaration of the highest version.
    pub fn in_force(declarations: &[Event]) -> Self {
        let latest =
            declarations.iter().max_by_key(|one| (one.payload["version"].as_u64(), one.rank()));
        match latest.and_then(|one| one.payload["policy"].as_str()) {
            Some("last-writer-wins") => Self::LastWriterWins,
            Some("first-writer-wins") => Self::FirstWriterWins,
            _ => Self::KeepAll,
        }
    }

    /// Returns the losers among all events of a stream.
    ///
    /// # Errors
    /// A description of an outcome that no user would expect.
    pub fn losers(self, all: &[Event]) -> Result<Vec<&Event>, String> {
        let lost = match self {
            Self::KeepAll => return Ok(Vec::new()),
            Self::LastWriterWins => proposed(&conflict::Policy::LastWriterWins, all),
            Self::FirstWriterWins => proposed(&conflict::Policy::FirstWriterWins, all),
        };
        let requests = Vec::from_iter(all.iter().map(|event| event.copies(all)));
        let has_retries = requests.iter().any(|copies| copies.len() > 1);
        let rank = |nth: usize| requests[nth].iter().map(|copy| copy.rank()).min();
        for (nth, event) in all.iter().enumerate() {
            let is_rival = |other: &usize| {
                let is_apart =
                    |copy: &&Event| requests[nth].iter().all(|own| own.is_concurrent(copy));
                requests[*other].iter().all(is_apart)
            };
            let rivals = Vec::from_iter((0..all.len()).filter(is_rival));
            let mut winners = rivals.iter().filter(|rival| !lost[**rival]).peekable();
            let mistake = match (lost[nth], self) {
                (false, _) if winners.peek().is_some() => "counts beside a concurrent event",
                (true, _) if winners.peek().is_none() => "has lost, but no concurrent event counts",
                (true, Self::FirstWriterWins) if winners.all(|rival| rank(*rival) > rank(nth)) => {
                    "has lost to later events"
                }
                (true, Self::LastWriterWins)
                    if !has_retries && rivals.iter().all(|rival| rank(*rival) < rank(nth)) =>
                {
                    "has lost, but is the last writer"
                }
                _ => continue,
            };
            return Err(format!("event {}:{} {mistake}", event.region, event.seq));
        }
        Ok(all.iter().zip(lost).filter_map(|(event, lost)| lost.then_some(event)).collect())
    }
}

/// Returns for each event whether the product lets it lose.
fn proposed(policy: &conflict::Policy, all: &[Event]) -> Vec<bool> {
    let region = RegionName::new("any").expect("the name is valid");
    let origin = |rank: usize| Origin {
        region: region.clone(),
        incarnation: Incarnation(rank as u128),
        shard: ShardId(0),
    };
    let dot = |event: &Event| Dot { origin: origin(event.origin), seq: Seq(event.seq) };
    let mut contest = Contest::default();
    for event in all {
        let mut held = Context::new();
        for (rank, seq) in event.held.iter().enumerate() {
            held.advance(
                &origin(rank),
                Seq(if rank == event.origin { event.seq - 1 } else { *seq }),
            );
        }
        contest.take(&Input {
            dot: &dot(event),
            stamp: Stamp(event.stamp),
            held: &held,
            identity: event.request,
            stream: "",
            kind: &event.kind,
            payload: &[],
            happened: Default::default(),
            is_marked: false,
        });
    }
    let losers = contest.losers(policy);
    all.iter().map(|event| losers.contains(&dot(event))).collect()
}
