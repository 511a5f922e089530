//! A hostile client of a real node on this machine. The first byte of an input chooses a method of the API, and the others
//! are its request. The node keeps what earlier inputs did, so a panic may need the whole round to come again.

use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

use anabranch_core::query::tag_key;
use anabranch_local::Plan;
use anabranch_local::wait::until;
use anabranch_proto::v1::DESCRIPTORS;
use anabranch_server::hex::from_hex;
use anabranch_server::node::{Environment, Node};
use anyhow::Result;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MapKey, MessageDescriptor, Value};
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt;

use crate::{Target, contents, formats};

/// Time for a call. Many wait for events that never come.
const CALL_WITHIN: Duration = Duration::from_millis(10);
const REQUESTS_OF_EACH_METHOD: usize = 200;
const NUMBERS: [u64; 10] = [0, 1, 1, 1, 2, 3, 100, u32::MAX as u64, u64::MAX / 2, u64::MAX];

pub fn calls(random: &mut SmallRng) -> Result<Target> {
    let mut pool = DescriptorPool::decode(DESCRIPTORS)?;
    pool.decode_file_descriptor_set(anabranch_proto::kurrentdb::DESCRIPTORS)?;
    let methods: Vec<_> =
        pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()).collect();
    let mut blobs = [
        contents("replication/core/recorded/cursor")?,
        contents("replication/core/recorded/session")?,
        contents("replication/core/recorded/group-receipt")?,
        contents("examples/schemas/")?,
    ]
    .concat();
    blobs.extend([Bytes::from_static(&[7; 16]), "{}".into()]);
    let mut maker = Maker { random, blobs, definitions: formats::definitions()? };
    let mut seeds = Vec::new();
    for (nth, method) in (0..).zip(&methods) {
        seeds.extend((0..REQUESTS_OF_EACH_METHOD).map(|_| {
            Bytes::from([vec![nth], maker.message(method.input(), 0).encode_to_vec()].concat())
        }));
    }
    let running = Running::start()?;
    let channel = {
        let _within = running.runtime.enter();
        Endpoint::from_shared(format!("http://{}", running.api))?.connect_lazy()
    };
    Target::new(seeds, move |input| {
        let running = &running;
        let Some((nth, request)) = input.split_first() else { return false };
        let method = &methods[usize::from(*nth) % methods.len()];
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        running
            .runtime
            .block_on(async { timeout(CALL_WITHIN, call(channel.clone(), path, request)).await })
            == Ok(Some(true))
    })
}

/// Alters requests that librdkafka has sent. A connection is used until the node closes it, or does not answer at once.
pub fn kafka_requests(_: &mut SmallRng) -> Result<Target> {
    let seeds = include_str!("../kafka-requests.txt").lines().filter_map(from_hex).collect();
    let running = Running::start()?;
    let mut open: Option<TcpStream> = None;
    Target::new(seeds, move |request| {
        let running = &running;
        let asking = async {
            let mut stream = match open.take() {
                Some(stream) => stream,
                None => TcpStream::connect(&running.kafka).await?,
            };
            stream
                .write_all(&[&(request.len() as u32).to_be_bytes()[..], &request].concat())
                .await?;
            let mut answer = vec![0; stream.read_u32().await? as usize];
            stream.read_exact(&mut answer).await.map(|_| stream)
        };
        open = running.runtime.block_on(async { timeout(CALL_WITHIN, asking).await.ok()?.ok() });
        open.is_some()
    })
}

/// A node with its addresses.
struct Running {
    runtime: Runtime,
    api: String,
    kafka: String,
    _kept: (Node, tempfile::TempDir),
}

impl Running {
    fn start() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        // Each round starts new nodes, so it must not claim ports for the life of the process.
        let listeners = [
            TcpListener::bind("127.0.0.1:0")?,
            TcpListener::bind("127.0.0.1:0")?,
            TcpListener::bind("127.0.0.1:0")?,
        ];
        let [api, raft, kafka] = listeners.map(|listener| listener.local_addr());
        let gossip = UdpSocket::bind("127.0.0.1:0")?.local_addr()?;
        let kafka = kafka?.to_string();
        // A plan has no access control, so the calls reach the code behind the door.
        let mut plan = Plan::new("fuzz", dir.path());
        plan.add("eu", [[api?, raft?, gossip]]);
        plan.common.listen.kafka = Some(kafka.clone());
        let config = plan.install(0)?.remove(0).validate()?.with_master_key(Some([1; 32].into()));
        let node = runtime.block_on(Node::start(config, Environment::system()))?;
        let is_ready =
            async || node.shards().values().all(|shard| shard.why_not_healthy().is_none());
        runtime.block_on(until("the node becomes ready", is_ready));
        Ok(Self { runtime, api: plan.members(0)[0].api.clone(), kafka, _kept: (node, dir) })
    }
}

/// Returns true if the call has an answer that is not an error.
async fn call(channel: Channel, path: String, request: &[u8]) -> Option<bool> {
    let framed = Bytes::from([&[0][..], &(request.len() as u32).to_be_bytes(), request].concat());
    let request = http::Request::post(path)
        .header("content-type", "application/grpc")
        .body(Body::new(Full::new(framed)))
        .ok()?;
    Some(channel.oneshot(request).await.ok()?.into_body().frame().await?.ok()?.is_data())
}

/// Maker of requests whose fields often have values that fit together.
struct Maker<'a> {
    random: &'a mut SmallRng,
    blobs: Vec<Bytes>,
    definitions: Vec<String>,
}

impl Maker<'_> {
    fn message(&mut self, descriptor: MessageDescriptor, depth: u32) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields().filter(|field| !field.is_map() && depth < 5) {
            let is_needed = matches!(field.kind(), Kind::String)
                || matches!(field.name(), "events" | "items")
                || field.full_name() == "anabranch.v1.AppendCondition.query";
            if self.random.random_bool(if is_needed { 0.9 } else { 0.3 }) {
                let value = self.value(field.name(), field.kind(), depth);
                message.set_field(
                    &field,
                    if field.is_list() { Value::List(vec![value]) } else { value },
                );
            }
        }
        if message.has_field_by_name("condition") {
            message.clear_field_by_name("stream");
        }
        if descriptor.full_name() == "anabranch.v1.NewEvent" && self.random.random_bool(0.5) {
            let tag = (MapKey::String(tag_key(&self.text("tags"))), Value::String(String::new()));
            message.set_field_by_name("metadata", Value::Map([tag].into()));
        }
        message
    }

    fn value(&mut self, name: &str, kind: Kind, depth: u32) -> Value {
        let number = *NUMBERS.choose(self.random).expect("not empty");
        match kind {
            Kind::Message(descriptor) => Value::Message(self.message(descriptor, depth + 1)),
            Kind::String => Value::String(self.text(name)),
            Kind::Bytes => Value::Bytes(self.blobs.choose(self.random).expect("not empty").clone()),
            Kind::Bool => Value::Bool(true),
            Kind::Enum(_) => Value::EnumNumber(self.random.random_range(0..4)),
            Kind::Uint32 | Kind::Fixed32 => Value::U32(number as u32),
            Kind::Uint64 | Kind::Fixed64 => Value::U64(number),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(number as i64),
            other => Value::default_value(&other),
        }
    }

    fn text(&mut self, name: &str) -> String {
        let texts: &[&str] = match name {
            "definition" => {
                return self.definitions.choose(self.random).expect("not empty").clone();
            }
            "stream" => &[
                "stock-1",
                "stock-2",
                "wallet-1",
                "cart-1",
                "cart-1",
                "$regions",
                "$schema-cart",
                "$group-a",
                "$class-cart",
                "$retention-cart",
            ],
            "category" | "after" | "prefix" | "streams" => &["stock", "wallet", "cart", "cart"],
            "type" | "types" => &[
                "Added",
                "Added",
                "$operations",
                "$rights",
                "$resolved",
                "$stream-deleted",
                "SchemaSet",
                "GroupStarted",
            ],
            "region" | "home" | "to" => &["eu", "eu", "us"],
            "operations" | "statements" => &["on_hand += 5", "tags add \"a\"", "notes append 1"],
            "verb" => &["read", "administer"],
            "field" => &["on_hand", "tags"],
            _ => &["a", "b", "1"],
        };
        (*texts.choose(self.random).expect("not empty")).to_owned()
    }
}
