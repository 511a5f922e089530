//! The checks that come before any call, and after one that only reads.
//!
//! A node refuses calls while it could show an empty or a shortened history as the whole one.

mod linearizable;

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use anabranch_base::admission::{Held, Method};
use anabranch_core::Refusal;
use anabranch_proto::convert::{refusal_status, refused};
use anabranch_proto::v1::refusal::{NotMember, Reason};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
pub use linearizable::is_linearizable;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::refusal::not_leader;
use crate::elsewhere::METHODS;
use crate::{Call, Counted, Gateway, Over, Pass, Taken};

/// Longest time that a call waits for a new log to be applied.
const BIRTH_WITHIN: Duration = Duration::from_secs(3);
/// Pause between two looks at a node that has nearly caught up.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Beginning of the paths with which operators find out what is wrong.
const OF_OPERATORS: &str = "/anabranch.v1.Cluster/";
/// Calls by which a recovery or an export gets the events and the settings of a removed region. Of the reads, it answers
/// only those with sources.
const OF_RECOVERY: [&str; 5] = [
    "/anabranch.v1.Events/Read",
    "/anabranch.v1.Access/Explain",
    "/anabranch.v1.Access/List",
    "/anabranch.v1.Classes/Get",
    "/anabranch.v1.Residency/List",
];

/// Number of bytes that an open call counts as, even if nothing is sent.
pub const CALL_BYTES: usize = 16 * 1024;

impl Gateway {
    /// Lets `work` answer a call to `path`, with all checks, and counts it. Also returns the room that the call takes, which an
    /// answer in many parts keeps until its end.
    pub async fn serve<T, F: Future<Output = Result<T, Status>>>(
        &self,
        path: &str,
        mut call: Call,
        is_linearizable: bool,
        work: impl FnOnce(Self, Call) -> F,
    ) -> Result<(T, Held), Status> {
        let counted = Method::at(path).map(|method| Counted::begin(self.admission(), method));
        let serving = async {
            self.check_serves(path).await?;
            if is_linearizable {
                self.await_acknowledged(None).await?;
            }
            self.access().renew(&mut call.pass).map_err(refusal_status)?;
            let mut pass = Arc::clone(&call.pass);
            let held = pass.account.take(CALL_BYTES)?;
            let answer = work(self.clone(), call).await;
            self.check_after(path, &mut pass)?;
            Ok((answer?, held))
        };
        let result = serving.await;
        counted.into_iter().for_each(|counted| counted.end(result.as_ref().err()));
        result
    }

    /// Checks that the node may answer a call to `path`. Clients take each refusal to another node.
    pub async fn check_serves(&self, path: &str) -> Result<(), Status> {
        if path.starts_with(OF_OPERATORS) {
            return Ok(());
        }
        if !OF_RECOVERY.contains(&path) {
            self.check_not_sealed().map_err(refusal_status)?;
        }
        self.check_history().await
    }

    /// Checks that the node has its region's history.
    pub(crate) async fn check_history(&self) -> Result<(), Status> {
        let node = self.identity().node().0;
        for shard in self.shards().iter() {
            // A new voter holds its entries a moment before it has applied them.
            let is_applying = || shard.raft().is_catching_up() && !shard.raft().is_healing();
            if is_applying() {
                let applied = async {
                    while is_applying() {
                        sleep(LOOK_EVERY).await;
                    }
                };
                let _ = timeout(BIRTH_WITHIN, applied).await;
            }
            if let Some(why) = shard.why_withheld() {
                return Err(refused(Code::Unavailable, why, Reason::NotMember(NotMember { node })));
            }
            if !shard.is_born() && timeout(BIRTH_WITHIN, shard.born()).await.is_err() {
                let why = format!(
                    "node {node} holds no log yet: it waits for the other nodes of its region \
                 (docs/runbooks/does-not-start.md)"
                );
                return Err(not_leader(why, None));
            }
        }
        Ok(())
    }

    /// Withholds the answer of a call that only reads, if the caller's permissions have changed. It may have waited for events
    /// from after a revocation.
    pub fn check_after(&self, path: &str, pass: &mut Arc<Pass>) -> Result<(), Status> {
        if pass.permissions().is_some() && METHODS.contains(&path) {
            self.check_unchanged(pass)
        } else {
            Ok(())
        }
    }

    /// Refuses to go on if the caller's permissions have changed.
    pub fn check_unchanged(&self, pass: &mut Arc<Pass>) -> Result<(), Status> {
        if self.access().renew(pass).map_err(refusal_status)? {
            return Err(refusal_status(Refusal::no_leader(
                "the permissions of the user have changed; call again",
            )));
        }
        Ok(())
    }

    /// Waits until calls without an end of their own have to end, and returns why.
    pub async fn ended(self) -> Status {
        match self.over().await {
            Over::Stopping => Status::unavailable(Over::Stopping.to_string()),
            Over::OutOfService(refusal) => refusal_status(refusal),
        }
    }

    /// Sends answers until the caller's permissions change. The client then calls again from its cursor, and is checked anew.
    ///
    /// The pass is renewed after an answer is made. So no answer has an event from after a change that it was not checked for.
    pub fn while_allowed<T>(
        &self,
        mut pass: Arc<Pass>,
        quotas: Vec<Taken>,
        answers: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> BoxStream<'static, Result<T, Status>> {
        let gateway = self.clone();
        let mut has_changed = false;
        let checked = answers.map(move |answer| {
            let _as_long_as_it_answers = &quotas;
            has_changed |= gateway.access().renew(&mut pass).map_err(refusal_status)?;
            if has_changed {
                Err(Status::unavailable("the permissions of the user have changed; call again"))
            } else {
                answer
            }
        });
        one_by_one(checked).boxed()
    }
}

/// Ends a subscription once the region is sealed. The events that came with the seal are not sent.
pub(crate) fn until_sealed<T>(
    gateway: &Gateway,
    answers: impl Stream<Item = Result<T, Status>> + Send + 'static,
) -> BoxStream<'static, Result<T, Status>> {
    let gateway = gateway.clone();
    answers
        .map(move |answer| gateway.check_not_sealed().map_err(refusal_status).and(answer))
        .boxed()
}

/// Pauses after each answer, so that it is sent before the work on the next one begins.
///
/// tonic asks for more before it sends a small message, and is not polled again while the caller stalls. The work
/// would then stop halfway, and keep a turn or a lock that other calls wait for.
fn one_by_one<S: Stream>(answers: S) -> impl Stream<Item = S::Item> {
    let mut answers = Box::pin(answers);
    let mut has_answered = false;
    stream::poll_fn(move |task| {
        if std::mem::take(&mut has_answered) {
            task.waker().wake_by_ref();
            return Poll::Pending;
        }
        let next = answers.poll_next_unpin(task);
        has_answered = next.is_ready();
        next
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn no_work_begins_while_an_answer_waits_to_be_sent() {
        let begun = Cell::new(0);
        let answers = stream::iter(1..).inspect(|nth| begun.set(*nth));
        let mut sent = one_by_one(answers).ready_chunks(10);
        for nth in 1..=3 {
            assert_eq!((sent.next().now_or_never(), begun.get()), (Some(Some(vec![nth])), nth));
        }
    }
}
