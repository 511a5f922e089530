//! Runs with bare stubs. In each region, a program appends and reads through a load balancer, which picks any node and loses
//! some answers. gRPC's retry policy repeats its appends.

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_client::Channel;
use anabranch_history::checks::stubs::{Answer, Sent, TILLS};
use anabranch_proto::convert::{LINEARIZABLE, refusal_of};
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_proto::v1::read_response::Frame;
use anabranch_proto::v1::refusal::Reason;
use anabranch_proto::v1::{self, read_request};
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Status};

use super::hosts::{Shared, Stage};
use super::workloads::{Program, Setup};
use crate::cluster::region_name;
use crate::world::seeds;

/// Average pause between two appends, and between two attempts.
const PAUSE: Duration = Duration::from_millis(300);
/// Deadline of a call, with all its attempts.
const DEADLINE: Duration = Duration::from_secs(3);
/// Chance that the balancer loses an answer.
const LOSS: f64 = 0.25;

/// The program of one region.
struct Till {
    region: String,
    nodes: Vec<Channel>,
    random: SmallRng,
    shared: Shared,
    /// Payloads that this region has acknowledged, and not passed on to a home.
    acknowledged: BTreeSet<String>,
}

/// Returns the program of a region.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, home, seed, .. } = *setup;
    let (shared, stages) = (setup.shared.clone(), setup.stages.clone());
    let sites = cluster.sites(&Default::default());
    Box::pin(async move {
        let region = region_name(home);
        let random = seeds::rng(seed, &format!("till-of-{region}"));
        let nodes = sites.channels(home);
        spawn_local(
            Till { region, nodes, random, shared, acknowledged: BTreeSet::new() }.run(stages),
        );
        Ok(())
    })
}

impl Till {
    async fn run(mut self, stages: watch::Receiver<Stage>) {
        self.shared.lock().reports.tills.busy.insert(self.region.clone());
        for nth in 0.. {
            if *stages.borrow() != Stage::Work {
                break;
            }
            let sent = self.append(format!("{} {nth}", self.region)).await;
            self.shared.lock().reports.tills.sent.push(sent);
            if let Ok(Ok(shown)) = timeout(DEADLINE, self.read()).await {
                let lacked = self.acknowledged.difference(&shown).cloned().collect();
                self.shared.lock().reports.tills.reads.push((self.region.clone(), lacked));
            }
            self.pause().await;
        }
        self.shared.lock().reports.tills.busy.remove(&self.region);
    }

    async fn pause(&mut self) {
        sleep(PAUSE.mul_f64(self.random.random_range(0.0..2.0))).await;
    }

    fn stream(&self) -> String {
        format!("{TILLS}-{}", self.region)
    }

    fn any_node(&mut self) -> EventsClient<Channel> {
        EventsClient::new(self.nodes.choose(&mut self.random).expect("a region has nodes").clone())
    }

    /// Appends one event, with the retry policy of gRFC A6.
    async fn append(&mut self, payload: String) -> Sent {
        let id = self.random.random::<bool>().then(|| self.random.random::<[u8; 16]>().to_vec());
        let mut sent =
            Sent { payload, has_id: id.is_some(), lost_its_answer: false, answer: Answer::Unknown };
        let event = v1::NewEvent {
            stream: self.stream(),
            id: id.unwrap_or_default().into(),
            r#type: "Sold".into(),
            payload: sent.payload.clone().into(),
            ..Default::default()
        };
        let deadline = Instant::now() + DEADLINE;
        for earlier in 0..self.random.random_range(2..=5_u32) {
            let append = v1::AppendRequest { events: vec![event.clone()], ..Default::default() };
            let mut request = Request::new(append);
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
            if earlier > 0 {
                request.metadata_mut().insert("grpc-previous-rpc-attempts", earlier.into());
            }
            sent.answer = Answer::Unknown;
            let mut node = self.any_node();
            let Ok(answer) = timeout_at(deadline, node.append(request)).await else { break };
            match answer {
                _ if self.random.random_bool(LOSS) => sent.lost_its_answer |= answer.is_ok(),
                Ok(appended) => {
                    let origin = appended.into_inner().first.and_then(|dot| dot.origin);
                    if origin.is_some_and(|origin| origin.region == self.region) {
                        self.acknowledged.insert(sent.payload.clone());
                    }
                    sent.answer = Answer::Acknowledged;
                    break;
                }
                Err(status) => {
                    sent.answer = answer_of(&status);
                    if !matches!(status.code(), Code::Unavailable | Code::ResourceExhausted) {
                        break;
                    }
                }
            }
            self.pause().await;
        }
        sent
    }

    /// Returns the payloads that a linearizable read shows.
    async fn read(&mut self) -> Result<BTreeSet<String>, Status> {
        let target = Some(read_request::Target::Stream(self.stream()));
        let mut request = Request::new(v1::ReadRequest { target, ..Default::default() });
        request.metadata_mut().insert(LINEARIZABLE, AsciiMetadataValue::from_static("true"));
        let mut frames = self.any_node().read(request).await?.into_inner();
        let mut shown = BTreeSet::new();
        while let Some(one) = frames.message().await? {
            if let Some(Frame::Batch(batch)) = one.frame {
                let payloads = batch.events.iter().map(|one| String::from_utf8_lossy(&one.payload));
                shown.extend(payloads.map(String::from));
            }
        }
        Ok(shown)
    }
}

/// Reads an error as the manual tells a user to.
fn answer_of(status: &Status) -> Answer {
    match refusal_of(status).and_then(|refusal| refusal.reason) {
        None | Some(Reason::Unknown(_) | Reason::Forgotten(_) | Reason::RegionsShort(_)) => {
            Answer::Unknown
        }
        Some(_) => Answer::Refused,
    }
}
