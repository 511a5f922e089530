//! Feeds of conflicts, over as many connections as necessary.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use anabranch_core::Cursor;
use anabranch_proto::v1;
use futures_util::stream::{BoxStream, unfold};
use futures_util::{Stream, StreamExt};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Status, Streaming};

use super::{ConflictPage, Conflicts, FoundConflict, service};
use crate::call::Route;
use crate::error::ReadError;
use crate::failure::ReadFailure;
use crate::feed::LASTING;
use crate::watchdog::unless;

/// Interval at which a node without news sends a heartbeat. If it is silent for three intervals and 2 s
/// more, it counts as failed.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Message of a feed of conflicts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConflictNews {
    /// A conflict was found.
    Found(Box<FoundConflict>),
    /// There is nothing new. All conflicts up to this cursor were delivered.
    Nothing(Cursor),
}

/// Endless stream of conflicts as they are found. An error ends it.
///
/// If a node fails, the feed continues at another one, from its cursor. In global order, it never skips
/// or repeats a conflict, in any region. In regional order, this is true within one region. After a
/// change to another region, some conflicts may be repeated.
pub struct ConflictFeed {
    inner: BoxStream<'static, Result<ConflictNews, ReadError>>,
}

impl ConflictFeed {
    /// Returns the next message. If the future is dropped, no message is lost.
    pub async fn next(&mut self) -> Option<Result<ConflictNews, ReadError>> {
        self.inner.next().await
    }
    /// Returns the next conflict, and skips other messages.
    pub async fn next_conflict(&mut self) -> Option<Result<FoundConflict, ReadError>> {
        loop {
            match self.next().await? {
                Ok(ConflictNews::Found(conflict)) => return Some(Ok(*conflict)),
                Ok(ConflictNews::Nothing(_)) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

impl Stream for ConflictFeed {
    type Item = Result<ConflictNews, ReadError>;

    fn poll_next(mut self: Pin<&mut Self>, task: &mut TaskContext<'_>) -> Poll<Option<Self::Item>> {
        self.inner.poll_next_unpin(task)
    }
}

pub(super) fn feed(of: Conflicts) -> ConflictFeed {
    let news = VecDeque::new();
    let watch = Watch { of, news, open: None, route: None, progressed: false };
    let inner = unfold(Some(watch), |watch| async {
        let mut watch = watch?;
        match watch.next().await {
            Ok(news) => Some((Ok(news), Some(watch))),
            Err(error) => Some((Err(error), None)),
        }
    });
    ConflictFeed { inner: inner.fuse().boxed() }
}

/// Feed that continues at another node when a call breaks.
struct Watch {
    of: Conflicts,
    /// Messages that were received but not delivered yet, at most those of one response.
    news: VecDeque<ConflictNews>,
    open: Option<(Streaming<v1::ListConflictsResponse>, Instant)>,
    route: Option<Route>,
    progressed: bool,
}

impl Watch {
    async fn next(&mut self) -> Result<ConflictNews, ReadError> {
        self.of.check()?;
        loop {
            if let Some(news) = self.news.pop_front() {
                return Ok(news);
            }
            let client = &self.of.client;
            if self.route.take_if(|route| route.is_left_behind(client)).is_some() {
                self.open = None;
            }
            let route = self.route.get_or_insert_with(|| Route::new(client, None, true));
            let silence = route.silence(client, true);
            match unless(silence, self.step()).await.unwrap_or_else(Err) {
                Ok(wire) => self.accept(wire)?,
                Err(failure) => self.recover(failure).await?,
            }
        }
    }

    fn accept(&mut self, wire: v1::ListConflictsResponse) -> Result<(), ReadError> {
        let client = &self.of.client;
        if let Some(route) = &mut self.route {
            route.settled(client);
        }
        client.session().merge_answer(&wire.session_token)?;
        let page = ConflictPage::from_wire(wire)?;
        self.progressed |= !page.conflicts.is_empty();
        // Setting the cursor here is safe: all messages of this response are delivered before the next
        // request.
        self.of.after = Some(page.cursor.clone());
        self.of.from_now = false;
        let nothing = page.conflicts.is_empty();
        self.news = page.conflicts.into_iter().map(Box::new).map(ConflictNews::Found).collect();
        if nothing {
            self.news.push_back(ConflictNews::Nothing(page.cursor));
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<v1::ListConflictsResponse, ReadFailure> {
        let Self { of, open, route, .. } = self;
        let options = of.client.options();
        let silence = HEARTBEAT * 3 + Duration::from_secs(2) + options.session_wait;
        let silent = || {
            let text = format!("the node sent nothing for {silence:?}");
            ReadFailure::Broken(Status::deadline_exceeded(text))
        };
        let (stream, _) = match open {
            Some(open) => open,
            None => {
                let route = route.get_or_insert_with(|| Route::new(&of.client, None, true));
                let node = route.node(&of.client);
                let mut conflicts = service(node.channel());
                let Ok(answer) = timeout(silence, conflicts.subscribe(request(of))).await else {
                    node.renew(of.client.dialer());
                    return Err(silent());
                };
                let stream = answer.map_err(ReadFailure::of)?.into_inner();
                open.insert((stream, Instant::now()))
            }
        };
        let ended = || ReadFailure::Broken(Status::unavailable("the node ended the stream"));
        let message = timeout(silence, stream.message()).await.map_err(|_| silent())?;
        message.map_err(ReadFailure::of)?.ok_or_else(ended)
    }

    /// Chooses the next node, and waits before the next attempt.
    async fn recover(&mut self, failure: ReadFailure) -> Result<(), ReadError> {
        let client = &self.of.client;
        let route = self.route.get_or_insert_with(|| Route::new(client, None, true));
        let lasted = self.open.take().is_some_and(|(_, since)| since.elapsed() >= LASTING);
        // Failures before the last progress no longer count.
        if std::mem::take(&mut self.progressed) || lasted {
            route.fresh(client, None, true);
        }
        let after = route.after(client, failure)?;
        sleep(after).await;
        Ok(())
    }
}

fn request(of: &Conflicts) -> v1::SubscribeConflictsRequest {
    v1::SubscribeConflictsRequest {
        category: of.category.clone().unwrap_or_default(),
        stream: of.stream.clone().unwrap_or_default(),
        order: v1::Order::from(of.order) as i32,
        after: of.after.as_ref().map(Cursor::encode).unwrap_or_default(),
        from_now: of.from_now,
        open_only: of.open_only,
        with_breaches: true,
        session_token: of.client.session().to_send(),
        deadline_ms: of.client.session_wait_ms(),
        heartbeat_ms: HEARTBEAT.as_millis() as u32,
    }
}
