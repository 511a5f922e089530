//! Holds back the acknowledgement of an append that another node has written, until this node has applied it. So
//! the next read here shows the append, even without a session token.

use anabranch_core::Context;
use anabranch_core::planted::{self, Bug};
use anabranch_shard::Shard;
use tokio::time::Instant;

use crate::{AppendError, Appended, Failed};

/// Returns the outcome of `appending` once this node holds what it has written. If that takes until `deadline`, an
/// acknowledgement becomes an unknown outcome.
pub(crate) async fn once_shown(
    shard: &Shard,
    deadline: Instant,
    appending: impl Future<Output = Result<Appended, Failed>>,
) -> Result<Appended, Failed> {
    let began = Instant::now();
    let outcome = appending.await;
    if planted::is(Bug::KurrentDbAnswersEarly) {
        return outcome;
    }
    let first = match outcome.as_ref().map_err(|failed| &*failed.error) {
        Ok(appended) => &appended.first,
        Err(AppendError::RegionsShort { appended, .. }) => &appended.first,
        Err(_) => return outcome,
    };
    // The events of an append are applied together.
    let written = Context::from_iter([(first.origin.clone(), first.seq)]);
    if shard.await_context(&written, deadline).await.is_err() && outcome.is_ok() {
        let why = format!("it was written as {first}, but has not reached this node yet");
        return Err(AppendError::late(why, began.elapsed()).into());
    }
    outcome
}
