//! The members of Kafka's groups.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::kafka::group::{Answer, Group, Join, Request};
use anabranch_core::kafka::{Code, category_of};
use tokio::time::{Instant, sleep};

use super::Session;
use super::coordinator::{self, Known, current, group_names};
use super::metadata::permitted;
use crate::Pass;

/// First and longest pause before a member that waits asks again.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Longest wait for the other members. The member then joins again.
const WAIT_MAX: Duration = Duration::from_secs(600);

pub(super) fn may_consume<'a>(pass: &Pass, topics: impl IntoIterator<Item = &'a str>) -> bool {
    let may = |topic| {
        category_of(topic)
            .is_ok_and(|category| pass.may(&Verb::Consume.on(Streams::Category(category))))
    };
    pass.permissions().is_none() || topics.into_iter().all(may)
}

impl Session {
    /// Asks the coordinator of a group, for a caller who may consume something.
    pub async fn ask_group(&self, group: &str, request: Request) -> Result<Answer, Code> {
        self.pass
            .check_some(&Verb::Consume.on(Streams::ALL))
            .map_err(|_| Code::GroupAuthorizationFailed)?;
        self.check_not_sealed(Code::GroupAuthorizationFailed).map_err(|fault| fault.code)?;
        coordinator::ask_group(self.kafka.gateway(), self.pass.on_behalf(), group, request).await
    }

    /// Refuses unless the caller may consume all these topics of a group.
    pub(super) fn check_topics<'a>(
        &self,
        topics: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), Code> {
        let is_denied = |topic| {
            permitted(&self.pass, &[Verb::Consume], topic) == Err(Code::TopicAuthorizationFailed)
        };
        if topics.into_iter().any(is_denied) { Err(Code::GroupAuthorizationFailed) } else { Ok(()) }
    }

    /// Refuses unless the caller may consume all topics that a group has now.
    pub(super) async fn check_group(&self, group: &str) -> Result<(), Code> {
        if self.pass.permissions().is_some()
            && let Answer::Progress { topics, .. } =
                self.ask_group(group, Request::Progress).await?
        {
            self.check_topics(topics.iter().map(String::as_str))?;
        }
        Ok(())
    }

    /// Asks until the other members have done their part.
    pub async fn await_others(
        &self,
        group: &str,
        request: impl Fn(Option<i32>) -> Request,
    ) -> Result<Answer, Code> {
        let deadline = Instant::now() + WAIT_MAX;
        let mut since = None;
        let mut pause = PAUSE_FIRST;
        while Instant::now() < deadline {
            match self.ask_group(group, request(since)).await? {
                Answer::Wait(generation) => since = Some(generation),
                answer => return Ok(answer),
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
        Err(Code::RebalanceInProgress)
    }

    /// Lets a member join, and waits for the others.
    pub async fn join_group(&self, group: &str, join: Join) -> Result<Answer, Code> {
        self.check_topics(join.member.topics.iter().map(String::as_str))?;
        self.check_group(group).await?;
        self.await_others(group, |since| Request::Join(Join { since, ..join.clone() })).await
    }

    /// Removes a member. Tools name a static one by its instance id alone.
    pub async fn remove(
        &self,
        group: &str,
        id: &str,
        instance: Option<&str>,
    ) -> Result<Answer, Code> {
        let mut id = id.to_owned();
        if let Some(name) = instance
            && let Some((holder, _)) = self.described(group).await?.holder(name)
        {
            if !id.is_empty() && id != *holder {
                return Err(Code::FencedInstanceId);
            }
            id.clone_from(holder);
        }
        self.ask_group(group, Request::Leave(id)).await
    }

    /// Returns the name, the kind and the state of the groups that the caller may see. With `is_current`, asks their coordinators
    /// for the states.
    pub async fn list_groups(&self, is_current: bool) -> Vec<(String, String, &'static str)> {
        // Clients ask every broker, and some of them do not remove duplicates.
        if !self.gateway().first_shard().raft().leadership().borrow().mine {
            return Vec::new();
        }
        let (gateway, pass) = (self.gateway().clone(), Arc::clone(&self.pass));
        let list = move |_: &_| {
            group_names(&gateway)
                .into_iter()
                .filter_map(|name| Known::read(&gateway, name, None))
                .filter(|known| may_consume(&pass, known.group.topics()))
                .map(|Known { name, group, .. }| (name, group.kind().to_owned(), group.state()))
                .collect()
        };
        let mut groups: Vec<_> = self.pass.account.long_work(list).await;
        let active = groups.iter().filter(|(.., state)| is_current && *state != "Empty");
        let names = active.map(|(name, ..)| name.clone()).collect();
        let now = current(self.gateway(), names, Group::state).await;
        for (name, _, state) in &mut groups {
            *state = now.get(name).copied().unwrap_or(*state);
        }
        groups
    }

    /// Deletes a group.
    pub async fn delete_group(&self, name: &str) -> Result<(), Code> {
        self.check_group(name).await?;
        self.ask_group(name, Request::Delete).await.map(drop)
    }

    /// Returns a group as its coordinator has it.
    pub async fn described(&self, group: &str) -> Result<Group, Code> {
        let Answer::Described(group) = self.ask_group(group, Request::Describe).await? else {
            return Err(Code::InvalidRequest);
        };
        self.check_topics(group.topics()).map(|()| *group)
    }
}
