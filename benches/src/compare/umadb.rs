//! UmaDB with one node, over gRPC. A batch is one `Append` without a condition, and the stream is a tag. The
//! server syncs before it answers, and combines the appends of several clients.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use async_trait::async_trait;
use bytes::{Buf as _, Bytes};
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::grpc;
use super::peer::{Decider, LAG_STREAM, Peer, Running, Subscriber, Tagged, fetched};
use super::servers::Servers;
use crate::writers::Writer;

const PORT: u16 = 19_400;
/// Number of events in one message of a replay.
const AT_ONCE: u32 = 1_000;
const APPEND: &str = "/umadb.v1.DCB/Append";
const READ: &str = "/umadb.v1.DCB/Read";
const SUBSCRIBE: &str = "/umadb.v1.DCB/Subscribe";
const HEAD: &str = "/umadb.v1.DCB/Head";

/// Store with the server that `benches/peers.sh` downloads. It is the Rust server, inside the Python package.
pub struct UmaDb {
    binary: PathBuf,
}

impl UmaDb {
    /// Returns the store with its binary below the peers' folder.
    pub fn below(peers: &Path) -> Self {
        Self { binary: peers.join("venv/bin/umadb") }
    }

    fn start_at(&self, folder: &Path, port: u16) -> anyhow::Result<Box<dyn Running>> {
        let data = folder.join("uma.db").display().to_string();
        let args = ["--listen".into(), format!("127.0.0.1:{port}"), "--db-path".into(), data];
        let servers = Servers::start(&self.binary, folder, "umadb", |_| {}, &[args.into()])?;
        Ok(Box::new(Started { servers, port }))
    }
}

#[async_trait]
impl Peer for UmaDb {
    fn name(&self) -> &'static str {
        "UmaDB"
    }
    fn missing(&self) -> Option<String> {
        fetched(&self.binary)
    }
    async fn start(&self, folder: &Path) -> anyhow::Result<Box<dyn Running>> {
        self.start_at(folder, PORT)
    }
    fn start_with_tags(&self, folder: &Path, nth: u16) -> anyhow::Result<Option<Box<dyn Running>>> {
        self.start_at(folder, PORT + nth).map(Some)
    }
}

struct Started {
    servers: Servers,
    port: u16,
}

#[async_trait]
impl Running for Started {
    fn pids(&self) -> anyhow::Result<Vec<u32>> {
        self.servers.pids()
    }
    async fn writer(&self) -> anyhow::Result<Box<dyn Writer>> {
        Ok(Box::new(Connection(grpc::connect(&[self.port]).await?)))
    }
    async fn replay(&self) -> anyhow::Result<u64> {
        let channel = grpc::connect(&[self.port]).await?;
        let asks = ReadRequest { query: None, start: None, batch_size: Some(AT_ONCE) };
        let mut pages: Streaming<Events> = grpc::stream(&channel, READ, once(asks)).await?;
        let mut read = 0;
        while let Some(page) = pages.message().await? {
            for event in page.events {
                read += 1;
                let at = event.position;
                ensure!(at == read, "event {read} is at position {at}");
                event.event.context("a position without an event")?;
            }
        }
        Ok(read)
    }
    async fn subscriber(&self) -> anyhow::Result<Box<dyn Subscriber>> {
        let channel = grpc::connect(&[self.port]).await?;
        let head: Head = grpc::call(&channel, HEAD, Nothing {}).await?;
        let query = Some(by_tag(LAG_STREAM));
        let asks = SubscribeRequest { query, after: head.position, batch_size: None };
        let pages = grpc::stream(&channel, SUBSCRIBE, once(asks)).await?;
        Ok(Box::new(Subscribed { pages, come: Vec::new().into_iter() }))
    }
    async fn decider(&self) -> anyhow::Result<Box<dyn Decider>> {
        Ok(Box::new(Connection(grpc::connect(&[self.port]).await?)))
    }
}

fn by_tag(tag: &str) -> Query {
    Query { items: vec![QueryItem { types: Vec::new(), tags: vec![tag.to_owned()] }] }
}

/// Returns a stream with a single request.
fn once<M: Send + 'static>(message: M) -> impl tonic::IntoStreamingRequest<Message = M> {
    tonic::codegen::tokio_stream::once(message)
}

struct Connection(Channel);

impl Connection {
    async fn send(&self, events: Vec<Tagged>, condition: Option<Condition>) -> anyhow::Result<()> {
        let event = |Tagged { tag, payload }| Event {
            event_type: "Measured".to_owned(),
            tags: vec![tag],
            data: payload,
        };
        let asks = AppendRequest { events: events.into_iter().map(event).collect(), condition };
        let done: Appended = grpc::call(&self.0, APPEND, asks).await?;
        ensure!(done.position > 0, "the server returned no position for the append");
        Ok(())
    }
}

#[async_trait]
impl Writer for Connection {
    async fn append(&mut self, stream: &str, payloads: Vec<Bytes>) -> anyhow::Result<()> {
        let event = |payload| Tagged { tag: stream.to_owned(), payload };
        self.send(payloads.into_iter().map(event).collect(), None).await
    }
}

#[async_trait]
impl Decider for Connection {
    async fn append_all(&mut self, events: Vec<Tagged>) -> anyhow::Result<()> {
        self.send(events, None).await
    }
    async fn read(&mut self, tag: &str) -> anyhow::Result<(u64, Bytes)> {
        let asks = ReadRequest { query: Some(by_tag(tag)), start: None, batch_size: Some(AT_ONCE) };
        let mut pages: Streaming<Events> = grpc::stream(&self.0, READ, once(asks)).await?;
        let mut read = 0;
        let mut head = None;
        while let Some(page) = pages.message().await? {
            read += page.events.len() as u64;
            head = page.head.or(head);
        }
        let head = head.context("a read without a head")?;
        Ok((read, Bytes::copy_from_slice(&head.to_be_bytes())))
    }
    async fn append_if(&mut self, event: Tagged, after: Option<Bytes>) -> anyhow::Result<bool> {
        let after = after.map(|mut head| head.get_u64());
        let condition = Condition { query: Some(by_tag(&event.tag)), after };
        let Err(error) = self.send(vec![event], Some(condition)).await else { return Ok(true) };
        match error.downcast_ref().map(Status::code) {
            Some(Code::FailedPrecondition) => Ok(false),
            _ => Err(error),
        }
    }
}

struct Subscribed {
    pages: Streaming<Events>,
    come: std::vec::IntoIter<Sequenced>,
}

#[async_trait]
impl Subscriber for Subscribed {
    async fn next(&mut self) -> anyhow::Result<Bytes> {
        loop {
            if let Some(event) = self.come.next() {
                return Ok(event.event.context("a position without an event")?.data);
            }
            let page = self.pages.message().await?.context("the subscription ended")?;
            self.come = page.events.into_iter();
        }
    }
}

// Messages of umadb.v1 0.7, with only the fields that are used here.

#[derive(Clone, PartialEq, prost::Message)]
struct Event {
    #[prost(string, tag = "1")]
    event_type: String,
    #[prost(string, repeated, tag = "2")]
    tags: Vec<String>,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Sequenced {
    #[prost(uint64, tag = "1")]
    position: u64,
    #[prost(message, optional, tag = "2")]
    event: Option<Event>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Events {
    #[prost(message, repeated, tag = "1")]
    events: Vec<Sequenced>,
    #[prost(uint64, optional, tag = "2")]
    head: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AppendRequest {
    #[prost(message, repeated, tag = "1")]
    events: Vec<Event>,
    #[prost(message, optional, tag = "2")]
    condition: Option<Condition>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Condition {
    #[prost(message, optional, tag = "1")]
    query: Option<Query>,
    #[prost(uint64, optional, tag = "2")]
    after: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Appended {
    #[prost(uint64, tag = "1")]
    position: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct QueryItem {
    #[prost(string, repeated, tag = "1")]
    types: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    tags: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Query {
    #[prost(message, repeated, tag = "1")]
    items: Vec<QueryItem>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ReadRequest {
    #[prost(message, optional, tag = "1")]
    query: Option<Query>,
    #[prost(uint64, optional, tag = "2")]
    start: Option<u64>,
    #[prost(uint32, optional, tag = "6")]
    batch_size: Option<u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SubscribeRequest {
    #[prost(message, optional, tag = "1")]
    query: Option<Query>,
    #[prost(uint64, optional, tag = "2")]
    after: Option<u64>,
    #[prost(uint32, optional, tag = "3")]
    batch_size: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Nothing {}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Head {
    #[prost(uint64, optional, tag = "1")]
    position: Option<u64>,
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn an_append_is_encoded_as_its_contract_says() {
        let event = Event {
            event_type: "T".into(),
            tags: vec!["s".into()],
            data: Bytes::from_static(b"\x07"),
        };
        let bytes = AppendRequest { events: vec![event], condition: None }.encode_to_vec();
        // Field 1, nine bytes: a string T as 1, a string s as 2, a byte 7 as 3.
        assert_eq!(bytes, b"\x0a\x09\x0a\x01T\x12\x01s\x1a\x01\x07");
    }
}
