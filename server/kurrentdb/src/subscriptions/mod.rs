//! Persistent subscriptions. Each is a consumer group, so its progress and its parked events are the same in all regions.

mod hub;
mod share;
mod terms;
mod unsent;

use std::sync::Arc;

use anabranch_base::env::Remote;
use anabranch_core::atlas::access::{Rule, of_group};
use anabranch_core::groups::{Change, FILTER_BYTES, Group, Record};
use anabranch_core::{Context, Event};
use anabranch_gateway::appends::validate::{at_most, check_name};
use anabranch_gateway::kurrentdb::{Side, Version, updates_of};
use anabranch_gateway::{Call, Pass};
use anabranch_proto::kurrentdb as wire;
use anabranch_proto::kurrentdb::Empty;
use anabranch_proto::kurrentdb::persistent_subscriptions_server::PersistentSubscriptions;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
pub(super) use hub::Hubs;
use hub::Joining;
use terms::{Terms, group_name, position_text};
use tonic::{Code, Request, Response, Status, Streaming};

use super::error::{exception, missing, plain, refused};
use super::event::{Uuids, name_of};
use super::filter::{Source, compile};
use super::read::Begin;
use super::show::Show;
use super::{KurrentDb, Port};

type Done = Result<Response<Empty>, Status>;

/// A persistent subscription as this node knows it.
struct Subscription {
    /// Name of its consumer group.
    name: String,
    terms: Terms,
    version: Version,
}

#[tonic::async_trait]
impl PersistentSubscriptions for KurrentDb {
    type ReadStream = BoxStream<'static, Result<wire::ConsumeResponse, Status>>;

    async fn create(&self, mut request: Request<wire::ConfigureRequest>) -> Done {
        let call = self.enter_at_leader(&mut request).await?;
        let (mut terms, begin) =
            Terms::asked(request.into_inner().options.ok_or_else(|| missing("options"))?)?;
        let name = self.check_terms(&call.pass, &terms).await?;
        let after = self.left_out(&call.pass, &mut terms, begin).await?;
        let exists =
            || about(Code::AlreadyExists, "exists", &terms.source, &terms.group, "exists already");
        let (number, false) = self.streams.next_number(&name) else { return Err(exists()) };
        let home = self.gateway().identity().region().clone();
        let record = Record::Started { number, settings: terms.of_group(), home, after };
        self.streams
            .record(call, record.event(&name))
            .await?
            .then_some(Response::new(Empty {}))
            .ok_or_else(exists)
    }

    async fn update(&self, mut request: Request<wire::ConfigureRequest>) -> Done {
        let call = self.enter_at_leader(&mut request).await?;
        let (terms, _) =
            Terms::asked(request.into_inner().options.ok_or_else(|| missing("options"))?)?;
        let (name, group) = self.group(&call.pass, &terms.source, &terms.group).await?;
        let payload =
            serde_json::to_vec(&terms.settings).expect("settings have a JSON form").into();
        let event = Event {
            stream: updates_of(&group),
            id: None,
            kind: "SubscriptionUpdated".to_owned(),
            metadata: Default::default(),
            payload,
        };
        let pass = Arc::clone(&call.pass);
        self.gateway()
            .access()
            .audited(&pass, &format!("update group {name}"), self.change(call.checked(), event))
            .await
    }

    async fn delete(&self, mut request: Request<wire::DeleteGroupRequest>) -> Done {
        let call = self.enter_at_leader(&mut request).await?;
        let options = request.into_inner().options.unwrap_or_default();
        let (name, _) = self.group(&call.pass, &source_of(options.stream)?, &options.group).await?;
        let (number, _) = self.streams.next_number(&name);
        self.change(call, Record::Deleted { number }.event(&name)).await
    }

    async fn replay_parked(&self, mut request: Request<wire::ReplayRequest>) -> Done {
        let call = self.enter_at_leader(&mut request).await?;
        let options = request.into_inner().options.unwrap_or_default();
        let (name, group) =
            self.group(&call.pass, &source_of(options.stream)?, &options.group).await?;
        let mut parked =
            Vec::from_iter(group.parked().map(|(dot, failed)| (failed.stamp, dot.clone())));
        parked.sort();
        let most = options
            .stop_at
            .and_then(|most| most.try_into().ok())
            .unwrap_or(usize::MAX)
            .min(anabranch_core::groups::PARKED_MAX);
        let change = Change::Replay(parked.into_iter().take(most).map(|(_, dot)| dot).collect());
        self.change(call, Record::Changed { start: group.start(), change }.event(&name)).await
    }

    async fn get_info(
        &self,
        mut request: Request<wire::InfoRequest>,
    ) -> Result<Response<wire::Infos>, Status> {
        let call = self.enter_at_leader(&mut request).await?;
        let options = request.into_inner().options.unwrap_or_default();
        let (name, group) =
            self.group(&call.pass, &source_of(options.stream)?, &options.group).await?;
        Ok(Response::new(wire::Infos { infos: vec![self.info(name, group).await?] }))
    }

    async fn list(
        &self,
        mut request: Request<wire::ListRequest>,
    ) -> Result<Response<wire::Infos>, Status> {
        let pass = self.enter_at_leader(&mut request).await.map_err(not_for_lists)?.pass;
        let only = request
            .into_inner()
            .options
            .and_then(|options| options.only)
            .map(|only| source_of(only.stream))
            .transpose()?;
        let mut infos = Vec::new();
        for name in self.streams.group_names() {
            let Some(group) = self.streams.group(&name) else { continue };
            let is_wanted = Terms::of(&group)
                .is_some_and(|terms| only.as_ref().is_none_or(|only| *only == terms.source));
            if is_wanted
                && (pass.may(&Rule::OPERATE)
                    || of_group(group.settings()).iter().all(|rule| pass.may(rule)))
            {
                infos.push(self.info(name, group).await?);
            }
        }
        match only {
            Some(source) if infos.is_empty() => Err(unknown(&source, "")),
            _ => Ok(Response::new(wire::Infos { infos })),
        }
    }

    /// Does nothing: a subscription has no state that a restart would mend.
    async fn restart_subsystem(&self, mut request: Request<Empty>) -> Done {
        self.enter(&mut request).await?.pass.check(&Rule::OPERATE).map_err(refused)?;
        Ok(Response::new(Empty {}))
    }

    async fn read(
        &self,
        mut request: Request<Streaming<wire::ConsumeRequest>>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let pass = self.enter_at_leader(&mut request).await?.pass;
        let info = wire::info::Connection {
            from: Remote::of(request.extensions()).address.to_string(),
            user: pass.permissions().map_or("", |_| pass.name()).to_owned(),
            name: request
                .metadata()
                .get("connection-name")
                .and_then(|name| name.to_str().ok())
                .map(|name| format!("{name:.100}"))
                .unwrap_or_default(),
            ..Default::default()
        };
        let mut settlements = request.into_inner();
        let join = settlements
            .message()
            .await?
            .and_then(|first| first.join)
            .ok_or_else(|| missing("options"))?;
        let (name, group) = self.group(&pass, &source_of(join.stream)?, &join.group).await?;
        let quotas = pass.subscription().map_err(refused)?;
        let subscription = self.subscription(name, &group).await?;
        let Terms { source, group, filter, settings, .. } = subscription.terms.clone();
        let filter = pass.account.long_work(move |_| compile(filter)).await?;
        let confirmation = Some(wire::Confirmation { subscription: format!("{source}::{group}") });
        let uuids = Uuids::asked(join.uuids);
        let show = Arc::new(Show {
            door: self.clone(),
            pass: Arc::clone(&pass),
            source,
            resolves_links: settings.resolves_links,
            uuids,
            mark: self.streams.mark()?,
            global: Default::default(),
        });
        let sent = self.hubs.join(
            self,
            subscription,
            filter,
            Joining {
                account: Arc::clone(&pass.account),
                slots: join.slots.try_into().unwrap_or(1),
                info,
                settlements,
            },
        )?;
        let events = sent.and_then(move |(event, attempt)| {
            let show = Arc::clone(&show);
            async move {
                let retries = Some(i32::try_from(attempt - 1).unwrap_or(i32::MAX));
                let event = wire::ReadEvent { retries, ..show.event(event).await? };
                Ok(wire::ConsumeResponse { event: Some(event), confirmation: None })
            }
        });
        let all =
            stream::iter([Ok(wire::ConsumeResponse { event: None, confirmation })]).chain(events);
        let reworded =
            |status: Status| if status.details().is_empty() { status } else { plain(status) };
        Ok(Response::new(self.gateway.while_allowed(pass, quotas, all).map_err(reworded).boxed()))
    }
}

/// Refuses the streams in which KurrentDB keeps the state of a subscription. "Not found" would say that nothing is parked.
pub(super) fn check_not_internal(stream: &str) -> Result<(), Status> {
    let names = stream
        .strip_prefix("$persistentsubscription-")
        .and_then(|rest| rest.strip_suffix("-parked").or(rest.strip_suffix("-checkpoint")))
        .and_then(|names| names.rsplit_once("::"));
    let Some((source, group)) = names else { return Ok(()) };
    Err(Status::unimplemented(format!(
        "Anabranch does not have {stream:.120}; for progress and parked events, run `anabranch groups describe {}`",
        group_name(source, group)
    )))
}

impl KurrentDb {
    /// Sends every client to the leader, as KurrentDB does. So one node knows all connections of a region.
    async fn enter_at_leader<T>(&self, request: &mut Request<T>) -> Result<Call, Status> {
        let call = self.enter(request).await?;
        if self.port != Port::Api {
            return Err(Status::failed_precondition(
                "persistent subscriptions are not served at the global address; use the address of the API",
            ));
        }
        self.check_leader().await.map(|()| call)
    }

    /// Checks the terms of a new subscription, and returns the name of its group.
    async fn check_terms(&self, pass: &Pass, terms: &Terms) -> Result<String, Status> {
        let settings = terms.of_group();
        of_group(&settings).iter().try_for_each(|rule| pass.check(rule)).map_err(refused)?;
        check_name("group", terms.group.clone(), &self.gateway().settings().limits)
            .map_err(refused)?;
        at_most("the subscription with its filter", "bytes", FILTER_BYTES, settings.filter_bytes())
            .map_err(refused)?;
        if matches!(Source::of(&terms.source), Source::Stream(name) if name.starts_with('$')) {
            return Err(failed(
                &terms.source,
                &terms.group,
                "of the streams that begin with '$', only $all, $ce-… and $et-… can be its source",
            ));
        }
        let filter = terms.filter.clone();
        pass.account.long_work(move |_| compile(filter)).await?;
        Ok(group_name(&terms.source, &terms.group))
    }

    /// Returns the events before the place where a subscription begins.
    async fn left_out(
        &self,
        pass: &Pass,
        terms: &mut Terms,
        begin: Begin,
    ) -> Result<Context, Status> {
        match (begin, Source::of(&terms.source)) {
            (Begin::Start, _) => Ok(Context::new()),
            (Begin::End, _) => Ok(self.streams.frontier()),
            (Begin::At(revision), Source::Stream(stream)) => {
                let (before, is_ahead) = self.streams.before(stream, revision).await?;
                terms.first_revision = if is_ahead { revision } else { 0 };
                Ok(before)
            }
            (Begin::At(position), _) => Ok(self
                .streams
                .cut(pass, self.streams.place(position, Side::Before).await?)
                .await?
                .meet(&self.streams.frontier())),
        }
    }

    /// Returns the consumer group of a subscription with its name, if the caller may consume its events.
    async fn group(
        &self,
        pass: &Pass,
        source: &str,
        group: &str,
    ) -> Result<(String, Group), Status> {
        let name = group_name(source, group);
        let found = self
            .streams
            .await_group(&name)
            .await?
            .filter(|found| {
                Terms::of(found).is_some_and(|terms| terms.source == source && terms.group == group)
            })
            .ok_or_else(|| unknown(source, group))?;
        of_group(found.settings()).iter().try_for_each(|rule| pass.check(rule)).map_err(refused)?;
        Ok((name, found))
    }

    /// Returns a subscription with its newest settings. Of two updates at the same time, the later one counts everywhere.
    async fn subscription(&self, name: String, group: &Group) -> Result<Subscription, Status> {
        let mut terms = Terms::of(group).expect("only such groups are looked up");
        let (version, update) = self.streams.newest_update(group).await?;
        terms.settings = update
            .and_then(|payload| serde_json::from_slice(&payload).ok())
            .unwrap_or(terms.settings);
        Ok(Subscription { name, terms, version })
    }

    async fn info(&self, name: String, group: Group) -> Result<wire::Info, Status> {
        let Subscription { name, terms, .. } = self.subscription(name, &group).await?;
        let source = terms.source.clone();
        let mut info = wire::Info { parked: group.parked().count() as i64, ..terms.info() };
        self.hubs.describe(&name, &mut info);
        let (mark, source) = (self.streams.mark()?, Source::of(&source));
        let stream =
            if let Source::Stream(stream) = source { Some(stream.to_owned()) } else { None };
        let counts = self.streams.progress(&group, stream).await?;
        let text = |last: u64| match source {
            Source::All => position_text(mark.position(last).cast_signed()),
            Source::Category(_) | Source::Type(_) => mark.position(last).to_string(),
            Source::Stream(_) => last.to_string(),
        };
        [info.checkpoint, info.last_known] =
            counts.map(|count| count.checked_sub(1).map(text).unwrap_or_default());
        Ok(info)
    }

    async fn change(&self, call: Call, event: Event) -> Done {
        let is_written = self.streams.record(call, event).await?;
        is_written
            .then_some(Response::new(Empty {}))
            .ok_or_else(|| Status::unavailable("the subscription has just changed; call again"))
    }
}

/// Gives the refusal of a follower another code. For the Python client, NOT_FOUND would mean an empty list.
fn not_for_lists(status: Status) -> Status {
    if status.code() != Code::NotFound {
        return status;
    }
    Status::with_metadata(Code::Unavailable, "Server Is Not Ready", status.metadata().clone())
}

fn source_of(stream: Option<wire::StreamName>) -> Result<String, Status> {
    stream.map_or(Ok(Source::ALL.to_owned()), |stream| name_of(Some(stream)))
}

/// Returns the error `persistent-subscription-KIND`.
fn about(code: Code, kind: &str, source: &str, group: &str, what: &str) -> Status {
    let source = format!("{source:.512}");
    let group = format!("{group:.512}");
    let message = format!("Subscription group {group} on stream {source} {what}.");
    let facts = [("stream-name", &*source), ("group-name", &group), ("reason", what)];
    exception(code, &message, &format!("persistent-subscription-{kind}"), &facts)
}

fn unknown(source: &str, group: &str) -> Status {
    about(Code::NotFound, "does-not-exist", source, group, "does not exist")
}

fn failed(source: &str, group: &str, problem: &str) -> Status {
    about(Code::Internal, "failed", source, group, &format!("is not valid: {problem}"))
}

fn dropped(terms: &Terms, why: &str) -> Status {
    about(Code::Cancelled, "dropped", &terms.source, &terms.group, &format!("was dropped: {why}"))
}

fn too_many_subscribers(Terms { source, group, .. }: &Terms) -> Status {
    let message =
        format!("Maximum subscriptions reached for subscription group {group} on stream {source}");
    exception(
        Code::FailedPrecondition,
        &message,
        "maximum-subscribers-reached",
        &[("stream-name", source), ("group-name", group)],
    )
}
