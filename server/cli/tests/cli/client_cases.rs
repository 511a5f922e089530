//! The table of cases for all clients, with the Rust client. `jepsen/clients/cases/README.md` explains the steps.

use std::future::IntoFuture;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anabranch_client::Login;
use anabranch_client::{
    AggregateRef, Aggregates, Append, AppendError, Client, Comparison, Cursor, DefineError,
    Delivery, Doubt, EventId, Expect, Filter, From as Start, NewEvent, Operation, Order, Outcome,
    Query, ReadError, Refusal, Regions, RetryKey, Subscription, event,
};
use anabranch_server::config::Config;
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use tempfile::TempDir;
use tokio::sync::Notify;

use crate::access::{in_repository, issuer};
use crate::region::{Region, eventually, two_regions_down};
use crate::{anabranch, certificates};

const CASES: &str = include_str!("../../../../jepsen/clients/cases/cases.json");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rust_client_passes_the_cases_of_all_clients() {
    let cases: Json = serde_json::from_str(CASES).unwrap();
    let mut cluster = Cluster::new();
    for (name, steps) in cases.as_object().unwrap() {
        let client = cluster.connect(&json!({ "to": "eu" }));
        let mut case = Case {
            client,
            unknown: None,
            feed: None,
            cursor: None,
            watch: None,
            ticket: Vec::new(),
        };
        for step in steps.as_array().unwrap() {
            let result =
                tokio::time::timeout(Duration::from_secs(90), case.perform(step, &mut cluster))
                    .await;
            let result = result.unwrap_or_else(|_| panic!("{name}: {step} took too long"));
            let result = result.unwrap_or_else(read_error);
            assert_eq!(result["error"], step["gives"]["error"], "{name}: {step} gave {result}");
            for (key, wanted) in step["gives"].as_object().into_iter().flatten() {
                assert_eq!(result.get(key), Some(wanted), "{name}: {step} gave {result}");
            }
        }
    }
}

/// State that the steps of one case share.
struct Case {
    client: Client,
    /// Last append step whose outcome was unknown, with its key.
    unknown: Option<(Json, RetryKey)>,
    feed: Option<Subscription>,
    cursor: Option<Cursor>,
    watch: Option<Aggregates>,
    ticket: Vec<u8>,
}

impl Case {
    async fn perform(&mut self, step: &Json, cluster: &mut Cluster) -> Result<Json, ReadError> {
        match text(&step["do"]) {
            "start" => cluster.start(text(&step["region"])),
            "stop" => cluster.region(text(&step["region"])).kill(),
            "kill" => {
                cluster.eu.kill();
                cluster.start("eu");
            }
            "operator" => step["runs"]
                .as_array()
                .unwrap()
                .iter()
                .for_each(|command| cluster.operator(text(command))),
            "mute" => cluster.relay.inject(Fault::Mute),
            "break" => cluster.relay.inject(Fault::BreakAfter(step["bytes"].as_u64().unwrap())),
            "connect" => {
                let token = self.client.session().token();
                self.client = cluster.connect(step);
                if step["session"] == true {
                    self.client.session().merge(&token).unwrap();
                }
            }
            "follow" => {
                let order = if step["order"] == "global" { Order::Global } else { Order::Regional };
                let mut feed = self.client.subscribe_category(text(&step["category"])).order(order);
                if step["resume"] == true {
                    feed = feed.from(Start::Cursor(self.cursor.clone().unwrap()));
                }
                self.feed = Some(feed.upcast(step["upcast"] == true).start());
            }
            "watch" => self.watch = Some(aggregate(&self.client, step).watch()),
            "define" => {
                let definition = step["definition"].to_string();
                let defined = if step["force"] == true {
                    self.client.define_forced(definition).await
                } else {
                    self.client.define(definition).await
                };
                defined.map_err(|error| match error {
                    DefineError::Refused(error) => error,
                    DefineError::Unknown(error) => panic!("{error}"),
                })?;
            }
            "prepare" => {
                let events = events(step).into_iter().map(|event| (text(&step["stream"]), event));
                self.ticket = self.client.prepare(text(&step["name"]), events).await?.to_vec();
            }
            "commit" => self.client.commit(&self.ticket).await?,
            "abort" => self.client.abort(&self.ticket).await?,
            "save" => self.client.save(text(&step["name"]), self.cursor.as_ref().unwrap()).await?,
            "savepoint" => self.cursor = Some(self.client.savepoint(text(&step["name"])).await?),
            _ => return self.ask(step).await,
        }
        Ok(Json::Null)
    }

    /// Performs a step that has a result.
    async fn ask(&mut self, step: &Json) -> Result<Json, ReadError> {
        let client = self.client.clone();
        let stream = step["stream"].as_str().unwrap_or_default();
        let count = step["count"].as_u64().unwrap_or_default();
        Ok(match text(&step["do"]) {
            "append" => {
                self.send(step, append(&client, step).timeout(seconds(&step["timeout"], 60.0)))
                    .await
            }
            "retry" => {
                let (step, key) = self.unknown.clone().unwrap();
                self.send(&step, append(&client, &step).retry_of(key)).await
            }
            "flood" => {
                let spawn = |_| tokio::spawn(client.append(stream, event("A")).into_future());
                let tasks: Vec<_> = (0..count).map(spawn).collect();
                for task in tasks {
                    task.await.unwrap().unwrap();
                }
                let events = client.read_stream(stream).collect().await?;
                json!({ "count": events.len() })
            }
            "read" => read(&client, step).await?,
            "consume" => consume(&client, step, count).await?,
            "in_doubt" => {
                let all = client.in_doubt(text(&step["prefix"])).await?;
                if let Some(last) = all.last() {
                    self.ticket = last.ticket.to_vec();
                }
                json!({ "names": all.into_iter().map(|each| each.name).collect::<Vec<_>>() })
            }
            "first" => {
                let first = client
                    .read_stream(stream)
                    .upcast(step["upcast"] == true)
                    .collect()
                    .await?
                    .remove(0);
                let data: Json = first.json().unwrap();
                let id = first.id().to_string();
                let region = first.dot.origin.region.to_string();
                json!({ "data": data, "id": id, "region": region, "metadata": first.metadata })
            }
            "take" => {
                let feed = self.feed.as_mut().unwrap();
                let mut types = Vec::new();
                for _ in 0..count {
                    types.push(feed.next_event().await.unwrap()?.kind);
                }
                self.cursor = feed.cursor();
                json!({ "types": types })
            }
            "operate" => {
                let operation =
                    Operation::from_json(step["operation"].as_object().unwrap().clone());
                let result = client.aggregate(stream).operate([operation]).await;
                result.err().map_or(Json::Null, append_error)
            }
            "aggregate" => json!({ "value": aggregate(&client, step).get().await?.value }),
            "next" => json!({ "value": self.watch.as_mut().unwrap().next().await.unwrap()?.value }),
            "query" => {
                let query = client.query(text(&step["category"])).top(top(step));
                let query = selected(step).fold(query, Query::select);
                let above = step["above"].clone();
                let mut all = query.where_(text(&step["field"]), Comparison::Greater, above).all();
                let mut streams = Vec::new();
                let mut values = Vec::new();
                while let Some(aggregate) = all.next().await.transpose()? {
                    streams.push(aggregate.stream);
                    values.push(aggregate.value);
                }
                json!({ "streams": streams, "values": values })
            }
            other => panic!("there is no step {other}"),
        })
    }

    async fn send(&mut self, step: &Json, append: Append) -> Json {
        let result = append.await;
        if let Err(AppendError::Unknown { retry_key, .. }) = &result {
            self.unknown = Some((step.clone(), retry_key.clone()));
        }
        result.map_or_else(append_error, |appended| {
            let revision = appended.revision_of(text(&step["stream"]));
            json!({ "revision": revision, "repeated": appended.repeated })
        })
    }
}

fn text(value: &Json) -> &str {
    value.as_str().unwrap()
}

fn seconds(value: &Json, default: f64) -> Duration {
    Duration::from_secs_f64(value.as_f64().unwrap_or(default))
}

fn aggregate(client: &Client, step: &Json) -> AggregateRef {
    let whole = client.aggregate(text(&step["stream"]));
    selected(step).fold(whole, AggregateRef::select).top(top(step))
}

fn selected(step: &Json) -> impl Iterator<Item = &str> {
    step["select"].as_array().into_iter().flatten().map(text)
}

fn top(step: &Json) -> u32 {
    step["top"].as_u64().map_or(0, |top| top.try_into().unwrap())
}

fn events(step: &Json) -> Vec<NewEvent> {
    let filler = Json::String("x".repeat(step["size"].as_u64().unwrap_or(0) as usize));
    let new = |kind: &Json| {
        let new = event(text(kind)).json(step.get("data").unwrap_or(&filler)).unwrap();
        let Some(id) = step["id"].as_str() else { return new };
        new.id(EventId(u128::from_str_radix(&id.replace('-', ""), 16).unwrap().to_be_bytes()))
    };
    step["types"].as_array().unwrap().iter().map(new).collect()
}

fn append(client: &Client, step: &Json) -> Append {
    let expected = match step["expect"].as_str() {
        Some("no_stream") => Expect::NoStream,
        Some("exists") => Expect::Exists,
        _ => step["expect"].as_u64().map_or(Expect::Any, Expect::Revision),
    };
    let regions = Regions(step["regions"].as_u64().unwrap_or(1) as u32);
    let append = client.append(text(&step["stream"]), events(step)).expect(expected);
    append.acknowledge(regions, seconds(&step["within"], 0.0))
}

async fn read(client: &Client, step: &Json) -> Result<Json, ReadError> {
    let mut read = match (step["stream"].as_str(), step["category"].as_str()) {
        (Some(stream), _) => client.read_stream(stream),
        (None, Some(category)) => client.read_category(category),
        (None, None) => client.read_all(),
    };
    if let Some(types) = step["types"].as_array() {
        read = read.filter(Filter::new().types(types.iter().map(text)));
    }
    if let Some(revision) = step["from_revision"].as_u64() {
        read = read.from(Start::Revision(revision));
    }
    if step["backwards"] == true {
        read = read.backwards();
    }
    let events = read.limit(step["limit"].as_u64().unwrap_or(0)).collect().await?;
    let types: Vec<_> = events.into_iter().map(|event| event.kind).collect();
    Ok(json!({ "types": types }))
}

async fn consume(client: &Client, step: &Json, count: u64) -> Result<Json, ReadError> {
    let category = text(&step["category"]);
    let group = client.group(category).upcast(step["upcast"] == true);
    group.create().category(category).await?;
    let types = Mutex::new(Vec::new());
    let stop = Notify::new();
    let handler = async |delivery: Delivery| {
        let fails = step["fail_once"] == delivery.event.kind && delivery.attempt == 1;
        types.lock().push(delivery.event.kind);
        if types.lock().len() as u64 == count {
            stop.notify_one();
        }
        if fails { Outcome::Retry("no luck".to_owned()) } else { Outcome::Done }
    };
    group.consume(handler).until(stop.notified()).await?;
    Ok(json!({ "types": types.into_inner() }))
}

fn append_error(error: AppendError) -> Json {
    let (name, actual) = match &error {
        AppendError::Refused(Refusal::WrongRevision { found, .. }) => ("Conflict", found[0].actual),
        AppendError::Refused(Refusal::Invalid(_)) => ("Invalid", None),
        AppendError::Unavailable { .. } => ("Unavailable", None),
        AppendError::RegionsShort { .. } => ("RegionsShort", None),
        AppendError::Unknown { .. } => ("Unknown", None),
        AppendError::Refused(_) => ("Refused", None),
        _ => ("another error", None),
    };
    let ends_in_conflict = matches!(
        &error,
        AppendError::Unknown { doubt: Doubt::RefusedLater { refusal }, .. }
            if matches!(refusal.refusal(), Some(Refusal::WrongRevision { .. }))
    );
    json!({
        "error": name,
        "refused": error.is_refused(),
        "actual": actual,
        "message": error.to_string(),
        "ends_in_conflict": ends_in_conflict,
    })
}

fn read_error(error: ReadError) -> Json {
    let name = match &error {
        ReadError::Invalid { .. } => "Invalid",
        ReadError::NoDefinition { .. } => "NoDefinition",
        ReadError::NotCaughtUp { .. } | ReadError::Unavailable { .. } => "Unavailable",
        ReadError::Refused { .. } => "Refused",
        _ => "another error",
    };
    json!({ "error": name, "message": error.to_string() })
}

/// Region eu with client certificates and access control, and region us without. Each has one node.
struct Cluster {
    eu: Region,
    us: Region,
    relay: Relay,
    dir: TempDir,
}

impl Cluster {
    fn new() -> Self {
        let (dir, [mut eu, us]) = two_regions_down();
        // The region's certificate may do everything.
        for end in [".pem", "-key.pem"] {
            std::fs::copy(
                dir.path().join(format!("eu{end}")),
                dir.path().join(format!("app{end}")),
            )
            .unwrap();
        }
        certificates(&dir.path().join("other"), "eu");
        let mut config = Config::read(eu.config().as_ref()).unwrap();
        config.access = Default::default();
        config.access.issuers.insert("corp".into(), issuer());
        config.tls.client_certificates = true;
        std::fs::write(eu.config(), config.to_toml()).unwrap();
        let relay = Relay::new(eu.endpoint.replace("http://", ""));
        eu.endpoint = eu.endpoint.replace("http://", "https://");
        let mut cluster = Self { eu, us, relay, dir };
        cluster.start("eu");
        cluster.start("us");
        cluster
    }

    fn region(&mut self, name: &str) -> &mut Region {
        if name == "eu" { &mut self.eu } else { &mut self.us }
    }

    fn start(&mut self, name: &str) {
        let region = self.region(name);
        region.spawn(anabranch::<&str>([]));
        let mut health = anabranch(["health", "--endpoint", region.endpoint.as_str()]);
        health.current_dir(self.dir.path());
        if name == "eu" {
            health.args(["--ca", "ca.pem", "--cert", "app.pem", "--key", "app-key.pem"]);
        }
        eventually("the region serves", || health.output().unwrap().status.success());
    }

    fn connect(&self, step: &Json) -> Client {
        let file = |name: &str| std::fs::read(self.dir.path().join(name)).unwrap();
        let to = text(&step["to"]);
        let endpoint = match to {
            "eu" => self.eu.endpoint.as_str(),
            "us" => self.us.endpoint.as_str(),
            "relay" => self.relay.endpoint.as_str(),
            _ => "https://127.0.0.1:1",
        };
        let mut builder = Client::builder()
            .region(to, [endpoint])
            .timeout(seconds(&step["timeout"], 60.0))
            .attempt_timeout(seconds(&step["attempt_timeout"], 30.0));
        if to != "us" {
            builder = builder.ca_pem(file(step["ca"].as_str().unwrap_or("ca.pem")));
            if step["anonymous"].is_null() {
                builder = builder.identity_pem(file("app.pem"), file("app-key.pem"));
            }
        }
        if let Some(user) = step["user"].as_str() {
            builder = builder.login(Login::password(user, text(&step["password"])));
        }
        if let Some(jwt) = step["jwt"].as_str() {
            let file = in_repository("server/login/testdata").join(jwt);
            builder = builder.login(Login::token(move || std::fs::read_to_string(&file).unwrap()));
        }
        builder.build().unwrap()
    }

    fn operator(&self, command: &str) {
        let flags = [
            "--endpoint",
            &self.eu.endpoint,
            "--ca",
            "ca.pem",
            "--cert",
            "app.pem",
            "--key",
            "app-key.pem",
        ];
        let input = self.dir.path().join("password");
        std::fs::write(&input, "correct hörse").unwrap();
        let input = std::fs::File::open(input).unwrap();
        let output = anabranch(command.split(' ').chain(flags))
            .current_dir(self.dir.path())
            .stdin(input)
            .output()
            .unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
    }
}

/// Fault of one direction of a connection.
#[derive(Clone, Copy)]
enum Fault {
    None,
    Mute,
    /// Number of bytes that still pass.
    BreakAfter(u64),
}

type Pipe = Arc<Mutex<Fault>>;

/// TCP proxy in front of one node.
struct Relay {
    endpoint: String,
    /// Pipe towards the client, of each connection.
    answers: Arc<Mutex<Vec<Pipe>>>,
}

impl Relay {
    fn new(target: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("https://{}", listener.local_addr().unwrap());
        let relay = Self { endpoint, answers: Arc::default() };
        let answers = Arc::clone(&relay.answers);
        std::thread::spawn(move || {
            while let Ok((client, _)) = listener.accept() {
                let Ok(node) = TcpStream::connect(&target) else { continue };
                answers.lock().push(pipe(node.try_clone().unwrap(), client.try_clone().unwrap()));
                pipe(client, node);
            }
        });
        relay
    }

    fn inject(&self, fault: Fault) {
        for pipe in self.answers.lock().iter() {
            *pipe.lock() = fault;
        }
    }
}

fn pipe(mut source: TcpStream, mut sink: TcpStream) -> Pipe {
    let pipe = Arc::new(Mutex::new(Fault::None));
    let fault = Arc::clone(&pipe);
    std::thread::spawn(move || {
        let mut data = [0; 16 * 1024];
        while let Ok(length @ 1..) = source.read(&mut data) {
            match &mut *fault.lock() {
                Fault::None => {}
                Fault::Mute => continue,
                Fault::BreakAfter(left) if *left < length as u64 => break,
                Fault::BreakAfter(left) => *left -= length as u64,
            }
            if sink.write_all(&data[..length]).is_err() {
                break;
            }
        }
        let _ = sink.shutdown(Shutdown::Write);
    });
    pipe
}
