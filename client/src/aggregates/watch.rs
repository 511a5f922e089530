//! Watches on an aggregate, over as many connections as necessary.

use std::pin::Pin;
use std::task::{Context as TaskContext, Poll};

use anabranch_core::event::category;
use anabranch_proto::v1;
use futures_util::stream::{BoxStream, unfold};
use futures_util::{Stream, StreamExt};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Status, Streaming};

use super::{Aggregate, AggregateRef, ExactAggregate, of_category, service};
use crate::call::Route;
use crate::error::ReadError;
use crate::failure::ReadFailure;
use crate::feed::LASTING;
use crate::watchdog::unless;

/// Stream of aggregates. It sends its first request when it is polled. An error ends it.
pub struct Aggregates {
    inner: BoxStream<'static, Result<ExactAggregate, ReadError>>,
}

impl Aggregates {
    pub(super) fn new(
        inner: impl Stream<Item = Result<ExactAggregate, ReadError>> + Send + 'static,
    ) -> Self {
        Self { inner: inner.fuse().boxed() }
    }
    /// Returns the next aggregate. If the future is dropped, no aggregate is lost.
    pub async fn next(&mut self) -> Option<Result<Aggregate, ReadError>> {
        StreamExt::next(self).await
    }
    /// Does the same as [`next`](Self::next), and keeps every digit of the numbers.
    pub async fn next_exact(&mut self) -> Option<Result<ExactAggregate, ReadError>> {
        self.inner.next().await
    }
}

impl Stream for Aggregates {
    type Item = Result<Aggregate, ReadError>;

    fn poll_next(mut self: Pin<&mut Self>, task: &mut TaskContext<'_>) -> Poll<Option<Self::Item>> {
        let next = std::task::ready!(self.inner.poll_next_unpin(task));
        let next = next.map(|exact| exact?.plain("`next_exact`"));
        if matches!(next, Some(Err(_))) {
            self.inner = futures_util::stream::empty().boxed();
        }
        Poll::Ready(next)
    }
}

pub(super) fn watch(of: AggregateRef) -> Aggregates {
    let watch = Watch { of, open: None, route: None, told: None, progressed: false };
    Aggregates::new(unfold(Some(watch), |watch| async {
        let mut watch = watch?;
        match watch.next().await {
            Ok(aggregate) => Some((Ok(aggregate), Some(watch))),
            Err(error) => Some((Err(error), None)),
        }
    }))
}

/// Watch that continues at another node when a call breaks.
struct Watch {
    of: AggregateRef,
    open: Option<Open>,
    route: Option<Route>,
    told: Option<ExactAggregate>,
    progressed: bool,
}

/// Call in use.
struct Open {
    stream: Streaming<v1::Aggregate>,
    since: Instant,
    /// True once the node has sent the present aggregate. After that, it may be silent until something
    /// changes.
    answered: bool,
}

impl Watch {
    async fn next(&mut self) -> Result<ExactAggregate, ReadError> {
        loop {
            let client = &self.of.client;
            if self.route.take_if(|route| route.is_left_behind(client)).is_some() {
                self.open = None;
            }
            let route = self.route.get_or_insert_with(|| Route::new(client, None, true));
            let silence = route.silence(client, true);
            match unless(silence, self.step()).await.unwrap_or_else(Err) {
                Ok(wire) => {
                    if let Some(route) = &mut self.route {
                        route.settled(&self.of.client);
                    }
                    self.of.client.session().merge_answer(&wire.session_token)?;
                    let now = ExactAggregate::from_wire(wire)?;
                    // A new call starts with the present aggregate, which may have been delivered
                    // already.
                    if !self.told.as_ref().is_some_and(|told| is_same(told, &now)) {
                        self.told = Some(now.clone());
                        self.progressed = true;
                        return Ok(now);
                    }
                }
                Err(failure) => self.recover(failure).await?,
            }
        }
    }

    async fn step(&mut self) -> Result<v1::Aggregate, ReadFailure> {
        let Self { of, open, route, .. } = self;
        let options = of.client.options();
        let limit = options.attempt_timeout + options.session_wait;
        let silent = || {
            ReadFailure::Broken(Status::deadline_exceeded(format!("no answer within {limit:?}")))
        };
        let open = match open {
            Some(open) => open,
            None => {
                let route = route.get_or_insert_with(|| Route::new(&of.client, None, true));
                let node = route.node(&of.client);
                let mut aggregates = service(node.channel());
                // The request has the session token, so the new node holds everything that was delivered
                // before. An aggregate never goes back.
                let Ok(answer) = timeout(limit, aggregates.watch(of.request())).await else {
                    node.renew(of.client.dialer());
                    return Err(silent());
                };
                let stream = answer.map_err(ReadFailure::of)?.into_inner();
                open.insert(Open { stream, since: Instant::now(), answered: false })
            }
        };
        let message = open.stream.message();
        let message = if open.answered {
            message.await
        } else {
            timeout(limit, message).await.map_err(|_| silent())?
        };
        let ended = || ReadFailure::Broken(Status::unavailable("the node ended the stream"));
        let message = message.map_err(ReadFailure::of)?.ok_or_else(ended)?;
        open.answered = true;
        Ok(message)
    }

    /// Chooses the next node, and waits before the next attempt.
    async fn recover(&mut self, failure: ReadFailure) -> Result<(), ReadError> {
        let client = &self.of.client;
        let route = self.route.get_or_insert_with(|| Route::new(client, None, true));
        let lasted = self.open.take().is_some_and(|open| open.since.elapsed() >= LASTING);
        // Failures before the last progress no longer count.
        if std::mem::take(&mut self.progressed) || lasted {
            route.fresh(client, None, true);
        }
        let after = route.after(client, failure);
        let after = after.map_err(|error| of_category(category(&self.of.stream), error))?;
        sleep(after).await;
        Ok(())
    }
}

fn is_same(told: &ExactAggregate, now: &ExactAggregate) -> bool {
    told.value == now.value
        && told.rounded.events == now.rounded.events
        && told.rounded.version == now.rounded.version
}
