//! Transactions against a node that loses its first answer.

use std::sync::Arc;

use anabranch_client::{Client, event};
use anabranch_proto::v1;
use anabranch_proto::v1::transactions_server::{Transactions, TransactionsServer};
use parking_lot::Mutex;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

#[derive(Clone, Default)]
struct Node(Arc<Mutex<Vec<v1::PrepareTransactionRequest>>>);

#[tonic::async_trait]
impl Transactions for Node {
    async fn prepare(
        &self,
        request: Request<v1::PrepareTransactionRequest>,
    ) -> Result<Response<v1::PrepareTransactionResponse>, Status> {
        let mut asked = self.0.lock();
        asked.push(request.into_inner());
        match asked.len() {
            1 => Err(Status::unavailable("the answer is lost")),
            _ => Ok(Response::new(Default::default())),
        }
    }

    async fn decide(
        &self,
        _: Request<v1::DecideTransactionRequest>,
    ) -> Result<Response<v1::DecideTransactionResponse>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn in_doubt(
        &self,
        _: Request<v1::InDoubtRequest>,
    ) -> Result<Response<v1::InDoubtResponse>, Status> {
        Err(Status::unimplemented("not in this test"))
    }
}

async fn connected() -> (Node, Client) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let node = Node::default();
    let server = Server::builder().add_service(TransactionsServer::new(node.clone()));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    (node, Client::builder().region("us", [address]).build().unwrap())
}

#[tokio::test]
async fn the_retry_of_a_prepare_has_its_id_and_its_age() {
    let (node, client) = connected().await;
    client.prepare("sink", [("total-1", event("Counted"))]).await.unwrap();
    let [first, retry] = <[_; 2]>::try_from(node.0.lock().clone()).unwrap();
    assert_eq!((first.first_sent_ms_ago, &first.id), (0, &retry.id));
    assert!(retry.first_sent_ms_ago > 0);
}
