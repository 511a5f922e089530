//! Changes the settings of a group in place (docs/adr/0063-changing-groups.md).

use std::collections::BTreeMap;

use anabranch_core::groups::{Change, Group, Record, Settings};
use anabranch_core::{Context, Dot, EventRef};
use anabranch_log::store::StoreError;
use anabranch_proto::v1;
use anabranch_proto::v1::change_group_request::{Passed, Update};
use anabranch_shard::{Shard, ShardState};
use anabranch_views::read::groups::{Search, by_dots};
use tonic::Status;

use super::losers::check_group_gets_none;
use super::{check_member, history, named};
use crate::admin::rules::in_each;
use crate::refusal::{not_now, of_read};
use crate::{Attempt, Call, Groups};

impl Groups {
    #[anabranch_base::boxed]
    pub(super) async fn update_group(
        &self,
        call: &Call,
        name: &str,
        update: &Update,
        attempt: Attempt,
        seen: Context,
    ) -> Result<v1::GroupChanged, Status> {
        let first = self.gateway.first_shard();
        let old = first.region(|region| named(region, name).map(|it| it.settings().clone()))?;
        check_member(&call.pass, &old)?;
        let new = self.updated(&old, update.clone())?;
        check_member(&call.pass, &new)?;
        if new.has_more_streams(&old) && !update.count_losers {
            check_group_gets_none(first, &new).await?;
        }
        // An update that one shard refuses must not begin in another.
        let mut records = BTreeMap::new();
        for shard in self.gateway.shards().of_rules() {
            self.await_group(shard, name).await?;
            let (own, name, new, passed) =
                (shard.clone(), name.to_owned(), new.clone(), update.passed());
            let record = call.pass.account.long_work(move |_| record_for(&own, &name, new, passed));
            records.insert(shard.id(), record.await?);
        }
        in_each(self.gateway.shards().of_rules().collect(), |shard| {
            let record = records[&shard.id()].clone();
            self.write_record(shard, call, name, (attempt, false), seen.clone(), |_| Ok(record))
        })
        .await
    }

    fn updated(&self, old: &Settings, update: Update) -> Result<Settings, Status> {
        let known = v1::GroupSettings::from(old.clone());
        let mut types = update.types.map_or_else(|| old.types.clone(), |list| list.names);
        for added in update.add_types {
            // An empty list has all types already.
            if !types.is_empty() && !types.contains(&added) {
                types.push(added);
            }
        }
        let stream_prefixes =
            update.stream_prefixes.map_or_else(|| old.stream_prefixes.clone(), |list| list.names);
        let new = self.group_settings(v1::GroupSettings {
            category: update.category.unwrap_or(known.category),
            filter: Some(v1::Filter { types, stream_prefixes, ..Default::default() }),
            regional: known.regional,
            timeout_ms: update.timeout_ms.unwrap_or(known.timeout_ms),
            attempts: update.attempts.unwrap_or(known.attempts),
        })?;
        Ok(Settings { is_paused: update.paused.unwrap_or(old.is_paused), ..new })
    }
}

/// Returns the record for the group in one shard, unless it has these settings there. Waits for the disk.
fn record_for(
    shard: &Shard,
    name: &str,
    new: Settings,
    passed: Passed,
) -> Result<Option<Record>, Status> {
    let state = shard.state();
    let group = state.region(|region| named(region, name).cloned())?;
    if *group.settings() == new {
        return Ok(None);
    }
    let refuse = |field, problem: String| Err(not_now(field, problem));
    let unread = |error: StoreError| of_read(error);
    let Some(mut update) = group.update_to(new.clone(), None) else {
        return refuse(
            "filter",
            format!("has changed {} times; save the group's place, and reset it to there", u8::MAX),
        );
    };
    if group.settings().is_wider_than(&new)
        && let Some(dot) = parked_outside(state, &group, &new).map_err(unread)?
    {
        return refuse(
            "filter",
            format!("leaves out the parked event {dot}; replay or drop it first"),
        );
    }
    if new.is_wider_than(group.settings()) && passed != Passed::Skip {
        let (before, missed) = first_missed(state, name, &group, update.clone()).map_err(unread)?;
        if let Some(event) = missed.filter(|_| passed != Passed::Deliver) {
            let problem = format!(
                "is not set, and the group has passed events that the new filter selects, such as {event}; choose with \
                 --passed deliver or --passed skip"
            );
            return refuse("passed", problem);
        }
        // Until the record is written, the group may pass further events.
        update.again_after = Some(before.meet(&group.skip(&Context::new())));
    }
    Ok(Some(group.changed(Change::Update(update))))
}

fn parked_outside(
    state: &ShardState,
    group: &Group,
    new: &Settings,
) -> Result<Option<Dot>, StoreError> {
    let search = Search::new(state, new, &[])?;
    let parked = group.failures().map(|(dot, _)| dot.clone()).filter(|dot| group.has_passed(dot));
    let is_selected = by_dots(state.store(), parked.collect(), |one| {
        EventRef::read(&one.event.encoded, one.seq()).is_ok_and(|event| search.has(&event))
    })?;
    Ok(is_selected.into_iter().find_map(|(dot, is_selected)| (!is_selected).then_some(dot)))
}

/// Describes the first event that an update adds to a group, and that the group has passed. Also returns a cut that has no
/// such event.
fn first_missed(
    state: &ShardState,
    name: &str,
    group: &Group,
    update: anabranch_core::groups::Update,
) -> Result<(Context, Option<String>), StoreError> {
    let old = group.settings();
    let mut added = update.settings.clone();
    if !added.has_more_streams(old) {
        // The index then skips the events that were handled.
        added.types.retain(|kind| !old.types.contains(kind));
    }
    let search = Search::new(state, &added, group.clone().after(update).former())?;
    let mut read = history::left_out(state, name, group)?;
    let end = state.frontier();
    loop {
        let mut missed = None;
        let step = search.scan(state, read.clone(), |bundle, event| {
            if group.has_passed(&Dot { origin: bundle.origin().clone(), seq: event.seq }) {
                missed.get_or_insert_with(|| format!("{} in {}", event.kind, event.stream));
            }
        })?;
        if missed.is_some() {
            return Ok((read, missed));
        } else if step.is_end || step.read.covers(&end) {
            return Ok((step.read, None));
        }
        read = step.read;
    }
}
