//! The protocol of Kafka's clients, on a port of its own (docs/migrate/kafka.md, ADR 0033).
//!
//! It reads their requests, and writes the answers. The rules are in [`anabranch_gateway::topics`].

mod admin;
mod brokers;
mod configs;
mod connection;
mod consoles;
mod counted;
mod fetch;
mod groups;
mod login;
mod produce;
mod progress;
mod transactions;
mod wire;

use std::sync::Arc;

use anabranch_base::env::Listener;
use anabranch_gateway::topics::{Parts, Topics};
use futures_util::StreamExt;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Serves Kafka's clients until `stop` is done, and then closes their connections.
pub async fn serve(
    listener: Box<dyn Listener>,
    parts: Parts,
    stop: impl Future<Output = ()> + Send,
) {
    serve_until(listener, parts, &mut Box::pin(stop)).await;
}

#[anabranch_base::boxed]
async fn serve_until(
    listener: Box<dyn Listener>,
    parts: Parts,
    stop: &mut (dyn Future<Output = ()> + Send + Unpin),
) {
    let stopping = watch::Sender::new(false);
    let (topics, working) = Topics::open(parts, stopping.subscribe());
    let accepting = async {
        let mut incoming =
            topics.gateway().connections(listener, "kafka").take_until(Box::pin(stop));
        let mut open = JoinSet::new();
        while let Some(Ok(stream)) = incoming.next().await {
            while open.try_join_next().is_some() {}
            open.spawn(connection::serve(Arc::clone(&topics), stream));
        }
        open.shutdown().await;
        stopping.send_replace(true);
    };
    tokio::join!(accepting, working);
}
