//! The ways to read the events of a category.

use anabranch_client::{Event, EventQuery, Filter, Message, Outcome};
use anabranch_proto::kurrentdb::persistent_subscriptions_client::PersistentSubscriptionsClient;
use anabranch_proto::kurrentdb::read_response::Content;
use anabranch_proto::kurrentdb::streams_client::StreamsClient;
use anabranch_proto::kurrentdb::{self as wire, Empty};
use anabranch_server::kurrentdb::event::named;
use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt, stream};

use super::*;
use crate::access::lanes::on_lane_alone;
use crate::http::Http;

/// Name for the caller with the certificate of the region.
pub const CERTIFICATE: &str = "certificate";

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Target {
    Streams,
    Category,
    Type,
    /// Only for the native and the HTTP API.
    Tag,
    All,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Mode {
    Forwards,
    Backwards,
    Subscription,
}

#[derive(Debug, Clone, Copy)]
pub enum Way {
    Native(Target, Order, Mode),
    Annotated,
    Group { upcast: bool },
    Lane,
    Kurrent(Target, Order, Mode),
    Links,
    Persistent,
    Kafka,
    Http(Target, &'static str, Mode),
    HttpGroup,
    Console(Target, &'static str),
    Export(&'static str),
}

impl Way {
    pub fn all() -> Vec<Self> {
        let mut all = vec![Self::Annotated, Self::Lane, Self::Links, Self::Persistent, Self::Kafka];
        all.push(Self::HttpGroup);
        all.extend([false, true].map(|upcast| Self::Group { upcast }));
        for (order, name) in [(Order::Regional, "regional"), (Order::Global, "global")] {
            all.push(Self::Export(name));
            for mode in [Mode::Forwards, Mode::Backwards, Mode::Subscription] {
                all.extend([
                    Self::Native(Target::Tag, order, mode),
                    Self::Http(Target::Tag, name, mode),
                ]);
            }
            for target in [Target::Streams, Target::Category, Target::Type, Target::All] {
                all.push(Self::Console(target, name));
                for mode in [Mode::Forwards, Mode::Backwards, Mode::Subscription] {
                    all.extend([
                        Self::Native(target, order, mode),
                        Self::Kurrent(target, order, mode),
                        Self::Http(target, name, mode),
                    ]);
                }
            }
        }
        all
    }
}

/// A user who wants the events of a category. Their type and their tag have the same name.
pub struct Reader<'a> {
    node: &'a Node,
    user: &'a str,
    category: &'a str,
    client: Client,
    regional: Channel,
    global: Channel,
}

fn builder(node: &Node, user: &str) -> Builder {
    node.builder().login(Login::password(user, PASSWORD))
}

fn payload(event: &Event) -> String {
    String::from_utf8_lossy(&event.payload).into_owned()
}

impl<'a> Reader<'a> {
    pub fn new(node: &'a Node, user: &'a str, category: &'a str) -> Self {
        let client =
            if user == CERTIFICATE { node.root() } else { builder(node, user).build().unwrap() };
        let global = node.channel_to(
            format!("https://{}", node.config.listen.global.as_ref().unwrap()),
            Some(user),
        );
        Self { node, user, category, client, regional: node.channel(Some(user)), global }
    }

    pub async fn read(&self, way: Way) -> Result<String> {
        let (Way::Native(Target::Streams, ..)
        | Way::Kurrent(Target::Streams, ..)
        | Way::Console(Target::Streams, _)
        | Way::Http(Target::Streams, ..)
        | Way::Links) = way
        else {
            return self.read_one(way, self.category).await;
        };
        let mut all = String::new();
        for (stream, ..) in STREAMS.iter().filter(|row| row.0.starts_with(self.category)) {
            all += &self.read_one(way, stream).await?;
        }
        Ok(all)
    }

    async fn read_one(&self, way: Way, name: &str) -> Result<String> {
        let Self { node, user, .. } = self;
        match way {
            Way::Native(target, order, mode) => self.native(name, target, order, mode).await,
            Way::Annotated => {
                let read = self.client.read_all().with_conflicts().with_sources().upcast(true);
                Ok(read.collect().await?.iter().map(payload).collect())
            }
            Way::Group { upcast } => self.group(&self.client, upcast).await,
            Way::Lane => self.group(&on_lane_alone(node, builder(node, user)).await, false).await,
            Way::Kurrent(target, order, mode) => {
                match self.kurrent(name, target, order, mode).await {
                    Err(status)
                        if status
                            .metadata()
                            .get("exception")
                            .is_some_and(|name| name == "stream-deleted") =>
                    {
                        Ok(String::new())
                    }
                    read => Ok(read?),
                }
            }
            Way::Links => Ok(self
                .kurrent(&format!("links-{name}"), Target::Streams, Order::Regional, Mode::Forwards)
                .await?),
            Way::Persistent => self.persistent().await,
            Way::Http(target, order, mode) => {
                over_http::read(&self.http(), name, target, order, mode)
            }
            Way::HttpGroup => over_http::group(&self.http(), name),
            Way::Kafka => sockets::kafka(node, user, name),
            Way::Console(target, order) => {
                let query = match target {
                    Target::Streams => format!("order={order}&stream={name}"),
                    Target::Category => format!("order={order}&category={name}"),
                    Target::Type => format!("order={order}&type={name}"),
                    Target::Tag => unreachable!("the console has no queries"),
                    Target::All => format!("order={order}&system=shown"),
                };
                sockets::console(node, user, &query)
            }
            Way::Export(order) => {
                let output =
                    node.run(&format!("export - --order {order} --user {user} --skip-forbidden"));
                ensure!(output.status.success(), text(&output.stderr));
                Ok(text(&output.stdout))
            }
        }
    }

    fn http(&self) -> Http {
        Http::of_user(&self.node.config, self.user, PASSWORD)
    }

    async fn native(&self, name: &str, target: Target, order: Order, mode: Mode) -> Result<String> {
        let client = &self.client;
        let (read, subscribe) = match target {
            Target::Streams => (client.read_stream(name), client.subscribe_stream(name)),
            Target::Category => (client.read_category(name), client.subscribe_category(name)),
            Target::Tag => {
                let query = EventQuery::new(&[], &[name]);
                (client.read_query(query.clone()), client.subscribe_query(query))
            }
            Target::Type | Target::All => (client.read_all(), client.subscribe_all()),
        };
        let filter = Filter::new().types((target == Target::Type).then_some(name));
        if mode != Mode::Subscription {
            let read = if mode == Mode::Backwards { read.backwards() } else { read };
            return Ok(read
                .order(order)
                .filter(filter)
                .collect()
                .await?
                .iter()
                .map(payload)
                .collect());
        }
        let mut subscription = subscribe.order(order).filter(filter).start();
        let mut all = String::new();
        loop {
            match subscription.next().await.context("it has ended")?? {
                Message::Event(event) => all += &payload(&event),
                Message::CaughtUp => return Ok(all),
                _ => {}
            }
        }
    }

    async fn group(&self, of_member: &Client, upcast: bool) -> Result<String> {
        let group = self.client.group("readers");
        group.create().category(self.category).await?;
        let member = of_member.group("readers").upcast(upcast).member();
        let mut all = String::new();
        while group.describe(None).await?.lag_events > 0 {
            let fetched = member.fetch(100).await?;
            all.extend(fetched.iter().map(|one| payload(&one.event)));
            member
                .settle(&Vec::from_iter(
                    fetched.into_iter().map(|one| (one.receipt, Outcome::Done)),
                ))
                .await?;
        }
        group.delete().await?;
        Ok(all)
    }

    async fn kurrent(
        &self,
        name: &str,
        target: Target,
        order: Order,
        mode: Mode,
    ) -> Result<String, tonic::Status> {
        let backwards = mode == Mode::Backwards;
        let [start, end] = [!backwards, backwards].map(|is| is.then_some(Empty {}));
        let source = match target {
            Target::Streams => Some(name.to_owned()),
            Target::Category => Some(format!("$ce-{name}")),
            Target::Type => Some(format!("$et-{name}")),
            Target::Tag => unreachable!("this protocol has no queries"),
            Target::All => None,
        };
        let options = Some(wire::read_request::Options {
            all: source.is_none().then(|| wire::AllStart { start, end, ..Default::default() }),
            resolve_links: source.is_some(),
            stream: source.map(|name| wire::StreamStart {
                stream: named(&name),
                start,
                end,
                revision: None,
            }),
            backwards,
            subscription: (mode == Mode::Subscription).then_some(Empty {}),
            ..Default::default()
        });
        let channel = if order == Order::Global { &self.global } else { &self.regional };
        let mut answers = StreamsClient::new(channel.clone())
            .read(wire::ReadRequest { options })
            .await?
            .into_inner();
        let mut all = String::new();
        while let Some(answer) = answers.message().await?
            && !matches!(answer.content, Some(Content::CaughtUp(_)))
        {
            all += &format!("{answer:?}");
        }
        Ok(all)
    }

    async fn persistent(&self) -> Result<String> {
        let mut client = PersistentSubscriptionsClient::new(self.regional.clone());
        let source = named(format!("$ce-{}", self.category));
        let group = rand::random::<u64>().to_string();
        let options = Some(wire::configure_request::Options {
            old_stream: source.clone(),
            group: group.clone(),
            settings: Some(wire::Settings { resolve_links: true, ..Default::default() }),
            ..Default::default()
        });
        client.create(wire::ConfigureRequest { options }).await?;
        let join =
            Some(wire::consume_request::Join { stream: source, group, slots: 100, uuids: None });
        let (acks, mut unsent) = tokio::sync::mpsc::unbounded_channel::<wire::ConsumeRequest>();
        let requests = stream::iter([wire::ConsumeRequest { join, ..Default::default() }])
            .chain(stream::poll_fn(move |task| unsent.poll_recv(task)));
        let mut answers = client.read(requests).await?.into_inner();
        let mut all = String::new();
        while !all.contains("-last/new") {
            let answer = answers.message().await?.context("it has ended")?;
            all += &format!("{answer:?}");
            if let Some(id) = answer.event.and_then(|read| read.link.or(read.event)?.id) {
                let ack =
                    Some(wire::consume_request::Settle { ids: vec![id], ..Default::default() });
                // If the call has ended, the next answer says why.
                let _ = acks.send(wire::ConsumeRequest { ack, ..Default::default() });
            }
        }
        Ok(all)
    }
}
