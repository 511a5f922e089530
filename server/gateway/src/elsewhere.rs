//! Answers for other regions. A caller can ask any node for any region, by naming the region in the metadata
//! of the call. Browsers need this: they reach one node only.
//!
//! Only calls that read and have one answer are [routed](crate::route). So a client can never
//! change anything in a region that it does not reach itself.

mod table;
mod via;

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::Caller;
use anabranch_core::codec::Reader;
use anabranch_core::{Origin, RegionName};
use anabranch_proto::convert::{REGION, invalid};
use anabranch_proto::internal::Call;
use anabranch_proto::{Message, v1};
use anabranch_shard::{COMPARE_HEADS, Heads, LAST_RECEIVED, Shard};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
pub(crate) use table::METHODS;
use tokio::time::timeout;
use tonic::Status;
pub use via::Via;

use super::refusal::withheld;
use crate::appends::transactions::DECIDE;
use crate::forward::{hops, was_forwarded, within};
use crate::route::{COORDINATE, Routed, VIA, Way};
use crate::{Gateway, Pass};

/// Longest time that a call may take, if the caller does not say.
const WITHIN_DEFAULT: Duration = Duration::from_secs(5);
pub const STATUS: &str = "/anabranch.v1.Cluster/Status";
pub(crate) const LIST_STREAMS: &str = "/anabranch.v1.Events/ListStreams";
pub const FINGERPRINT: &str = "/anabranch.v1.Cluster/Fingerprint";
const PREPARE: &str = "/anabranch.v1.Aggregates/Prepare";
const QUERY: &str = "/anabranch.v1.Aggregates/Query";
/// Calls that only nodes may make. Only `DECIDE` is made on behalf of a user.
const OF_NODES: [&str; 4] = [COORDINATE, LAST_RECEIVED, COMPARE_HEADS, DECIDE];

impl Gateway {
    /// Returns the encoded answer of the region that a request names.
    pub async fn answer_for_region(
        &self,
        path: &str,
        request: tonic::Request<Bytes>,
    ) -> Result<Bytes, Status> {
        let told = request.metadata().get(REGION).and_then(|name| name.to_str().ok());
        let region = RegionName::new(told.unwrap_or_default())
            .map_err(|error| invalid(REGION, &error.to_string()))?;
        let mut way = Way {
            within: within(request.metadata()).unwrap_or(WITHIN_DEFAULT),
            may_pass_on: !was_forwarded(request.metadata()),
            may_relay: hops(request.metadata()) == 0,
        };
        let pass = self.pass_in(request.extensions());
        let is_of_node = pass.is_of_node && (path == DECIDE || pass.permissions().is_none());
        if OF_NODES.contains(&path) && !is_of_node {
            return Err(Status::permission_denied(format!("only nodes may call {path}")));
        }
        let method = path.to_owned();
        let via = request.metadata().get(VIA).and_then(|names| names.to_str().ok());
        let call = Call {
            method,
            via: via.unwrap_or_default().to_owned(),
            message: request.into_inner(),
            user: pass.on_behalf(),
            ..Call::default()
        };
        check(&call)?;
        way.may_relay &= !via::is_resident(self, &call, &region).map_err(withheld)?;
        self.ask(&region, pass, call, way).await
    }

    /// Answers a call that another region has passed here: for this region, or for a third one that the
    /// asking region cannot reach.
    async fn handle_call(
        &self,
        from: &RegionName,
        call: Call,
        within: Duration,
    ) -> Result<Bytes, Status> {
        check(&call)?;
        let way = Way { within, may_pass_on: true, may_relay: false };
        // Guests and sealed regions only read.
        if (call.method == COORDINATE || call.method == DECIDE)
            && !self.region(|region| region.regions().contains(from))
        {
            return Err(Status::unavailable(format!("region {from} is not a member")));
        }
        let region = if call.region.is_empty() {
            self.identity().region().clone()
        } else {
            RegionName::new(&call.region).map_err(|error| invalid("region", &error.to_string()))?
        };
        let pass = self.access().pass_of_node(Caller::Region(from.clone()), &call.user);
        let via = format!("{},{from}", call.via);
        self.ask(&region, pass, Call { region: String::new(), via, ..call }, way).await
    }

    /// Returns the answer of any region. `pass` counts only if this node answers.
    #[anabranch_base::boxed]
    pub(crate) async fn ask(
        &self,
        region: &RegionName,
        pass: Arc<Pass>,
        call: Call,
        way: Way,
    ) -> Result<Bytes, Status> {
        if call.method == COORDINATE {
            return self.coordinate(region, call.message, way).await;
        }
        if call.method == LAST_RECEIVED {
            let origin = Origin::decode(&mut Reader::new(call.message.clone()))
                .map_err(|error| invalid("origin", &error.to_string()))?;
            let shard = self.shards().get(origin.shard)?;
            return match self.ask_region(shard, region, &call, way).await? {
                Routed::Answered(answer) => Ok(answer),
                Routed::Here(_) => shard.last_received(&origin),
            };
        }
        if call.method == COMPARE_HEADS {
            let heads = Heads::decode(call.message.clone())?;
            let shard = self.shards().get(heads.shard())?;
            return match self.ask_region(shard, region, &call, way).await? {
                Routed::Answered(answer) => Ok(answer),
                Routed::Here(_) => Ok(shard.compare_heads(heads).await),
            };
        }
        let left = match self.ask_region(self.shard_of(&call)?, region, &call, way).await? {
            Routed::Answered(answer) => return Ok(answer),
            Routed::Here(left) => left,
        };
        let here = crate::Call { via: Via::read(&call)?, ..crate::Call::new(pass, Some(left)) };
        let answer = timeout(left, self.answer_here(&call.method, here, call.message)).await;
        answer.map_err(|_| Status::deadline_exceeded(format!("no answer in {left:?}")))?
    }

    /// Calls the leader of any region, which has the time `within` for its answer. The call may arrive twice.
    pub(crate) async fn call_in(
        &self,
        region: &RegionName,
        method: &str,
        message: Vec<u8>,
        within: Duration,
    ) -> Result<Bytes, Status> {
        let call = Call { method: method.to_owned(), message: message.into(), ..Call::default() };
        self.ask(region, self.access().own_pass(), call, self.way_to(region, within)).await
    }

    /// Returns the shard whose leader passes a call on, and answers it.
    fn shard_of(&self, call: &Call) -> Result<&Shard, Status> {
        let message = call.message.clone();
        let shard = match call.method.as_str() {
            STATUS => v1::StatusRequest::decode(message).map(|request| request.shard),
            FINGERPRINT => v1::FingerprintRequest::decode(message).map(|request| request.shard),
            crate::groups::consume::CLAIM => {
                v1::FetchRequest::decode(message).map(|request| request.shard)
            }
            _ => Ok(0),
        };
        // The service says what is wrong with a message.
        self.shard_at(shard.unwrap_or(0))
    }
}

/// Answers a call that region `from` has passed to this gateway.
pub fn answer_call(
    gateway: Gateway,
    from: RegionName,
    call: Call,
    within: Duration,
) -> BoxFuture<'static, Result<Bytes, Status>> {
    async move { gateway.handle_call(&from, call, within).await }.boxed()
}

/// Refuses calls that are not passed on.
fn check(call: &Call) -> Result<(), Status> {
    if METHODS.contains(&&*call.method) || OF_NODES.contains(&&*call.method) {
        return Ok(());
    }
    let method = &call.method;
    Err(Status::unimplemented(format!(
        "{method} is not passed on to another region: call a node of that region"
    )))
}
