//! Creating log topics, adding partitions, and the way of every change to a topic's home.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::Refusal;
use anabranch_core::atlas::access::Verb;
use anabranch_core::class::{self, Change, ClassRefused};
use anabranch_core::kafka::kind::{
    declaring_stream, homed_for_topic, is_deleted, is_part, log_partitions,
};
use anabranch_core::kafka::{Code, Shape, category_of, topic_of};
use anabranch_core::region::Region;
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::topic::Configs;
use anabranch_views::read::revisions;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::coordinator::frontier_of;
use super::metadata::permitted;
use super::patience::Patience;
use super::residency::home_for;
use super::{Fault, Session};
use crate::{Append, AppendError, Call};

/// Longest wait until all regions have confirmed a home, and the pause between two looks.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Function that makes an append from the applied state. It is called again if that state was outdated.
type Plan<'a> = &'a (dyn Fn(&Region) -> Result<Option<Submission>, Fault> + Sync);

fn exists(category: &str) -> Fault {
    Fault::new(Code::TopicAlreadyExists, format!("the topic {} exists", topic_of(category)))
}

fn is_homed(region: &Region, category: &str) -> bool {
    region.homes().of_category(category).is_some()
}

fn growth(shape: &Shape, partitions: u32) -> Result<Submission, Fault> {
    shape.growth(partitions).map_err(|why| Fault::new(Code::InvalidPartitions, why))
}

/// Returns the append that creates a log topic.
fn creation(
    region: &Region,
    name: &str,
    partitions: u32,
    configs: &Configs,
) -> Result<Submission, Fault> {
    let shape = Shape::of(region, name);
    let has = |stream: String| region.stream(&stream).is_some();
    if shape.partitions() > 0 || has(declaring_stream(name)) {
        return Err(exists(name));
    }
    let mut added = growth(&shape, partitions)?;
    if (0..partitions).any(|nth| has(shape.topic.partition_stream(name, nth))) {
        return Err(exists(name));
    }
    if *configs != shape.topic.configs {
        added.request.events.push(shape.topic.with(configs.clone()).event(name));
    }
    Ok(added)
}

impl Session {
    /// Returns the category of a topic, if the caller may do all these things with it.
    pub(super) fn category_for(&self, verbs: &[Verb], topic: &str) -> Result<String, Fault> {
        self.check_not_sealed(Code::TopicAuthorizationFailed)?;
        let name = category_of(topic).map_err(|invalid| Fault::new(Code::InvalidTopic, invalid))?;
        verbs.chunks(1).try_for_each(|verb| permitted(&self.pass, verb, topic).map(drop))?;
        Ok(name)
    }

    pub(super) fn admin_call(&self) -> Call {
        Call::new(Arc::clone(&self.pass), None)
    }

    /// Returns true if a category can become a log topic.
    pub(super) async fn is_free(&self, name: &str) -> bool {
        let (is_deleted, is_declared) = self.kafka.region(|region| {
            (is_deleted(region, name), region.stream(&declaring_stream(name)).is_some())
        });
        is_deleted || !(is_declared || self.has_stream(name, |_| true).await)
    }

    /// Creates a log topic, unless it `only_checks` whether it could.
    pub async fn create(
        &self,
        topic: &str,
        partitions: u32,
        configs: &Configs,
        only_checks: bool,
        patience: Patience,
    ) -> Result<(), Fault> {
        let name = &self.category_for(&[Verb::Append, Verb::Declare], topic)?;
        let (gateway, state) = (self.gateway(), self.kafka.state());
        if !self.is_free(name).await {
            return Err(exists(name));
        }
        // A refusal after the declaration would leave the home behind.
        let added = state.region(|region| creation(region, name, partitions, configs))?;
        let fits =
            self.pass.check_streams(gateway.shards(), gateway.first_shard(), &added.request.events);
        if let Err(refusal @ Refusal::NotNow(_)) = fits.await {
            return Err(Fault::new(Code::PolicyViolation, refusal));
        }
        if only_checks {
            return Ok(());
        }
        let was_homed = patience.repeat(|| self.declare_home(name)).await?;
        let add = |region: &Region| {
            let mut added = creation(region, name, partitions, configs)?;
            // Another caller may have given up, and ended the home.
            if !is_homed(region, name) {
                return Err(Fault::new(
                    Code::RequestTimedOut,
                    "the regions have not confirmed its home",
                ));
            }
            let stream = class::stream_of(name);
            let expected = Expected::Revision(revisions(region, &stream).saturating_sub(1));
            added.expectations.push(Expectation { stream, expected });
            added.request.events.extend((!was_homed).then(|| homed_for_topic(name)));
            Ok(Some(added))
        };
        // The settings of an empty topic need no permission to delete.
        let call = Call { is_checked: !configs.is_empty(), ..self.admin_call() };
        let added = self.change(call, &add).await;
        if !was_homed && added.as_ref().is_err_and(|fault| fault.code == Code::RequestTimedOut) {
            self.end_unconfirmed_home(name).await;
        }
        added?;
        // Events can have been appended while the regions confirmed the home.
        let shape = state.region(|region| Shape::of(region, name));
        let (made, count) = (shape.topic.clone(), shape.partitions());
        if made.life == 0 && self.has_stream(name, move |one| !is_part(&made, one, count)).await {
            let converted =
                gateway.appends().convert_topic(&shape, Instant::now() + CONFIRMED_WITHIN).await;
            return Err(match converted {
                Ok(_) | Err(AppendError::Refused(Refusal::WrongRevision { .. })) => exists(name),
                Err(error) => Fault::new(Code::RequestTimedOut, error),
            });
        }
        Ok(())
    }

    /// Gives a category a home, unless it has one. Returns true if it had one.
    async fn declare_home(&self, name: &str) -> Result<bool, Fault> {
        if self.kafka.region(|region| is_homed(region, name)) {
            return Ok(true);
        }
        self.check_all_answer().await?;
        let declare = |region: &Region| {
            let home = home_for(region, name, self.gateway().identity().region());
            let epoch = region.homes().next_epoch(name);
            let declared = Change::Declared { category: name.to_owned(), home, epoch };
            Ok((!is_homed(region, name)).then(|| declared.event().into()))
        };
        self.change(self.admin_call(), &declare).await.map(|()| false)
    }

    /// Refuses unless all regions answer. Each of them can append to a category, so each must confirm a new home.
    async fn check_all_answer(&self) -> Result<(), Fault> {
        let gateway = self.gateway();
        let mut others = self.kafka.region(|region| Vec::from_iter(region.writers().cloned()));
        others.retain(|name| name != gateway.identity().region());
        let answers = join_all(others.iter().map(|name| frontier_of(gateway, name))).await;
        let Some((silent, _)) = others.iter().zip(answers).find(|(_, answer)| answer.is_none())
        else {
            return Ok(());
        };
        let why = format!("a new topic needs all regions, and {silent} does not answer; try again");
        Err(Fault::new(Code::RequestTimedOut, why))
    }

    /// Takes back the home of a topic that could not be created.
    async fn end_unconfirmed_home(&self, name: &str) {
        let end = |region: &Region| {
            let declared = region.homes().of_category(name);
            let is_open = declared.is_some_and(|home| !region.unconfirmed(home).is_empty());
            let end =
                Change::Ended { category: name.to_owned(), epoch: region.homes().next_epoch(name) };
            Ok((is_open && log_partitions(region, name).is_none()).then(|| end.event().into()))
        };
        if self.change(self.admin_call(), &end).await.is_err() {
            tracing::warn!(topic = topic_of(name), "a topic was not created, and its home remains");
        }
    }

    /// Returns true if a category has such a stream.
    async fn has_stream(
        &self,
        name: &str,
        is_such: impl Fn(&str) -> bool + Send + 'static,
    ) -> bool {
        let listing = self.kafka.region(|region| region.listing());
        let name = name.to_owned();
        self.pass
            .account
            .long_work(move |_| listing.of_category(&name, 0).any(|(stream, _)| is_such(&stream)))
            .await
    }

    /// Gives a log topic more partitions.
    pub async fn grow(&self, topic: &str, partitions: u32, only_checks: bool) -> Result<(), Fault> {
        let name = self.category_for(&[Verb::Append, Verb::Declare], topic)?;
        self.change_log_topic(&name, only_checks, &|shape| growth(shape, partitions)).await
    }

    /// Changes a log topic. An announced topic becomes one first.
    pub(super) async fn change_log_topic(
        &self,
        name: &str,
        only_checks: bool,
        plan: &(dyn Fn(&Shape) -> Result<Submission, Fault> + Sync),
    ) -> Result<(), Fault> {
        let topic = topic_of(name);
        if only_checks && self.announced(name).await.is_some() {
            return plan(&self.kafka.region(|region| Shape::of(region, name))).map(drop);
        }
        self.create_announced(&topic).await?;
        self.partitions(&topic, Ok(())).await?;
        let plan = |region: &Region| match log_partitions(region, name) {
            Some(_) => Ok(Some(plan(&Shape::of(region, name))?).filter(|_| !only_checks)),
            None if is_deleted(region, name) => Err(Code::UnknownTopicOrPartition.into()),
            None => Err(Fault::new(
                Code::PolicyViolation,
                format!("{topic} is a category topic, and only Anabranch's own API changes those"),
            )),
        };
        self.change(self.admin_call(), &plan).await
    }

    /// Brings the permissions of a call up to date. The leader refuses every attempt that older ones have allowed.
    fn renew_pass(&self, call: &mut Call) -> Result<(), Fault> {
        let renewed = self.gateway().access().renew(&mut call.pass);
        let has_changed = renewed.map_err(|over| Fault::new(Code::RequestTimedOut, over))?;
        // The append checks the new permissions, unless the caller has done that.
        if has_changed && call.is_checked {
            let why = "the permissions of the user have changed; try again";
            return Err(Fault::new(Code::RequestTimedOut, why));
        }
        Ok(())
    }

    /// Appends, and waits until this node holds the result.
    pub(super) async fn change(&self, mut call: Call, plan: Plan<'_>) -> Result<(), Fault> {
        let deadline = Instant::now() + CONFIRMED_WITHIN;
        loop {
            self.renew_pass(&mut call)?;
            let Some(submission) = self.kafka.region(plan)? else { return Ok(()) };
            let append = Append { seen: self.kafka.state().frontier(), ..submission.into() };
            let error = match self.gateway().appends().submit(call.clone(), append).await {
                Ok(appended) => {
                    // The change is made, even if this node is slow to show it.
                    let _ =
                        self.kafka.state().await_context(&appended.token.context, deadline).await;
                    return Ok(());
                }
                Err(failed) => *failed.error,
            };
            let code = match &error {
                // From the leader, all refusals of a home arrive in this form. It may only wait for a silent region.
                AppendError::Refused(Refusal::NotNow(why)) if why.field == "class" => {
                    Code::RequestTimedOut
                }
                AppendError::Refused(
                    Refusal::HomeUnconfirmed { .. }
                    | Refusal::WrongRevision { .. }
                    | Refusal::Class(ClassRefused::Declared { .. })
                    | Refusal::Overloaded { .. }
                    | Refusal::NoLeader { .. }
                    | Refusal::NotLeader { .. },
                ) if Instant::now() < deadline => {
                    sleep(LOOK_EVERY).await;
                    continue;
                }
                AppendError::Refused(Refusal::Denied(_)) => Code::TopicAuthorizationFailed,
                AppendError::Refused(Refusal::Class(ClassRefused::Silent { .. })) => {
                    Code::RequestTimedOut
                }
                AppendError::Refused(Refusal::Class(_) | Refusal::Invalid(_)) => {
                    Code::InvalidRequest
                }
                AppendError::Refused(Refusal::NotNow(_) | Refusal::Withheld(_)) => {
                    Code::PolicyViolation
                }
                _ => Code::RequestTimedOut,
            };
            return Err(Fault::new(code, error));
        }
    }
}
