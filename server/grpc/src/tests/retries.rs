//! Retries of requests with an id, in a region that has their first attempts only on its disk.

use anabranch_proto::v1::access_client::AccessClient;
use anabranch_proto::v1::change_group_request::Change;
use anabranch_proto::v1::conflicts_client::ConflictsClient;
use anabranch_proto::v1::groups_client::GroupsClient;
use anabranch_proto::v1::transactions_client::TransactionsClient;
use anabranch_proto::v1::{self, access_setting};
use bytes::Bytes;

use super::cluster::Cluster;
use super::{append_of, event};

const ID: Bytes = Bytes::from_static(&[7; 16]);
const AGE_MS: u64 = 60_000;

async fn forgetful() -> Cluster {
    Cluster::start_remembering("eu", &["eu"], 1, Default::default(), 4096).await
}

async fn push_out_requests(cluster: &Cluster) {
    let mut events = cluster.events(0).await;
    for nth in 0..200 {
        let other = v1::NewEvent { id: vec![nth; 16].into(), ..event(&format!("other{nth}-1")) };
        events.append(append_of(vec![other])).await.unwrap();
    }
}

/// Sends a retry, which must succeed and write nothing.
async fn assert_repeated<T>(cluster: &Cluster, retry: impl Future<Output = tonic::Result<T>>) {
    let position = || cluster.shards[0].state().frontier().events();
    let before = position();
    assert_eq!(retry.await.err().map(|status| status.to_string()), None);
    assert_eq!(position(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_committed_transaction_is_not_prepared_again() {
    let cluster = forgetful().await;
    let mut transactions = TransactionsClient::new(cluster.channel(0).await);
    let first = v1::PrepareTransactionRequest {
        name: "sink".into(),
        events: vec![event("total-1")],
        id: ID,
        ..Default::default()
    };
    let ticket = transactions.prepare(first.clone()).await.unwrap().into_inner().ticket;
    let commit = v1::DecideTransactionRequest { ticket, commit: Some(true), ..Default::default() };
    transactions.decide(commit).await.unwrap();
    push_out_requests(&cluster).await;
    let retry = v1::PrepareTransactionRequest { first_sent_ms_ago: AGE_MS, ..first };
    assert_repeated(&cluster, transactions.prepare(retry)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_not_reset_again() {
    let cluster = forgetful().await;
    let mut groups = GroupsClient::new(cluster.channel(0).await);
    let settings = Some(Default::default());
    let create = v1::CreateGroupRequest { group: "mail".into(), settings, ..Default::default() };
    groups.create(create).await.unwrap();
    let end = v1::GroupStart { from: Some(v1::group_start::From::End(Default::default())) };
    let first = v1::ChangeGroupRequest {
        group: "mail".into(),
        change: Some(Change::Reset(end)),
        id: ID,
        ..Default::default()
    };
    groups.change(first.clone()).await.unwrap();
    push_out_requests(&cluster).await;
    let retry = v1::ChangeGroupRequest { first_sent_ms_ago: AGE_MS, ..first };
    assert_repeated(&cluster, groups.change(retry)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_is_not_granted_again() {
    let cluster = forgetful().await;
    let mut access = AccessClient::new(cluster.channel(0).await);
    let grant = v1::AccessSetting {
        holder: Some(access_setting::Holder::User("ann".into())),
        setting: Some(access_setting::Setting::HasRole("admin".into())),
        removed: false,
    };
    let first = v1::ChangeAccessRequest { changes: vec![grant], id: ID, ..Default::default() };
    access.change(first.clone()).await.unwrap();
    push_out_requests(&cluster).await;
    let retry = v1::ChangeAccessRequest { first_sent_ms_ago: AGE_MS, ..first };
    assert_repeated(&cluster, access.change(retry)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conflict_is_not_resolved_again() {
    let cluster = forgetful().await;
    let appended = cluster.events(0).await.append(append_of(vec![event("seat-1")])).await;
    let winner = appended.unwrap().into_inner().first;
    let mut conflicts = ConflictsClient::new(cluster.channel(0).await);
    let first =
        v1::ResolveRequest { stream: "seat-1".into(), winner, id: ID, ..Default::default() };
    conflicts.resolve(first.clone()).await.unwrap();
    push_out_requests(&cluster).await;
    let retry = v1::ResolveRequest { first_sent_ms_ago: AGE_MS, ..first };
    assert_repeated(&cluster, conflicts.resolve(retry)).await;
}
