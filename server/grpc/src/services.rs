//! The services of `anabranch.v1`: which call of the gateway answers each method.

use anabranch_base::grpc::encoded::respond;
use anabranch_gateway::reads::{Frames, events_in, runs};
use anabranch_gateway::{Call, SavedFor};
use anabranch_proto::convert::{LEADER, read_order, required};
use anabranch_proto::v1;
use anabranch_proto::v1::access_server::Access;
use anabranch_proto::v1::aggregates_server::Aggregates;
use anabranch_proto::v1::classes_server::Classes;
use anabranch_proto::v1::cluster_server::Cluster;
use anabranch_proto::v1::conflicts_server::Conflicts;
use anabranch_proto::v1::events_server::Events;
use anabranch_proto::v1::groups_server::Groups;
use anabranch_proto::v1::residency_server::Residency;
use anabranch_proto::v1::retention_server::Retention;
use anabranch_proto::v1::timers_server::Timers;
use anabranch_proto::v1::transactions_server::Transactions;
use anabranch_proto::v1::workers_server::Workers;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Response, Status, Streaming};

use crate::Api;
use crate::append_many::Answers;
use crate::retried::keyed;

pub(crate) type Answer<T> = Result<Response<T>, Status>;
pub(crate) type Stream<T> = BoxStream<'static, Result<T, Status>>;

impl Api {
    fn open<T>(&self, request: Request<T>) -> (Call, T) {
        (self.gateway.call_of(&request), request.into_inner())
    }
}

/// Also names the leader in the metadata, where a proxy can see it.
fn with_leader(appended: v1::AppendResponse) -> Response<v1::AppendResponse> {
    let leader = AsciiMetadataValue::try_from(&*appended.leader).ok();
    let mut response = Response::new(appended);
    if let Some(leader) = leader.filter(|leader| !leader.is_empty()) {
        response.metadata_mut().insert(LEADER, leader);
    }
    response
}

/// Implements a service. Each line names a method, and the call of the gateway that answers it. `keyed` marks a write that a retry
/// policy of gRPC may send again. Methods that need more follow in braces.
macro_rules! service {
    (
        $service:ident:
        $($method:ident($request:ident) -> $response:ty = $group:ident.$call:ident $(, $keyed:ident)?;)*
        $({ $($more:tt)* })?
    ) => {
        #[tonic::async_trait]
        impl $service for Api {
            $(async fn $method(&self, request: Request<v1::$request>) -> Answer<$response> {
                $(let request = $keyed(request)?;)?
                let (call, message) = self.open(request);
                self.gateway.$group().$call(call, message).await.map(Response::new)
            })*
            $($($more)*)?
        }
    };
}

service! {
    Events:
    list_streams(ListStreamsRequest) -> v1::ListStreamsResponse = reads.list_streams;
    {
        type AppendManyStream = Answers;
        type ReadStream = Frames;

        async fn append(&self, request: Request<v1::AppendRequest>) -> Answer<v1::AppendResponse> {
            let (call, message) = self.open(keyed(request)?);
            Ok(with_leader(self.gateway.appends().append(call, message).await?))
        }

        async fn append_many(&self, request: Request<Streaming<v1::AppendManyRequest>>) -> Answer<Answers> {
            Ok(Response::new(self.handle_many(request)))
        }

        async fn read(&self, request: Request<v1::ReadRequest>) -> Answer<Frames> {
            let (call, message) = self.open(request);
            let order = (!message.runs).then(|| read_order("order", message.order));
            let frames = self.gateway.reads().read(call, message, None).await?;
            let order = order.transpose()?;
            let gateway = self.gateway.clone();
            Ok(respond(frames.map(move |frame| {
                let frame = frame?;
                gateway.reads().count_read(events_in(&frame));
                runs::encode(&frame, order)
            })))
        }

        async fn give_up(&self, request: Request<v1::GiveUpRequest>) -> Answer<v1::GiveUpResponse> {
            self.gateway.reads().give_up(request.into_inner()).await.map(Response::new)
        }

        async fn includes(&self, request: Request<v1::IncludesRequest>) -> Answer<v1::IncludesResponse> {
            let (call, message) = self.open(request);
            let read = required("read", message.read)?;
            let includes_session = self.gateway.reads().includes(call, read).await?;
            Ok(Response::new(v1::IncludesResponse { includes_session }))
        }
    }
}

service! {
    Aggregates:
    define(DefineRequest) -> v1::DefineResponse = aggregates.define;
    definitions(DefinitionsRequest) -> v1::DefinitionsResponse = aggregates.definitions;
    prepare(PrepareRequest) -> v1::PrepareResponse = aggregates.prepare;
    get(GetAggregateRequest) -> v1::Aggregate = aggregates.get;
    watch(GetAggregateRequest) -> Stream<v1::Aggregate> = aggregates.watch;
    changes(ChangesRequest) -> v1::ChangesResponse = aggregates.changes;
    query(QueryRequest) -> v1::QueryResponse = aggregates.query;
    {
        type OperateManyStream = Answers;
        type WatchStream = Stream<v1::Aggregate>;

        async fn operate(&self, request: Request<v1::OperateRequest>) -> Answer<v1::AppendResponse> {
            let (call, message) = self.open(keyed(request)?);
            self.gateway.aggregates().operate(call, message).await.map(with_leader)
        }

        async fn operate_many(&self, request: Request<Streaming<v1::OperateManyRequest>>) -> Answer<Answers> {
            Ok(Response::new(self.handle_many(request)))
        }
    }
}

service! {
    Conflicts:
    list(ListConflictsRequest) -> v1::ListConflictsResponse = conflicts.list;
    subscribe(SubscribeConflictsRequest) -> Stream<v1::ListConflictsResponse> = conflicts.subscribe;
    set_policy(SetPolicyRequest) -> v1::SetPolicyResponse = conflicts.set_policy;
    policies(PoliciesRequest) -> v1::PoliciesResponse = conflicts.policies;
    {
        type SubscribeStream = Stream<v1::ListConflictsResponse>;

        async fn resolve(&self, request: Request<v1::ResolveRequest>) -> Answer<v1::AppendResponse> {
            let (call, message) = self.open(keyed(request)?);
            self.gateway.conflicts().resolve(call, message).await.map(with_leader)
        }
    }
}

service! {
    Groups:
    create(CreateGroupRequest) -> v1::GroupChanged = groups.create;
    change(ChangeGroupRequest) -> v1::GroupChanged = groups.change, keyed;
    list(ListGroupsRequest) -> v1::ListGroupsResponse = groups.list;
    describe(DescribeGroupRequest) -> v1::DescribeGroupResponse = groups.describe;
    list_kafka(ListKafkaGroupsRequest) -> v1::ListKafkaGroupsResponse = groups.list_kafka;
    fetch(FetchRequest) -> v1::FetchResponse = groups.fetch;
    claim(FetchRequest) -> v1::FetchResponse = groups.claim;
    settle(SettleRequest) -> v1::SettleResponse = groups.settle;
    {
        async fn savepoint(&self, request: Request<v1::SavepointRequest>) -> Answer<v1::SavepointResponse> {
            let group = request.metadata().get(v1::SavepointRequest::GROUP);
            let selection = request.metadata().get_bin(SavedFor::SELECTION);
            let saved_for = SavedFor {
                group: group.map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned()),
                selection: selection.map(|json| json.to_bytes().unwrap_or_default()),
            };
            let (call, message) = self.open(request);
            self.gateway.groups().savepoint(call, message, saved_for).await.map(Response::new)
        }
    }
}

service! {
    Workers:
    report(ReportRequest) -> v1::ReportResponse = groups.report;
    list(ListWorkersRequest) -> v1::ListWorkersResponse = groups.workers;
}

service! {
    Transactions:
    prepare(PrepareTransactionRequest) -> v1::PrepareTransactionResponse = appends.prepare, keyed;
    decide(DecideTransactionRequest) -> v1::DecideTransactionResponse = appends.decide;
    in_doubt(InDoubtRequest) -> v1::InDoubtResponse = appends.in_doubt;
}

service! {
    Timers:
    list(ListTimersRequest) -> v1::ListTimersResponse = reads.timers;
}

service! {
    Access:
    change(ChangeAccessRequest) -> v1::ChangeAccessResponse = admin.change_access, keyed;
    list(ListAccessRequest) -> v1::ListAccessResponse = admin.list_access;
    explain(ExplainAccessRequest) -> v1::ExplainAccessResponse = admin.explain_access;
}

service! {
    Classes:
    declare(DeclareHomeRequest) -> v1::ChangeHomeResponse = admin.declare_home;
    hand_over(HandOverRequest) -> v1::ChangeHomeResponse = admin.hand_over_home;
    end(EndHomeRequest) -> v1::ChangeHomeResponse = admin.end_home;
    list(ListClassesRequest) -> v1::ListClassesResponse = admin.list_homes;
    get(GetClassRequest) -> v1::GetClassResponse = admin.home;
}

service! {
    Residency:
    set(SetResidencyRequest) -> v1::ResidencyChanged = admin.set_residency;
    remove(RemoveResidencyRequest) -> v1::ResidencyChanged = admin.remove_residency;
    list(ListResidencyRequest) -> v1::ListResidencyResponse = admin.list_residency;
    waive(WaiveRequest) -> v1::ResidencyChanged = admin.waive;
}

service! {
    Retention:
    set_rule(SetRuleRequest) -> v1::RetentionChanged = admin.set_retention;
    list_rules(ListRulesRequest) -> v1::ListRulesResponse = admin.list_retention;
    truncate(TruncateRequest) -> v1::RetentionChanged = admin.truncate;
    erasure(ErasureRequest) -> v1::ErasureResponse = admin.erasure;
    deleted_ids(DeletedIdsRequest) -> v1::DeletedIdsResponse = reads.deleted_ids;
}

service! {
    Cluster:
    status(StatusRequest) -> v1::StatusResponse = admin.status;
    fingerprint(FingerprintRequest) -> v1::FingerprintResponse = admin.fingerprint;
    upgrade(UpgradeRequest) -> v1::UpgradeResponse = admin.upgrade;
    confirm_clock(ConfirmClockRequest) -> v1::ConfirmClockResponse = admin.confirm_clock;
    change_membership(ChangeMembershipRequest) -> v1::ChangeMembershipResponse = admin.change_membership;
    change_region(ChangeRegionRequest) -> v1::ChangeRegionResponse = admin.change_region;
}
