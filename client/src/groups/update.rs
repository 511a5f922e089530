//! Changes of a group's settings.

use std::future::IntoFuture;
use std::time::Duration;

use anabranch_proto::v1::change_group_request::{self as wire, Change, Names, Update};
use futures_util::future::BoxFuture;

use super::Group;
use crate::error::ReadError;

/// Fate of the events that a wider filter selects, and that the group has passed without delivering them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Passed {
    /// They are delivered, after those later events of their streams that are acknowledged already.
    Deliver,
    /// They are never delivered.
    Skip,
}

/// Change of a group that is being prepared. `.await` makes it. The group keeps its progress and its parked events.
#[must_use = "a group is not changed until this is awaited"]
pub struct UpdateGroup {
    group: Group,
    update: Update,
}

impl Group {
    /// Changes some settings of the group. The others stay.
    pub fn update(&self) -> UpdateGroup {
        UpdateGroup { group: self.clone(), update: Update::default() }
    }
}

fn names(names: impl IntoIterator<Item = impl Into<String>>) -> Option<Names> {
    Some(Names { names: names.into_iter().map(Into::into).collect() })
}

impl UpdateGroup {
    /// Takes only the streams of a category; with `None`, those of all categories.
    pub fn category(mut self, category: Option<&str>) -> Self {
        self.update.category = Some(category.unwrap_or_default().to_owned());
        self
    }
    /// Replaces the types. An empty list stands for all.
    pub fn types(mut self, types: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.update.types = names(types);
        self
    }
    /// Adds a type.
    pub fn add_type(mut self, kind: impl Into<String>) -> Self {
        self.update.add_types.push(kind.into());
        self
    }
    /// Replaces the beginnings of the streams' names. An empty list stands for all.
    pub fn stream_prefixes(
        mut self,
        prefixes: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        self.update.stream_prefixes = names(prefixes);
        self
    }
    /// Decides about the events that the group has passed. Without this, a wider filter is refused if it selects any.
    pub fn passed(mut self, passed: Passed) -> Self {
        self.update.set_passed(match passed {
            Passed::Deliver => wire::Passed::Deliver,
            Passed::Skip => wire::Passed::Skip,
        });
        self
    }
    /// Does as [`CreateGroup::count_losers`](super::CreateGroup::count_losers).
    pub fn count_losers(mut self, count_losers: bool) -> Self {
        self.update.count_losers = count_losers;
        self
    }
    /// Sets the time that a member has for an event.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.update.timeout_ms = Some(timeout.as_millis().try_into().unwrap_or(u32::MAX));
        self
    }
    /// Sets the number of failed attempts after which an event is parked. 0 stands for no limit.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.update.attempts = Some(attempts);
        self
    }
    /// Stops or resumes the delivery. Members can still settle the events that they hold.
    pub fn paused(mut self, paused: bool) -> Self {
        self.update.paused = Some(paused);
        self
    }
}

impl IntoFuture for UpdateGroup {
    type Output = Result<(), ReadError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.group.change(Change::Update(self.update)).await })
    }
}
