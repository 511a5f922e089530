//! Answers for other regions. A caller can ask any node for any region, by naming the region in the metadata
//! of the call. Browsers need this: they reach one node only.
//!
//! Only calls that read and have one answer are [routed](anabranch_gateway::route). So a client can never
//! change anything in a region that it does not reach itself.

mod via;

pub(crate) use via::Via;

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anabranch_base::admission::Caller;
use anabranch_core::codec::Reader;
use anabranch_core::{Origin, RegionName};
use anabranch_gateway::forward::{hops, was_forwarded};
use anabranch_gateway::route::{Ask, COORDINATE, Outgoing, Raw, Routed, VIA, Way};
use anabranch_gateway::{Gateway, Pass};
use anabranch_proto::convert::{REGION, invalid};
use anabranch_proto::internal::Call;
use anabranch_proto::v1::access_server::AccessServer;
use anabranch_proto::v1::aggregates_server::AggregatesServer;
use anabranch_proto::v1::classes_server::ClassesServer;
use anabranch_proto::v1::cluster_server::ClusterServer;
use anabranch_proto::v1::conflicts_server::ConflictsServer;
use anabranch_proto::v1::events_server::EventsServer;
use anabranch_proto::v1::groups_server::GroupsServer;
use anabranch_proto::v1::residency_server::ResidencyServer;
use anabranch_proto::v1::retention_server::RetentionServer;
use anabranch_proto::v1::timers_server::TimersServer;
use anabranch_proto::v1::transactions_server::TransactionsServer;
use anabranch_proto::v1::workers_server::WorkersServer;
use anabranch_proto::{Message, v1};
use anabranch_shard::{COMPARE_HEADS, Heads, LAST_RECEIVED, Shard};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::{Service, service_fn};

use super::append::within;
use super::encoded::with_bodies;
use super::refusal::withheld;
use super::transactions::DECIDE;
use super::{Api, Guarded};

/// Longest time that a call may take, if the caller does not say.
const WITHIN_DEFAULT: Duration = Duration::from_secs(5);
/// Largest request that is passed on. The largest ones carry session tokens and receipts.
const REQUEST_BYTES_MAX: usize = 128 * 1024;
pub(super) const STATUS: &str = "/anabranch.v1.Cluster/Status";
pub(super) const LIST_STREAMS: &str = "/anabranch.v1.Events/ListStreams";
pub(super) const FINGERPRINT: &str = "/anabranch.v1.Cluster/Fingerprint";
const PREPARE: &str = "/anabranch.v1.Aggregates/Prepare";
const QUERY: &str = "/anabranch.v1.Aggregates/Query";
/// Calls that are passed on: they have one answer, and only read. `Claim` does no more than `Fetch` anywhere.
pub(super) const METHODS: [&str; 16] = [
    super::consume::CLAIM,
    super::subjects::ERASURE,
    "/anabranch.v1.Groups/List",
    "/anabranch.v1.Groups/Describe",
    STATUS,
    FINGERPRINT,
    LIST_STREAMS,
    "/anabranch.v1.Aggregates/Definitions",
    PREPARE,
    "/anabranch.v1.Aggregates/Get",
    QUERY,
    "/anabranch.v1.Conflicts/List",
    "/anabranch.v1.Conflicts/Policies",
    "/anabranch.v1.Classes/List",
    "/anabranch.v1.Classes/Get",
    "/anabranch.v1.Residency/List",
];
/// Calls that only nodes may make. Only `DECIDE` is made on behalf of a user.
const OF_NODES: [&str; 4] = [COORDINATE, LAST_RECEIVED, COMPARE_HEADS, DECIDE];

/// Serves what `inner` serves, and passes on calls that name a region.
#[derive(Clone)]
pub struct Elsewhere<S> {
    pub(super) inner: S,
    pub(super) api: Api,
}

impl<S> Service<Request<Body>> for Elsewhere<S>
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
        if !request.headers().contains_key(REGION) {
            return self.inner.call(request).boxed();
        }
        let api = self.api.clone();
        async move {
            let path = request.uri().path().to_owned();
            let bytes_max = if path == COORDINATE {
                api.gateway.settings().limits.message_bytes()
            } else {
                REQUEST_BYTES_MAX
            };
            let answer = service_fn(move |request: tonic::Request<Bytes>| {
                let api = api.clone();
                let path = path.clone();
                async move {
                    let answer = api.answer_for_region(&path, request).await?;
                    Ok::<_, Status>(tonic::Response::new(Outgoing::from(answer)))
                }
            });
            let mut grpc = tonic::server::Grpc::new(Raw)
                .max_decoding_message_size(bytes_max)
                .max_encoding_message_size(usize::MAX);
            Ok(grpc.unary(answer, request).await)
        }
        .boxed()
    }
}

impl Api {
    /// Returns this node's services, to be called within the process.
    pub fn services(&self) -> Guarded<Elsewhere<Routes>> {
        Guarded {
            inner: Elsewhere { inner: self.routes(), api: self.clone() },
            gateway: self.gateway.clone(),
        }
    }

    pub(super) fn routes(&self) -> Routes {
        let bytes_max = self.gateway.settings().limits.message_bytes();
        Routes::new(ClusterServer::new(self.clone()))
            .add_service(with_bodies(
                EventsServer::new(self.clone())
                    .max_decoding_message_size(bytes_max)
                    .max_encoding_message_size(usize::MAX),
            ))
            .add_service(AggregatesServer::new(self.clone()).max_encoding_message_size(usize::MAX))
            .add_service(ConflictsServer::new(self.clone()).max_encoding_message_size(usize::MAX))
            .add_service(AccessServer::new(self.clone()))
            .add_service(ClassesServer::new(self.clone()))
            .add_service(GroupsServer::new(self.clone()))
            .add_service(ResidencyServer::new(self.clone()))
            .add_service(RetentionServer::new(self.clone()))
            .add_service(TimersServer::new(self.clone()))
            .add_service(TransactionsServer::new(self.clone()))
            .add_service(WorkersServer::new(self.clone()))
    }

    pub(super) async fn answer_for_region(
        &self,
        path: &str,
        request: tonic::Request<Bytes>,
    ) -> Result<Bytes, Status> {
        let told = request.metadata().get(REGION).and_then(|name| name.to_str().ok());
        let region = RegionName::new(told.unwrap_or_default())
            .map_err(|error| invalid(REGION, &error.to_string(), 0, 0))?;
        let mut way = Way {
            within: within(request.metadata()).unwrap_or(WITHIN_DEFAULT),
            may_pass_on: !was_forwarded(request.metadata()),
            may_relay: hops(request.metadata()) == 0,
        };
        let pass = self.pass(request.extensions());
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
        way.may_relay &= !via::is_resident(&self.gateway, &call, &region).map_err(withheld)?;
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
            && !self
                .gateway
                .shard_of_access()
                .state()
                .region(|region| region.regions().contains(from))
        {
            return Err(Status::unavailable(format!("region {from} is not a member")));
        }
        let region = if call.region.is_empty() {
            self.gateway.identity().region().clone()
        } else {
            RegionName::new(&call.region)
                .map_err(|error| invalid("region", &error.to_string(), 0, 0))?
        };
        let pass = self.gateway.pass_of_node(Caller::Region(from.clone()), &call.user);
        let via = format!("{},{from}", call.via);
        self.ask(&region, pass, Call { region: String::new(), via, ..call }, way).await
    }

    /// Returns the answer of any region. `pass` counts only if this node answers.
    #[anabranch_base::boxed]
    pub(super) async fn ask(
        &self,
        region: &RegionName,
        pass: Arc<Pass>,
        call: Call,
        way: Way,
    ) -> Result<Bytes, Status> {
        if call.method == COORDINATE {
            return self.gateway.coordinate(region, call.message, way).await;
        }
        if call.method == LAST_RECEIVED {
            let origin = Origin::decode(&mut Reader::new(call.message.clone()))
                .map_err(|error| invalid("origin", &error.to_string(), 0, 0))?;
            let shard = self.gateway.shards().get(origin.shard)?;
            return match self.gateway.ask_region(shard, region, &call, way).await? {
                Routed::Answered(answer) => Ok(answer),
                Routed::Here(_) => shard.last_received(&origin),
            };
        }
        if call.method == COMPARE_HEADS {
            let heads = Heads::decode(call.message.clone())?;
            let shard = self.gateway.shards().get(heads.shard())?;
            return match self.gateway.ask_region(shard, region, &call, way).await? {
                Routed::Answered(answer) => Ok(answer),
                Routed::Here(_) => Ok(shard.compare_heads(heads).await),
            };
        }
        let left = match self.gateway.ask_region(self.shard_of(&call)?, region, &call, way).await? {
            Routed::Answered(answer) => return Ok(answer),
            Routed::Here(left) => left,
        };
        let via = Via::read(&call)?;
        let mut request = tonic::Request::new(call.message);
        request.extensions_mut().insert(via);
        request.extensions_mut().insert(pass);
        request.set_timeout(left);
        let answer =
            timeout(left, Ask::repeatable(&call.method, request)?.send(self.routes())).await;
        answer.map_err(|_| Status::deadline_exceeded(format!("no answer in {left:?}")))?
    }

    /// Calls the leader of any region, which has the time `within` for its answer. The call may arrive twice.
    pub(super) async fn call_in(
        &self,
        region: &RegionName,
        method: &str,
        message: Vec<u8>,
        within: Duration,
    ) -> Result<Bytes, Status> {
        let call = Call { method: method.to_owned(), message: message.into(), ..Call::default() };
        self.ask(region, self.gateway.own_pass(), call, self.gateway.way_to(region, within)).await
    }

    /// Returns the shard whose leader passes a call on, and answers it.
    fn shard_of(&self, call: &Call) -> Result<&Shard, Status> {
        let message = call.message.clone();
        let shard = match call.method.as_str() {
            STATUS => v1::StatusRequest::decode(message).map(|request| request.shard),
            FINGERPRINT => v1::FingerprintRequest::decode(message).map(|request| request.shard),
            super::consume::CLAIM => v1::FetchRequest::decode(message).map(|request| request.shard),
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
    async move { Api::new(gateway).handle_call(&from, call, within).await }.boxed()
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
