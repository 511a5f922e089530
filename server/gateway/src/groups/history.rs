//! The earlier settings and the start of a group, from its records.

use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::Context;
use anabranch_core::groups::{self, Group, Record, Settings};
use anabranch_log::store::StoreError;
use anabranch_proto::v1;
use anabranch_shard::{Shard, ShardState};
use anabranch_views::read::{revisions, visit};
use tonic::Status;

use crate::refusal::of_read;

/// Returns true if a group with the `known` settings is what a caller has asked for. A limit that it has not named may differ.
pub(super) fn fits(known: &Settings, wanted: &Settings, asked: &v1::GroupSettings) -> bool {
    known.has_filter_of(wanted)
        && (known.is_regional, &known.foreign) == (wanted.is_regional, &wanted.foreign)
        && (asked.timeout_ms == 0 || known.timeout == wanted.timeout)
        && (asked.attempts == 0 || known.attempts == wanted.attempts)
}

/// Returns true if a group has had such settings since its creation. Programs create their group at each start, also
/// after an operator has changed it.
pub(super) async fn has_fitted(
    shard: &Shard,
    name: &str,
    fits: impl Fn(&Settings) -> bool,
) -> Result<bool, Status> {
    let differs =
        shard.region(|region| region.groups().named(name).is_ok_and(|it| !fits(it.settings())));
    if !differs {
        return Ok(false);
    }
    let (state, name) = (Arc::clone(shard.state()), name.to_owned());
    let mut all = Vec::new();
    let all = blocking(move || {
        each_record(&state, &name, |record, _| match record {
            Record::Deleted { .. } => all.clear(),
            record => all.extend(record.settings().cloned()),
        })
        .map(|()| all)
    });
    Ok(all.await.map_err(of_read)?.iter().any(fits))
}

/// Returns the events that a group has left out at its creation or last reset. Waits for the disk.
pub(super) fn left_out(
    state: &ShardState,
    name: &str,
    group: &Group,
) -> Result<Context, StoreError> {
    let mut left_out = Context::new();
    each_record(state, name, |record, dot| match record {
        Record::Started { after, .. } if group.is_started_by(dot) => left_out = after,
        _ => {}
    })?;
    Ok(left_out)
}

fn each_record(
    state: &ShardState,
    name: &str,
    mut take: impl FnMut(Record, &anabranch_core::Dot),
) -> Result<(), StoreError> {
    let stream = groups::stream_of(name);
    let end = state.region(|region| revisions(region, &stream));
    visit(state.store(), &stream, 0..end, |one| {
        if let Ok(record) = Record::read(&one.event.kind, &one.event.payload) {
            take(record, &one.dot());
        }
    })
}
