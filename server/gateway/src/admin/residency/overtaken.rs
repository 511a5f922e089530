//! Payloads that were written while a residency rule was on its way to their region.

use std::sync::Arc;

use anabranch_core::event::category;
use anabranch_core::names::Categories;
use anabranch_core::residency::{Rule, Rules};
use anabranch_core::{Context, Dot, Region, Seq, timer};
use anabranch_log::store::{PlacedEvent, StoreError};
use anabranch_shard::{Shard, ShardState};
use tonic::Status;

use super::counts_partitions;
use crate::Call;
use crate::refusal::{not_now, of_read};

/// Bytes of the log that are read at once.
const PAGE_BYTES: usize = 1 << 20;

/// Refuses if `rule` is set, and a payload after the events `checked` has gone to a region that it excludes.
/// `None` stands for the events before the rule.
pub(super) async fn check(
    shard: &Shard,
    call: &Call,
    rule: &Rule,
    checked: Option<Context>,
) -> Result<(), Status> {
    let (state, rule) = (Arc::clone(shard.state()), rule.clone());
    let found = call.pass.account.long_work(move |_| find(&state, &rule, checked)).await;
    let Some(found) = found.map_err(of_read)? else { return Ok(()) };
    let (region, stream) = (&found.origin().region, timer::target_of(&found.event.stream));
    let problem = format!(
        "the rule is set, but {region} has written to {stream:.80} before it got the rule, so excluded regions keep or \
         get that payload. Delete such events if they must go, and then repeat the call with --keep-existing"
    );
    Err(not_now("keep_existing", problem))
}

/// Reads each origin up to its first bundle that follows the rule. May wait for the disk.
fn find(
    state: &ShardState,
    rule: &Rule,
    checked: Option<Context>,
) -> Result<Option<PlacedEvent>, StoreError> {
    let rules = state.region(|region| region.residency().clone());
    let is_set = rules.named(&rule.category) == rule.holders.as_ref();
    let Some(set) = rules.changed_by(&rule.category).filter(|_| is_set) else { return Ok(None) };
    let Some(checked) = checked.map_or_else(|| events_before(state, set), |it| Ok(Some(it)))?
    else {
        return Ok(None);
    };
    'origins: for (origin, last) in state.frontier().iter() {
        let mut next = Seq(checked.seq(origin).0 + 1);
        while next <= last {
            let page = state.store().read_origin(origin, next, PAGE_BYTES)?;
            let Some(end) = page.last().map(|slice| slice.seqs().end) else { break };
            for one in page.iter().flat_map(|slice| slice.events()) {
                if one.held().covers_dot(set) {
                    continue 'origins;
                }
                if state.region(|region| has_escaped(region, &rules, &rule.category, &one)) {
                    return Ok(Some(one));
                }
            }
            next = end;
        }
    }
    Ok(None)
}

fn events_before(state: &ShardState, event: &Dot) -> Result<Option<Context>, StoreError> {
    let found = state.store().read_origin(&event.origin, event.seq, 1)?;
    Ok(found.iter().flat_map(|slice| slice.events()).next().map(|one| one.held()))
}

/// Returns true if the rule `name` covers an event, and its payload is not kept to the holders.
fn has_escaped(region: &Region, rules: &Rules, name: &str, one: &PlacedEvent) -> bool {
    let stream = timer::target_of(&one.event.stream);
    let is_kept = |holders| one.event.holders().is_some_and(|has| has.is_within(holders));
    (one.event.is_withheld() || !one.event.payload.is_empty())
        && !stream.starts_with('$')
        && Categories::of(name).has(category(stream))
        && !rules.holders(stream).is_none_or(is_kept)
        && !counts_partitions(region, stream)
}
