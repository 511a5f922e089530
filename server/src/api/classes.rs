//! The service `anabranch.v1.Classes`.
//!
//! Only the leader knows what the other regions hold. So a node that is not the leader passes questions on
//! to it, as it does with appends.

use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::class::{Change, Declared, Home};
use anabranch_core::event::category;
use anabranch_core::{Context, Digest, RegionName};
use anabranch_proto::convert::{Problem, invalid};
use anabranch_proto::v1;
use anabranch_proto::v1::classes_client::ClassesClient;
use anabranch_proto::v1::classes_server::Classes as Service;
use anabranch_proto::v1::hand_over_request::What;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::Api;
use super::append::within;
use super::page::page_size;
use super::read::session_token;
use super::refusal::{not_caught_up, write_lost};
use crate::gateway::forward::{passed_on, set_on_behalf, was_forwarded};
use crate::gateway::seen_in;
use crate::shard::Shard;

#[tonic::async_trait]
impl Service for Api {
    async fn declare(
        &self,
        request: Request<v1::DeclareHomeRequest>,
    ) -> Result<Response<v1::ChangeHomeResponse>, Status> {
        let message = request.get_ref().clone();
        let category = self.name("category", message.category)?;
        self.check(&request, &Verb::Declare.on(Streams::Category(category.clone())))?;
        let home = region("home", &message.home)?;
        let shard = self.gateway.shards().of_homes(&category)?;
        self.await_session(shard, message.session_token.clone(), message.deadline_ms).await?;
        let (known, epoch) = shard.state().region(|region| {
            let homes = region.homes();
            let known = homes.of_category(&category).map(|declared| declared.home.clone());
            (known, homes.next_epoch(&category))
        });
        match known {
            Some(known) if known.region == home => Ok(repeated(Some(&known))),
            _ => {
                let to = Home { region: home.clone(), epoch };
                let change = Change::Declared { category, home, epoch };
                self.change(request, message.session_token, &change, Some(&to)).await
            }
        }
    }

    async fn hand_over(
        &self,
        request: Request<v1::HandOverRequest>,
    ) -> Result<Response<v1::ChangeHomeResponse>, Status> {
        let message = request.get_ref().clone();
        let (of, stream) = match message.what {
            Some(What::Category(name)) => (self.name("category", name)?, None),
            Some(What::Stream(name)) => {
                let stream = self.name("stream", name)?;
                (category(&stream).to_owned(), Some(stream))
            }
            None => return Err(Problem::Missing.of("what").into()),
        };
        self.check(&request, &Verb::Declare.on(Streams::Category(of.clone())))?;
        let to = region("to", &message.to)?;
        let asked = message.epoch;
        let shard = self.gateway.shards().of_homes(&of)?;
        self.await_session(shard, message.session_token.clone(), message.deadline_ms).await?;
        let known = shard.state().region(|region| {
            let homes = region.homes();
            match &stream {
                Some(stream) => homes.of(stream).cloned(),
                None => homes.of_category(&of).map(|declared| declared.home.clone()),
            }
        });
        if let Some(known) = &known
            && known.region == to
            && (asked == 0 || asked == known.epoch)
        {
            return Ok(repeated(Some(known)));
        }
        // Without a home the sequencer says so, whatever the epoch.
        let next = known.map_or(1, |known| known.epoch.saturating_add(1));
        let epoch = if asked == 0 { next } else { asked };
        let home = Home { region: to.clone(), epoch };
        let change = Change::Released { from: None, category: of, stream, to, epoch };
        self.change(request, message.session_token, &change, Some(&home)).await
    }

    async fn end(
        &self,
        request: Request<v1::EndHomeRequest>,
    ) -> Result<Response<v1::ChangeHomeResponse>, Status> {
        let message = request.get_ref().clone();
        let asked = message.epoch;
        let category = self.name("category", message.category)?;
        self.check(&request, &Verb::Declare.on(Streams::Category(category.clone())))?;
        let shard = self.gateway.shards().of_homes(&category)?;
        self.await_session(shard, message.session_token.clone(), message.deadline_ms).await?;
        let (is_homed, next) = shard.state().region(|region| {
            let homes = region.homes();
            (homes.of_category(&category).is_some(), homes.next_epoch(&category))
        });
        // A category that never had a home here may have one that this region has not heard of.
        let last = next - 1;
        if !is_homed && last > 0 && (asked == 0 || asked == last) {
            return Ok(repeated(None));
        }
        let epoch = if asked == 0 { next } else { asked };
        let change = Change::Ended { category, epoch };
        self.change(request, message.session_token, &change, None).await
    }

    async fn list(
        &self,
        request: Request<v1::ListClassesRequest>,
    ) -> Result<Response<v1::ListClassesResponse>, Status> {
        let limit = page_size(request.get_ref().limit)?;
        let pass = self.pass(request.extensions());
        // A category's changes are in one shard, and the categories of all are listed.
        let shard = self.gateway.shards().only("category", "one list")?;
        if let Some(address) = self.leader_elsewhere(shard, &request) {
            let list = async |mut leader: ClassesClient<_>, request| leader.list(request).await;
            return self.ask_leader(shard, &address, request, list).await;
        }
        let message = request.into_inner();
        let token = message.session_token;
        let ms = message.deadline_ms;
        self.await_session(shard, token, ms).await?;
        let heard = shard.heard();
        let mut response = v1::ListClassesResponse::default();
        shard.state().region(|region| {
            let after = |(name, _): &(&str, &Declared)| {
                *name > message.after.as_str() && pass.sees(&Streams::Category((*name).to_owned()))
            };
            let mut categories = region.homes().categories().filter(after);
            let wire = |(name, declared)| homed(region, &heard, name, declared);
            response.categories = categories.by_ref().take(limit).map(wire).collect();
            if categories.next().is_some() {
                let last = response.categories.last();
                response.next = last.map(|last| last.category.clone()).unwrap_or_default();
            }
        });
        Ok(Response::new(response))
    }

    async fn get(
        &self,
        request: Request<v1::GetClassRequest>,
    ) -> Result<Response<v1::GetClassResponse>, Status> {
        let limit = page_size(request.get_ref().limit)?;
        let category = self.name("category", request.get_ref().category.clone())?;
        let pass = self.pass(request.extensions());
        let streams = Streams::Category(category.clone());
        if !pass.sees(&streams) {
            self.check(&request, &Verb::Read.on(streams))?;
        }
        let shard = self.gateway.shards().of_homes(&category)?;
        if let Some(address) = self.leader_elsewhere(shard, &request) {
            let get = async |mut leader: ClassesClient<_>, request| leader.get(request).await;
            return self.ask_leader(shard, &address, request, get).await;
        }
        let message = request.into_inner();
        let token = message.session_token;
        let ms = message.deadline_ms;
        let seen = self.await_session(shard, token, ms).await?;
        let heard = shard.heard();
        let response = shard.state().region(|region| {
            let homes = region.homes();
            let ruling = homes.ruling(&category);
            let mut moved = homes
                .moved_of(&category, &message.after)
                .filter(|(stream, _)| pass.sees(&Streams::Stream((*stream).to_owned())));
            let wire = |(stream, home): (&str, &Home)| v1::HomedStream {
                stream: stream.to_owned(),
                home: Some(wire(home)),
            };
            let streams: Vec<_> = moved.by_ref().take(limit).map(wire).collect();
            let last = streams.last().filter(|_| moved.next().is_some());
            let own = region.origin().map(|origin| &origin.region);
            let behind = region.regions().iter().filter(|member| {
                Some(*member) != own && !has_said(&heard, member, |frontier| frontier.covers(&seen))
            });
            v1::GetClassResponse {
                class: ruling.map(|(name, declared)| homed(region, &heard, name, declared)),
                next: last.map(|last| last.stream.clone()).unwrap_or_default(),
                behind: behind.map(ToString::to_string).collect(),
                streams,
            }
        });
        Ok(Response::new(response))
    }
}

impl Api {
    /// Appends a change, after everything that `session_token` holds. `home` is the next home, if there is
    /// one.
    async fn change<T>(
        &self,
        request: Request<T>,
        session_token: bytes::Bytes,
        change: &Change,
        home: Option<&Home>,
    ) -> Result<Response<v1::ChangeHomeResponse>, Status> {
        let event = change.event();
        Change::read(&event.stream, &event.kind, &event.payload)
            .map_err(|bad| invalid("category", &bad.to_string(), 0, 0))?;
        let append = v1::AppendRequest {
            events: vec![v1::NewEvent {
                stream: event.stream,
                r#type: event.kind,
                payload: event.payload,
                ..v1::NewEvent::default()
            }],
            session_token,
            ..v1::AppendRequest::default()
        };
        let (metadata, extensions, _) = request.into_parts();
        let appended =
            self.handle_append(Request::from_parts(metadata, extensions, append)).await?;
        let v1::AppendResponse { first: dot, session_token, .. } = appended.into_inner();
        let home = home.map(wire);
        let response = v1::ChangeHomeResponse { home, repeated: false, dot, session_token };
        Ok(Response::new(response))
    }

    /// Waits until this node holds what the caller has seen of the shard.
    pub(super) async fn await_session(
        &self,
        shard: &Shard,
        token: bytes::Bytes,
        deadline_ms: u32,
    ) -> Result<Context, Status> {
        let seen = seen_in(&session_token(token)?.context, shard).map_err(write_lost)?;
        let wait = self.session_wait(deadline_ms);
        let caught_up = shard.await_context(&seen, Instant::now() + wait).await;
        caught_up.map_err(|missing| {
            not_caught_up(format!("not caught up with the session in {wait:?}"), &missing, wait)
        })?;
        Ok(seen)
    }

    /// Returns the address of the leader if the question has to be passed on to it.
    fn leader_elsewhere<T>(&self, shard: &Shard, request: &Request<T>) -> Option<String> {
        let leadership = shard.raft().leadership().borrow().clone();
        let elsewhere = !leadership.mine && !was_forwarded(request.metadata());
        leadership.leader.filter(|_| elsewhere).map(|(_, node)| node.api_address)
    }

    async fn ask_leader<T, R>(
        &self,
        shard: &Shard,
        address: &str,
        request: Request<T>,
        ask: impl AsyncFnOnce(
            ClassesClient<tonic::transport::Channel>,
            Request<T>,
        ) -> Result<Response<R>, Status>,
    ) -> Result<Response<R>, Status> {
        let left = within(request.metadata()).unwrap_or(self.gateway.settings().append_within);
        let leader = ClassesClient::new(self.gateway.leaders().channel(address)?);
        let leadership = shard.raft().leadership();
        let deadline = Instant::now() + left;
        let pass = self.pass(request.extensions());
        let mut request = passed_on(request.into_inner(), left);
        set_on_behalf(request.metadata_mut(), &pass.on_behalf());
        let asked = ask(leader, request);
        self.gateway.leaders().hear(address, leadership, deadline, asked).await
    }
}

pub(super) fn region(field: &str, name: &str) -> Result<RegionName, Status> {
    RegionName::new(name).map_err(|error| invalid(field, &error.to_string(), 0, 0))
}

fn wire(home: &Home) -> v1::Home {
    v1::Home { region: home.region.to_string(), epoch: home.epoch }
}

fn repeated(home: Option<&Home>) -> Response<v1::ChangeHomeResponse> {
    let home = home.map(wire);
    Response::new(v1::ChangeHomeResponse { home, repeated: true, ..Default::default() })
}

/// Returns whether the newest digest of a region has a frontier that is `enough`.
fn has_said(heard: &[Digest], member: &RegionName, enough: impl Fn(&Context) -> bool) -> bool {
    let mut words = heard.iter().filter(|digest| digest.origin.region == *member);
    words.any(|digest| enough(&digest.frontier))
}

/// Describes a category that has a home, with the regions that have not confirmed it.
///
/// The home reads them off its log, as its sequencer does. Other regions do not keep that, so they go by
/// what they have heard. Only a home that all have confirmed hands over.
fn homed(
    region: &anabranch_core::region::Region,
    heard: &[Digest],
    category: &str,
    declared: &Declared,
) -> v1::HomedCategory {
    let is_home = region.origin().is_some_and(|own| own.region == declared.home.region);
    let mut waits_for = if declared.home.epoch == declared.since {
        region.unconfirmed(declared)
    } else {
        Vec::new()
    };
    if !is_home {
        let knows = |frontier: &Context| frontier.covers_dot(&declared.by);
        waits_for.retain(|member| !has_said(heard, member, knows));
    }
    v1::HomedCategory {
        category: category.to_owned(),
        home: Some(wire(&declared.home)),
        waits_for: waits_for.iter().map(ToString::to_string).collect(),
    }
}
