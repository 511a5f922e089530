//! Limits on what one caller can make a node hold, seen through the account that counts it.

use anabranch_base::admission::Caller;
use anabranch_gateway::Settings;
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_proto::v1::read_request::{All, Target};
use anabranch_proto::v1::read_response::Frame;
use anabranch_proto::v1::{self, NewEvent};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

use super::cluster::{Cluster, SOON};
use super::{append_of, event};

const MIB: usize = 1024 * 1024;

fn settings(held_bytes_max: usize) -> Settings {
    Settings { held_bytes_max, ..Settings::default() }
}

/// An append of one event of 1 MiB.
fn large() -> v1::AppendRequest {
    append_of(vec![NewEvent { payload: vec![7; MIB].into(), ..event("cart-1") }])
}

/// The interface as somebody at another address sees it.
async fn from_elsewhere(cluster: &Cluster, last: u8) -> EventsClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.addresses[0])).unwrap();
    let endpoint = endpoint.local_address(Some([127, 0, 0, last].into()));
    EventsClient::new(endpoint.connect().await.unwrap()).max_decoding_message_size(usize::MAX)
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let late = Instant::now() + SOON;
    while !holds() {
        assert!(Instant::now() < late, "{what}");
        sleep(std::time::Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_that_wait_for_a_silent_region_leave_their_room_to_others() {
    let cluster = Cluster::start_region("eu", &["eu", "us"], 1, settings(8 * MIB)).await;
    let mut events = cluster.events(0).await;
    timeout(SOON, events.append(append_of(vec![event("cart-1")]))).await.unwrap().unwrap();
    let position = || cluster.shards[0].state().region(|region| region.position());
    let mut waiting = Vec::new();
    for nth in 1..=10 {
        let mut events = events.clone();
        let append = v1::AppendRequest { regions: 2, ..large() };
        waiting.push(tokio::spawn(async move { events.append(append).await }));
        until("it is written", || position() > nth || waiting[nth as usize - 1].is_finished())
            .await;
    }
    assert!(waiting.iter().all(|append| !append.is_finished()), "none was refused");
    events.append(large()).await.unwrap();
    until("10 MiB are waited for, and hardly any is held", || {
        cluster.apis[0].gateway.admission().held() < MIB
    })
    .await;
    waiting.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_whose_answers_nobody_takes_hold_their_callers_share_and_others_read_on() {
    const EVENTS: usize = 8;
    let cluster = Cluster::start_with(1, settings(16 * MIB)).await;
    let mut greedy = from_elsewhere(&cluster, 2).await;
    let mut other = from_elsewhere(&cluster, 3).await;
    let read = || v1::ReadRequest { target: Some(Target::All(All {})), ..Default::default() };
    let mut unread = Vec::new();
    for _ in 0..40 {
        let followed = v1::ReadRequest { follow: true, ..read() };
        unread.push(greedy.read(followed).await.unwrap().into_inner());
    }
    for _ in 0..EVENTS {
        timeout(SOON, other.append(large())).await.unwrap().unwrap();
    }
    let admission = cluster.apis[0].gateway.admission();
    let account = admission.account(Caller::Address([127, 0, 0, 2].into()));
    until("the share is used up", || account.held() >= 4 * MIB).await;
    let mut frames = other.read(read()).await.unwrap().into_inner();
    let mut events = 0;
    while let Some(frame) = timeout(SOON, frames.message()).await.unwrap().unwrap() {
        if let Some(Frame::Batch(batch)) = frame.frame {
            events += batch.events.len();
        }
    }
    assert_eq!(events, EVENTS);
    // A share is 4 MiB, and each of the four steps that go on at once may have found an event more. An event counts
    // twice while the reader still has it and its encoded frame waits.
    assert!(account.held() < 17 * MIB, "{} bytes", account.held());
    drop((unread, greedy));
    until("all is given back", || account.held() == 0).await;
}

/// Takes frames until `wanted` events have come. None may be skipped.
async fn take(frames: &mut Streaming<v1::ReadResponse>, wanted: u64) -> Result<(), Status> {
    let mut next = 0;
    while next < wanted {
        let frame = timeout(4 * SOON, frames.message()).await.expect("the read moves")?;
        if let Some(Frame::Batch(batch)) = frame.expect("only an error ends it early").frame {
            for event in batch.events {
                assert_eq!(event.revision, next);
                next += 1;
            }
        }
    }
    Ok(())
}

/// Lets subscribers stall, while their caller appends and reads. Returns the errors that they get afterwards.
async fn stall(subscribers: usize) -> Vec<Status> {
    const ROUNDS: u64 = 4;
    let settings = Settings::default();
    let bytes_max = settings.held_bytes_max;
    let cluster = Cluster::start_with(1, settings).await;
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.addresses[0])).unwrap();
    let endpoint =
        endpoint.initial_stream_window_size(1 << 16).initial_connection_window_size(1 << 30);
    let mut client = EventsClient::new(endpoint.connect().await.unwrap());
    let read = |follow| v1::ReadRequest {
        target: Some(Target::All(All {})),
        follow,
        ..Default::default()
    };
    let mut stalled = Vec::new();
    for _ in 0..subscribers {
        stalled.push(client.read(read(true)).await.unwrap().into_inner());
    }
    for round in 1..=ROUNDS {
        client.append(large()).await.unwrap();
        client.append(append_of(vec![event("cart-1")])).await.unwrap();
        take(client.read(read(false)).await.unwrap().get_mut(), 2 * round).await.unwrap();
        assert!(cluster.apis[0].gateway.admission().held() < bytes_max / 2);
    }
    let resumed = stalled.iter_mut().map(|frames| take(frames, 2 * ROUNDS));
    join_all(resumed).await.into_iter().filter_map(Result::err).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_subscribers_keep_no_turns_from_their_callers_other_reads() {
    let errors = stall(15).await;
    assert!(errors.is_empty(), "{errors:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_subscribers_that_fill_the_share_give_way_and_are_told() {
    let errors = stall(80).await;
    assert!(!errors.is_empty());
    for error in errors {
        assert_eq!(error.code(), Code::Unavailable, "{error:?}");
        assert!(error.message().contains("stopped reading"), "{error:?}");
    }
}
