//! Describes a group to an operator, over all shards.

use std::collections::BTreeMap;

use anabranch_core::groups::{Failed, Group};
use anabranch_core::{Context, Cursor, Dot, ReadOrder};
use anabranch_proto::v1;
use anabranch_shard::Shard;
use anabranch_views::read::groups::Lag;
use tonic::Status;

use super::reasons::{self, Failure};
use super::{LAG_STEPS, named};
use crate::page::page_size;
use crate::reads::cursors::stamped;
use crate::refusal::{of_read, short_ms};

/// Most failing events in a description.
const FAILING_SHOWN: usize = 100;

pub(super) fn summary(name: &str, group: &Group) -> v1::GroupSummary {
    v1::GroupSummary {
        group: name.to_owned(),
        settings: Some(group.settings().clone().into()),
        home: group.home().region.to_string(),
        parked: group.parked().count() as u64,
        paused: group.settings().is_paused,
        gap: group.gap().unwrap_or_default().to_owned(),
    }
}

/// Adds the part of a group that is in a further shard.
pub(super) fn add_to(summary: &mut v1::GroupSummary, part: &Group) {
    summary.parked += part.parked().count() as u64;
    part.gap().iter().for_each(|stream| summary.gap = (*stream).to_owned());
}

pub(super) fn describe(
    shards: &[Shard],
    asked: &v1::DescribeGroupRequest,
    unix_ms: u64,
) -> Result<v1::DescribeGroupResponse, Status> {
    let copy = |shard: &Shard| shard.region(|region| named(region, &asked.group).cloned());
    let copies = shards.iter().map(copy).collect::<Result<Vec<_>, _>>()?;
    let mut answer = v1::DescribeGroupResponse::default();
    let mut cursor = Cursor::start(ReadOrder::Regional);
    for (shard, group) in shards.iter().zip(&copies) {
        let lag = Lag::of(&**shard.state(), group, LAG_STEPS).map_err(of_read)?;
        answer.lag_events += lag.events;
        answer.lag_bytes += lag.bytes;
        answer.lag_ms = answer
            .lag_ms
            .max(lag.oldest.map_or(0, |oldest| unix_ms.saturating_sub(oldest.unix_ms())));
        answer.lag_is_partial |= lag.is_partial;
        // What the group has handled under a former filter is not in its progress.
        let is_changed = !group.former().is_empty();
        cursor.context.merge(&if is_changed { lag.settled } else { group.skip(&Context::new()) });
    }
    let after = asked.parked_after.clone().map(Dot::try_from).transpose()?;
    let mut parked: Vec<_> = copies.iter().flat_map(Group::parked).collect();
    let summary = answer.summary.insert(summary(&asked.group, &copies[0]));
    copies[1..].iter().for_each(|part| add_to(summary, part));
    parked.retain(|(dot, _)| Some(*dot) > after.as_ref());
    parked.sort_unstable_by_key(|(dot, _)| *dot);
    parked.truncate(page_size(asked.parked_limit)?);
    let failing: Vec<_> = copies.iter().flat_map(Group::failing).take(FAILING_SHOWN).collect();
    let all = parked.iter().chain(&failing).copied().collect();
    let mut found = BTreeMap::new();
    for shard in shards {
        let of_shard = reasons::read(shard, &all, |stream| copies[0].settings().has(stream));
        found.extend(of_shard.map_err(of_read)?);
    }
    let mut shown = |(dot, failed): (&Dot, &Failed)| {
        let Failure { stream, kind, reason } = found.remove(dot).unwrap_or_default();
        v1::ParkedEvent {
            dot: Some(dot.into()),
            stream,
            r#type: kind,
            reason,
            attempts: failed.attempts,
            unix_ms: failed.stamp.unix_ms(),
            delay_ms: short_ms(failed.delay),
        }
    };
    Ok(v1::DescribeGroupResponse {
        cursor: stamped(cursor, shards)
            .with_scope(crate::reads::scope::of_group(copies[0].settings()))
            .encode(),
        parked: parked.into_iter().map(&mut shown).collect(),
        failing: failing.into_iter().map(shown).collect(),
        ..answer
    })
}
