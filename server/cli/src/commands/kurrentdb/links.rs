//! Pins for exported links that have none. A revision means nothing outside its installation.

use std::time::Duration;

use anabranch_client::{Channel, Client, Event, From};
use anabranch_proto::kurrentdb::read_request::Options;
use anabranch_proto::kurrentdb::read_response::Content;
use anabranch_proto::kurrentdb::streams_client::StreamsClient;
use anabranch_proto::kurrentdb::{ReadEvent, ReadRequest, StreamStart};
use anabranch_server::gateway::kurrentdb::link::{GONE, PIN, pin_of, target_in};
use anabranch_server::kurrentdb::event::{imported, named};
use anyhow::Result;

use crate::commands::connect::{Connect, explain};

/// Longest wait for one link.
const WITHIN: Duration = Duration::from_secs(60);

/// Finder of the events that links mean.
pub struct Pins<'a> {
    client: &'a Client,
    connect: &'a Connect,
    /// Node that has answered last.
    node: Option<Channel>,
}

impl<'a> Pins<'a> {
    pub fn new(client: &'a Client, connect: &'a Connect) -> Self {
        Self { client, connect, node: None }
    }

    /// Pins an event, if it is a link that has no pin. An import names the links that stay without one.
    pub async fn add_to(&mut self, link: &mut Event) -> Result<()> {
        let target =
            target_in(&link.kind, &link.payload).filter(|_| !link.metadata.contains_key(PIN));
        let Some((revision, stream)) = target else { return Ok(()) };
        let read = self
            .client
            .read_stream(stream)
            .with_sources()
            .payloads_required(false)
            .from(From::Revision(revision))
            .limit(1);
        let next = match read.collect().await {
            Ok(mut events) => events.pop(),
            Err(error) if error.is_unreachable() => return Err(explain(error)),
            // The name may not be valid, or the stream not for this user.
            Err(_) => return Ok(()),
        };
        let id = match self.resolved(link).await {
            Some(resolved) => resolved.event.and_then(|mut event| {
                event.metadata.clear();
                imported(event).ok()?.id
            }),
            // A region with several shards resolves no links.
            None => next.as_ref().filter(|next| next.revision == revision).map(Event::id),
        };
        let pin = id.map(pin_of).or_else(|| next.map(|_| GONE.to_owned()));
        link.metadata.extend(pin.map(|pin| (PIN.to_owned(), pin)));
        Ok(())
    }

    /// Returns a link as KurrentDB's clients get it, from any node that shows it.
    async fn resolved(&mut self, link: &Event) -> Option<ReadEvent> {
        let mut endpoints = self.connect.endpoints().iter();
        loop {
            if let Some(node) = self.node.clone()
                && let Some(resolved) = read(node, link).await
            {
                return Some(resolved);
            }
            self.node = self.connect.channel(endpoints.next()?, WITHIN).await.ok();
        }
    }
}

async fn read(node: Channel, link: &Event) -> Option<ReadEvent> {
    let start = StreamStart {
        stream: named(&link.stream),
        revision: Some(link.revision),
        ..Default::default()
    };
    let options = Some(Options {
        stream: Some(start),
        resolve_links: true,
        count: Some(1),
        ..Default::default()
    });
    let mut node = StreamsClient::new(node).max_decoding_message_size(usize::MAX);
    let mut answers = node.read(ReadRequest { options }).await.ok()?.into_inner();
    loop {
        if let Some(Content::Event(one)) = answers.message().await.ok()??.content {
            return (one.link.as_ref()?.revision == link.revision).then_some(one);
        }
    }
}
