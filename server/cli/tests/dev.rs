//! A short tour of the real binary, through the command line, HTTP and Kafka's protocol. `tests/cli` has the details.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use anabranch_local::wait::{SOON, eventually};
use anabranch_local::{Process, process};

/// First of 300 ports that no other test uses.
const PORT: &str = "24600";

fn anabranch(line: &str) -> Command {
    let mut command = process::command(env!("CARGO_BIN_EXE_anabranch").as_ref());
    command.args(line.split(' ')).env("ANABRANCH_DEV_PORT", PORT);
    command
}

fn done(line: &str) -> String {
    let output = anabranch(line).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn send(address: &str, request: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(address.trim_start_matches("http://")).unwrap();
    socket.set_read_timeout(Some(SOON)).unwrap();
    socket.write_all(request).unwrap();
    socket
}

/// Asks for the topic `clicks` with version 0 of `CreateTopics`. Returns the error code.
fn create_topic(broker: &str) -> i16 {
    let head = b"\0\x13\0\0\0\0\0\x01\0\0";
    // One topic with one partition and one replica, without assignments and settings.
    let topics = b"\0\0\0\x01\0\x06clicks\0\0\0\x01\0\x01\0\0\0\0\0\0\0\0";
    let request = [&head[..], topics, &30_000_i32.to_be_bytes()].concat();
    let length = i32::try_from(request.len()).unwrap().to_be_bytes();
    let mut answer = [0; 22];
    send(broker, &[&length[..], &request].concat()).read_exact(&mut answer).unwrap();
    i16::from_be_bytes([answer[20], answer[21]])
}

fn http(address: &str, method: &str, body: &str) -> String {
    let head = format!("Host: localhost\r\nContent-Length: {}", body.len());
    let request = format!("{method} /v1/streams/order-1 HTTP/1.0\r\n{head}\r\n\r\n{body}");
    std::io::read_to_string(send(address, request.as_bytes())).unwrap()
}

#[test]
fn three_regions_take_a_topic_at_once_and_merge_what_was_written_during_a_cut() {
    let mut child = anabranch("dev --regions 3 --kafka").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let dev = Process(child);
    let printed = Vec::from_iter(lines.by_ref().take_while(|line| !line.starts_with("Ctrl-C")));
    let exports = printed.iter().filter_map(|line| line.strip_prefix("  export ")?.split_once('='));
    let exports = BTreeMap::from_iter(exports);
    assert_eq!(create_topic(exports["KAFKA_EU"]), 0);

    done("dev cut asia");
    done(&format!("append order-1 Placed --endpoint {}", exports["EU"]));
    let appended = http(exports["HTTP_ASIA"], "POST", r#"{"events":[{"type":"Paid"}]}"#);
    assert!(appended.contains(r#""revision":0"#), "{appended}");

    done("dev heal");
    for region in ["HTTP_EU", "HTTP_US", "HTTP_ASIA"] {
        eventually(region, || {
            let read = http(exports[region], "GET", "");
            ["Placed", "Paid"].iter().all(|kind| read.matches(kind).count() == 1)
        });
    }
    assert_eq!(dev.terminate().unwrap().code(), Some(0));
}
