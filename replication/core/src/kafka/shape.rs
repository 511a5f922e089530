//! The partitions of a log topic, and the appends that create, change and delete it.

use bytes::Bytes;

use super::kind::{applied, declaration, declaring_stream, log_partitions};
use super::{PARTITION_ADDED, PARTITIONS_MAX, topic_stream};
use crate::event::{Event, Request};
use crate::id::RegionName;
use crate::refusal::Invalid;
use crate::region::Region;
use crate::retention::TOMBSTONED;
use crate::submission::{Expectation, Expected, Submission};
use crate::topic::{Configs, Loss, Topic};

/// Number of partitions of a category topic that follows a deleted log topic.
const CATEGORY_PARTITIONS: u32 = 8;

/// A topic as it was read. Its appends go to the home, and fail if the topic has changed since.
#[derive(Debug, Clone)]
pub struct Shape {
    /// Category of the topic.
    pub category: String,
    /// Its state.
    pub topic: Topic,
    /// Number of events in the stream with its states.
    pub states: u64,
    /// Number of partitions of all its lives.
    pub added: u64,
}

impl Shape {
    /// Reads the shape of a topic, which need not exist.
    pub fn of(region: &Region, category: &str) -> Self {
        Self {
            category: category.to_owned(),
            topic: region.retention().topic(category).clone(),
            states: applied(region, &Topic::stream(category)),
            added: applied(region, &topic_stream(category)),
        }
    }

    /// Returns the number of partitions.
    pub fn partitions(&self) -> u32 {
        self.added.saturating_sub(self.topic.retired).min(PARTITIONS_MAX.into()) as u32
    }

    /// Returns the streams of the partitions.
    pub fn streams(&self) -> impl Iterator<Item = String> {
        (0..self.partitions()).map(|nth| self.topic.partition_stream(&self.category, nth))
    }

    /// Returns the append that gives the topic `wanted` partitions.
    ///
    /// # Errors
    /// That is not more than it has, or too many.
    pub fn growth(&self, wanted: u32) -> Result<Submission, Invalid> {
        let known = self.partitions();
        if wanted <= known || wanted > PARTITIONS_MAX {
            let problem =
                format!("is {wanted}, but must be above {known}, and at most {PARTITIONS_MAX}");
            return Err(Invalid::new("partitions", problem, PARTITIONS_MAX.into(), wanted.into()));
        }
        let events = vec![partition_added(&self.category); (wanted - known) as usize];
        // Events from before the home can have other revisions in each region.
        let new = (known..wanted).map(|nth| self.topic.partition_stream(&self.category, nth));
        Ok(self.append(events, new))
    }

    /// Returns the append that replaces the settings.
    pub fn change(&self, configs: Configs) -> Submission {
        self.append(vec![self.topic.with(configs).event(&self.category)], [])
    }

    /// Returns the append that deletes the topic with its records and settings.
    pub fn deletion(&self) -> Submission {
        let life = self.topic.life.saturating_add(1);
        let next = Topic {
            life,
            retired: self.added,
            losses: Vec::new(),
            ..self.topic.with(Configs::new())
        };
        let closed = self.streams().map(|stream| Event::bare(stream, TOMBSTONED, Bytes::new()));
        self.append(closed.chain([next.event(&self.category)]).collect(), [])
    }

    /// Returns the event that lets the offsets jump, if a `lost` region is the home of a log topic, and they do not jump yet.
    pub fn loss(region: &Region, category: &str, lost: &[&RegionName]) -> Option<Event> {
        let home = region
            .homes()
            .of(&topic_stream(category))
            .filter(|home| lost.contains(&&home.region))?;
        Self::jump(region, category, home.epoch)
    }

    /// Returns the event that lets the offsets of a log topic jump, unless they do for this `epoch`.
    pub fn jump(region: &Region, category: &str, epoch: u32) -> Option<Event> {
        log_partitions(region, category).filter(|_| region.has_safe_defaults())?;
        let shape = Self::of(region, category);
        if shape.topic.losses.iter().any(|one| one.epoch == epoch) {
            return None;
        }
        let mut next = shape.topic.with(shape.topic.configs.clone());
        let ends = shape.streams().map(|stream| applied(region, &stream)).collect();
        next.losses.push(Loss { epoch, ends });
        Some(next.event(category))
    }

    /// Returns the append that makes it a category topic, if it has no records.
    pub fn conversion(&self) -> Submission {
        let partitions =
            if self.partitions() == 0 { CATEGORY_PARTITIONS } else { self.partitions() };
        let mut append = self.append(vec![declaration(&self.category, partitions)], self.streams());
        // New settings must not stop it. A deletion does, by its tombstones.
        append.expectations.retain(|on| on.stream != Topic::stream(&self.category));
        append
    }

    /// Returns an append that also expects the streams in `empty` to have no events.
    pub fn append(
        &self,
        events: Vec<Event>,
        empty: impl IntoIterator<Item = String>,
    ) -> Submission {
        let own = [
            (topic_stream(&self.category), self.added),
            (Topic::stream(&self.category), self.states),
            (declaring_stream(&self.category), 0),
        ];
        let expect = |(stream, events): (String, u64)| Expectation {
            stream,
            expected: events.checked_sub(1).map_or(Expected::NoStream, Expected::Revision),
        };
        let expectations =
            empty.into_iter().map(|stream| (stream, 0)).chain(own).map(expect).collect();
        Submission { expectations, ..Request { producer: None, events }.into() }
    }
}

/// Returns the event that adds a partition.
pub fn partition_added(category: &str) -> Event {
    Event::bare(topic_stream(category), PARTITION_ADDED, Bytes::new())
}
