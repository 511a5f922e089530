use anabranch_proto::convert::{LEADER, never_sent};
use anabranch_proto::v1::{FetchRequest, FetchResponse};
use tokio::io::{DuplexStream, duplex};
use tokio::join;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::*;
use crate::failure::is_in_doubt;

/// Returns an open lane, and the node's end of it.
async fn lane(keep_alive: Duration) -> (Lane, Wire<DuplexStream>) {
    let (client, node) = duplex(1_000);
    let lane = Lane::open(Wire::open(client, "", 1_000), keep_alive);
    let (mut node, _) = Wire::accept(node).await.unwrap();
    assert!(fetch(&lane, 0).await.is_none(), "the node has not agreed yet");
    node.greet();
    node.flush().await.unwrap();
    while !lane.is_open.load(Ordering::Relaxed) {
        yield_now().await;
    }
    (lane, node)
}

async fn fetch(lane: &Lane, credits: u32) -> Option<Result<FetchResponse, Status>> {
    lane.call(&FetchRequest { credits, ..Default::default() }, None).await
}

async fn head(node: &mut Wire<DuplexStream>) -> Head {
    node.next(true).await.unwrap().unwrap().0
}

async fn send(node: &mut Wire<DuplexStream>, to: Head, kind: u8, message: &impl Message) {
    node.put(Head { kind, ..to }.frame(message));
    node.flush().await.unwrap();
}

#[tokio::test]
async fn each_call_gets_its_own_answer_in_any_order() {
    let (lane, mut node) = lane(USED_FOR).await;
    let answer = FetchResponse { timeout_ms: 7, ..Default::default() };
    let leader = "node-2:4000".to_owned();
    let failed = Failed { code: Code::Unavailable.into(), leader, ..Default::default() };
    let answering = async {
        let [first, second] = [head(&mut node).await, head(&mut node).await];
        send(&mut node, second, FAILED, &failed).await;
        send(&mut node, first, ANSWER, &answer).await;
    };
    let (first, second, ()) = join!(biased; fetch(&lane, 1), fetch(&lane, 2), answering);
    assert_eq!(first.unwrap().unwrap(), answer);
    assert_eq!(second.unwrap().unwrap_err().metadata().get(LEADER).unwrap(), "node-2:4000");
}

#[tokio::test]
async fn a_call_that_was_sent_is_in_doubt_when_the_lane_ends_and_later_ones_go_by_grpc() {
    let (lane, mut node) = lane(USED_FOR).await;
    let (sent, _) = join!(fetch(&lane, 1), async move { head(&mut node).await });
    let status = sent.unwrap().unwrap_err();
    assert!(is_in_doubt(&status) && !never_sent(&status), "{status}");
    assert!(lane.has_ended() && fetch(&lane, 2).await.is_none());
}

#[tokio::test]
async fn a_call_that_is_not_taken_ends_the_lane_after_the_answers_to_earlier_ones() {
    let (lane, mut node) = lane(USED_FOR).await;
    let refused = async {
        assert!(fetch(&lane, 2).await.is_none());
        assert!(lane.has_ended());
    };
    let answering = async {
        let [first, second] = [head(&mut node).await, head(&mut node).await];
        send(&mut node, second, NOT_TAKEN, &()).await;
        send(&mut node, first, ANSWER, &()).await;
        assert!(node.next(true).await.is_err(), "the client closes the connection");
    };
    let (first, (), ()) = join!(biased; fetch(&lane, 1), refused, answering);
    first.unwrap().unwrap();
}

#[tokio::test]
async fn the_node_hears_of_a_call_that_is_dropped() {
    let (lane, mut node) = lane(USED_FOR).await;
    let sent = tokio::select! {
        _ = fetch(&lane, 1) => unreachable!("there is no answer"),
        sent = head(&mut node) => sent,
    };
    assert_eq!(head(&mut node).await, Head::new(CANCEL, sent.number));
}

#[tokio::test]
async fn a_node_that_owes_an_answer_is_waited_for_as_long_as_it_replies_to_pings() {
    let (lane, mut node) = lane(Duration::from_millis(300)).await;
    let replying = async {
        head(&mut node).await;
        for _ in 0..3 {
            let ping = head(&mut node).await;
            assert_eq!(ping.kind, PING);
            send(&mut node, ping, PING, &()).await;
        }
    };
    let (answer, ()) = timeout(USED_FOR, async { join!(fetch(&lane, 1), replying) }).await.unwrap();
    assert!(is_in_doubt(&answer.unwrap().unwrap_err()));
}

#[tokio::test(start_paused = true)]
async fn a_lane_ends_after_its_time_whether_it_has_opened_or_not() {
    let second = Duration::from_secs(1);
    let refused = std::future::ready(Err(io::ErrorKind::ConnectionRefused.into()));
    let (open, mut node) = lane(second).await;
    let lanes = [open, Lane::open::<DuplexStream>(refused, second)];
    sleep(USED_FOR - second).await;
    assert_eq!(lanes.each_ref().map(Lane::has_ended), [false; 2]);
    sleep(2 * second).await;
    assert_eq!(lanes.each_ref().map(Lane::has_ended), [true; 2]);
    assert!(node.next(true).await.is_err(), "the client closes the connection");
}
