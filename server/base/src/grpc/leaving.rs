//! Hands an answer to HTTP/2 in such a way that its call can be evicted.
//!
//! HTTP/2 keeps the bytes that it was given until the caller reads them. So while memory is scarce, it gets only
//! small copies. The rest of the message, and the call itself, stay where the account can drop them.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures_util::stream;
use http::HeaderMap;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, StreamBody};
use tonic::Status;
use tonic::body::Body;

use crate::admission::{Account, Deposit, Evicted, Held};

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
