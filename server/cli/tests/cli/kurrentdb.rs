//! KurrentDB's protocol at real nodes, and moving in from it. `scripts/kurrentdb.sh` has the real clients.

mod consumers;
mod deletions;
mod filters;
mod imports;
mod places;
mod purged;
mod restores;

use std::process::Stdio;

use anabranch_client::{Channel, Login};
use anabranch_proto::kurrentdb::read_request::Options;
use anabranch_proto::kurrentdb::read_response::Content;
use anabranch_proto::kurrentdb::streams_client::StreamsClient;
use anabranch_proto::kurrentdb::{self as wire, Empty};
use anabranch_server::kurrentdb::event::named;
use futures_util::{TryStreamExt, stream};
use tonic::Status;
use tonic::transport::Endpoint;

use crate::page::run_page;
use crate::region::{Region, eventually, one_region, terminate};
use crate::{anabranch, certificates, done, run, text};

/// A client of KurrentDB.
pub struct Kurrent(StreamsClient<Channel>);

pub fn any(stream: &str) -> Option<wire::Expectation> {
    Some(wire::Expectation { stream: named(stream), any: Some(Empty {}), ..Default::default() })
}

fn uuid(low: i64) -> Option<wire::Uuid> {
    Some(wire::Uuid { halves: Some(wire::uuid::Halves { high: 1, low }), text: None })
}

fn new_event(id: i64, kind: &str, data: &str) -> wire::NewEvent {
    let system = [("type".to_owned(), kind.to_owned())].into();
    wire::NewEvent {
        id: uuid(id),
        system,
        metadata: vec![0xff, id as u8].into(),
        data: data.to_owned().into(),
    }
}

impl Kurrent {
    pub fn over(channel: Channel) -> Self {
        Self(StreamsClient::new(channel))
    }

    pub fn of(region: &Region) -> Self {
        Self::over(Channel::new(
            Endpoint::from_shared(region.endpoint.clone()).unwrap().connect_lazy(),
            Login::default(),
        ))
    }

    pub async fn append(
        &mut self,
        stream: &str,
        id: i64,
        kind: &str,
        data: &str,
    ) -> Result<wire::AppendResponse, Status> {
        self.send(any(stream), vec![new_event(id, kind, data)]).await
    }

    async fn send(
        &mut self,
        expectation: Option<wire::Expectation>,
        events: Vec<wire::NewEvent>,
    ) -> Result<wire::AppendResponse, Status> {
        let mut messages = vec![wire::AppendRequest { expectation, event: None }];
        messages.extend(
            events
                .into_iter()
                .map(|event| wire::AppendRequest { expectation: None, event: Some(event) }),
        );
        Ok(self.0.append(stream::iter(messages)).await?.into_inner())
    }

    async fn fill(&mut self, stream: &str, ids: std::ops::Range<i64>) {
        for id in ids {
            self.append(stream, id, "Happened", "{}").await.unwrap();
        }
    }

    pub async fn delete(&mut self, stream: &str) -> Result<(), Status> {
        self.0.delete(wire::DeleteRequest { expectation: any(stream) }).await.map(drop)
    }

    /// Reads a stream, or `$all`, and resolves links.
    pub async fn read(&mut self, stream: &str) -> Result<Vec<wire::ReadEvent>, Status> {
        self.read_from(stream, None).await
    }

    /// Returns the payloads in a stream, without the links that point to nothing.
    async fn data(&mut self, stream: &str) -> Vec<String> {
        self.read(stream)
            .await
            .unwrap()
            .into_iter()
            .filter_map(|one| Some(text(&one.event?.data)))
            .collect()
    }

    async fn read_from(
        &mut self,
        stream: &str,
        revision: Option<u64>,
    ) -> Result<Vec<wire::ReadEvent>, Status> {
        let stream =
            Some(wire::StreamStart { stream: named(stream), revision, ..Default::default() });
        let options = Some(Options { stream, resolve_links: true, ..Options::default() });
        let all: Vec<_> =
            self.0.read(wire::ReadRequest { options }).await?.into_inner().try_collect().await?;
        Ok(all
            .into_iter()
            .filter_map(|one| {
                if let Some(Content::Event(event)) = one.content { Some(event) } else { None }
            })
            .collect())
    }

    /// Returns the events of applications in `$all`, without their positions.
    async fn history(&mut self) -> Vec<wire::RecordedEvent> {
        let events =
            self.read("$all").await.unwrap().into_iter().filter_map(|one| one.link.or(one.event));
        let events = events.filter(|event| event.stream.as_ref().unwrap().name[0] != b'$');
        events.map(|event| wire::RecordedEvent { commit: 0, prepare: 0, ..event }).collect()
    }
}

#[tokio::test]
async fn appends_that_share_a_call_keep_their_order_and_a_retry_finds_each_of_them() {
    let (_dir, region) = one_region();
    let mut client = Kurrent::of(&region);
    let batch = |id| wire::BatchRequest {
        id: uuid(id),
        expectation: any("flood-1"),
        events: vec![new_event(id, "Happened", "{}")],
        is_final: true,
    };
    let mut rounds = Vec::new();
    for _ in 0..2 {
        let answers =
            client.0.batch_append(stream::iter((0..200).map(batch))).await.unwrap().into_inner();
        rounds.push(
            answers
                .map_ok(|answer| answer.appended.unwrap())
                .try_collect::<Vec<_>>()
                .await
                .unwrap(),
        );
    }
    let events = client.read("flood-1").await.unwrap();
    let places = Vec::from_iter(
        events.iter().map(|one| (one.event.as_ref().unwrap().revision, one.position.unwrap())),
    );
    assert!(events.iter().zip(0..200).all(|(one, id)| one.event.as_ref().unwrap().id == uuid(id)));
    for answers in rounds {
        assert_eq!(
            Vec::from_iter(
                answers.iter().map(|one| (one.revision.unwrap(), one.position.unwrap().commit))
            ),
            places
        );
    }
}

#[tokio::test]
async fn settings_that_are_written_back_after_a_deletion_delete_nothing_more() {
    let (_dir, region) = one_region();
    let mut client = Kurrent::of(&region);
    client.fill("cart-1", 0..2).await;
    client.delete("cart-1").await.unwrap();
    client.fill("cart-1", 2..5).await;
    let settings = client.read("$$cart-1").await.unwrap().pop().unwrap().event.unwrap();
    let limited = text(&settings.data).replace('{', r#"{"$maxCount":2,"#);
    client.append("$$cart-1", 9, "$metadata", &limited).await.unwrap();
    let events = client.read("cart-1").await.unwrap();
    assert_eq!(Vec::from_iter(events.into_iter().map(|one| one.event.unwrap().revision)), [3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_copies_ids_order_revisions_and_settings_and_goes_on_where_it_stopped() {
    let (_old_dir, old) = one_region();
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path(), "eu");
    let mut new = Region::new(dir.path(), "eu", &[]);
    // A start would wait by appending, and the store must stay empty.
    new.spawn(anabranch::<&str>([]));
    eventually("it serves", || run(["health", "--endpoint", &new.endpoint]).status.success());
    let mut there = Kurrent::of(&old);
    let mut here = Kurrent::of(&new);
    for stream in ["order-1", "order-2", "cut-1", "back-1", "closed-1"] {
        there.fill(stream, 0..4).await;
    }
    there.append("$$cut-1", 1, "$metadata", r#"{"$tb":3,"$acl":{"$r":"ada"}}"#).await.unwrap();
    there.append("best-1", 1, "$>", "3@cut-1").await.unwrap();
    there.delete("back-1").await.unwrap();
    there.fill("back-1", 4..6).await;
    let from = format!("{}?tls=false", old.endpoint.replace("http", "esdb"));
    let command = |words: &[&str]| {
        anabranch([words, &["--from", &from, "--endpoint", &new.endpoint]].concat())
    };
    let said = |words: &[&str]| text(&command(words).output().unwrap().stdout);
    assert_eq!(
        said(&["import", "--batch", "3", "--json"]).trim(),
        r#"{"acls_left_out":1,"added":19,"new_ids":0,"scavenged":7}"#
    );
    assert_eq!(here.history().await, there.history().await);
    assert_eq!(said(&["import"]), "0 events added\n");

    there.fill("order-1", 4..6).await;
    let behind = command(&["verify"]).output().unwrap();
    assert!(
        !behind.status.success()
            && text(&behind.stdout).contains("order-1 differs: 6 events in KurrentDB, 4 here")
    );
    let following = command(&["import", "--follow"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let following = await_line(following, "following");
    there.0.tombstone(wire::DeleteRequest { expectation: any("closed-1") }).await.unwrap();
    there.append("$$order-2", 1, "$metadata", r#"{"$tb":1}"#).await.unwrap();
    eventually("it follows", || {
        done(["streams", "$$order", "--endpoint", &new.endpoint]).contains("order-2")
    });
    there.fill("order-3", 0..1).await;
    assert_eq!(terminate(following), Some(0));
    assert_eq!(here.history().await, there.history().await);
    assert!(
        here.append("closed-1", 7, "Happened", "{}")
            .await
            .unwrap_err()
            .message()
            .contains("is deleted")
    );
    assert_eq!(
        run_page(
            "docs/migrate/kurrentdb.md",
            &format!("export ANABRANCH_ENDPOINT={} KURRENTDB='{from}'", new.endpoint)
        ),
        3
    );

    here.fill("order-3", 1..2).await;
    there.fill("order-3", 2..3).await;
    let clash = run(["import", "--from", &from, "--endpoint", &new.endpoint]);
    assert!(
        text(&clash.stderr).contains("order-3 has another event at revision 1"),
        "{}",
        text(&clash.stderr)
    );
}

/// Waits until a command has said some words on standard error.
fn await_line(mut command: std::process::Child, words: &str) -> std::process::Child {
    use std::io::BufRead;
    let mut lines = std::io::BufReader::new(command.stderr.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains(words)), "it has ended");
    command
}
