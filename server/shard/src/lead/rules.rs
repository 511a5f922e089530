//! Leaders make the rules of all shards equal, without a caller (ADR 0034).
//!
//! A caller changes a rule in one shard after the other. That can stop half-way, and two changes can pass each other.
//! So each node compares its shards with the first one, and writes what is missing to the shards that it leads. It
//! compares outcomes and keeps no record, so any leader of any region can go on, and a wrong copy is repaired too.

mod catalog;
mod compare;
mod groups;

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::ShardId;
use anabranch_core::planted::{self, Bug};
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use tokio::time::{Instant, sleep};

use self::catalog::Catalog;
use self::compare::{Repair, repairs};
pub use self::groups::{GroupStep, GroupSteps, group_place};
use crate::Shard;

/// Pause between two comparisons.
const COMPARE_EVERY: Duration = Duration::from_millis(500);
/// Time that a caller in this region has to complete its change.
const GRACE: Duration = Duration::from_secs(2);
/// Time that another region has to complete its change. It is longer, so that usually one region writes the copy.
const GRACE_ABROAD: Duration = Duration::from_secs(4);
/// Time after which a repair that keeps failing is logged, and again after each such time.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// Longest time for one append.
const APPEND_WITHIN: Duration = Duration::from_secs(5);

/// Keeps the rules of a node's shards equal. `shards` are in the order of their numbers. Never returns.
#[anabranch_base::boxed]
pub async fn converge_rules(shards: Vec<Shard>) {
    let mut catalogs: Vec<_> = shards.iter().map(Catalog::of).collect();
    let mut due_since = BTreeMap::new();
    let mut warned = Instant::now();
    loop {
        sleep(COMPARE_EVERY).await;
        let before = std::mem::take(&mut due_since);
        let is_off = planted::is(Bug::RulesNotCopied) || planted::is(Bug::RuleInFirstShardOnly);
        if is_off || !shards.iter().any(Shard::leads) {
            continue;
        }
        let found;
        (found, catalogs) = blocking(move || (repairs(&mut catalogs), catalogs)).await;
        let mut problem = found.as_ref().err().map(ToString::to_string);
        let mut written = BTreeMap::<(ShardId, String), u64>::new();
        for repair in found.unwrap_or_default() {
            let shard = &shards[usize::from(repair.shard.0)];
            let stream = (repair.shard, repair.event.stream.clone());
            let key = (stream.clone(), repair.event.payload.clone());
            let since = before.get(&key).copied().unwrap_or_else(Instant::now);
            let grace = if repair.began_here { GRACE } else { GRACE_ABROAD };
            if before.contains_key(&key) && since.elapsed() >= grace && shard.leads() {
                let written = written.entry(stream).or_default();
                match write(shard, repair, *written).await {
                    Ok(()) => *written += 1,
                    Err(error) if since.elapsed() >= WARN_EVERY => problem = Some(error),
                    Err(_) => {}
                }
            }
            due_since.insert(key, since);
        }
        if let Some(problem) = problem.filter(|_| warned.elapsed() >= WARN_EVERY) {
            tracing::warn!(
                problem,
                "the rules of the shards cannot be made equal yet (docs/deploy/shards.md)"
            );
            warned = Instant::now();
        }
    }
}

/// Appends a repair, unless its stream has got other events since the comparison than the `written` repairs.
async fn write(shard: &Shard, repair: Repair, written: u64) -> Result<(), String> {
    let stream = repair.event.stream.clone();
    let expectations = Vec::from_iter(repair.events_before.map(|before| {
        let last = (before + written).checked_sub(1);
        let expected = last.map_or(Expected::NoStream, Expected::Revision);
        Expectation { stream: stream.clone(), expected }
    }));
    let submission = Submission { expectations, ..repair.event.into() };
    let appended = shard.append_here(Some(Instant::now() + APPEND_WITHIN), submission).await;
    appended.map_err(|error| format!("{stream} in shard {}: {error}", shard.id()))?;
    tracing::info!(shard = %shard.id(), stream, "completed a change of a rule");
    Ok(())
}
