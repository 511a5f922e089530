//! Creates, resets or deletes a group in the other shards, once the first one has done so. If this stops half-way, the
//! leaders write the same records.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Context, EventId, groups};
use anabranch_log::index::Direction;
use anabranch_proto::v1::GroupChanged;
use anabranch_shard::{GroupStep, GroupSteps, Shard};
use tonic::Status;

use super::{ARRIVAL_MS, token_of_group};
use crate::refusal::{of_read, unknown};
use crate::{Append, Call, Groups, in_some_shards};

/// Returns true if an earlier attempt of the change `id` has deleted the group.
pub(super) async fn is_deleted_by(first: &Shard, name: &str, id: EventId) -> Result<bool, Status> {
    let stream = groups::stream_of(name);
    let last = first.region(|region| {
        let head = region.stream(&stream).filter(|_| region.groups().named(name).is_err())?;
        head.next_revision.checked_sub(1)
    });
    let Some(last) = last else { return Ok(false) };
    let store = first.state().store().clone();
    let read = blocking(move || store.read_applied(&stream, last, Direction::Forward, 1, 1)).await;
    Ok(read.map_err(of_read)?.iter().any(|one| one.event.id == Some(id)))
}

impl Groups {
    /// Takes the answer of the first shard, and returns it with a token for all.
    pub(super) async fn copy_group(
        &self,
        call: &Call,
        name: &str,
        mut answer: GroupChanged,
    ) -> Result<GroupChanged, Status> {
        let shards = self.gateway.shards();
        let started = |shard: &Shard| {
            shard.region(|region| {
                let groups = region.groups();
                (
                    groups.next_number(name),
                    groups.named(name).ok().map(|group| group.settings().clone()),
                )
            })
        };
        for shard in shards.of_rules().skip(1) {
            let copied = async {
                let seen = self.gateway.await_session_in_all(answer.session_token.clone()).await?;
                // Programs create their group at each start. That must not need records from the archive.
                if answer.repeated && started(shard) == started(shards.first()) {
                    return Ok(seen);
                }
                self.copy_group_to(shard, call, name, seen).await
            };
            let seen = copied.await.map_err(|failed| {
                unknown(in_some_shards(shard.id(), failed.message()), Duration::ZERO)
            })?;
            answer.session_token = token_of_group(shard, name, seen).await;
        }
        Ok(answer)
    }

    async fn copy_group_to(
        &self,
        shard: &Shard,
        call: &Call,
        name: &str,
        mut seen: Context,
    ) -> Result<Context, Status> {
        let Some(step) = self.lacking(shard, name).await? else { return Ok(seen) };
        seen.merge(&shard.state().frontier());
        let append = Append { seen: seen.clone(), ..Submission::from(step.event).into() };
        match self.gateway.appends().submit(call.clone().to(shard), append).await {
            Ok(appended) => {
                let _ =
                    self.gateway.await_session(shard, appended.token.encode(), ARRIVAL_MS).await;
                Ok(appended.token.context)
            }
            // The shard's leader, or another caller, may have been faster.
            Err(failed) => {
                self.lacking(shard, name).await?.map_or(Ok(seen), |_| Err(failed.into()))
            }
        }
    }

    async fn lacking(&self, shard: &Shard, name: &str) -> Result<Option<GroupStep>, Status> {
        let [first, other] =
            [self.gateway.first_shard(), shard].map(|shard| Arc::clone(shard.state()));
        let id = shard.id();
        let name = name.to_owned();
        let found = blocking(move || GroupSteps::find(&first, &other, id, &name)).await;
        let step = found.map_err(of_read)?.map(|steps| steps.start);
        step.filter(|step| step.as_ref().is_none_or(|step| step.undoes.is_none()))
            .ok_or_else(|| Status::unavailable("another change of the group is on its way"))
    }
}
