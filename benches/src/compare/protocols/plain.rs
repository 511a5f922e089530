//! The gRPC calls that the Python and TypeScript clients make: one for each append, and a read with a message for each event.

use anabranch_proto::v1;
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_proto::v1::read_request::{All, Target as Read};
use anabranch_proto::v1::read_response::Frame;
use anyhow::ensure;
use async_trait::async_trait;
use bytes::Bytes;
use tonic::transport::Channel;

use crate::compare::grpc::connect_to_leader;
use crate::target::Target;
use crate::writers::Writer;

/// Writer with its own connection and sequence.
pub(super) struct Producer {
    events: EventsClient<Channel>,
    tag: v1::Producer,
    /// Token of the last append.
    session_token: Bytes,
}

impl Producer {
    pub(super) async fn connect(target: &Target) -> anyhow::Result<Self> {
        let id = rand::random::<[u8; 16]>().to_vec().into();
        Ok(Self {
            events: EventsClient::new(connect_to_leader(target).await?),
            tag: v1::Producer { id, epoch: 1, sequence: 0 },
            session_token: Bytes::new(),
        })
    }
}

#[async_trait]
impl Writer for Producer {
    async fn append(&mut self, stream: &str, payloads: Vec<Bytes>) -> anyhow::Result<()> {
        let event = |payload| v1::NewEvent {
            stream: stream.to_owned(),
            r#type: "Measured".to_owned(),
            payload,
            ..Default::default()
        };
        self.tag.sequence += 1;
        let request = v1::AppendRequest {
            events: payloads.into_iter().map(event).collect(),
            producer: Some(self.tag.clone()),
            session_token: self.session_token.clone(),
            ..Default::default()
        };
        self.session_token = self.events.append(request).await?.into_inner().session_token;
        Ok(())
    }
}

/// Reads all events in regional order. Returns their number.
pub(super) async fn replay(target: &Target) -> anyhow::Result<u64> {
    let request = v1::ReadRequest {
        target: Some(Read::All(All {})),
        order: v1::Order::Regional.into(),
        ..Default::default()
    };
    let mut events = EventsClient::new(connect_to_leader(target).await?);
    let mut frames = events.read(request).await?.into_inner();
    let mut read = 0;
    while let Some(response) = frames.message().await? {
        let Some(Frame::Batch(batch)) = response.frame else { continue };
        for event in batch.events {
            ensure!(event.position == read, "position {} came instead of {read}", event.position);
            read += 1;
        }
    }
    Ok(read)
}
