//! Lists of the timers that wait.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::{Region, ShardId, timer};
use anabranch_proto::convert::{invalid, refusal_status};
use anabranch_proto::v1;
use anabranch_shard::Shard;
use anabranch_views::timers::{self, NotBuilt, Place, Timer};
use tokio::time::timeout;
use tonic::Status;

use crate::appends::validate::at_most;
use crate::page::page_size;
use crate::refusal::of_read;
use crate::{Call, Failed, Pass, Reads};

/// Time that the view has to reach the end of the log.
const VIEW_WITHIN: Duration = Duration::from_secs(2);

impl Reads {
    /// Returns a page of the timers that wait.
    #[anabranch_base::boxed]
    pub async fn timers(
        &self,
        Call { pass, .. }: Call,
        request: v1::ListTimersRequest,
    ) -> Result<v1::ListTimersResponse, Status> {
        let v1::ListTimersRequest { stream, after, limit, session_token } = request;
        let limit = page_size(limit)?;
        let name_bytes = self.gateway.settings().limits.name_bytes;
        at_most("stream", "bytes", name_bytes, stream.len()).map_err(Failed::from)?;
        let wanted = if stream.is_empty() { Streams::ALL } else { Streams::Stream(stream.clone()) };
        pass.check_some(&Verb::Read.on(wanted)).map_err(refusal_status)?;
        self.gateway.await_session_in_all(session_token).await?;
        let account = Arc::clone(&pass.account);
        if !stream.is_empty() {
            let shard = self.gateway.shards().of_stream(&stream).clone();
            let page = account.long_work(move |_| by_id(&shard, &stream, &after, limit));
            return page.await;
        }
        let region = self.gateway.identity().region().to_string();
        let first = Mark::read(&after, &region)?;
        let shards = Vec::from_iter(self.gateway.shards().iter().cloned());
        for shard in &shards {
            let reaching = shard.timers().reached(shard.region(Region::position));
            timeout(VIEW_WITHIN, reaching).await.map_err(|_| not_built(NotBuilt))?;
        }
        let page = account.long_work(move |_| by_due(&shards, &pass, first, limit));
        let (timers, next) = page.await?;
        let next = next.map(|next| next.write(&region)).unwrap_or_default();
        Ok(v1::ListTimersResponse { timers, next })
    }
}

/// Place among the timers of all shards.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Mark {
    place: Place,
    shard: u16,
}

impl Mark {
    fn write(self, region: &str) -> String {
        format!("{}/{}/{}/{region}", self.place.due_ms, self.place.position, self.shard)
    }

    /// Positions differ between regions. So another region begins with the first timer of that millisecond.
    fn read(text: &str, own: &str) -> Result<Self, Status> {
        let read = || {
            let [due_ms, position, shard, region] = *Vec::from_iter(text.split('/')) else {
                return text.is_empty().then(Self::default);
            };
            let place = Place { due_ms: due_ms.parse().ok()?, position: position.parse().ok()? };
            let place = if region == own { place } else { Place { position: 0, ..place } };
            Some(Self { place, shard: shard.parse().ok()? })
        };
        read().ok_or_else(|| invalid("after", "is not the `next` of a page of timers"))
    }
}

/// Returns those of the next `limit` timers that the caller may see, and the mark of the one after them.
fn by_due(
    shards: &[Shard],
    pass: &Pass,
    first: Mark,
    limit: usize,
) -> Result<(Vec<v1::Timer>, Option<Mark>), Status> {
    let mut marks = Vec::new();
    for shard in shards {
        let ShardId(id) = shard.id();
        let from = if id < first.shard { first.place.next() } else { first.place };
        let places = shard.timers().by_due(from, limit + 1).map_err(not_built)?;
        marks.extend(places.into_iter().map(|place| Mark { place, shard: id }));
    }
    marks.sort_unstable();
    let next = marks.get(limit).copied();
    marks.truncate(limit);
    let mut found = Vec::new();
    for shard in shards {
        let own = marks.iter().filter(|mark| mark.shard == shard.id().0);
        found.extend(read(shard, &Vec::from_iter(own.map(|mark| mark.place.position)))?);
    }
    found.retain(|timer| pass.may_on(Verb::Read, timer.name().0));
    found.sort_by_key(|timer| timer.place);
    Ok((found.iter().map(wire).collect(), next))
}

fn by_id(
    shard: &Shard,
    stream: &str,
    after: &str,
    limit: usize,
) -> Result<v1::ListTimersResponse, Status> {
    // The cancellations of all timers have this id. It sorts before those of the timers.
    let positions = timers::of_stream(&**shard.state(), stream, after.max(timer::ANY), limit);
    let timers = Vec::from_iter(read(shard, &positions)?.iter().map(wire));
    let last = timers.last().filter(|_| positions.len() == limit);
    Ok(v1::ListTimersResponse {
        next: last.map(|last| last.id.clone()).unwrap_or_default(),
        timers,
    })
}

fn read(shard: &Shard, positions: &[u64]) -> Result<Vec<Timer>, Status> {
    match timers::read(shard.state().store(), positions) {
        (timers, None) => Ok(timers),
        (_, Some(error)) => Err(of_read(error)),
    }
}

fn not_built(error: NotBuilt) -> Status {
    Status::unavailable(error.to_string())
}

fn wire(timer: &Timer) -> v1::Timer {
    let (stream, id) = timer.name();
    v1::Timer {
        stream: stream.to_owned(),
        id: id.to_owned(),
        r#type: timer.kind.clone(),
        due_unix_ms: timer.place.due_ms,
    }
}
