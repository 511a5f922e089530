//! The ids with which a release has posted events. Targets store them, and skip an event whose id they have.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

use anabranch_local::Process;
use serde_json::Value;

use crate::folders::each_with;
use crate::site::Site;

/// File with the id of each event, by the event's type.
pub const IDS: &str = "webhook-ids";
/// Types of the events that `fill.txt` writes into the category `hook`. The id of each is made in another way.
const TYPES: [&str; 6] = ["Fired", "Plain", "Named", "Renamed", "Full", "Imported"];

/// Accepts a post, and returns the type and the id of its event.
fn accept(mut stream: TcpStream) -> (String, String) {
    let mut reader = BufReader::new(&stream);
    let head = reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty());
    let head: Vec<_> = head.collect();
    let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name)).unwrap();
    let mut body = vec![0; header("content-length: ").parse().unwrap()];
    reader.read_exact(&mut body).unwrap();
    stream.write_all(b"HTTP/1.1 204 X\r\nconnection: close\r\n\r\n").unwrap();
    let event: Value = serde_json::from_slice(&body).unwrap();
    (event["type"].as_str().unwrap().to_owned(), header("webhook-id: ").to_owned())
}

/// Runs a webhook for a new group, until it has posted an event of each type.
fn posted(site: &Site, group: &str) -> BTreeMap<String, String> {
    let types = TYPES.map(|kind| format!("--type {kind}")).join(" ");
    site.done(&format!("groups create {group} --category hook {types}"));
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", target.local_addr().unwrap());
    let mut command = site.command(&format!("groups webhook {group} {url}"));
    command.env("ANABRANCH_WEBHOOK_SECRET", "whsec_YWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4");
    let _webhook = Process(command.stdout(Stdio::null()).spawn().unwrap());
    let mut ids = BTreeMap::new();
    while ids.len() < TYPES.len() {
        ids.extend([accept(target.accept().unwrap().0)]);
    }
    ids
}

pub fn record(site: &Site) {
    fs::write(site.path(IDS), serde_json::to_vec(&posted(site, "recorded")).unwrap()).unwrap();
}

#[test]
fn events_of_each_release_keep_their_webhook_ids() {
    for mut site in each_with(IDS) {
        site.start_all();
        let recorded: BTreeMap<String, String> =
            serde_json::from_slice(&fs::read(site.path(IDS)).unwrap()).unwrap();
        assert_eq!(posted(&site, "again"), recorded);
    }
}
