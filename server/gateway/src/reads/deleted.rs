//! Ids of deleted events. They outlast compaction. A purge leaves only their number.

use std::sync::Arc;

use anabranch_core::EventId;
use anabranch_core::atlas::access::Verb;
use anabranch_core::happened::SKEW_MS;
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, Store, StoreError};
use anabranch_proto::v1::deleted_ids_response::Stream;
use anabranch_proto::v1::{DeletedIdsRequest, DeletedIdsResponse};
use anabranch_views::read::{is_deleted, revisions};
use tonic::Status;

use crate::appends::validate::at_most;
use crate::refusal::of_read;
use crate::{Call, Failed, Pass, Reads, Shards};

const STREAMS_MAX: usize = 1_000;
/// Number of events that one call looks at, and their bytes in each stream.
const PAGE_EVENTS: usize = 2_000;
const PAGE_BYTES: usize = 1024 * 1024;

impl Reads {
    /// Returns the ids of deleted events.
    pub async fn deleted_ids(
        &self,
        call: Call,
        asked: DeletedIdsRequest,
    ) -> Result<DeletedIdsResponse, Status> {
        let pass = call.pass;
        at_most("streams", "names", STREAMS_MAX, asked.streams.len()).map_err(Failed::from)?;
        self.gateway.await_session_in_all(asked.session_token.clone()).await?;
        let gateway = self.gateway.clone();
        let account = Arc::clone(&pass.account);
        let found = account.long_work(move |_| page(gateway.shards(), &pass, asked)).await;
        found.map_err(of_read)
    }
}

fn page(
    shards: &Shards,
    pass: &Pass,
    asked: DeletedIdsRequest,
) -> Result<DeletedIdsResponse, StoreError> {
    let mut page = DeletedIdsResponse { revision: asked.revision, ..Default::default() };
    let mut room = PAGE_EVENTS;
    for name in asked.streams {
        let state = shards.of_stream(&name).state();
        let (is_whole, end) = state.region(|region| {
            let deleted = region.retention().deleted();
            let is_whole =
                deleted.of_stream(&name).is_empty() && deleted.compacted(&name).is_none();
            (is_whole, revisions(region, &name))
        });
        if page.revision < end
            && pass.may_on(Verb::Read, &name)
            && (!is_whole || has_lost_end(state.store(), &name, end)?)
        {
            let store = state.store();
            let mut events =
                store.read_applied(&name, page.revision, Direction::Forward, room, PAGE_BYTES)?;
            let next = events.last().map_or(end, |last| end.min(last.revision + 1));
            events.retain(|one| one.revision < next);
            let purged = next - page.revision - events.len() as u64;
            let purged_until_unix_ms = if purged > 0 { store.purged_until()?.unix_ms() } else { 0 };
            let deleted = events.iter().filter(|one| is_deleted(&**state, one));
            let deleted = Vec::from_iter(deleted);
            let dated_until_unix_ms = deleted.iter().copied().map(dated_until).collect();
            let ids = deleted
                .iter()
                .map(|one| one.event.id.unwrap_or_else(|| EventId::of_dot(&one.dot())));
            let ids = ids.map(|id| id.0.to_vec().into()).collect();
            page.streams.push(Stream {
                name,
                ids,
                purged,
                purged_until_unix_ms,
                dated_until_unix_ms,
            });
            page.revision = next;
            room = room.saturating_sub(events.len());
            if page.revision < end || room == 0 {
                break;
            }
        }
        page.streams_done += 1;
        page.revision = 0;
    }
    Ok(page)
}

/// Returns true if the last event of a stream without deletions is gone, because an operator has given it up.
fn has_lost_end(store: &Store, stream: &str, end: u64) -> Result<bool, StoreError> {
    Ok(!store.purged().is_empty()
        && store.read_applied(stream, end - 1, Direction::Forward, 1, 1)?.is_empty())
}

/// Returns a bound on the own time of an event with an id. It tells no more than the event's stub.
fn dated_until(one: &PlacedEvent) -> u64 {
    match one.event.id {
        None => 0,
        Some(_) if one.event.is_postdated(one.stamp()) => u64::MAX,
        Some(_) => one.stamp().unix_ms() + SKEW_MS,
    }
}
