//! Replication to one node: a stream of appends, several at once, answered in order.
//!
//! No task runs for this. Polling the returned stream drives requests, answers and the deadline. This matters
//! because openraft holds a lock inside its request stream, so that stream must be dropped as soon as
//! openraft drops ours. If the HTTP connection owned the request stream, it would live until the connection
//! noticed the end, and openraft would have to wait.
//!
//! openraft pairs an answer with every request that ends at the answer's entry, and takes the time of the last one as
//! proof that it still led then. A [notice](notices) ends at the same entry as the request before it. So an old answer
//! could confirm a read on a node that has been replaced as leader. Therefore, an answer that a notice has overtaken is
//! only reported up to the entry before its own.

mod notices;

use std::collections::VecDeque;
use std::time::Duration;

use anabranch_core::planted::{self, Bug};
use anabranch_proto::internal::Frame;
use futures_util::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::base::BoxStream;
use openraft::errors::NetworkError;
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::AppendError;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use self::notices::Notices;
use super::network::Peer;
use super::types::{AppendReply, AppendRequest, LogId, RpcError, Vote};
use super::wire;

/// Largest number of unanswered appends to one node.
const IN_FLIGHT_MESSAGES: usize = 64;
/// Bytes of unanswered appends to one node at which no further append is read from the log.
const IN_FLIGHT_BYTES: usize = 8 * 1024 * 1024;

/// Sends `requests` to `peer`, except for some [notices]. Yields what the answers prove, in order, until the
/// first that is not a match, or an error.
pub(super) fn append<'s, S>(
    peer: &'s mut Peer,
    requests: S,
    option: &RPCOption,
) -> BoxStream<'s, Result<AppendReply, RpcError>>
where
    S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
{
    let deadline = peer.append_deadline(option);
    let (sending, frames) = Sending::new(requests);
    let session = Session { peer, sending, frames: Some(frames), replies: None, deadline };
    Box::pin(stream::unfold(Some(session), |session| async move {
        let mut session = session?;
        let reply = session.next_reply().await?;
        let goes_on = matches!(reply, Ok(Ok(_)));
        Some((reply, goes_on.then_some(session)))
    }))
}

struct Session<'s, S> {
    peer: &'s mut Peer,
    sending: Sending<S>,
    /// Outgoing frames, until the stream is opened.
    frames: Option<mpsc::Receiver<Frame>>,
    /// Incoming answers, once the stream is open.
    replies: Option<Streaming<Frame>>,
    deadline: Duration,
}

struct Sending<S> {
    /// `None` once the requests have ended.
    requests: Option<S>,
    /// `None` once the requests have ended, which closes our half of the stream.
    outgoing: Option<mpsc::Sender<Frame>>,
    in_flight: VecDeque<Unanswered>,
    bytes: usize,
    /// Vote of the leader that sends these appends.
    vote: Option<Vote>,
    /// Time at which the last append was answered.
    done_at: Option<Instant>,
    notices: Notices,
}

struct Unanswered {
    bytes: usize,
    sent: Instant,
    /// The entry before those of this append.
    previous: Option<LogId>,
    has_entries: bool,
    /// True if openraft has since made a notice that ends at the same entry.
    is_overtaken: bool,
}

impl<S: Stream<Item = AppendRequest> + Unpin> Sending<S> {
    fn new(requests: S) -> (Self, mpsc::Receiver<Frame>) {
        let (outgoing, frames) = mpsc::channel(IN_FLIGHT_MESSAGES);
        let sending = Self {
            requests: Some(requests),
            outgoing: Some(outgoing),
            in_flight: VecDeque::new(),
            bytes: 0,
            vote: None,
            done_at: None,
            notices: Notices::default(),
        };
        (sending, frames)
    }

    fn has_room(&self) -> bool {
        self.in_flight.len() < IN_FLIGHT_MESSAGES && self.bytes < IN_FLIGHT_BYTES
    }

    /// Returns the next request, or `None` once there are no more. Waits for ever while there is no room.
    /// Nothing is lost if it is cancelled.
    async fn next_request(&mut self) -> Option<AppendRequest> {
        if !self.has_room() {
            return std::future::pending().await;
        }
        match &mut self.requests {
            Some(requests) => requests.next().await,
            None => std::future::pending().await,
        }
    }

    fn on_asked(&mut self, peer: &Peer, request: Option<AppendRequest>) {
        let Some(request) = request else {
            self.send_notice(peer);
            self.requests = None;
            self.outgoing = None;
            return;
        };
        if let Some(last) = self.in_flight.back_mut() {
            last.is_overtaken |= request.entries.is_empty();
        }
        if let Some(request) = self.notices.pass(Instant::now(), request) {
            self.send(peer, &request);
        }
    }

    /// Sends the notice that waits. There was room for it when it came, and nothing was sent since.
    fn send_notice(&mut self, peer: &Peer) {
        if let Some(notice) = self.notices.take() {
            self.send(peer, &notice);
        }
    }

    fn send(&mut self, peer: &Peer, request: &AppendRequest) {
        let frame = peer.append_frame(request);
        self.vote = Some(request.vote);
        let bytes = frame.as_ref().map_or(0, |frame| frame.body.len() + frame.keys.len());
        let outgoing = self.outgoing.as_ref().zip(frame);
        let is_sent = outgoing.is_some_and(|(outgoing, frame)| outgoing.try_send(frame).is_ok());
        // The channel has room for all appends that may be unanswered at once. So it can only be closed,
        // which means that the connection is gone. The replies report that next. Without a frame, the stream ends too.
        if !is_sent {
            self.outgoing = None;
        }
        self.in_flight.push_back(Unanswered {
            bytes,
            sent: Instant::now(),
            previous: request.prev_log_id,
            has_entries: !request.entries.is_empty(),
            is_overtaken: false,
        });
        self.bytes += bytes;
    }

    /// Returns what openraft may learn from the answer to the oldest append. A later answer brings the rest.
    fn on_reply(&mut self, reply: AppendReply) -> Option<AppendReply> {
        let Some(answered) = self.in_flight.pop_front() else { return Some(reply) };
        self.bytes -= answered.bytes;
        match reply {
            Ok(matching) if answered.is_overtaken => {
                answered.has_entries.then(|| Ok(matching.min(answered.previous)))
            }
            reply => Some(reply),
        }
    }

    /// Returns true if every append was answered and there are no more.
    fn is_done(&self) -> bool {
        self.requests.is_none() && self.in_flight.is_empty()
    }

    /// Returns the time since which the other node owes us something: an answer or, after the last answer,
    /// the end of its half of the stream. openraft waits for the end of our stream, so every wait needs a
    /// limit.
    fn waits_since(&mut self) -> Option<Instant> {
        match self.in_flight.front() {
            Some(oldest) => Some(oldest.sent),
            None if planted::is(Bug::AppendStreamEndAwaited) => None,
            None if self.is_done() => Some(*self.done_at.get_or_insert_with(Instant::now)),
            None => None,
        }
    }
}

enum Happened {
    Replied(Result<Option<Frame>, Status>),
    Asked(Option<AppendRequest>),
    NoticeDue,
    Silent,
}

impl<S: Stream<Item = AppendRequest> + Unpin> Session<'_, S> {
    /// Returns the next answer, or `None` once every request was answered and there are no more.
    async fn next_reply(&mut self) -> Option<Result<AppendReply, RpcError>> {
        if self.replies.is_none() {
            match self.open().await? {
                Ok(replies) => self.replies = Some(replies),
                Err(error) => return Some(Err(error)),
            }
        }
        loop {
            let overdue_at = self.sending.waits_since().map(|since| since + self.deadline);
            let notice_at = self.sending.notices.due();
            let happened = tokio::select! {
                biased;
                reply = next_frame(&mut self.replies) => Happened::Replied(reply),
                request = self.sending.next_request() => Happened::Asked(request),
                () = until(notice_at) => Happened::NoticeDue,
                () = until(overdue_at) => Happened::Silent,
            };
            match happened {
                Happened::Replied(Ok(Some(frame))) => {
                    if let Some(reply) = self.on_reply(frame).transpose() {
                        return Some(reply);
                    }
                }
                Happened::Replied(Ok(None)) if self.sending.in_flight.is_empty() => return None,
                Happened::Replied(Ok(None)) => {
                    self.peer.link.on_broken();
                    let reason = "the append stream ended before every append was answered";
                    return Some(Err(NetworkError::from_string(reason).into()));
                }
                Happened::Replied(Err(status)) => return Some(Err(self.peer.on_status(&status))),
                Happened::Asked(request) => self.sending.on_asked(self.peer, request),
                Happened::NoticeDue => self.sending.send_notice(self.peer),
                Happened::Silent => {
                    let silent = self.peer.on_silence(RPCTypes::AppendEntries, self.deadline);
                    // Everything was answered. Only the end of one half of the stream was lost.
                    return (!self.sending.is_done()).then_some(Err(silent));
                }
            }
        }
    }

    /// Opens the stream to the other node, with the first request in it. Returns `None` if there is none.
    ///
    /// Waits for a request first. openraft pauses after an error by holding the next request back, so opening
    /// the stream earlier would call an unreachable node without any pause.
    async fn open(&mut self) -> Option<Result<Streaming<Frame>, RpcError>> {
        let first = self.sending.next_request().await?;
        if let Err(error) = self.peer.compare(Some(&first.vote)).await {
            return Some(Err(error));
        }
        self.sending.send(self.peer, &first);
        let frames = self.frames.take()?;
        let mut client = match self.peer.client() {
            Ok(client) => client,
            Err(error) => return Some(Err(error)),
        };
        let opened = client.append(ReceiverStream::new(frames));
        Some(match tokio::time::timeout(self.deadline, opened).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(self.peer.on_status(&status)),
            Err(_) => Err(self.peer.on_silence(RPCTypes::AppendEntries, self.deadline)),
        })
    }

    fn on_reply(&mut self, frame: Frame) -> Result<Option<AppendReply>, RpcError> {
        self.peer.on_heard(&frame);
        let reply = wire::take_append_reply(frame.body);
        let reply = reply.map_err(|error| self.peer.on_nonsense(&error))?;
        match (&reply, self.sending.vote) {
            (Ok(Some(matching)), Some(vote)) => {
                self.peer.on_acknowledged(vote, matching, frame.is_full)
            }
            (Err(AppendError::HigherVote(higher)), Some(vote)) => {
                self.peer.check_term(&vote, higher)?;
            }
            _ => {}
        }
        Ok(self.sending.on_reply(reply))
    }
}

async fn next_frame(replies: &mut Option<Streaming<Frame>>) -> Result<Option<Frame>, Status> {
    match replies {
        Some(replies) => replies.message().await,
        None => Ok(None),
    }
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
