//! Lanes: connections that carry small calls in a leaner frame than gRPC's. The messages are the same.
//!
//! A client sends [`GREETING`] and its log-in. A node that agrees answers with the greeting, and anything else means
//! that gRPC has to do. Then the client sends calls, and the node answers them in any order.
//!
//! Source: docs/adr/0035-lanes.md.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use crate::v1;

/// First bytes in both directions. They are as long as the preface of HTTP/2, and end as a request of HTTP/1 does.
/// So a server of either refuses them at once.
pub const GREETING: &[u8; 24] = b"\xabanabranch lane 0001\r\n\r\n";
/// Largest message of a client, in bytes. For a larger one, the cost of gRPC matters little.
pub const REQUEST_BYTES_MAX: usize = 32 * 1024;
/// Time after which a client sends no more calls on a lane. Its log-in counts for twice as long.
pub const USED_FOR: Duration = Duration::from_secs(30);

/// Kind of the client's first frame. Its message is the value of the header `authorization`, or empty.
const LOG_IN: u8 = 0;
/// Kind of a frame that says that the client no longer waits for the call with this number.
pub const CANCEL: u8 = 126;
/// Kind of a frame that the node sends back at once.
pub const PING: u8 = 127;
/// Kind of a frame with the [answer](Call::Answer) to a call.
pub const ANSWER: u8 = 128;
/// Kind of a frame with the [failure](v1::append_many_response::Failed) of a call.
pub const FAILED: u8 = 129;
/// Kind of a frame that says that nothing was done. The client makes this call and the next ones by gRPC.
pub const NOT_TAKEN: u8 = 130;

/// Bytes before a message: its length, and its [`Head`].
const HEAD_BYTES: usize = 13;
/// Size of the buffer for small frames.
const READ_BYTES: usize = 8 * 1024;
/// Number of unsent bytes above which they are a backlog.
const BACKLOG_BYTES: usize = 16 * 1024;

/// Request that a lane can carry.
pub trait Call: Message + Default {
    /// Kind of its frame.
    const KIND: u8;
    /// Its response.
    type Answer: Message + Default;
}

impl Call for v1::AppendRequest {
    const KIND: u8 = 1;
    type Answer = v1::AppendResponse;
}

impl Call for v1::FetchRequest {
    const KIND: u8 = 2;
    type Answer = v1::FetchResponse;
}

impl Call for v1::SettleRequest {
    const KIND: u8 = 3;
    type Answer = v1::SettleResponse;
}

impl Call for v1::OperateRequest {
    const KIND: u8 = 4;
    type Answer = v1::AppendResponse;
}

/// Facts about a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// Meaning of the message.
    pub kind: u8,
    /// Number that the client has chosen for a call. The answer repeats it.
    pub number: u32,
    /// Time that the client waits for the answer; 0 for the node's default.
    pub within_ms: u32,
}

impl Head {
    /// Returns the head of a frame that gives no time.
    pub fn new(kind: u8, number: u32) -> Self {
        Self { kind, number, within_ms: 0 }
    }

    /// Returns the frame of a message.
    pub fn frame(self, message: &impl Message) -> BytesMut {
        let mut frame = self.begin(message.encoded_len());
        message.encode(&mut frame).expect("the buffer grows");
        frame
    }

    fn begin(self, length: usize) -> BytesMut {
        let mut frame = BytesMut::with_capacity(HEAD_BYTES + length);
        frame.put_u32(length.try_into().unwrap_or(u32::MAX));
        frame.put_u8(self.kind);
        frame.put_u32(self.number);
        frame.put_u32(self.within_ms);
        frame
    }
}

/// One end of a lane.
pub struct Wire<S> {
    stream: S,
    message_bytes_max: usize,
    incoming: BytesMut,
    outgoing: BytesMut,
    is_flushed: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Wire<S> {
    fn new(stream: S, message_bytes_max: usize) -> Self {
        let (incoming, outgoing) = Default::default();
        Self { stream, message_bytes_max, incoming, outgoing, is_flushed: true }
    }

    /// Opens the client's end.
    ///
    /// # Errors
    /// The other side has no lanes, or none for this log-in.
    pub async fn open(stream: S, authorization: &str, answer_bytes_max: usize) -> io::Result<Self> {
        let mut wire = Self::new(stream, answer_bytes_max);
        wire.greet();
        wire.put(Head::new(LOG_IN, 0).begin(authorization.len()));
        wire.put(authorization.into());
        wire.flush().await?;
        wire.expect_greeting().await.map(|()| wire)
    }

    /// Opens the node's end, and returns it with the log-in. To agree, [`greet`](Self::greet).
    ///
    /// # Errors
    /// The client begins with something else.
    pub async fn accept(stream: S) -> io::Result<(Self, Bytes)> {
        let mut wire = Self::new(stream, REQUEST_BYTES_MAX);
        wire.expect_greeting().await?;
        match poll_fn(|cx| wire.poll_read(cx)).await? {
            (Head { kind: LOG_IN, .. }, authorization) => Ok((wire, authorization)),
            _ => Err(invalid(
                "the first frame of the binary transport must be the log-in".to_owned(),
            )),
        }
    }

    /// Queues the greeting.
    pub fn greet(&mut self) {
        self.put(GREETING[..].into());
    }

    /// Queues a frame.
    pub fn put(&mut self, frame: BytesMut) {
        self.outgoing.unsplit(frame);
        self.is_flushed = false;
    }

    /// Returns the number of queued bytes if they are many, or else 0.
    pub fn backlog(&self) -> usize {
        if self.outgoing.len() > BACKLOG_BYTES { self.outgoing.len() } else { 0 }
    }

    /// Sends the queued frames. If it `reads`, it returns the next frame that arrives meanwhile or later.
    /// Returns `None` when a [backlog](Self::backlog) ends. Nothing is lost if it is cancelled.
    ///
    /// # Errors
    /// The connection has ended, or a frame is too long.
    pub async fn next(&mut self, reads: bool) -> io::Result<Option<(Head, Bytes)>> {
        poll_fn(|cx| {
            let had_backlog = self.backlog() > 0;
            let _may_be_pending = self.poll_flush(cx)?;
            if had_backlog && self.backlog() == 0 {
                // The rest must not keep the whole buffer in memory.
                self.outgoing = self.outgoing[..].into();
                return Poll::Ready(Ok(None));
            }
            if reads { self.poll_read(cx).map_ok(Some) } else { Poll::Pending }
        })
        .await
    }

    /// Sends the queued frames.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|cx| self.poll_flush(cx)).await
    }

    async fn expect_greeting(&mut self) -> io::Result<()> {
        let mut greeting = [0; GREETING.len()];
        self.stream.read_exact(&mut greeting).await?;
        if greeting != *GREETING {
            return Err(invalid("the other side does not speak the binary transport".to_owned()));
        }
        Ok(())
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_flushed {
            return Poll::Ready(Ok(()));
        }
        while !self.outgoing.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.outgoing))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.outgoing.advance(written),
            }
        }
        // An idle lane keeps no large buffer.
        self.outgoing = BytesMut::new();
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.is_flushed = true;
        Poll::Ready(Ok(()))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<(Head, Bytes)>> {
        loop {
            let length = (&self.incoming[..]).try_get_u32().unwrap_or(0) as usize;
            let most = self.message_bytes_max;
            if length > most {
                let problem = format!("a message has {length} bytes, at most {most} are allowed");
                return Poll::Ready(Err(invalid(problem)));
            }
            let missing = (HEAD_BYTES + length).saturating_sub(self.incoming.len());
            if missing == 0 {
                let mut frame = self.incoming.split_to(HEAD_BYTES + length);
                frame.advance(size_of::<u32>());
                let head = Head {
                    kind: frame.get_u8(),
                    number: frame.get_u32(),
                    within_ms: frame.get_u32(),
                };
                return Poll::Ready(Ok((head, frame.freeze())));
            }
            // A read that fills the buffer is followed by one more, to see if that was all.
            if self.incoming.capacity() - self.incoming.len() <= missing.max(READ_BYTES / 2) {
                self.incoming.reserve(missing + READ_BYTES);
            }
            if ready!(pin!(self.stream.read_buf(&mut self.incoming)).poll(cx))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }
}

fn invalid(problem: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    const HEAD: Head = Head { kind: v1::FetchRequest::KIND, number: 258, within_ms: 1_000 };

    fn fetch(group: String) -> v1::FetchRequest {
        v1::FetchRequest { group, ..Default::default() }
    }

    /// Returns the ends of the client and the node. Bytes pass in pieces of this size.
    async fn lane(piece: usize) -> (Wire<DuplexStream>, Wire<DuplexStream>) {
        let (client, node) = duplex(piece);
        let accept = async {
            let (mut node, authorization) = Wire::accept(node).await?;
            assert_eq!(authorization, "Bearer x");
            node.greet();
            node.flush().await.map(|()| node)
        };
        tokio::try_join!(Wire::open(client, "Bearer x", 100), accept).unwrap()
    }

    #[test]
    fn a_frame_keeps_its_bytes() {
        let frame = HEAD.frame(&fetch("g".to_owned()));
        assert_eq!(frame, b"\0\0\0\x03\x02\0\0\x01\x02\0\0\x03\xe8\x0a\x01g"[..]);
    }

    #[tokio::test]
    async fn frames_arrive_whole_however_the_bytes_are_cut() {
        let messages = [0, 1, READ_BYTES, 5, REQUEST_BYTES_MAX - 4].map(|n| fetch("g".repeat(n)));
        for piece in [1, 7, 5_000, 100_000] {
            let (mut client, mut node) = lane(piece).await;
            messages.iter().for_each(|message| client.put(HEAD.frame(message)));
            let send = async {
                assert!(client.backlog() > REQUEST_BYTES_MAX);
                assert_eq!(client.next(true).await.unwrap(), None);
                client.flush().await.unwrap();
            };
            let receive = async {
                for message in &messages {
                    let frame = node.next(true).await.unwrap();
                    assert_eq!(frame, Some((HEAD, message.encode_to_vec().into())));
                }
            };
            tokio::join!(send, receive);
        }
    }

    #[tokio::test]
    async fn a_message_that_is_too_long_is_refused_before_it_arrives() {
        let (mut client, mut node) = lane(100).await;
        client.put(HEAD.begin(REQUEST_BYTES_MAX + 1));
        client.flush().await.unwrap();
        drop(client);
        let error = node.next(true).await.unwrap_err().to_string();
        assert_eq!(error, "a message has 32769 bytes, at most 32768 are allowed");
    }

    #[tokio::test]
    async fn a_server_of_http_is_not_taken_for_a_node() {
        let (client, mut server) = duplex(100);
        server.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        assert!(Wire::open(client, "", 100).await.is_err());
    }
}
