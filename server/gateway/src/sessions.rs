//! Session tokens across a rollback. They have the stamps of [cursors](crate::reads::cursors), but come with every call.

use std::collections::HashSet;

use anabranch_core::context::LastStamp;
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Context, Origin, Refusal, Seq, SessionToken, Stamp};
use anabranch_shard::Shard;
use anabranch_views::read::{Target, is_stamp_surely_intact};
use parking_lot::Mutex;
use tokio::time::{Duration, Instant, timeout};
use tonic::Status;

use super::Gateway;
use crate::reads::cursors::replaced_in;
use crate::reads::reading::covering;
use crate::refusal::{not_caught_up, write_lost};
use crate::{Failed, seen_in, wire};

/// Number of stamps that are remembered as right.
const COMPARED_MAX: usize = 4_096;
/// Longest wait for the archive. A stamp that cannot be compared counts as right.
const ARCHIVE_WITHIN: Duration = Duration::from_secs(1);

/// Stamps that were compared on the disk, and are right. A session that has moved brings the same ones for ever.
#[derive(Default)]
pub(crate) struct Compared {
    facts: Mutex<HashSet<Fact>>,
    archive: tokio::sync::Mutex<()>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Fact {
    NoneLater(Origin, Seq, Stamp),
    TermStart(Origin, Seq, Stamp),
}

impl Compared {
    /// Returns a stamp without what is known to be right; `None` if nothing is left.
    fn rest_of(&self, mut last: LastStamp) -> Option<LastStamp> {
        let known = self.facts.lock();
        let origin = last.origin.clone();
        last.term_starts
            .retain(|it| !known.contains(&Fact::TermStart(origin.clone(), it.seq, it.stamp)));
        let is_known = known.contains(&Fact::NoneLater(origin, last.seq, last.stamp));
        (!is_known || !last.term_starts.is_empty()).then_some(last)
    }

    fn add(&self, LastStamp { origin, seq, stamp, term_starts }: LastStamp) {
        let mut known = self.facts.lock();
        if known.len() >= COMPARED_MAX {
            known.clear();
        }
        known
            .extend(term_starts.iter().map(|it| Fact::TermStart(origin.clone(), it.seq, it.stamp)));
        known.insert(Fact::NoneLater(origin, seq, stamp));
    }
}

impl Gateway {
    /// Refuses a session of another installation, or one that has seen events in whose place this region holds others. Only
    /// the events that the region holds now are compared, so call it again after a wait.
    pub async fn check_session(&self, seen: &Context) -> Result<(), Refusal> {
        self.check_installation("session_token", seen).await?;
        for last in seen.last_stamps().filter(|_| !planted::is(Bug::SessionStampIgnored)) {
            let Ok(shard) = self.shards().get(last.origin.shard) else { continue };
            let Some(last) = self.inner.compared.rest_of(last) else { continue };
            if !is_stamp_surely_intact(&**shard.state(), &last) {
                let mut noted = Context::new();
                noted.advance(&last.origin, last.seq);
                noted.add_stamps([last.clone()]);
                Box::pin(self.compare_on_disk(shard, &noted, last)).await?;
            }
        }
        Ok(())
    }

    async fn compare_on_disk(
        &self,
        shard: &Shard,
        noted: &Context,
        last: LastStamp,
    ) -> Result<(), Refusal> {
        let is_held = shard.region(|region| region.frontier().covers(noted));
        let compared = if shard.state().store().archived_with(&last.origin, last.seq).is_some() {
            // One at a time, so that an archive that hangs does not take all threads.
            let compare = async {
                let _turn = self.inner.compared.archive.lock().await;
                replaced_in(shard, noted).await.ok()
            };
            timeout(ARCHIVE_WITHIN, compare).await.ok().flatten()
        } else {
            replaced_in(shard, noted).await.ok()
        };
        // An old session must not make its appends depend on the archive, or on old files that may be damaged.
        let mut replaced = compared.unwrap_or_default();
        if let Some(lost) = replaced.pop() {
            return Err(self.reads().refuse_replaced(shard, lost).await);
        }
        if is_held {
            self.inner.compared.add(last);
        }
        Ok(())
    }
}

impl Gateway {
    /// Waits until this node holds what the caller has seen of the shard. Returns what it has seen of all shards.
    pub(crate) async fn await_session(
        &self,
        shard: &Shard,
        token: bytes::Bytes,
        deadline_ms: u32,
    ) -> Result<Context, Status> {
        let seen = self.seen(token).await?;
        let wanted = seen_in(&seen, shard).map_err(write_lost)?;
        let wait = self.session_wait_ms(deadline_ms);
        let caught_up = shard.await_context(&wanted, Instant::now() + wait).await;
        caught_up.map_err(|missing| {
            not_caught_up(format!("not caught up with the session in {wait:?}"), &missing, wait)
        })?;
        self.check_session(&seen).await.map_err(anabranch_proto::convert::refusal_status)?;
        Ok(seen)
    }

    /// Returns the events of a session token, unless this region holds others in their place.
    pub(crate) async fn seen(&self, token: bytes::Bytes) -> Result<Context, Status> {
        let seen = session_token(token)?.context;
        self.check_session(&seen).await.map_err(anabranch_proto::convert::refusal_status)?;
        Ok(seen)
    }

    /// Waits until every shard holds its part of a session.
    pub(crate) async fn await_session_in_all(
        &self,
        token: bytes::Bytes,
    ) -> Result<Context, Status> {
        let mut seen = Context::new();
        for shard in self.shards().iter() {
            seen = self.await_session(shard, token.clone(), 0).await?;
        }
        Ok(seen)
    }

    /// Returns how long to wait for a session, if the caller asks for so much.
    pub(crate) fn session_wait_ms(&self, ms: u32) -> Duration {
        self.session_wait(wire::duration(ms.into()))
    }
}

/// Reads what a caller has seen. No bytes mean nothing.
pub(crate) fn session_token(token: bytes::Bytes) -> Result<SessionToken, Status> {
    Ok(wire::read_token(token).map_err(Failed::from)?)
}

/// Returns a token of what a caller has seen, and of all events of a target that a shard holds now.
pub(crate) async fn token_of(shard: &Shard, target: Target, mut context: Context) -> bytes::Bytes {
    context.merge(&covering(shard, vec![target]).await);
    SessionToken { context }.encode()
}
