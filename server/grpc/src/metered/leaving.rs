//! Hands an answer to HTTP/2 in such a way that its call can be evicted.
//!
//! HTTP/2 keeps the bytes that it was given until the caller reads them. So while memory is scarce, it gets only
//! small copies. The rest of the message, and the call itself, stay where the account can drop them.

use std::sync::Arc;
use std::task::Poll;

use anabranch_base::admission::{Account, Deposit, Evicted, Held};
use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt, stream};
use http::HeaderMap;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, StreamBody};
use tonic::Status;
use tonic::body::Body;

/// Bytes of a copy. Source: the default size of a frame in RFC 9113, section 4.2.
const PIECE_BYTES: usize = 16 * 1024;

/// An answer that is being sent.
struct Answer {
    account: Arc<Account>,
    body: Body,
    /// End of a message whose beginning was handed over.
    rest: Option<(Bytes, Held)>,
    _call: Held,
}

/// Wraps an answer's body so that its bytes are counted. `call` is held as long as it answers.
pub fn leaving(body: Body, account: &Arc<Account>, call: Held) -> Body {
    // A status in the headers must end the stream.
    if body.is_end_stream() {
        return body;
    }
    let answer = Answer { account: Arc::clone(account), body, rest: None, _call: call };
    let next = |deposit: Option<Deposit<Answer>>| async move {
        let Ok(mut answer) = deposit?.withdraw() else { return Some((evicted(), None)) };
        let frame = answer.next().await?;
        Some((frame, Some(Arc::clone(&answer.account).deposit(answer))))
    };
    Body::new(StreamBody::new(stream::unfold(Some(account.deposit(answer)), next)))
}

impl Answer {
    async fn next(&mut self) -> Option<Result<Frame<Bytes>, Status>> {
        if let Some((rest, held)) = self.rest.take() {
            return Some(Ok(Frame::data(self.piece(rest, held))));
        }
        let frame = self.body.frame().await?;
        Some(frame.map(|frame| frame.map_data(|bytes| self.begin(bytes))))
    }

    fn begin(&mut self, bytes: Bytes) -> Bytes {
        if self.account.has_plenty() {
            return self.account.lend(bytes);
        }
        let held = self.account.count_unsent(bytes.len());
        self.piece(bytes, held)
    }

    fn piece(&mut self, mut bytes: Bytes, held: Held) -> Bytes {
        let piece = Bytes::copy_from_slice(&bytes[..bytes.len().min(PIECE_BYTES)]);
        bytes.advance(piece.len());
        self.rest = (!bytes.is_empty()).then_some((bytes, held));
        self.account.lend(piece)
    }
}

/// Returns the end of an evicted call. It is not a refusal, because the call may have written.
fn evicted() -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    Status::unavailable(Evicted.to_string()).add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

/// Pauses after each answer, so that it is sent before the work on the next one begins.
///
/// tonic asks for more before it sends a small message, and is not polled again while the caller stalls. The work
/// would then stop halfway, and keep a turn or a lock that other calls wait for.
pub(crate) fn one_by_one<S: Stream>(answers: S) -> impl Stream<Item = S::Item> {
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
