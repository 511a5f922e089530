//! Serves lanes: connections for the small calls of busy clients, without gRPC (ADR 0035).
//!
//! A lane has what the layers in `serve` give a gRPC call: the log-in, the account, and the counts.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::Method;
use anabranch_base::env::{Connection, GREETING_WITHIN};
use anabranch_gateway::entry::CALL_BYTES;
use anabranch_gateway::refusal::unreadable;
use anabranch_gateway::{Call, Counted, Credentials, Pass, wire};
use anabranch_proto::lane::{
    self, ANSWER, CANCEL, Call as _, FAILED, Head, NOT_TAKEN, PING, USED_FOR, Wire,
};
use anabranch_proto::v1::append_many_response::Failed;
use anabranch_proto::v1::{AppendRequest, FetchRequest, OperateRequest, SettleRequest};
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::HeaderValue;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Status;

use super::Api;

/// Time that a client has to take the last answers of a lane.
const LAST_ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// A lane whose client has logged in.
struct Lane<'a> {
    api: &'a Api,
    pass: Arc<Pass>,
    wire: Wire<Connection>,
    /// Calls in progress. Each ends with the frame of its answer.
    working: FuturesUnordered<BoxFuture<'a, BytesMut>>,
    /// Fetches by their numbers. One ends when its sender is dropped, or else it would take events for nobody.
    fetches: BTreeMap<u32, oneshot::Sender<()>>,
}

impl Api {
    /// Serves a lane until it ends.
    pub(super) async fn serve_lane(self, mut connection: Connection) {
        let from = connection.remote().address;
        let withdrawn = connection.take_ending();
        let serving = async {
            let lane = tokio::select! {
                biased;
                over = self.gateway.clone().ended() => return Err(io::Error::other(over)),
                opened = timeout(GREETING_WITHIN, Lane::open(&self, connection)) => opened??,
            };
            lane.serve().await
        };
        tokio::select! {
            biased;
            () = withdrawn => {}
            served = serving => if let Err(error) = served {
                tracing::debug!(%from, %error, "a connection of the binary transport has ended");
            },
        }
    }
}

impl<'a> Lane<'a> {
    async fn open(api: &'a Api, connection: Connection) -> io::Result<Self> {
        let remote = connection.remote().clone();
        let address = remote.address.ip();
        let (mut wire, authorization) = Wire::accept(connection).await?;
        let header = HeaderValue::from_maybe_shared(authorization).map_err(io::Error::other)?;
        let header = Some(&header).filter(|header| !header.is_empty());
        let pass =
            api.gateway.access().identify(Credentials::of_request(header, &remote), address).await;
        let pass = pass.map_err(io::Error::other)?;
        // A lane only saves work. It must not take the connection that another client needs.
        if pass.limits_connections() || !api.gateway.access().has_spare_connections(address) {
            return Err(io::Error::other("connections are scarce"));
        }
        wire.greet();
        Ok(Self { api, pass, wire, working: FuturesUnordered::new(), fetches: BTreeMap::new() })
    }

    async fn serve(mut self) -> io::Result<()> {
        let at_once = self.api.gateway.settings().streams_per_connection as usize;
        let mut unsent = self.pass.account.count(0);
        // In a set, it is polled only once it is woken. It leaves the set when no more calls are taken.
        let mut open =
            FuturesUnordered::from_iter([timeout(2 * USED_FOR, self.api.gateway.clone().ended())]);
        while !(open.is_empty() && self.working.is_empty()) {
            if unsent.bytes() != self.wire.backlog() {
                unsent.set(self.wire.backlog());
            }
            let reads = self.working.len() < at_once && self.wire.backlog() == 0;
            tokio::select! {
                biased;
                Some(_) = open.next() => {}
                Some(answer) = self.working.next() => self.wire.put(answer),
                frame = self.wire.next(reads) => if let Some((head, message)) = frame? {
                    self.take(head, message, !open.is_empty());
                },
            }
        }
        timeout(LAST_ANSWERS_WITHIN, self.wire.flush()).await?
    }

    fn take(&mut self, head: Head, message: Bytes, is_open: bool) {
        let api = self.api;
        let is_taken = is_open && api.gateway.access().renew(&mut self.pass).is_ok();
        let call = Call::new(Arc::clone(&self.pass), wire::duration(head.within_ms.into()));
        let work = match head.kind {
            PING => return self.wire.put(head.frame(&())),
            CANCEL => return drop(self.fetches.remove(&head.number)),
            AppendRequest::KIND if is_taken => {
                let append = move |request| async move {
                    Ok(api.gateway.appends().append(call, request).await?)
                };
                answer::<AppendRequest, _>(api, Method::APPEND, head, message, append).boxed()
            }
            OperateRequest::KIND if is_taken => {
                let operate = move |request| async move {
                    let _held = call.pass.account.take(CALL_BYTES)?;
                    api.gateway.aggregates().operate_shared(call, request).await
                };
                answer::<OperateRequest, _>(api, Method::OPERATE, head, message, operate).boxed()
            }
            FetchRequest::KIND if is_taken => {
                let (cancel, cancelled) = oneshot::channel();
                self.fetches.retain(|_, cancel| !cancel.is_closed());
                self.fetches.insert(head.number, cancel);
                let fetch = move |request| async move {
                    let _held = call.pass.account.take(CALL_BYTES)?;
                    let groups = api.gateway.groups();
                    tokio::select! {
                        biased;
                        _ = cancelled => Err(Status::cancelled("the client no longer waits")),
                        fetched = groups.fetch(call, request) => fetched,
                    }
                };
                answer::<FetchRequest, _>(api, Method::FETCH, head, message, fetch).boxed()
            }
            SettleRequest::KIND if is_taken => {
                let settle = move |request| async move {
                    let _held = call.pass.account.take(CALL_BYTES)?;
                    api.gateway.groups().settle(call, request).await
                };
                answer::<SettleRequest, _>(api, Method::SETTLE, head, message, settle).boxed()
            }
            _ => return self.wire.put(Head::new(NOT_TAKEN, head.number).frame(&())),
        };
        self.working.push(work);
    }
}

/// Lets `handle` answer a call, and returns the frame of the answer.
async fn answer<Q: lane::Call, F: Future<Output = Result<Q::Answer, Status>>>(
    api: &Api,
    method: Method,
    head: Head,
    message: Bytes,
    handle: impl FnOnce(Q) -> F,
) -> BytesMut {
    let counted = Counted::begin(api.gateway.admission(), method);
    let result = match Q::decode(message) {
        Ok(request) => handle(request).await,
        Err(error) => Err(unreadable(&error.to_string())),
    };
    counted.end(result.as_ref().err());
    match result {
        Ok(answer) => Head::new(ANSWER, head.number).frame(&answer),
        Err(status) => Head::new(FAILED, head.number).frame(&Failed::from(&status)),
    }
}
