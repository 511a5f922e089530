//! The way of a call to the leader of this region, or of another one. All protocols use it.
//!
//! ```text
//!   caller ──► this node ──► leader of this region ──gossip──► any node of that region ──► its leader
//! ```
//!
//! A call says whether it may be [repeated](Repeat). If not, it takes each step once: [`Gateway::ask_leader`], and
//! for an append [`carry`](crate::appends::carry). Other calls go by [`Gateway::ask_region`], which tries other ways.

mod ask;
mod leaders;

use std::time::Duration;

use anabranch_core::{RegionName, ShardId};
use anabranch_gossip::{AskError, Gossip};
use anabranch_proto::carried;
use anabranch_proto::convert::REGION;
use anabranch_proto::internal::Call;
use anabranch_shard::Shard;
pub use ask::{Ask, Outgoing, Raw, decoded};
use bytes::Bytes;
pub use leaders::Leaders;
use tokio::time::{Instant, timeout};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Status};

use super::Gateway;
use super::forward::{passed_on, set_hops, set_on_behalf};

/// Call by which nodes reach the [coordinator](crate::topics::Coordinator) of a region.
pub const COORDINATE: &str = "/anabranch.internal.Coordinator/Ask";
/// Key of the request metadata that stands for [`Call::via`].
pub const VIA: &str = "anabranch-via";
/// First and longest pause between two tries.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Permission to send a call again after its answer was lost.
#[derive(Debug, Clone, Copy)]
pub enum Repeat {
    /// The caller learns that nothing was sent, or that the outcome is unknown.
    Never,
    /// The call may arrive twice. The caller only learns that there is no answer.
    Allowed,
}

impl Repeat {
    fn tell(self, unanswered: Status) -> Status {
        match self {
            Self::Never => unanswered,
            Self::Allowed => Status::new(unanswered.code(), unanswered.message()),
        }
    }
}

/// Limits on the way of a call. They end loops between nodes, and between regions.
#[derive(Debug, Clone, Copy)]
pub struct Way {
    /// Longest time until the answer.
    pub within: Duration,
    /// True if this node may pass the call on to the leader.
    pub may_pass_on: bool,
    /// True if a third region may be asked to pass the call on.
    pub may_relay: bool,
}

/// End of the way of a call.
pub enum Routed {
    /// Another node has answered.
    Answered(Bytes),
    /// This node has to answer, within this time.
    Here(Duration),
}

impl Gateway {
    /// Asks the node of this region at `address`. The caller limits the wait.
    #[anabranch_base::boxed]
    pub async fn ask_node(&self, address: &str, ask: Ask) -> Result<Bytes, Status> {
        ask.send(self.inner.leaders.channel(address)?).await
    }

    /// Asks the leader at `address` once. Waits until `deadline`, or until another node leads the shard.
    #[anabranch_base::boxed]
    pub async fn ask_leader(
        &self,
        shard: &Shard,
        address: &str,
        ask: Ask,
        deadline: Instant,
    ) -> Result<Bytes, Status> {
        let leaders = &self.inner.leaders;
        let channel = leaders.channel(address)?;
        leaders
            .hear(address, shard.raft().leadership(), deadline, ask.repeat, ask.send(channel))
            .await
    }

    /// Asks the leader of any region a call that may be repeated. Only leaders have sessions with all regions, and
    /// know links, lags and problems. If that leader cannot be reached, the node that was asked last in its region answers.
    #[anabranch_base::boxed]
    pub async fn ask_region(
        &self,
        shard: &Shard,
        region: &RegionName,
        call: &Call,
        way: Way,
    ) -> Result<Routed, Status> {
        let began = Instant::now();
        let is_own = region == self.identity().region();
        // Half of the time is kept for the answer of this node.
        let deadline = began + if is_own { way.within / 2 } else { way.within };
        let mut leader = other_leader(shard).filter(|_| way.may_pass_on);
        while let Some(address) = leader {
            let within = deadline.saturating_duration_since(Instant::now());
            let ask = for_leader(region, call, Way { within, ..way })?;
            let unreached = match self.ask_leader(shard, &address, ask, deadline).await {
                Err(status) if is_unreachable(&status) => status,
                answered => return answered.map(Routed::Answered),
            };
            // Only a new leader is worth another try.
            leader = other_leader(shard);
            if leader == Some(address) || Instant::now() >= deadline {
                if is_own {
                    break;
                }
                return Err(unreached);
            }
        }
        let within = way.within.saturating_sub(began.elapsed());
        if is_own {
            return Ok(Routed::Here(within));
        }
        self.ask_there(shard.id(), region, call.clone(), Way { within, ..way })
            .await
            .map(Routed::Answered)
    }

    /// Returns the way of a call that begins here, and leaves the leader of `region` the time `within`.
    pub fn way_to(&self, region: &RegionName, within: Duration) -> Way {
        // The step to a region and the step to its leader each keep half of the time for a second try.
        let times = if region == self.identity().region() { 2 } else { 4 };
        Way { within: times * within, may_pass_on: true, may_relay: true }
    }

    /// Asks the coordinator of a region. The question may arrive twice.
    #[anabranch_base::boxed]
    pub async fn coordinate(
        &self,
        region: &RegionName,
        mut question: Bytes,
        mut way: Way,
    ) -> Result<Bytes, Status> {
        // Each node on the way does this, because only the leader is sure to know the newest rule.
        if region != self.identity().region() {
            crate::topics::confine(self, region, &mut question, &mut way);
        }
        let call = Call { method: COORDINATE.to_owned(), message: question, ..Call::default() };
        let left = match self.ask_region(self.first_shard(), region, &call, way).await? {
            Routed::Answered(answer) => return Ok(answer),
            Routed::Here(left) => left,
        };
        let answer = timeout(left, self.coordinator().answer(self, call.message)).await;
        answer.map_err(|_| Status::deadline_exceeded(format!("no answer in {left:?}")))
    }

    /// Asks another region directly. If that fails, asks those that may still reach it, one after another.
    async fn ask_there(
        &self,
        shard: ShardId,
        region: &RegionName,
        call: Call,
        way: Way,
    ) -> Result<Bytes, Status> {
        let Some(gossip) = self.gossip() else {
            return Err(Status::unavailable("this node is starting"));
        };
        if !way.may_relay {
            return ask_session(&gossip, region, shard, call, way.within).await;
        }
        let began = Instant::now();
        let direct = ask_session(&gossip, region, shard, call.clone(), way.within / 2).await;
        if !direct.as_ref().is_err_and(is_unreachable) {
            return direct;
        }
        let others = gossip.links(shard).into_iter();
        for other in others.filter(|link| link.connected && link.region != *region) {
            let left = way.within.saturating_sub(began.elapsed());
            let relayed = Call { region: region.to_string(), ..call.clone() };
            let answer = ask_session(&gossip, &other.region, shard, relayed, left).await;
            if !answer.as_ref().is_err_and(is_unreachable) {
                return answer;
            }
        }
        direct
    }
}

/// Returns the address of a shard's leader, if that is another node.
pub fn other_leader(shard: &Shard) -> Option<String> {
    let leadership = shard.raft().leadership().borrow().clone();
    let leader = leadership.leader.filter(|_| !leadership.mine);
    leader.map(|(_, node)| node.api_address)
}

/// Returns the growing pauses between the tries of a call that may be repeated. The last one ends before `deadline`.
pub fn pauses(deadline: Instant) -> impl Iterator<Item = Duration> + Send {
    std::iter::successors(Some(PAUSE_FIRST), |pause| Some(PAUSE_MAX.min(2 * *pause)))
        .take_while(move |pause| Instant::now() + *pause < deadline)
}

fn for_leader(region: &RegionName, call: &Call, way: Way) -> Result<Ask, Status> {
    let mut request = passed_on(call.message.clone(), way.within);
    set_on_behalf(request.metadata_mut(), &call.user);
    let name = AsciiMetadataValue::try_from(region.as_str());
    request.metadata_mut().insert(REGION, name.expect("names of regions are ASCII"));
    if !call.via.is_empty() {
        let via = AsciiMetadataValue::try_from(&call.via);
        request.metadata_mut().insert(VIA, via.map_err(|_| Status::invalid_argument(VIA))?);
    }
    if !way.may_relay {
        set_hops(request.metadata_mut(), 1);
    }
    Ask::repeatable(&call.method, request)
}

async fn ask_session(
    gossip: &Gossip,
    region: &RegionName,
    shard: ShardId,
    call: Call,
    within: Duration,
) -> Result<Bytes, Status> {
    let answer = gossip.ask(region, shard, carried::call(call), within).await;
    let answer = answer.map_err(|error| not_answered(&error))?;
    carried::read_answered(answer).unwrap_or_else(|error| {
        Err(Status::unavailable(format!("the answer of region {region} {error}")))
    })
}

fn is_unreachable(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Unimplemented)
}

fn not_answered(error: &AskError) -> Status {
    let message = format!("{error}; ask a node of that region, or try again later");
    match error {
        AskError::NoAnswer { .. } | AskError::OutOfTime { .. } => {
            Status::deadline_exceeded(message)
        }
        AskError::TooMany { .. } => Status::resource_exhausted(message),
        _ => Status::unavailable(message),
    }
}
