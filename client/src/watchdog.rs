//! Probes that tell a failure of a region from a failure of one call.
//!
//! A call without an answer proves little. The region may be frozen, and then the client should leave it before each
//! call has used up its time limit. Or the region waits for the home of one stream, and then the client must stay.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::time::Duration;

use anabranch_proto::convert::Role;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, select_ok};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;

use crate::base::is_writing;
use crate::client::Client;
use crate::health::leaders_view_at;
use crate::nodes::Node;

/// Least wait before a probe. It is longer than the interval of heartbeats, so that subscriptions cause none.
const QUIET_MIN: Duration = Duration::from_millis(1_200);
/// Least time that a probe has.
const PROBE_MIN: Duration = Duration::from_secs(1);
/// Time after which a region has noticed that another one is silent.
const LINK_DOWN_WITHIN: Duration = Duration::from_secs(8);
const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";
/// Empty message in gRPC's framing.
const EMPTY_MESSAGE: &str = "\0\0\0\0\0";

/// Newest probe of a region, which all waiting calls share.
#[derive(Default)]
pub(crate) struct Watchdog(Mutex<Option<Probe>>);

#[derive(Clone)]
struct Probe {
    began: Instant,
    is_answered: Shared<BoxFuture<'static, bool>>,
}

impl Client {
    /// Returns once no node of `region` answers, after about the region's patience. Never returns unless `may_move`.
    pub(crate) async fn silence(self, region: usize, may_move: bool) -> Status {
        if !may_move || self.regions().len() == 1 {
            return pending().await;
        }
        let quiet = (self.options().region_patience / 5 * 2).max(QUIET_MIN);
        loop {
            sleep(quiet).await;
            if !self.probe(region, quiet).is_answered.await {
                let name = &self.regions()[region].name;
                return Status::deadline_exceeded(format!("no node of {name} answers"));
            }
        }
    }

    /// Returns a probe that runs, or that began within `age_max`.
    fn probe(&self, region: usize, age_max: Duration) -> Probe {
        let mut newest = self.regions()[region].watchdog.0.lock();
        newest.take_if(|probe| {
            probe.began.elapsed() >= age_max && probe.is_answered.clone().now_or_never().is_some()
        });
        let begin = || {
            // A task goes on while its callers are not polled.
            let task = tokio::spawn(self.clone().any_node_answers(region));
            let is_answered = task.map(|answered| answered.unwrap_or(true)).boxed().shared();
            Probe { began: Instant::now(), is_answered }
        };
        newest.get_or_insert_with(begin).clone()
    }

    async fn any_node_answers(self, region: usize) -> bool {
        let region = &self.regions()[region];
        let nodes = || (0..region.size()).map(|at| region.node(at));
        let limit = (self.options().region_patience / 2).max(PROBE_MIN);
        let answer = timeout(limit, select_ok(nodes().map(|node| ping(node).boxed()))).await;
        if answer.is_err() {
            nodes().for_each(|node| node.renew(self.dialer()));
        }
        answer.is_ok_and(|answer| answer.is_ok())
    }

    /// Returns true if `region` works, and another region may be the reason why a call has failed for the time `failing`.
    pub(crate) async fn may_wait_for_another_region(
        &self,
        region: usize,
        at: usize,
        failing: Duration,
    ) -> bool {
        let view = Box::pin(leaders_view_at(self.regions()[region].node(at).channel()));
        let view = timeout(self.options().attempt_timeout, view);
        let Ok(Ok(Ok(status))) = unless(self.clone().silence(region, true), view).await else {
            return false;
        };
        let is_link_broken = status.regions.iter().any(|other| {
            other.region != status.region && !other.is(Role::Removed) && other.link != "direct"
        });
        // A disk that hangs shows in no status, so a region with all its links is not excused for ever.
        is_writing(&status) && (is_link_broken || failing < LINK_DOWN_WITHIN)
    }
}

/// Returns the result of `work`, or that of `stop` if it ends first.
pub(crate) async fn unless<T, E>(
    stop: impl Future<Output = E>,
    work: impl Future<Output = T>,
) -> Result<T, E> {
    tokio::select! {
        biased;
        result = work => Ok(result),
        stopped = stop => Err(stopped),
    }
}

/// Succeeds at any answer. A health check needs no log-in and no disk, so a busy node answers it too.
async fn ping(node: Arc<Node>) -> Result<(), ()> {
    let request = http::Request::post(HEALTH_CHECK)
        .header(http::header::CONTENT_TYPE, "application/grpc")
        .body(Body::new(EMPTY_MESSAGE.to_owned()))
        .expect("the path and the header are constants");
    let mut channel = node.channel();
    poll_fn(|cx| channel.poll_ready(cx)).await.map_err(drop)?;
    channel.call(request).await.map(drop).map_err(drop)
}
