//! Homes of categories and streams.
//!
//! Only the leader knows what the other regions hold. So a node that is not the leader passes questions on
//! to it, as it does with appends.

use std::sync::Arc;

use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::class::{Change, Declared, Home, Homes};
use anabranch_core::event::category;
use anabranch_core::sequencer::ClassRefused;
use anabranch_core::{Context, Digest, Refusal, RegionName};
use anabranch_proto::convert::{Problem, invalid, refusal_status};
use anabranch_proto::v1;
use anabranch_proto::v1::hand_over_request::What;
use anabranch_shard::Shard;
use futures_util::future::try_join_all;
use tonic::Status;

use super::rules::in_each;
use crate::page::page_size;
use crate::route::{decoded, other_leader};
use crate::{Admin, Call};

impl Admin {
    /// Gives a category a home.
    #[anabranch_base::boxed]
    pub async fn declare_home(
        &self,
        call: Call,
        request: v1::DeclareHomeRequest,
    ) -> Result<v1::ChangeHomeResponse, Status> {
        let message = &request;
        let category = &self.gateway.name("category", message.category.clone())?;
        call.check(&Verb::Declare.on(Streams::Category(category.clone())))?;
        let home = &region("home", &message.home)?;
        let session = (&message.session_token, message.deadline_ms);
        self.change(self.shards_of_rules(), &call, session, |homes, _| {
            match homes.of_category(category) {
                Some(known) if known.home.region == *home => (None, Some(known.home.clone())),
                _ => {
                    let epoch = homes.next_epoch(category);
                    let change =
                        Change::Declared { category: category.clone(), home: home.clone(), epoch };
                    (Some(change), Some(Home { region: home.clone(), epoch }))
                }
            }
        })
        .await
    }

    /// Moves the home of a category or a stream.
    #[anabranch_base::boxed]
    pub async fn hand_over_home(
        &self,
        call: Call,
        request: v1::HandOverRequest,
    ) -> Result<v1::ChangeHomeResponse, Status> {
        let message = &request;
        let (of, stream, shards) = match message.what.clone() {
            Some(What::Category(name)) => {
                (self.gateway.name("category", name)?, None, self.shards_of_rules())
            }
            Some(What::Stream(name)) => {
                let stream = self.gateway.name("stream", name)?;
                let shard = self.gateway.shards().of_stream(&stream);
                (category(&stream).to_owned(), Some(stream), vec![shard])
            }
            None => return Err(Problem::Missing.of("what").into()),
        };
        call.check(&Verb::Declare.on(Streams::Category(of.clone())))?;
        let to = region("to", &message.to)?;
        let session = (&message.session_token, message.deadline_ms);
        self.change(shards, &call, session, |homes, is_first| {
            let asked = if is_first { message.epoch } else { 0 };
            let known = match &stream {
                Some(stream) => homes.of(stream),
                None => homes.of_category(&of).map(|declared| &declared.home),
            };
            if known.is_some_and(|known| known.region == to && (asked == 0 || asked == known.epoch))
            {
                return (None, known.cloned());
            }
            // Without a home the sequencer says so, whatever the epoch.
            let next = known.map_or(1, |known| known.epoch.saturating_add(1));
            let epoch = if asked == 0 { next } else { asked };
            let change = Change::Released {
                from: None,
                category: of.clone(),
                stream: stream.clone(),
                to: to.clone(),
                epoch,
            };
            (Some(change), Some(Home { region: to.clone(), epoch }))
        })
        .await
    }

    /// Takes the home from a category.
    #[anabranch_base::boxed]
    pub async fn end_home(
        &self,
        call: Call,
        request: v1::EndHomeRequest,
    ) -> Result<v1::ChangeHomeResponse, Status> {
        let message = &request;
        let category = &self.gateway.name("category", message.category.clone())?;
        call.check(&Verb::Declare.on(Streams::Category(category.clone())))?;
        let session = (&message.session_token, message.deadline_ms);
        // Once the first shard has ended the home, the others follow. So they have to object before.
        for shard in self.gateway.shards().iter().skip(1) {
            self.gateway
                .await_session(shard, message.session_token.clone(), message.deadline_ms)
                .await?;
            shard.region(|region| check_together(region.homes(), category))?;
        }
        self.change(self.shards_of_rules(), &call, session, |homes, is_first| {
            let asked = if is_first { message.epoch } else { 0 };
            let next = homes.next_epoch(category);
            // A category that never had a home here may have one that this region has not heard of.
            let last = next - 1;
            let has_ended =
                homes.of_category(category).is_none() && last > 0 && (asked == 0 || asked == last);
            let epoch = if asked == 0 { next } else { asked };
            ((!has_ended).then(|| Change::Ended { category: category.clone(), epoch }), None)
        })
        .await
    }

    /// Lists the categories that have a home.
    #[anabranch_base::boxed]
    pub async fn list_homes(
        &self,
        call: Call,
        request: v1::ListClassesRequest,
    ) -> Result<v1::ListClassesResponse, Status> {
        let pages = try_join_all(
            self.gateway
                .shards_asked(&call)?
                .into_iter()
                .map(|shard| self.list_in(shard, &call, &request)),
        );
        let mut pages = pages.await?.into_iter();
        let mut all = pages.next().unwrap_or_default();
        for (shard, page) in (1..).zip(pages) {
            // Its page may end earlier, if it has a category that the first shard lacks.
            let reached = |homed: &&mut v1::HomedCategory| {
                page.next.is_empty() || homed.category <= page.next
            };
            for homed in all.categories.iter_mut().filter(reached) {
                add_copy(
                    homed,
                    page.categories.iter().find(|copy| copy.category == homed.category),
                    shard,
                );
            }
        }
        Ok(all)
    }

    /// Returns the home of a category, and its streams that have another.
    #[anabranch_base::boxed]
    pub async fn home(
        &self,
        call: Call,
        request: v1::GetClassRequest,
    ) -> Result<v1::GetClassResponse, Status> {
        let limit = page_size(request.limit)?;
        let category = self.gateway.name("category", request.category.clone())?;
        let streams = Streams::Category(category);
        if !call.pass.sees(&streams) {
            call.check(&Verb::Read.on(streams))?;
        }
        let pages = try_join_all(
            self.gateway
                .shards_asked(&call)?
                .into_iter()
                .map(|shard| self.get_in(shard, &call, &request)),
        );
        let mut pages = pages.await?.into_iter();
        let mut all = pages.next().unwrap_or_default();
        let mut has_more = !all.next.is_empty();
        for (shard, page) in (1..).zip(pages) {
            all.class.iter_mut().for_each(|homed| add_copy(homed, page.class.as_ref(), shard));
            unite(&mut all.behind, &page.behind);
            all.streams.extend(page.streams);
            has_more |= !page.next.is_empty() || all.streams.len() > limit;
        }
        all.streams.sort_by(|one, other| one.stream.cmp(&other.stream));
        all.streams.truncate(limit);
        all.next = all
            .streams
            .last()
            .filter(|_| has_more)
            .map(|last| last.stream.clone())
            .unwrap_or_default();
        Ok(all)
    }
}

/// Refuses if a stream has another home than its category.
fn check_together(homes: &Homes, category: &str) -> Result<(), Status> {
    let Some((stream, home)) = homes.away_from(category).next() else { return Ok(()) };
    let apart = ClassRefused::Apart { stream: stream.to_owned(), home: home.region.clone() };
    Err(refusal_status(Refusal::Class(apart)))
}

/// Adds what the copy of a home in another shard waits for. A shard with another home is itself waited for.
fn add_copy(homed: &mut v1::HomedCategory, copy: Option<&v1::HomedCategory>, shard: u16) {
    let home = |homed: &v1::HomedCategory| homed.home.as_ref().map(|home| home.region.clone());
    match copy.filter(|copy| copy.category == homed.category && home(copy) == home(homed)) {
        Some(copy) => unite(&mut homed.waits_for, &copy.waits_for),
        None => homed.waits_for.push(format!("shard {shard}")),
    }
}

fn unite(names: &mut Vec<String>, more: &[String]) {
    names.extend_from_slice(more);
    names.sort_unstable();
    names.dedup();
}

impl Admin {
    /// Changes a home in these shards, after everything that the session holds. `plan` gets the homes of a shard, and
    /// whether it is the first one, which checks the caller's epoch. It returns the change, unless it is made, and the next home.
    async fn change(
        &self,
        shards: Vec<&Shard>,
        call: &Call,
        (session_token, deadline_ms): (&bytes::Bytes, u32),
        plan: impl Fn(&Homes, bool) -> (Option<Change>, Option<Home>),
    ) -> Result<v1::ChangeHomeResponse, Status> {
        let first = shards[0].id();
        let plan = &plan;
        in_each(shards, |shard| async move {
            self.gateway.await_session(shard, session_token.clone(), deadline_ms).await?;
            let (change, home) = shard.region(|region| plan(region.homes(), shard.id() == first));
            let home = home.as_ref().map(wire);
            let Some(event) = change.as_ref().map(Change::event) else {
                return Ok(v1::ChangeHomeResponse { home, repeated: true, ..Default::default() });
            };
            Change::read(&event.stream, &event.kind, &event.payload)
                .map_err(|bad| invalid("category", &bad.to_string()))?;
            let append = v1::AppendRequest {
                events: vec![event.into()],
                session_token: session_token.clone(),
                ..Default::default()
            };
            let v1::AppendResponse { first: dot, session_token, .. } =
                self.append_rule(shard, call, append).await?;
            Ok(v1::ChangeHomeResponse { home, repeated: false, dot, session_token })
        })
        .await
    }

    async fn list_in(
        &self,
        shard: &Shard,
        call: &Call,
        request: &v1::ListClassesRequest,
    ) -> Result<v1::ListClassesResponse, Status> {
        let message = &request;
        let limit = page_size(message.limit)?;
        let pass = Arc::clone(&call.pass);
        if let Some(address) = other_leader(shard).filter(|_| !call.is_forwarded) {
            let (ask, deadline) =
                self.gateway.for_leader(shard, "/anabranch.v1.Classes/List", call, request);
            return decoded(self.gateway.ask_leader(shard, &address, ask, deadline).await?);
        }
        self.gateway
            .await_session(shard, message.session_token.clone(), message.deadline_ms)
            .await?;
        let heard = shard.heard();
        let mut response = v1::ListClassesResponse::default();
        shard.region(|region| {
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
        Ok(response)
    }

    async fn get_in(
        &self,
        shard: &Shard,
        call: &Call,
        request: &v1::GetClassRequest,
    ) -> Result<v1::GetClassResponse, Status> {
        if let Some(address) = other_leader(shard).filter(|_| !call.is_forwarded) {
            let (ask, deadline) =
                self.gateway.for_leader(shard, "/anabranch.v1.Classes/Get", call, request);
            return decoded(self.gateway.ask_leader(shard, &address, ask, deadline).await?);
        }
        let v1::GetClassRequest { category, after, limit, session_token, deadline_ms } = &request;
        let limit = page_size(*limit)?;
        let pass = Arc::clone(&call.pass);
        let seen = self
            .gateway
            .await_session(shard, session_token.clone(), *deadline_ms)
            .await?
            .of_shard(shard.id());
        let heard = shard.heard();
        Ok(shard.region(|region| {
            let homes = region.homes();
            let ruling = homes.ruling(category);
            let mut moved = homes
                .moved_of(category, after)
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
        }))
    }
}

pub(crate) fn region(field: &str, name: &str) -> Result<RegionName, Status> {
    RegionName::new(name).map_err(|error| invalid(field, &error.to_string()))
}

fn wire(home: &Home) -> v1::Home {
    v1::Home { region: home.region.to_string(), epoch: home.epoch }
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
