//! Answers for other regions. A caller can ask any node for any region, by naming the region in the metadata
//! of the call. Browsers need this: they reach one node only.
//!
//! ```text
//!   caller ──► this node ──► leader of this region ──gossip──► any node of that region ──► its leader
//! ```
//!
//! If a link is down, a third region passes the call on. The leader of a region answers, because only it knows
//! links, lags and problems. If it cannot be reached, the node that was asked last in that region answers. Only
//! calls that read and have one answer are passed on. So a client can never change anything in a region that it
//! does not reach itself.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anabranch_base::admission::Caller;
use anabranch_core::{RegionName, ShardId};
use anabranch_engine::gateway::forward::{hops, passed_on, set_hops, set_on_behalf, was_forwarded};
use anabranch_engine::gateway::{Gateway, Pass};
use anabranch_engine::shard::Shard;
use anabranch_gossip::{AskError, Gossip};
use anabranch_proto::convert::{REGION, invalid};
use anabranch_proto::internal::Call;
use anabranch_proto::v1::access_server::AccessServer;
use anabranch_proto::v1::aggregates_server::AggregatesServer;
use anabranch_proto::v1::classes_server::ClassesServer;
use anabranch_proto::v1::cluster_server::ClusterServer;
use anabranch_proto::v1::conflicts_server::ConflictsServer;
use anabranch_proto::v1::events_server::EventsServer;
use anabranch_proto::v1::groups_server::GroupsServer;
use anabranch_proto::v1::retention_server::RetentionServer;
use anabranch_proto::{Message, carried, v1};
use bytes::{Buf, BufMut, Bytes};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use http::{Request, Response};
use tokio::time::{Instant, timeout};
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::StdError;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Routes;
use tonic::{Code, Status};
use tower::{Service, service_fn};

use super::append::within;
use super::{Api, Guarded};

/// Longest time that a call may take, if the caller does not say.
const WITHIN_DEFAULT: Duration = Duration::from_secs(5);
/// Largest request that is passed on. The largest ones carry session tokens and receipts.
const REQUEST_BYTES_MAX: usize = 128 * 1024;
/// Call by which nodes reach the [coordinator](anabranch_engine::gateway::Coordinate) of a region. It is the only one here that writes.
const COORDINATE: &str = "/anabranch.internal.Coordinator/Ask";
const STATUS: &str = "/anabranch.v1.Cluster/Status";
const FINGERPRINT: &str = "/anabranch.v1.Cluster/Fingerprint";
/// Calls that are passed on: they have one answer, and only read. `Claim` does no more than `Fetch` anywhere.
pub(super) const METHODS: [&str; 15] = [
    super::consume::CLAIM,
    super::subjects::ERASURE,
    "/anabranch.v1.Groups/List",
    "/anabranch.v1.Groups/Describe",
    STATUS,
    FINGERPRINT,
    "/anabranch.v1.Events/ListStreams",
    "/anabranch.v1.Aggregates/Definitions",
    "/anabranch.v1.Aggregates/Prepare",
    "/anabranch.v1.Aggregates/Get",
    "/anabranch.v1.Aggregates/Query",
    "/anabranch.v1.Conflicts/List",
    "/anabranch.v1.Conflicts/Policies",
    "/anabranch.v1.Classes/List",
    "/anabranch.v1.Classes/Get",
];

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
                async move { api.answer_for_region(&path, request).await }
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

    fn routes(&self) -> Routes {
        Routes::new(ClusterServer::new(self.clone()))
            .add_service(EventsServer::new(self.clone()).max_encoding_message_size(usize::MAX))
            .add_service(AggregatesServer::new(self.clone()).max_encoding_message_size(usize::MAX))
            .add_service(ConflictsServer::new(self.clone()).max_encoding_message_size(usize::MAX))
            .add_service(AccessServer::new(self.clone()))
            .add_service(ClassesServer::new(self.clone()))
            .add_service(GroupsServer::new(self.clone()))
            .add_service(RetentionServer::new(self.clone()))
    }

    async fn answer_for_region(
        &self,
        path: &str,
        request: tonic::Request<Bytes>,
    ) -> Result<tonic::Response<Bytes>, Status> {
        let told = request.metadata().get(REGION).and_then(|name| name.to_str().ok());
        let region = RegionName::new(told.unwrap_or_default())
            .map_err(|error| invalid(REGION, &error.to_string(), 0, 0))?;
        let way = Way {
            within: within(request.metadata()).unwrap_or(WITHIN_DEFAULT),
            may_pass_on: !was_forwarded(request.metadata()),
            may_relay: hops(request.metadata()) == 0,
        };
        let pass = self.pass(request.extensions());
        if path == COORDINATE && (!pass.is_of_node || pass.permissions().is_some()) {
            return Err(Status::permission_denied("only nodes may call a coordinator"));
        }
        let method = path.to_owned();
        let call = Call {
            method,
            message: request.into_inner(),
            user: pass.on_behalf(),
            ..Call::default()
        };
        check(&call)?;
        let answer = if region == *self.gateway.identity().region() {
            self.answer_as_region(pass, call, way).await
        } else {
            self.ask(&region, call, way).await
        };
        answer.map(tonic::Response::new)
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
        if call.method == COORDINATE
            && !self
                .gateway
                .shard_of_access()
                .state()
                .region(|region| region.regions().contains(from))
        {
            return Err(Status::unavailable(format!("region {from} is not a member")));
        }
        if !call.region.is_empty() {
            let region = RegionName::new(&call.region)
                .map_err(|error| invalid("region", &error.to_string(), 0, 0))?;
            return self.ask(&region, Call { region: String::new(), ..call }, way).await;
        }
        let pass = self.gateway.pass_of_node(Caller::Region(from.clone()), &call.user);
        self.answer_as_region(pass, call, way).await
    }

    /// Answers for this region: through its leader, or from what this node knows if no leader answers.
    async fn answer_as_region(
        &self,
        pass: Arc<Pass>,
        call: Call,
        way: Way,
    ) -> Result<Bytes, Status> {
        let began = Instant::now();
        if let Some(leader) = other_leader(self.shard_of(&call)?).filter(|_| way.may_pass_on) {
            let own = self.gateway.identity().region().clone();
            // Half of the time is kept for the answer of this node.
            match self.ask_through(&leader, &own, call.clone(), way.half()).await {
                Err(status) if is_unreachable(&status) => {}
                answered => return answered,
            }
        }
        let left = way.within.saturating_sub(began.elapsed());
        if call.method == COORDINATE {
            let coordinator = self
                .gateway
                .coordinator()
                .ok_or_else(|| Status::unavailable("this node is starting"))?;
            let answer = timeout(left, coordinator.answer(&self.gateway, call.message)).await;
            return answer.map_err(|_| Status::deadline_exceeded(format!("no answer in {left:?}")));
        }
        let mut request = tonic::Request::new(call.message);
        request.extensions_mut().insert(pass);
        request.set_timeout(left);
        unary(self.routes(), &call.method, request, left).await
    }

    /// Calls the leader of another region, which has the time `within` for its answer.
    pub(super) async fn call_in<T: Message + Default>(
        &self,
        region: &RegionName,
        method: &str,
        message: &impl Message,
        within: Duration,
    ) -> Result<T, Status> {
        let call = Call {
            method: method.to_owned(),
            message: message.encode_to_vec().into(),
            ..Call::default()
        };
        // Two steps of the way each keep half of the time for a second try.
        let answer = self
            .ask(region, call, Way { within: 4 * within, may_pass_on: true, may_relay: true })
            .await?;
        T::decode(answer)
            .map_err(|error| Status::unavailable(format!("the answer of region {region}: {error}")))
    }

    /// Returns the status of a shard in any region, from its leader if that can be reached.
    pub(super) async fn status_in(
        &self,
        region: &RegionName,
        shard: ShardId,
        within: Duration,
    ) -> Result<v1::StatusResponse, Status> {
        let request = v1::StatusRequest { shard: shard.0.into() };
        if region != self.gateway.identity().region() {
            return self.call_in(region, STATUS, &request, within).await;
        }
        let message = request.encode_to_vec().into();
        let call = Call { method: STATUS.to_owned(), message, ..Call::default() };
        let way = Way { within: 2 * within, may_pass_on: true, may_relay: false };
        let answer = self.answer_as_region(self.gateway.own_pass(), call, way).await?;
        Message::decode(answer).map_err(|error| Status::unavailable(error.to_string()))
    }

    /// Asks the coordinator of a region, which has the time `within` for its answer. The question may arrive twice.
    pub async fn coordinate_in(
        &self,
        region: &RegionName,
        question: Bytes,
        within: Duration,
    ) -> Result<Bytes, Status> {
        let call = Call { method: COORDINATE.to_owned(), message: question, ..Call::default() };
        let way = Way { within: 2 * within, may_pass_on: true, may_relay: true };
        if region == self.gateway.identity().region() {
            self.answer_as_region(self.gateway.own_pass(), call, way).await
        } else {
            self.ask(region, call, Way { within: 4 * within, ..way }).await
        }
    }

    /// Asks another region. Only leaders have sessions with all regions.
    async fn ask(&self, region: &RegionName, call: Call, way: Way) -> Result<Bytes, Status> {
        match other_leader(self.shard_of(&call)?) {
            Some(leader) if way.may_pass_on => self.ask_through(&leader, region, call, way).await,
            _ => self.ask_there(region, call, way).await,
        }
    }

    /// Asks another region directly. If that fails, asks those that may still reach it, one after another.
    async fn ask_there(&self, region: &RegionName, call: Call, way: Way) -> Result<Bytes, Status> {
        let shard = self.shard_of(&call)?.id();
        let Some(gossip) = self.gateway.gossip() else {
            return Err(Status::unavailable("this node is starting"));
        };
        if !way.may_relay {
            return ask_session(&gossip, region, shard, call, way.within).await;
        }
        let began = Instant::now();
        let direct = ask_session(&gossip, region, shard, call.clone(), way.half().within).await;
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

    async fn ask_through(
        &self,
        address: &str,
        region: &RegionName,
        call: Call,
        way: Way,
    ) -> Result<Bytes, Status> {
        let channel = self.gateway.leaders().channel(address)?;
        let mut request = passed_on(call.message, way.within);
        set_on_behalf(request.metadata_mut(), &call.user);
        let name = AsciiMetadataValue::try_from(region.as_str());
        request.metadata_mut().insert(REGION, name.expect("names of regions are ASCII"));
        if !way.may_relay {
            set_hops(request.metadata_mut(), 1);
        }
        unary(channel, &call.method, request, way.within).await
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

/// Returns the address of a shard's leader, if that is another node.
pub(super) fn other_leader(shard: &Shard) -> Option<String> {
    let leadership = shard.raft().leadership().borrow().clone();
    let leader = leadership.leader.filter(|_| !leadership.mine);
    leader.map(|(_, node)| node.api_address)
}

/// Limits on the way of a call. They end loops between nodes, and between regions.
#[derive(Debug, Clone, Copy)]
struct Way {
    /// Longest time until the answer.
    within: Duration,
    /// True if this node may pass the call on to the leader.
    may_pass_on: bool,
    /// True if a third region may be asked to pass the call on.
    may_relay: bool,
}

impl Way {
    fn half(self) -> Self {
        Self { within: self.within / 2, ..self }
    }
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
    if METHODS.contains(&&*call.method) || call.method == COORDINATE {
        return Ok(());
    }
    let method = &call.method;
    Err(Status::unimplemented(format!(
        "{method} is not passed on to another region: call a node of that region"
    )))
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

async fn unary<S>(
    service: S,
    path: &str,
    request: tonic::Request<Bytes>,
    within: Duration,
) -> Result<Bytes, Status>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Error: Into<StdError>,
{
    let path = PathAndQuery::try_from(path).expect("only known methods are called");
    let mut grpc = tonic::client::Grpc::new(service).max_decoding_message_size(usize::MAX);
    let answered = async {
        let not_ready = |error: S::Error| {
            let error: StdError = error.into();
            Status::unavailable(format!("not ready: {error}"))
        };
        grpc.ready().await.map_err(not_ready)?;
        grpc.unary(request, path, Raw).await
    };
    let late = |_| Status::deadline_exceeded(format!("no answer in {within:?}"));
    Ok(timeout(within, answered).await.map_err(late)??.into_inner())
}

/// Codec that leaves messages as they are.
#[derive(Debug, Clone, Copy, Default)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }
    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(bytes.copy_to_bytes(bytes.remaining())))
    }
}
