//! Just enough of HTTP and of Kafka's protocol to read events and metrics, and to produce.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Buf, BufMut, Bytes};
use quinn::rustls::pki_types::CertificateDer;
use quinn::rustls::pki_types::pem::PemObject;
use quinn::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::{Node, PASSWORD, SOON};

/// Keys and versions of Kafka's requests.
const PRODUCE: [i16; 2] = [0, 3];
const FETCH: [i16; 2] = [1, 4];
const HANDSHAKE: [i16; 2] = [17, 1];
const AUTHENTICATE: [i16; 2] = [36, 0];
const OFFSET_OUT_OF_RANGE: i16 = 1;
pub const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
pub const PARTITIONS: i32 = 8;

fn connect(address: Option<&str>) -> Result<TcpStream> {
    let socket = TcpStream::connect(address.context("the port is off")?)?;
    socket.set_read_timeout(Some(SOON))?;
    Ok(socket)
}

/// Returns all pages of events.
pub fn console(node: &Node, user: &str, query: &str) -> Result<String> {
    let login = BASE64_STANDARD.encode(format!("{user}:{PASSWORD}"));
    let mut all = String::new();
    let mut before = String::new();
    loop {
        let mut socket = connect(node.config.listen.console.as_deref())?;
        let headers = format!("Host: localhost\r\nAuthorization: Basic {login}");
        socket.write_all(
            format!("GET /data/events?{query}{before} HTTP/1.0\r\n{headers}\r\n\r\n").as_bytes(),
        )?;
        let answer = std::io::read_to_string(socket)?;
        let (head, body) = answer.split_once("\r\n\r\n").context("there is no body")?;
        ensure!(head.contains(" 200 "), "{body}");
        all += body;
        let Some(older) = serde_json::from_str::<serde_json::Value>(body)?["older"].as_u64() else {
            return Ok(all);
        };
        before = format!("&before={older}");
    }
}

pub fn metrics(node: &Node) -> Result<String> {
    let mut socket = connect(node.config.listen.console.as_deref())?;
    socket.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")?;
    Ok(std::io::read_to_string(socket)?)
}

type Socket = StreamOwned<ClientConnection, TcpStream>;

pub fn log_in(node: &Node, user: &str) -> Result<Socket> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&node.config.tls.ca)?)?;
    let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    let tls = ClientConnection::new(config.into(), "localhost".try_into()?)?;
    let mut socket = StreamOwned::new(tls, connect(node.config.listen.kafka.as_deref())?);
    ask(&mut socket, HANDSHAKE, b"\0\x05PLAIN")?;
    ask(&mut socket, AUTHENTICATE, &sized(format!("\0{user}\0{PASSWORD}").as_bytes()))?;
    Ok(socket)
}

/// Returns the first batch of each partition of a topic.
pub fn kafka(node: &Node, user: &str, topic: &str) -> Result<String> {
    let socket = &mut log_in(node, user)?;
    let mut all = String::new();
    for partition in 0..PARTITIONS {
        // A log topic refuses the offsets of its two events once they are deleted.
        for offset in 0..=2 {
            let (code, batch) = fetch(socket, topic, partition, offset)?;
            all += &String::from_utf8_lossy(&batch);
            if [0, TOPIC_AUTHORIZATION_FAILED].contains(&code) {
                break;
            }
            ensure!(code == OFFSET_OUT_OF_RANGE && topic == "topic" && offset < 2, "error {code}");
        }
    }
    Ok(all)
}

/// Returns the code and the batch.
pub fn fetch(
    socket: &mut Socket,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<(i16, Bytes)> {
    // No replica, no wait, no least or most bytes, and uncommitted records too.
    let mut request = [-1, 0, 0, i32::MAX].map(i32::to_be_bytes).concat();
    request.put_i8(0);
    put_partition(&mut request, topic, partition);
    request.put_i64(offset);
    request.put_i32(i32::MAX);
    let mut answer = ask(socket, FETCH, &request)?;
    // Five numbers and the topic's name come before the code. Two offsets and two lengths follow it.
    answer.advance(5 * 4 + 2 + topic.len());
    Ok((answer.get_i16(), answer.slice(2 * 8 + 2 * 4..)))
}

/// Sends a batch to partition 0, and returns the code.
pub fn produce(socket: &mut Socket, topic: &str, within_ms: i32, batch: &[u8]) -> Result<i16> {
    // No transaction, and all acknowledgements.
    let mut request = [-1, -1].map(i16::to_be_bytes).concat();
    request.put_i32(within_ms);
    put_partition(&mut request, topic, 0);
    request.extend(sized(batch));
    Ok(ask(socket, PRODUCE, &request)?.slice(4 * 4 + 2 + topic.len()..).get_i16())
}

pub fn put_partition(request: &mut Vec<u8>, topic: &str, partition: i32) {
    request.put_i32(1);
    request.put_i16(topic.len() as i16);
    request.put_slice(topic.as_bytes());
    request.extend([1, partition].map(i32::to_be_bytes).concat());
}

pub fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes()[..], bytes].concat()
}

pub fn ask(
    socket: &mut (impl Read + Write),
    [key, version]: [i16; 2],
    body: &[u8],
) -> Result<Bytes> {
    // The number of the request is 0, and the client has no name.
    let head = [key, version, 0, 0, 0].map(i16::to_be_bytes).concat();
    socket.write_all(&sized(&[&head[..], body].concat()))?;
    let mut size = [0; 4];
    socket.read_exact(&mut size)?;
    let mut answer = vec![0; u32::from_be_bytes(size) as usize];
    socket.read_exact(&mut answer)?;
    Ok(answer.into())
}
