//! Anabranch, through the protocol of KurrentDB's clients. Each writer has one call of BatchAppend, as in Node and .NET.
//! Every event has an id, because that protocol demands it.

use std::path::Path;

use anabranch_proto::kurrentdb::read_request::Options;
use anabranch_proto::kurrentdb::read_response::Content;
use anabranch_proto::kurrentdb::streams_client::StreamsClient;
use anabranch_proto::kurrentdb::{self as wire, Empty};
use anabranch_server::kurrentdb::event::named;
use anyhow::{Context as _, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream;
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::transport::Channel;

use super::grpc::connect_to_leader;
use super::peer::{LAG_STREAM, Peer, Running, Subscriber};
use crate::target::Target;
use crate::writers::Writer;

/// First port. The ports for the API, Raft and gossip are 100 apart.
const FIRST_PORT: u16 = 19_100;

/// One node of Anabranch.
pub struct KurrentDbProtocol;

#[async_trait]
impl Peer for KurrentDbProtocol {
    fn name(&self) -> &'static str {
        "our KurrentDB protocol"
    }
    fn missing(&self) -> Option<String> {
        None
    }
    async fn start(&self, folder: &Path) -> anyhow::Result<Box<dyn Running>> {
        Ok(Box::new(Node(Target::start_at(1, 1, folder, FIRST_PORT)?)))
    }
}

struct Node(Target);

async fn streams(target: &Target) -> anyhow::Result<StreamsClient<Channel>> {
    Ok(StreamsClient::new(connect_to_leader(target).await?))
}

async fn read(target: &Target, options: Options) -> anyhow::Result<Streaming<wire::ReadResponse>> {
    let request = wire::ReadRequest { options: Some(options) };
    Ok(streams(target).await?.read(request).await?.into_inner())
}

/// Returns a writer with its own connection.
pub(super) async fn writer(target: &Target) -> anyhow::Result<Box<dyn Writer>> {
    let (asks, mut asked) = mpsc::channel(1);
    let requests = stream::poll_fn(move |cx| asked.poll_recv(cx));
    let answers = streams(target).await?.batch_append(requests).await?.into_inner();
    Ok(Box::new(Batches { asks, answers, writer: rand::random(), ids: 0 }))
}

/// Reads `$all`. Returns the number of events.
pub(super) async fn replay(target: &Target) -> anyhow::Result<u64> {
    let all = Options { all: Some(Default::default()), ..Options::default() };
    let mut responses = read(target, all).await?;
    let mut events = 0;
    while let Some(response) = responses.message().await? {
        events += u64::from(matches!(response.content, Some(Content::Event(_))));
    }
    Ok(events)
}

#[async_trait]
impl Running for Node {
    fn pids(&self) -> anyhow::Result<Vec<u32>> {
        self.0.pids()
    }
    async fn writer(&self) -> anyhow::Result<Box<dyn Writer>> {
        writer(&self.0).await
    }
    async fn replay(&self) -> anyhow::Result<u64> {
        replay(&self.0).await
    }
    async fn subscriber(&self) -> anyhow::Result<Box<dyn Subscriber>> {
        let stream = Some(wire::StreamStart {
            stream: named(LAG_STREAM),
            end: Some(Empty {}),
            ..Default::default()
        });
        let options = Options { stream, subscription: Some(Empty {}), ..Options::default() };
        Ok(Box::new(read(&self.0, options).await?))
    }
}

struct Batches {
    asks: mpsc::Sender<wire::BatchRequest>,
    answers: Streaming<wire::BatchResponse>,
    writer: i64,
    ids: i64,
}

impl Batches {
    fn next_id(&mut self) -> Option<wire::Uuid> {
        self.ids += 1;
        Some(wire::Uuid {
            halves: Some(wire::uuid::Halves { high: self.writer, low: self.ids }),
            text: None,
        })
    }
}

#[async_trait]
impl Writer for Batches {
    async fn append(&mut self, stream: &str, payloads: Vec<Bytes>) -> anyhow::Result<()> {
        let system = [("type", "Happened"), ("content-type", "application/octet-stream")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()));
        let event = |data| wire::NewEvent {
            id: self.next_id(),
            system: system.clone().into(),
            metadata: Bytes::new(),
            data,
        };
        let events = payloads.into_iter().map(event).collect();
        let expectation = Some(wire::Expectation {
            stream: named(stream),
            any: Some(Empty {}),
            ..Default::default()
        });
        let id = self.next_id();
        self.asks.send(wire::BatchRequest { id, expectation, events, is_final: true }).await?;
        let answer = self.answers.message().await?.context("the call has ended")?;
        ensure!(answer.appended.is_some(), "{:?}", answer.error);
        Ok(())
    }
}

#[async_trait]
impl Subscriber for Streaming<wire::ReadResponse> {
    async fn next(&mut self) -> anyhow::Result<Bytes> {
        loop {
            if let Some(Content::Event(one)) =
                self.message().await?.context("the subscription has ended")?.content
            {
                return Ok(one.event.context("a link has no event")?.data);
            }
        }
    }
}
