//! Calls of gRPC services. Their messages are written by hand, because two stores need only a few each.

use anyhow::Context as _;
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

use crate::target::Target;

/// Largest size of an answer. Pages of a replay are larger than the default of 4 MiB.
const ANSWER_MAX: usize = 256 << 20;

/// Opens a new connection to the first of `ports` that answers.
///
/// # Errors
/// No port answers.
pub async fn connect(ports: &[u16]) -> anyhow::Result<Channel> {
    let mut last = None;
    for port in ports {
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?.tcp_nodelay(true);
        match endpoint.connect().await {
            Ok(channel) => return Ok(channel),
            Err(error) => last = Some(error),
        }
    }
    Err(last.context("no port is given")?.into())
}

/// Opens a new connection to the leader of Anabranch's first region.
///
/// # Errors
/// The region has no leader, or it does not answer.
pub async fn connect_to_leader(target: &Target) -> anyhow::Result<Channel> {
    let status = target.client(0)?.status().await?;
    let (_, port) = status.leader_address.rsplit_once(':').context("no node is the leader")?;
    connect(&[port.parse()?]).await
}

/// Sends one request and returns its answer.
///
/// # Errors
/// The service refuses or fails.
pub async fn call<Asks, Answers>(
    channel: &Channel,
    path: &'static str,
    asks: Asks,
) -> anyhow::Result<Answers>
where
    Asks: Message + 'static,
    Answers: Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(ANSWER_MAX);
    grpc.ready().await.context("connect")?;
    let codec = ProstCodec::<Asks, Answers>::default();
    let answer = grpc.unary(Request::new(asks), PathAndQuery::from_static(path), codec).await;
    Ok(answer.with_context(|| path)?.into_inner())
}

/// Sends a stream of requests and returns the stream of answers.
///
/// # Errors
/// The service refuses or fails.
pub async fn stream<Asks, Answers>(
    channel: &Channel,
    path: &'static str,
    asks: impl tonic::IntoStreamingRequest<Message = Asks>,
) -> anyhow::Result<Streaming<Answers>>
where
    Asks: Message + 'static,
    Answers: Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(ANSWER_MAX);
    grpc.ready().await.context("connect")?;
    let codec = ProstCodec::<Asks, Answers>::default();
    let asks = asks.into_streaming_request();
    let answers = grpc.streaming(asks, PathAndQuery::from_static(path), codec).await;
    Ok(answers.with_context(|| path)?.into_inner())
}
