//! Tests of the fetcher against a scripted node.

use std::sync::atomic::{AtomicU64, Ordering};

use anabranch_base::env::TokioNet;
use anabranch_core::{Format, NodeId, RegionName};
use anabranch_log::disk::MemoryDisk;
use anabranch_log::{HardState, LogOptions};
use anabranch_proto::internal::raft_server::{Raft, RaftServer};
use futures_util::stream::{self, Empty};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Streaming};

use bytes::Bytes;

use super::*;
use crate::machine::Resume;

/// A node that follows node 5 in this term. The term rises while it sends a snapshot.
struct Giver(AtomicU64);

#[tonic::async_trait]
impl Raft for Giver {
    type AppendStream = Empty<Result<Frame, Status>>;
    type SnapshotStream = Self::AppendStream;

    async fn compare(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        let vote = Vote::new_committed(self.0.load(Ordering::Relaxed), 5);
        let state = HardState { vote: vote_bytes(&vote, Format::BASE), ..HardState::default() };
        Ok(Response::new(Frame { body: Witness::of_state(state).encode(), ..Frame::default() }))
    }
    async fn snapshot(&self, _: Request<Frame>) -> Result<Response<Self::SnapshotStream>, Status> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(Response::new(stream::empty()))
    }
    async fn append(
        &self,
        _: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        Err(Status::unimplemented("only snapshots"))
    }
    async fn vote(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("only snapshots"))
    }
    async fn pre_vote(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("only snapshots"))
    }
    async fn offer_snapshot(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("only snapshots"))
    }
    async fn entries(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("only snapshots"))
    }
    async fn may_restart(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("only snapshots"))
    }
    async fn time(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("only snapshots"))
    }
    async fn transfer_leader(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("only snapshots"))
    }
}

struct Discarding;

impl SnapshotSink for Discarding {
    fn push(&mut self, _: Bytes) -> Result<(), SnapshotFailed> {
        Ok(())
    }
    fn finish(self: Box<Self>) -> Result<Staged, SnapshotFailed> {
        Ok(Staged {
            resume: Resume { index: 1, bytes: Bytes::new() },
            install: Box::new(|| Ok(())),
        })
    }
}

#[tokio::test]
async fn a_node_that_fetches_a_snapshot_takes_over_a_later_term_unless_that_is_absurd() {
    let own = Vote::new_committed(2, 3);
    for (term, is_fetched, wanted) in
        [(0, true, own), (3, true, Vote::new(4, 5)), (1 << 40, false, own)]
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = Server::builder().add_service(RaftServer::new(Giver(term.into())));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        let disk = Arc::new(MemoryDisk::new(0));
        let (log, writer, _) = Log::open(disk, "log".as_ref(), LogOptions::new([7; 16])).unwrap();
        writer.spawn_thread().unwrap();
        outcome(|done| log.save_vote(vote_bytes(&own, Format::NEWEST), done)).await.unwrap();

        let identity = Arc::new(Identity::new(RegionName::new("us").unwrap(), NodeId(1)));
        let fetcher = Fetcher::new(identity, ShardId(0), None, Arc::new(TokioNet), None);
        let fetched = fetcher.fetch_instead_of(&log, (2, &address), Box::new(Discarding)).await;
        assert_eq!(fetched.is_ok(), is_fetched, "{term}");
        assert_eq!(log.hard_state().vote, vote_bytes(&wanted, Format::NEWEST), "{term}");
    }
}
