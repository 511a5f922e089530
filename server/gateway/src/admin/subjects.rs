//! Subjects: the proof that their keys are destroyed.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::Account;
use anabranch_core::RegionName;
use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::atlas::members::Status as Standing;
use anabranch_core::subject::STREAM_PREFIX;
use anabranch_proto::Message;
use anabranch_proto::v1::erasure_request::Reach;
use anabranch_proto::v1::erasure_response::Node;
use anabranch_proto::v1::{ErasureRequest, ErasureResponse};
use anabranch_shard::Shard;
use futures_util::future::{join, join_all};
use tokio::time::timeout;
use tonic::Status;

use crate::appends::validate::check_group;
use crate::route::{Ask, decoded};
use crate::{Admin, Call, Failed};

/// Path of the call that other regions pass on.
pub(crate) const ERASURE: &str = "/anabranch.v1.Retention/Erasure";
/// Most streams in an answer.
const STREAMS_MAX: usize = 1_000;
/// Longest wait for a node, and for the leader of another region, which waits for its nodes.
const NODE_WITHIN: Duration = Duration::from_secs(1);
const REGION_WITHIN: Duration = Duration::from_millis(1_500);

impl Admin {
    /// Says which nodes have destroyed the keys of a subject.
    #[anabranch_base::boxed]
    pub async fn erasure(
        &self,
        call: Call,
        request: ErasureRequest,
    ) -> Result<ErasureResponse, Status> {
        call.check(&Verb::Delete.on(Streams::ALL))?;
        let account = &call.pass.account;
        let subject = check_group("subject", &request.subject).map_err(Failed::from)?;
        let shard = self.gateway.first_shard();
        let asking = Asking { admin: self, shard, account, subject };
        Ok(match request.reach() {
            Reach::Unspecified => asking.everywhere().await,
            Reach::Region => asking.region().await,
            Reach::Node => asking.node().await,
        })
    }
}

/// The question if the keys of a subject are destroyed.
struct Asking<'a> {
    admin: &'a Admin,
    shard: &'a Shard,
    account: &'a Account,
    subject: &'a str,
}

impl Asking<'_> {
    fn own(&self) -> &RegionName {
        self.admin.gateway.identity().region()
    }

    fn request(&self, reach: Reach) -> ErasureRequest {
        ErasureRequest { subject: self.subject.to_owned(), reach: reach.into() }
    }

    async fn everywhere(&self) -> ErasureResponse {
        let (sealed, others): (Vec<_>, Vec<_>) = self.shard.region(|region| {
            let others = region.membership().statuses().filter(|(name, _)| *name != self.own());
            others
                .map(|(name, standing)| (name.clone(), standing))
                .partition(|(_, standing)| *standing == Standing::Sealed)
        });
        let ask = |(region, _): (RegionName, Standing)| async move {
            let request = self.request(Reach::Region).encode_to_vec();
            let answer = self
                .admin
                .gateway
                .call_in(&region, ERASURE, request, REGION_WITHIN)
                .await
                .and_then(decoded);
            answer.unwrap_or_else(|status| of_node(&region, 0, Err(status.message().to_owned())))
        };
        let (here, mut answers) = join(self.region(), join_all(others.into_iter().map(ask))).await;
        answers.push(here);
        let sealed_regions = sealed.iter().map(|(name, _)| name.to_string()).collect();
        ErasureResponse { sealed_regions, ..merged(answers) }
    }

    async fn region(&self) -> ErasureResponse {
        let status = self.shard.raft().status();
        let mut others = status.voters;
        others.extend(status.learners);
        others.remove(&self.admin.gateway.identity().node().0);
        let ask = |(id, node): (u64, anabranch_raft::Node)| async move {
            let answer = self.other_node(&node.api_address).await;
            answer
                .unwrap_or_else(|status| of_node(self.own(), id, Err(status.message().to_owned())))
        };
        let (here, mut answers) = join(self.node(), join_all(others.into_iter().map(ask))).await;
        answers.push(here);
        merged(answers)
    }

    async fn other_node(&self, address: &str) -> Result<ErasureResponse, Status> {
        let ask = Ask::once(ERASURE, tonic::Request::new(self.request(Reach::Node)));
        let answer = timeout(NODE_WITHIN, self.admin.gateway.ask_node(address, ask)).await;
        decoded(answer.map_err(|_| Status::unavailable("it does not answer"))??)
    }

    async fn node(&self) -> ErasureResponse {
        let state = self.shard.state();
        let stream = [STREAM_PREFIX, self.subject].concat();
        let outcome = if state.region(|region| region.stream(&stream).is_none()) {
            Err("it has not heard that the subject is forgotten".to_owned())
        } else if let Some(keys) = state.keys().map(Arc::clone) {
            self.account
                .append_work(move |_| keys.destroy())
                .await
                .map_err(|error| error.to_string())
        } else {
            Ok(())
        };
        let streams = state.keys().map(|keys| keys.streams_of(self.subject, STREAMS_MAX + 1));
        let (streams, outcome) = match streams.transpose() {
            Ok(streams) => (streams.unwrap_or_default(), outcome),
            Err(error) => (Vec::new(), Err(error.to_string())),
        };
        merged(vec![ErasureResponse {
            streams,
            ..of_node(self.own(), self.admin.gateway.identity().node().0, outcome)
        }])
    }
}

fn of_node(region: &RegionName, node: u64, outcome: Result<(), String>) -> ErasureResponse {
    let node = Node {
        region: region.to_string(),
        node,
        confirmed: outcome.is_ok(),
        why_not: outcome.err().unwrap_or_default(),
    };
    ErasureResponse { nodes: vec![node], ..ErasureResponse::default() }
}

fn merged(answers: Vec<ErasureResponse>) -> ErasureResponse {
    let mut all = ErasureResponse::default();
    for answer in answers {
        all.streams.extend(answer.streams);
        all.more_streams |= answer.more_streams;
        all.nodes.extend(answer.nodes);
    }
    all.nodes.sort_by_key(|one| (one.region.clone(), one.node));
    all.streams.sort();
    all.streams.dedup();
    all.more_streams |= all.streams.len() > STREAMS_MAX;
    all.streams.truncate(STREAMS_MAX);
    all
}
