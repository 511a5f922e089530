//! Each method of the API, called by a user who has every verb, but on other streams.

use std::collections::BTreeSet;

use anabranch_client::wire::access_client::AccessClient as Access;
use anabranch_client::wire::aggregates_client::AggregatesClient as Aggregates;
use anabranch_client::wire::classes_client::ClassesClient as Classes;
use anabranch_client::wire::cluster_client::ClusterClient as Cluster;
use anabranch_client::wire::conflicts_client::ConflictsClient as Conflicts;
use anabranch_client::wire::events_client::EventsClient as Events;
use anabranch_client::wire::groups_client::GroupsClient as Groups;
use anabranch_client::wire::residency_client::ResidencyClient as Residency;
use anabranch_client::wire::retention_client::RetentionClient as Retention;
use anabranch_client::wire::timers_client::TimersClient as Timers;
use anabranch_client::wire::transactions_client::TransactionsClient as Transactions;
use anabranch_client::wire::workers_client::WorkersClient as Workers;
use anabranch_client::wire::*;
use anabranch_client::{cancel_timer, cancel_timers, event};
use anabranch_proto::keda::ScaledObjectRef;
use anabranch_proto::keda::external_scaler_client::ExternalScalerClient as Scaler;
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, stream};
use tonic::{Code, Request, Status};

use super::{Channel, Node, in_repository};
use crate::region::{eventually, two_regions_down};

const DEFINITION: &str =
    r#"{"category":"wages","version":1,"fields":{"sum":"pn-counter"},"on":{"Paid":["sum += 1"]}}"#;

/// Name of a method, and its answer as text.
type Asked = (String, LocalBoxFuture<'static, Result<String, Status>>);

/// Makes calls with metadata that only nodes may send. If there is a region, it is asked to answer.
macro_rules! calls {
    ($channel:ident, $region:expr; $($service:ident.$method:ident $message:ident { $($field:ident: $value:expr),* };)*) => {
        vec![$({
            #[allow(clippy::needless_update)]
            let mut request = Request::new($message { $($field: $value.into(),)* ..Default::default() });
            let region = $region.map(|name: &str| ("anabranch-region", name));
            for (key, value) in [("anabranch-forwarded", "1"), ("anabranch-on-behalf", "root")].into_iter().chain(region) {
                request.metadata_mut().insert(key, value.parse().unwrap());
            }
            let mut service = $service::new($channel.clone());
            let answer = async move { Ok(format!("{:?}", service.$method(request).await?.into_inner())) };
            (concat!(stringify!($service), stringify!($method)).replace('_', "").to_lowercase(), answer.boxed_local())
        }),*]
    };
}

fn new(stream: &str, kind: &str) -> Vec<NewEvent> {
    vec![NewEvent { stream: stream.into(), r#type: kind.into(), ..NewEvent::default() }]
}

fn forbidden(channel: &Channel, ticket: &[u8]) -> Vec<Asked> {
    let operate = AccessRule { verb: "operate".into(), ..Default::default() };
    let on_wages = Expectation {
        stream: "wages-1".into(),
        expected: Some(expectation::Expected::Revision(7)),
    };
    let by_query = |within| Query { items: Vec::new(), within };
    let unless = |within| {
        Expectation::from(AppendCondition { query: Some(by_query(within)), ..Default::default() })
    };
    let in_wages = || Some(query::Within::Category("wages".into()));
    let of_wages = RetentionRule {
        scope: Some(retention_rule::Scope::Stream("wages-1".into())),
        ..Default::default()
    };
    calls! { channel, None;
        Access.change ChangeAccessRequest {};
        Access.list ListAccessRequest {};
        Access.explain ExplainAccessRequest { user: "root", wanted: operate };
        Aggregates.define DefineRequest { definition: DEFINITION };
        Aggregates.prepare PrepareRequest { stream: "wages-1" };
        Aggregates.operate OperateRequest { operations: PrepareRequest { stream: "wages-1".into(), ..Default::default() } };
        Aggregates.get GetAggregateRequest { stream: "wages-1" };
        Aggregates.watch GetAggregateRequest { stream: "wages-1" };
        Aggregates.query QueryRequest { category: "wages" };
        Aggregates.changes ChangesRequest { category: "wages" };
        Classes.declare DeclareHomeRequest { category: "wages", home: "eu" };
        Classes.hand_over HandOverRequest { what: hand_over_request::What::Stream("wages-1".into()), to: "us" };
        Classes.end EndHomeRequest { category: "wages" };
        Classes.get GetClassRequest { category: "wages" };
        Cluster.fingerprint FingerprintRequest {};
        Cluster.change_membership ChangeMembershipRequest {};
        Cluster.change_region ChangeRegionRequest {};
        Cluster.upgrade UpgradeRequest {};
        Cluster.confirm_clock ConfirmClockRequest {};
        Conflicts.subscribe SubscribeConflictsRequest { category: "wages" };
        Conflicts.set_policy SetPolicyRequest { category: "wages" };
        Conflicts.resolve ResolveRequest { stream: "wages-1" };
        Events.append AppendRequest { events: [new("orders-1", "Placed"), new("wages-1", "Paid")].concat() };
        Events.append AppendRequest { events: new("orders-1", "Placed"), expectations: [on_wages] };
        Events.append AppendRequest { events: new("orders-1", "Placed"), expectations: [unless(in_wages())] };
        Events.append AppendRequest { events: new("orders-1", "Placed"), expectations: [unless(None)] };
        Events.append AppendRequest { events: new("wages-1", "$stream-deleted") };
        Events.append AppendRequest { events: new("$forgotten-ann", "SubjectForgotten") };
        Events.append AppendRequest { events: new("$prepared-pay/eu", "TransactionAborted") };
        Events.append AppendRequest { events: [cancel_timer("a").into_wire("wages-1".into())] };
        Events.append AppendRequest { events: [event("Paid").schedule_after("a", super::SOON).into_wire("wages-1".into())] };
        Events.append AppendRequest { events: [cancel_timers().into_wire("wages-1".into())] };
        Timers.list ListTimersRequest { stream: "wages-1" };
        Events.includes IncludesRequest { read: ReadRequest { target: Some(read_request::Target::Category("wages".into())), ..Default::default() } };
        Events.read ReadRequest { target: read_request::Target::Category("$forgotten".into()) };
        Workers.report ReportRequest { kind: WorkerKind::Projection, name: "pay", category: "wages" };
        Events.read ReadRequest { target: read_request::Target::Query(by_query(in_wages())) };
        Events.read ReadRequest { target: read_request::Target::Stream("wages-1".into()) };
        Events.read ReadRequest { target: read_request::Target::Category("$prepared".into()) };
        Groups.create CreateGroupRequest { group: "all" };
        Groups.change ChangeGroupRequest { group: "payers" };
        Groups.describe DescribeGroupRequest { group: "payers" };
        Groups.fetch FetchRequest { group: "payers", number: 1_u64 };
        Groups.claim FetchRequest { group: "payers", number: 1_u64 };
        Groups.settle SettleRequest { group: "payers" };
        Residency.set SetResidencyRequest { category: "orders", regions: ["eu".to_owned()] };
        Residency.remove RemoveResidencyRequest { category: "orders" };
        Residency.waive WaiveRequest { region: "us" };
        Events.append AppendRequest { events: new("$residency-orders", "ResidencyRemoved") };
        Retention.set_rule SetRuleRequest { rule: of_wages };
        Retention.truncate TruncateRequest { stream: "wages-1", before: 99_u64 };
        Retention.erasure ErasureRequest { subject: "ann" };
        Scaler.is_active ScaledObjectRef { scaler_metadata: [("group".to_owned(), "payers".to_owned())] };
        Transactions.prepare PrepareTransactionRequest { name: "own", events: new("wages-1", "Paid") };
        Transactions.decide DecideTransactionRequest { ticket: ticket.to_vec(), commit: true };
        Transactions.decide DecideTransactionRequest { ticket: ticket.to_vec(), commit: false };
    }
}

/// Calls that any writer or consumer may make, but not a reader.
fn of_writers(channel: &Channel) -> Vec<Asked> {
    calls! { channel, None;
        Groups.savepoint SavepointRequest { name: "night" };
        Transactions.in_doubt InDoubtRequest {};
    }
}

/// Calls whose answers name wages only to those who may know of them.
fn lists(channel: &Channel, region: Option<&str>) -> Vec<Asked> {
    let mut all: Vec<Asked> = calls! { channel, None;
        Residency.list ListResidencyRequest {};
        Retention.list_rules ListRulesRequest {};
        Workers.list ListWorkersRequest {};
        Retention.deleted_ids DeletedIdsRequest { streams: ["wageslips-9".to_owned()] };
    };
    all.extend(calls! { channel, region;
        Aggregates.definitions DefinitionsRequest {};
        Classes.list ListClassesRequest {};
        Conflicts.list ListConflictsRequest {};
        Conflicts.policies PoliciesRequest {};
        Events.list_streams ListStreamsRequest {};
        Events.list_streams ListStreamsRequest { categories: true };
        Groups.list ListGroupsRequest {};
    });
    all
}

fn methods() -> BTreeSet<String> {
    let files = std::fs::read_dir(in_repository("proto/anabranch/v1")).unwrap();
    let text: String =
        files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
    let word = |text: &str| text.split([' ', '(']).next().unwrap().to_lowercase();
    let services = text.split("\nservice ").skip(1);
    services
        .flat_map(|service| {
            service.split("\n  rpc ").skip(1).map(move |method| word(service) + &word(method))
        })
        .collect()
}

/// Starts two regions that have wages of every kind.
async fn with_wages([eu, us]: [crate::region::Region; 2]) -> [Node; 2] {
    // They write the same stream one after the other, so that there is a conflict.
    let [mut us] = Node::start([us], |_| {});
    us.done("append wages-1 Paid");
    us.process.kill();
    let [eu] = Node::start([eu], |config| config.membership_on_api = true);
    eu.done("append wages-1 Paid");
    let [us] = Node::start([us.process], |_| {});
    eu.user("root", &["administer"]).await;
    let define = DefineRequest { definition: DEFINITION.into(), ..Default::default() };
    Aggregates::new(eu.channel(Some("root"))).define(define).await.unwrap();
    eu.done("append wages-2 Paid");
    eu.done("append wageslips-9 Paid");
    eu.done("delete wageslips-9");
    eu.done("groups create payers --category wages");
    eu.done("retention set --category wageslips --max-events 5 --yes");
    eu.await_done("homes declare wages eu");
    eu.await_done("residency set wagesheets eu");
    [eu, us]
}

#[tokio::test]
async fn no_method_changes_or_shows_the_streams_of_others() {
    let (_dir, regions) = two_regions_down();
    let [eu, us] = with_wages(regions).await;
    eu.user("reader", &["read wages-2"]).await;
    eu.user(
        "alice",
        &["read orders", "append orders", "consume orders", "declare orders", "delete orders"],
    )
    .await;
    us.await_done("status --user alice");
    eventually("both regions hold everything", || eu.run("verify").status.success());
    let [root, alice, reader, nobody] =
        [Some("root"), Some("alice"), Some("reader"), None].map(|user| eu.channel(user));
    let prepare = PrepareTransactionRequest {
        name: "pay".into(),
        events: new("wageslips-1", "Paid"),
        ..Default::default()
    };
    let ticket =
        Transactions::new(root.clone()).prepare(prepare).await.unwrap().into_inner().ticket;

    let mut untested = methods();
    let status: Vec<Asked> = calls! { nobody, None;
        Cluster.status StatusRequest {};
        Events.give_up GiveUpRequest {};
        Groups.list_kafka ListKafkaGroupsRequest {};
    };
    for (calls, code) in [
        (forbidden(&alice, &ticket), Code::PermissionDenied),
        (of_writers(&reader), Code::PermissionDenied),
        (forbidden(&nobody, &ticket), Code::Unauthenticated),
        (lists(&nobody, Some("us")), Code::Unauthenticated),
        (status, Code::Unauthenticated),
    ] {
        for (method, answer) in calls {
            let answer = answer.await;
            assert!(
                answer.as_ref().is_err_and(|status| status.code() == code),
                "{method}: {answer:?}"
            );
            untested.remove(&method);
        }
    }
    assert_eq!(Vec::from_iter(untested), ["aggregatesoperatemany", "eventsappendmany"]);
    let append = Some(AppendRequest { events: new("wages-1", "Paid"), ..Default::default() });
    let many = Events::new(alice.clone())
        .append_many(stream::iter([AppendManyRequest { append, ..Default::default() }]))
        .await;
    assert!(
        format!("{:?}", many.unwrap().into_inner().message().await).contains("no role of alice")
    );
    let operations = Some(PrepareRequest { stream: "wages-1".into(), ..Default::default() });
    let operate = Some(OperateRequest { operations, ..Default::default() });
    let many = Aggregates::new(alice.clone())
        .operate_many(stream::iter([OperateManyRequest { operate, ..Default::default() }]))
        .await;
    assert!(
        format!("{:?}", many.unwrap().into_inner().message().await).contains("no role of alice")
    );

    for (channel, sees_wages) in [(&root, true), (&alice, false)] {
        for (method, answer) in
            [None, Some("us")].into_iter().flat_map(|region| lists(channel, region))
        {
            let answer = answer.await.unwrap();
            assert_eq!(answer.contains("wages"), sees_wages, "{method}: {answer}");
        }
    }
    for command in [
        "read --all",
        "read --all --backwards",
        "read --category wages --order global --backwards",
        "aggregate query wages",
    ] {
        let mut shown = String::new();
        eventually(command, || {
            shown = eu.done(&format!("{command} --user reader"));
            shown.contains("wages-2")
        });
        assert!(!shown.contains("wages-1"), "{command}: {shown}");
    }
}

#[tokio::test]
async fn each_verb_is_enough_for_its_work() {
    let (_dir, node) = Node::alone();
    for verb in ["append", "consume", "declare", "delete"] {
        node.user(verb, &[&format!("{verb} orders")]).await;
    }
    node.user("operate", &["operate"]).await;
    for (user, command) in [
        ("declare", "homes declare orders eu"),
        ("declare", "conflicts policy orders last-writer-wins"),
        ("append", "append orders-1 Placed --expect none"),
        ("consume", "groups create billing --category orders --count-losers"),
        ("consume", "groups consume billing --limit 1"),
        ("operate", "groups describe billing"),
        ("delete", "retention set --category orders --max-events 5 --yes"),
        ("delete", "delete orders-1"),
    ] {
        let other = if user == "append" { "delete" } else { "append" };
        node.refuses(&format!("{command} --user {other}"), "no role of");
        node.done(&format!("{command} --user {user}"));
    }
    let mut writer = Transactions::new(node.channel(Some("append")));
    let prepare = PrepareTransactionRequest {
        name: "own".into(),
        events: new("orders-2", "Placed"),
        ..Default::default()
    };
    let ticket = writer.prepare(prepare).await.unwrap().into_inner().ticket;
    writer
        .decide(DecideTransactionRequest { ticket, commit: Some(true), ..Default::default() })
        .await
        .unwrap();
}
