//! Terms that no election can have reached.

use anabranch_core::Format;
use anabranch_core::codec::Put;
use anabranch_proto::internal::{Frame, raft_client::RaftClient};
use bytes::Bytes;
use futures_util::stream;
use tonic::{Code, Status};

use crate::cluster::Cluster;

/// Last term but one. After the next term there are no more.
const LAST: u64 = u64::MAX - 1;
const STRANGER: u64 = 9;

fn frame(body: Vec<u8>) -> Frame {
    let region = "eu".to_owned();
    Frame {
        region,
        from: STRANGER,
        to: 1,
        body: body.into(),
        reads: Format::NEWEST.0.into(),
        ..Frame::default()
    }
}

fn put_log_id(out: &mut Vec<u8>, term: u64) {
    [term, STRANGER, 1 << 40].into_iter().for_each(|part| out.put_varint(part));
}

/// Returns a request for a vote that claims to come from a leadership transfer, with a longer log than any
/// other.
fn vote(term: u64) -> Frame {
    let mut body = Vec::new();
    [term, STRANGER].into_iter().for_each(|part| body.put_varint(part));
    body.put(&[0, 1]);
    put_log_id(&mut body, term);
    body.put_byte(1);
    frame(body)
}

/// Returns an append from a leader of `term`, with one blank entry of term `entry`.
fn append(term: u64, entry: u64) -> Frame {
    let mut body = Vec::new();
    [term, STRANGER].into_iter().for_each(|part| body.put_varint(part));
    body.put(&[1, 0, 0, 1]);
    put_log_id(&mut body, entry);
    body.put(&[0, 0]);
    frame(body)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_with_an_absurd_term_does_not_end_the_region() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[&1];
    let term = node.group().status().term;
    let mut client = RaftClient::connect(format!("http://{}", node.address)).await.unwrap();
    let check = |refused: Status| {
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
        assert!(refused.message().contains("no election can have reached it"), "{refused:?}");
    };
    check(client.vote(vote(LAST)).await.unwrap_err());
    check(client.pre_vote(vote(LAST)).await.unwrap_err());
    for hostile in [append(LAST, LAST), append(term, LAST)] {
        let mut replies = client.append(stream::iter([hostile])).await.unwrap().into_inner();
        check(replies.message().await.unwrap_err());
    }
    assert_eq!(node.group().status().term, term);
    cluster.write(Bytes::from("it goes on")).await.unwrap();
}
