//! Lanes: calls that carry many small appends to one node. A call of its own would cost more than a small
//! append itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_proto::v1;
use anabranch_proto::v1::append_many_response::Outcome;
use anabranch_proto::v1::events_client::EventsClient;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::client::MESSAGE_BYTES_MAX;
use crate::login::Channel;

/// Number of appends that may wait for the connection.
const QUEUE: usize = 64;
/// Time after which an unused call ends.
const IDLE: Duration = Duration::from_secs(30);
/// Limits of a small append. For a larger one, the cost of its own call matters little, and it does not
/// delay others.
const EVENTS_MAX: usize = 16;
const BYTES_MAX: usize = 16 * 1024;

/// Returns true if an append is small enough for a lane.
pub(crate) fn is_small(append: &v1::AppendRequest) -> bool {
    let bytes = |event: &v1::NewEvent| {
        let metadata = event.metadata.iter().map(|(key, value)| key.len() + value.len());
        event.payload.len() + event.stream.len() + event.r#type.len() + metadata.sum::<usize>()
    };
    append.events.len() <= EVENTS_MAX
        && append.expectations.len() <= EVENTS_MAX
        && append.events.iter().map(bytes).sum::<usize>() <= BYTES_MAX
}

type Answer = Result<v1::AppendResponse, Status>;

/// One call of AppendMany. When it is dropped, it accepts no more appends, but still delivers the answers
/// to those in progress.
pub(crate) struct Lane {
    asked: mpsc::Sender<v1::AppendManyRequest>,
    waiting: Arc<Mutex<Waiting>>,
}

/// Appends that wait for an answer.
#[derive(Default)]
struct Waiting {
    last: u64,
    replies: BTreeMap<u64, oneshot::Sender<Answer>>,
    /// Reason why the call has ended, if it has.
    ended: Option<Status>,
}

/// Place of a waiting append. Dropping it discards the answer.
struct Place<'a> {
    number: u64,
    waiting: &'a Mutex<Waiting>,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.waiting.lock().replies.remove(&self.number);
    }
}

impl Lane {
    /// Starts a call over `channel`.
    pub(crate) fn open(channel: Channel) -> Self {
        let (asked, queue) = mpsc::channel(QUEUE);
        let waiting = Arc::new(Mutex::new(Waiting::default()));
        tokio::spawn(run(channel, queue, Arc::clone(&waiting)));
        Self { asked, waiting }
    }

    /// Returns true once the call accepts no more appends.
    pub(crate) fn has_ended(&self) -> bool {
        self.waiting.lock().ended.is_some()
    }

    /// Sends an append and waits for its answer. An error has the same meaning as in a call of its own.
    pub(crate) async fn append(&self, append: v1::AppendRequest, within: Duration) -> Answer {
        let (reply, answer) = oneshot::channel();
        let number = {
            let mut waiting = self.waiting.lock();
            if let Some(ended) = &waiting.ended {
                return Err(ended.clone());
            }
            waiting.last += 1;
            let number = waiting.last;
            waiting.replies.insert(number, reply);
            number
        };
        let _place = Place { number, waiting: &self.waiting };
        let within_ms = u32::try_from(within.as_millis()).unwrap_or(u32::MAX).max(1);
        let asked = v1::AppendManyRequest { number, within_ms, append: Some(append) };
        // If this fails, the call is ending, and all waiting appends receive its error.
        let _ = self.asked.send(asked).await;
        answer.await.unwrap_or_else(|_| Err(Status::internal("the answer to an append was lost")))
    }
}

async fn run(
    channel: Channel,
    queue: mpsc::Receiver<v1::AppendManyRequest>,
    waiting: Arc<Mutex<Waiting>>,
) {
    let ended = call(channel, queue, &waiting).await;
    let mut waiting = waiting.lock();
    for reply in std::mem::take(&mut waiting.replies).into_values() {
        let _ = reply.send(Err(ended.clone()));
    }
    waiting.ended = Some(ended);
}

/// Makes the call and delivers its answers. Returns the reason why the call ended.
async fn call(
    channel: Channel,
    queue: mpsc::Receiver<v1::AppendManyRequest>,
    waiting: &Mutex<Waiting>,
) -> Status {
    let mut events = EventsClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let mut answers = match events.append_many(ReceiverStream::new(queue)).await {
        Ok(response) => response.into_inner(),
        Err(status) => return status,
    };
    loop {
        match timeout(IDLE, answers.message()).await {
            Ok(Ok(Some(v1::AppendManyResponse { number, outcome }))) => {
                let reply = waiting.lock().replies.remove(&number);
                if let Some(reply) = reply {
                    let _ = reply.send(answer(outcome));
                }
            }
            Ok(Ok(None)) => return Status::unavailable("the node ended the call"),
            Ok(Err(status)) => return status,
            Err(_) => {
                // The lock prevents a new append from coming in between.
                let mut waiting = waiting.lock();
                if waiting.replies.is_empty() {
                    let idle = Status::unavailable("the call was not used for some time");
                    waiting.ended = Some(idle.clone());
                    return idle;
                }
            }
        }
    }
}

fn answer(outcome: Option<Outcome>) -> Answer {
    match outcome {
        Some(Outcome::Appended(appended)) => Ok(appended),
        Some(Outcome::Failed(failed)) => Err(failed.into()),
        // There is a decision, but this release does not know its form.
        None => Err(Status::unknown("the answer to an append is empty")),
    }
}

#[cfg(test)]
mod tests {
    use anabranch_proto::convert::LEADER;
    use anabranch_proto::v1::append_many_response::Failed;
    use bytes::Bytes;
    use tonic::Code;

    use super::*;

    fn append(events: usize, bytes: usize) -> v1::AppendRequest {
        let event = v1::NewEvent { payload: Bytes::from(vec![0; bytes]), ..Default::default() };
        v1::AppendRequest { events: vec![event; events], ..Default::default() }
    }

    #[test]
    fn an_append_with_many_events_or_many_bytes_is_not_small() {
        assert!(is_small(&append(1, BYTES_MAX)));
        assert!(!is_small(&append(1, BYTES_MAX + 1)));
        assert!(is_small(&append(EVENTS_MAX, 10)));
        assert!(!is_small(&append(EVENTS_MAX + 1, 10)));
    }

    #[test]
    fn a_refusal_keeps_its_status() {
        let failed = Failed {
            code: Code::FailedPrecondition.into(),
            message: "no".into(),
            details: Bytes::from_static(b"why"),
            leader: "node-2:4000".into(),
        };
        let status = answer(Some(Outcome::Failed(failed))).unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::FailedPrecondition, "no"));
        assert_eq!(status.details(), b"why");
        assert_eq!(status.metadata().get(LEADER).unwrap(), "node-2:4000");
    }
}
