//! Picks the appends that a node refuses because it does not lead.

use std::future::poll_fn;
use std::task::Poll;

use anabranch_raft::Leadership;
use tokio::sync::{mpsc, watch};

use super::append::AppendError;

/// Returns the next job with its refusal. Returns `None` if this node is ready to lead, or the queue is closed.
///
/// A caller can see a new leadership before its watchers are woken. So the leadership stays locked while the queue is read.
pub(super) async fn next_refused<T>(
    queue: &mut mpsc::Receiver<T>,
    leadership: watch::Receiver<Leadership>,
) -> Option<(T, AppendError)> {
    poll_fn(|context| {
        let now = leadership.borrow();
        if now.ready {
            return Poll::Ready(None);
        }
        let refuse = |job| (job, AppendError::not_leader(now.leader.clone()));
        queue.poll_recv(context).map(|job| job.map(refuse))
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_job_of_a_caller_who_has_seen_the_new_leadership_stays_in_the_queue() {
        let (send, mut queue) = mpsc::channel(1);
        let (publish, leadership) = watch::channel(Leadership::default());
        send.try_send("early").unwrap();
        assert_eq!(next_refused(&mut queue, leadership.clone()).await.unwrap().0, "early");
        {
            let mut next = pin!(next_refused(&mut queue, leadership));
            assert!(next.as_mut().now_or_never().is_none());
            // The value has changed, and nobody is woken yet.
            publish.send_if_modified(|now| {
                (now.mine, now.ready) = (true, true);
                false
            });
            send.try_send("late").unwrap();
            assert!(next.await.is_none());
        }
        assert_eq!(queue.try_recv(), Ok("late"));
    }
}
