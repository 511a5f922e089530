//! Counts the memory of every call on its caller's account: messages while they arrive, and answers until
//! they are sent.
//!
//! A call is refused before anything is done for it. Once something was done, the answer is sent, no matter
//! how much the caller holds. Otherwise an append could be written and then refused.

use std::sync::Arc;
use std::task::{Context, Poll};

use anabranch_base::admission::{Admission, Caller, Held};
use anabranch_base::env::Remote;
use anabranch_base::grpc::encoded::HEAD_BYTES;
use anabranch_base::grpc::leaving;
use anabranch_gateway::Pass;
use anabranch_gateway::entry::CALL_BYTES;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use http::{Request, Response};
use http_body_util::{BodyStream, StreamBody};
use tonic::Status;
use tonic::body::Body;
use tower::Service;

/// Serves what `inner` serves, with an account for each caller.
#[derive(Clone)]
pub(super) struct Metered<S> {
    pub(super) inner: S,
    pub(super) admission: Admission,
    /// Number of bytes of the longest message that is taken.
    pub(super) message_bytes_max: usize,
}

impl<S> Service<Request<Body>> for Metered<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let from = Remote::of(request.extensions()).address;
        let account = match request.extensions().get::<Arc<Pass>>() {
            Some(pass) => Arc::clone(&pass.account),
            None => self.admission.account(Caller::Address(from.ip())),
        };
        if account.check().is_err() {
            account.evict_stalled();
        }
        let call = match account.take(CALL_BYTES) {
            Ok(call) => call,
            Err(full) => return async move { Ok(Status::from(full).into_http()) }.boxed(),
        };
        let held = account.count(0);
        let most = self.message_bytes_max;
        let answering = self.inner.call(request.map(|body| arriving(body, held, most)));
        async move {
            let answer = answering.await?;
            Ok(answer.map(|body| leaving(body, &account, call)))
        }
        .boxed()
    }
}

/// Wraps a request's body so that its messages are counted.
///
/// Room for a whole message is taken as soon as its length arrives. So a message that has begun can end. Of
/// two messages that are too much together, the second one waits or is refused.
fn arriving(body: Body, held: Held, message_bytes_max: usize) -> Body {
    let begin = (BodyStream::new(body), Messages::default(), held);
    let frames = stream::unfold(begin, move |(mut frames, mut messages, mut held)| async move {
        let frame = match frames.next().await? {
            Ok(frame) => frame,
            Err(status) => return Some((Err(status), (frames, messages, held))),
        };
        if let Some(bytes) = frame.data_ref() {
            let none_yet = messages.ended == 0;
            // A short one is covered by what the call counts as, and one that is too long is refused soon.
            let bytes = messages.take(bytes).min(message_bytes_max).saturating_sub(CALL_BYTES);
            // Refused, the call ends, and what was asked before is in doubt: so later ones wait for a while.
            let room = if none_yet { held.try_set(bytes) } else { held.set_with_room(bytes).await };
            if let Err(full) = room {
                return Some((Err(full.into()), (frames, messages, held)));
            }
        }
        Some((Ok(frame), (frames, messages, held)))
    });
    Body::new(StreamBody::new(frames))
}

/// Follows the messages of a call, which gRPC writes one after another.
#[derive(Debug, Default)]
struct Messages {
    ended: u64,
    head: Vec<u8>,
    /// Number of bytes of the message that has begun, and of those that have not arrived.
    length: usize,
    missing: usize,
}

impl Messages {
    /// Takes bytes that have arrived. Returns the length of the message that is incomplete then, or 0.
    fn take(&mut self, mut bytes: &[u8]) -> usize {
        while !bytes.is_empty() {
            let in_head = self.missing == 0;
            let wanted = if in_head { HEAD_BYTES - self.head.len() } else { self.missing };
            let (now, rest) = bytes.split_at(wanted.min(bytes.len()));
            bytes = rest;
            if in_head {
                self.head.extend_from_slice(now);
                let [_, a, b, c, d] = self.head[..] else { break };
                self.length = u32::from_be_bytes([a, b, c, d]) as usize;
                self.missing = self.length;
                self.head.clear();
            } else {
                self.missing -= now.len();
            }
            self.ended += u64::from(self.missing == 0);
        }
        if self.missing == 0 { 0 } else { self.length }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::mpsc;

    use bytes::Bytes;
    use http_body_util::{BodyExt, Full};
    use tonic::Code;
    use tower::service_fn;

    use super::*;

    #[test]
    fn the_length_of_a_message_counts_until_it_is_whole_however_the_bytes_are_cut() {
        let lengths = [3, 0, 9, 1];
        let message = |length: u8| [&[0, 0, 0, 0, length][..], &vec![7; length.into()]].concat();
        let all = lengths.map(message).concat();
        // Of each byte, the length that counts once it has arrived.
        let counts = |length: u8| [vec![0; 4], vec![length; length.into()], vec![0]].concat();
        let counts = lengths.map(counts).concat();
        for step in 1..=all.len() {
            let mut messages = Messages::default();
            let mut at = 0;
            for bytes in all.chunks(step) {
                at += bytes.len();
                let under_way = messages.take(bytes);
                assert_eq!(under_way, usize::from(counts[at - 1]), "{at} bytes, {step} at a time");
            }
            assert_eq!(messages.ended, 4);
        }
    }

    const MIB: usize = 1024 * 1024;

    /// A call from `address` that has sent the beginning of a message of `length`, and no more.
    fn beginning(address: u8, length: usize) -> Request<Body> {
        let head = [&[0][..], &(length as u32).to_be_bytes(), &[7; 100]].concat();
        let frame = Full::new(Bytes::from(head)).frame().now_or_never().expect("it is there");
        let sent = stream::iter(frame);
        let mut request = Request::new(Body::new(StreamBody::new(sent.chain(stream::pending()))));
        request
            .extensions_mut()
            .insert(Remote::from(std::net::SocketAddr::from(([10, 0, 0, address], 1))));
        request
    }

    /// Takes what has arrived, and answers with `bytes`, or with why it could not go on.
    async fn served(
        mut request: Request<Body>,
        bytes: usize,
    ) -> Result<Response<Body>, Infallible> {
        Ok(match request.body_mut().frame().await.expect("it has begun") {
            Ok(_) => Response::new(Body::new(Full::new(Bytes::from(vec![1; bytes])))),
            Err(status) => status.into_http(),
        })
    }

    fn refused(response: &Response<Body>) -> bool {
        let status = Status::from_header_map(response.headers());
        status.is_some_and(|status| status.code() == Code::ResourceExhausted)
    }

    #[tokio::test]
    async fn messages_that_never_end_use_up_their_callers_share_and_nobody_elses() {
        let admission = Admission::new(64 * MIB);
        let (keep, kept) = mpsc::channel();
        let begin = move |request: Request<Body>| {
            let keep = keep.clone();
            async move {
                let mut body = request.into_body();
                let frame = body.frame().await.expect("it has begun");
                keep.send(body).unwrap();
                let answer = || Response::new(Body::empty());
                Ok::<_, Infallible>(frame.err().map_or_else(answer, Status::into_http))
            }
        };
        let mut service = Metered {
            inner: service_fn(begin),
            admission: admission.clone(),
            message_bytes_max: 9 * MIB,
        };
        let mut taken = 0;
        for _ in 0..80 {
            taken += usize::from(!refused(&service.call(beginning(1, 8 * MIB)).await.unwrap()));
        }
        assert_eq!(taken, 3, "a share is 16 MiB, and the last one may go beyond it");
        assert!(admission.held() <= 3 * 8 * MIB);
        assert!(!refused(&service.call(beginning(2, 8 * MIB)).await.unwrap()));
        kept.try_iter().for_each(drop);
        assert_eq!(admission.held(), 0);
    }

    #[tokio::test]
    async fn an_answer_counts_until_its_last_byte_is_gone() {
        let admission = Admission::new(64 * MIB);
        let mut service = Metered {
            inner: service_fn(|request| served(request, 20 * MIB)),
            admission: admission.clone(),
            message_bytes_max: 9 * MIB,
        };
        let mut answer = service.call(beginning(1, 100)).await.unwrap().into_body();
        let sent = answer.frame().await.unwrap().unwrap().into_data().unwrap();
        drop(answer);
        assert_eq!((sent.len(), admission.held()), (20 * MIB, 20 * MIB));
        assert!(refused(&service.call(beginning(1, 100)).await.unwrap()), "nothing was done");
        assert!(!refused(&service.call(beginning(2, 100)).await.unwrap()));
        drop(sent);
        assert!(!refused(&service.call(beginning(1, 100)).await.unwrap()));
    }
}
