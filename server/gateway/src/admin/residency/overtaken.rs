//! Payloads that were written while a residency rule was on its way to their region.

use std::collections::BTreeSet;
use std::sync::Arc;

use anabranch_core::event::category;
use anabranch_core::names::Categories;
use anabranch_core::prepared::is_copy;
use anabranch_core::residency::{Rule, Rules};
use anabranch_core::{Context, Dot, RegionName, Seq, timer};
use anabranch_log::store::{PlacedEvent, StoreError};
use anabranch_shard::{Shard, ShardState, named_by};
use anabranch_views::read::is_deleted;
use tonic::Status;

use super::counts_partitions;
use crate::Call;
use crate::refusal::{not_now, of_read};

/// Bytes of the log that are read at once.
const PAGE_BYTES: usize = 1 << 20;
/// Most streams that a refusal names.
const NAMED_MAX: usize = 10;

/// Refuses if a payload after the events `checked` has gone to a region that `rule` excludes. `None` stands for the events
/// before the rule that covers its category now.
pub(super) async fn check(
    shard: &Shard,
    call: &Call,
    rule: &Rule,
    checked: Option<Context>,
) -> Result<(), Status> {
    let (state, rule) = (Arc::clone(shard.state()), rule.clone());
    let found = call.pass.account.long_work(move |_| find(&state, rule, checked)).await;
    let found = found.map_err(of_read)?;
    let named = found.iter().take(NAMED_MAX);
    let named = named.map(|(region, stream)| format!("{region} has written to {stream:.80}"));
    let (named, more) =
        (Vec::from_iter(named), if found.len() > NAMED_MAX { ", and more," } else { "" });
    if named.is_empty() {
        return Ok(());
    }
    let problem = format!(
        "a rule is set, but {}{more} before it got the rule, so excluded regions keep or get those payloads. \
         Delete them and repeat the call, or accept them with --keep-existing",
        named.join(", ")
    );
    Err(not_now("keep_existing", problem))
}

/// Returns some writers and their streams. Reads each origin up to its first event that follows the rule, so it may wait for the disk.
fn find(
    state: &ShardState,
    rule: Rule,
    checked: Option<Context>,
) -> Result<BTreeSet<(RegionName, String)>, StoreError> {
    let mut found = BTreeSet::new();
    let before = state.region(|region| region.residency().clone());
    let name = rule.category.clone();
    let covering = before.iter().map(|(of, _)| of).filter(|of| Categories::of(of).has(&name));
    let ruling = covering.max_by_key(|of| (*of == name, of.len()));
    let Some(set) = ruling.and_then(|of| before.changed_by(of)) else { return Ok(found) };
    let checked = checked.map_or_else(|| events_before(state, set), |given| Ok(Some(given)))?;
    let Some(checked) = checked else { return Ok(found) };
    let rules = before.with(rule, &set.origin);
    'origins: for (origin, last) in state.frontier().iter() {
        let mut next = Seq(checked.seq(origin).0 + 1);
        while next <= last && found.len() <= NAMED_MAX {
            let page = state.store().read_origin(origin, next, PAGE_BYTES)?;
            let Some(end) = page.last().map(|slice| slice.seqs().end) else { break };
            for one in page.iter().flat_map(|slice| slice.events()) {
                if one.held().covers_dot(set) {
                    continue 'origins;
                }
                let streams = streams_of_payload(state, &one)?.into_iter();
                let escaped = streams.filter(|stream| has_escaped(&rules, &name, stream, &one));
                found.extend(escaped.map(|stream| (origin.region.clone(), stream)));
            }
            next = end;
        }
    }
    Ok(found)
}

fn events_before(state: &ShardState, event: &Dot) -> Result<Option<Context>, StoreError> {
    let found = state.store().read_origin(&event.origin, event.seq, 1)?;
    Ok(found.iter().flat_map(|slice| slice.events()).next().map(|one| one.held()))
}

/// Returns the streams whose payloads an event has. A timer and the copy of a transaction have those of other streams.
fn streams_of_payload(state: &ShardState, one: &PlacedEvent) -> Result<Vec<String>, StoreError> {
    let event = &one.event;
    if is_copy(&event.stream, &event.kind) {
        return named_by(state, one);
    }
    let stream = timer::target_of(&event.stream);
    let has_payload = (event.is_withheld() || !event.payload.is_empty())
        && !stream.starts_with('$')
        && !is_deleted(state, one)
        && !state.region(|region| counts_partitions(region, stream));
    Ok(Vec::from_iter(has_payload.then(|| stream.to_owned())))
}

/// Returns true if the rule `name` covers a stream, and the event is not kept to the stream's holders.
fn has_escaped(rules: &Rules, name: &str, stream: &str, one: &PlacedEvent) -> bool {
    let is_kept = |holders| one.event.holders().is_some_and(|has| has.is_within(holders));
    Categories::of(name).has(category(stream)) && !rules.holders(stream).is_none_or(is_kept)
}
