//! An idempotent producer of Kafka's protocol, which sends one batch in each request.
//!
//! Source: <https://kafka.apache.org/protocol>.

use std::net::Ipv4Addr;

use anyhow::ensure;
use async_trait::async_trait;
use bytes::{Buf, BufMut, Bytes};
use prost::encoding::encode_varint;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::writers::Writer;

const TOPIC: &str = "load";
pub(super) const PARTITIONS: u32 = 8;
/// Keys and versions of the requests.
const PRODUCE: [i16; 2] = [0, 3];
const METADATA: [i16; 2] = [3, 4];
const INIT_PRODUCER_ID: [i16; 2] = [22, 0];
/// Length of a text that is absent.
const NULL: i16 = -1;
const ACKS_ALL: i16 = -1;
/// Timestamp of all records.
const RECORD_MS: u64 = 1_767_225_600_000;
const TIMEOUT_MS: i32 = 30_000;

/// Writer with its own connection. It writes to the partitions in turn.
pub(super) struct Producer {
    socket: TcpStream,
    /// Id and epoch, as the node has sent them.
    identity: Bytes,
    /// Next sequence for each partition.
    sequences: [u32; PARTITIONS as usize],
    partition: usize,
}

impl Producer {
    /// Connects, and lets the node create the topic.
    pub(super) async fn connect(port: u16) -> anyhow::Result<Self> {
        let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        socket.set_nodelay(true)?;
        let mut topics = Vec::new();
        put_topic(&mut topics);
        topics.put_u8(true.into());
        call(&mut socket, METADATA, &topics).await?;
        let no_transaction = [&NULL.to_be_bytes()[..], &TIMEOUT_MS.to_be_bytes()].concat();
        let mut answer = call(&mut socket, INIT_PRODUCER_ID, &no_transaction).await?;
        let _throttle = answer.try_get_i32()?;
        check(&mut answer)?;
        Ok(Self { socket, identity: answer, sequences: [0; _], partition: 0 })
    }

    fn batch(&self, values: &[Bytes]) -> Vec<u8> {
        let mut checked = Vec::new();
        checked.put_i16(0);
        checked.put_u32(values.len() as u32 - 1);
        checked.put_u64(RECORD_MS);
        checked.put_u64(RECORD_MS);
        checked.put_slice(&self.identity);
        checked.put_u32(self.sequences[self.partition]);
        checked.put_u32(values.len() as u32);
        for (nth, value) in values.iter().enumerate() {
            // No attributes, and the time of the batch.
            let mut head = vec![0, 0];
            put_length(&mut head, nth);
            // No key.
            head.put_u8(1);
            put_length(&mut head, value.len());
            put_length(&mut checked, head.len() + value.len() + 1);
            checked.put_slice(&head);
            checked.put_slice(value);
            // No headers.
            checked.put_u8(0);
        }
        let mut batch = Vec::new();
        batch.put_u64(0);
        batch.put_u32(checked.len() as u32 + 9);
        // No epoch of the leader, and the second format.
        batch.put_i32(-1);
        batch.put_u8(2);
        batch.put_u32(crc32c::crc32c(&checked));
        batch.put_slice(&checked);
        batch
    }
}

#[async_trait]
impl Writer for Producer {
    async fn append(&mut self, _stream: &str, payloads: Vec<Bytes>) -> anyhow::Result<()> {
        let batch = self.batch(&payloads);
        let mut request = Vec::new();
        request.put_i16(NULL);
        request.put_i16(ACKS_ALL);
        request.put_i32(TIMEOUT_MS);
        let before_topic = request.len();
        put_topic(&mut request);
        request.put_u32(1);
        request.put_u32(self.partition as u32);
        // The answer repeats these bytes.
        let repeated = request.len() - before_topic;
        request.put_u32(batch.len() as u32);
        request.put_slice(&batch);
        let answer = call(&mut self.socket, PRODUCE, &request).await?;
        check(&mut answer.get(repeated..).unwrap_or_default())?;
        self.sequences[self.partition] += payloads.len() as u32;
        self.partition = (self.partition + 1) % self.sequences.len();
        Ok(())
    }
}

/// Sends a request, and returns the body of its answer.
async fn call(socket: &mut TcpStream, api: [i16; 2], body: &[u8]) -> anyhow::Result<Bytes> {
    let mut request = Vec::new();
    request.put_u32(10 + body.len() as u32);
    api.into_iter().for_each(|number| request.put_i16(number));
    // Only one request is open at a time, so none needs a number. The client has no name.
    request.put_u32(0);
    request.put_i16(NULL);
    request.put_slice(body);
    socket.write_all(&request).await?;
    let mut answer = vec![0; socket.read_u32().await? as usize];
    socket.read_exact(&mut answer).await?;
    let mut answer = Bytes::from(answer);
    let _number = answer.try_get_u32()?;
    Ok(answer)
}

fn check(answer: &mut impl Buf) -> anyhow::Result<()> {
    let code = answer.try_get_i16()?;
    ensure!(code == 0, "the node has answered with Kafka's error {code}");
    Ok(())
}

/// Writes an array that begins with the name of the one topic.
fn put_topic(out: &mut Vec<u8>) {
    out.put_u32(1);
    out.put_u16(TOPIC.len() as u16);
    out.put_slice(TOPIC.as_bytes());
}

/// Writes a number in zigzag encoding.
fn put_length(out: &mut Vec<u8>, length: usize) {
    encode_varint(2 * length as u64, out);
}
