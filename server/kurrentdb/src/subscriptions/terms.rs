//! The terms of a persistent subscription: its source and its settings.
//!
//! They are stored as JSON: first in the settings of the consumer group, and after an update in a stream of their own.

use std::time::Duration;

use anabranch_core::event::category;
use anabranch_core::groups::{Group, Settings};
use anabranch_core::region::bucket_of;
use anabranch_proto::kurrentdb::configure_request::Options;
use anabranch_proto::kurrentdb::{self as wire};
use anabranch_proto::v1;
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::event::{TICKS_PER_MS, correlation_of};
use crate::filter::{Source, Wanted, wanted};
use crate::read::Begin;

/// Way in which the connections at one node share the events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Strategy {
    /// The oldest connection gets as many as it takes.
    DispatchToSingle,
    /// They take turns.
    RoundRobin,
    /// The events of one stream go to one connection.
    Pinned,
    /// The events with one `$correlationId` in their metadata go to one connection.
    PinnedByCorrelation,
}

impl Strategy {
    /// Returns a number that events have in common if they should go to one connection.
    pub(super) fn lane(self, event: &v1::RecordedEvent) -> u64 {
        let correlation =
            (self == Self::PinnedByCorrelation).then(|| correlation_of(event)).flatten();
        bucket_of(correlation.as_ref().unwrap_or(&event.stream)) as u64
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Terms {
    /// Name of the [`Source`].
    pub(super) source: String,
    pub(super) group: String,
    pub(super) filter: Wanted,
    /// Revision before which events are passed over, if the stream had not reached it when the subscription was created.
    pub(super) first_revision: u64,
    pub(super) settings: Tuning,
}

/// Part of the terms that an update replaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tuning {
    pub(super) resolves_links: bool,
    pub(super) strategy: Strategy,
    /// 0: no time-out.
    timeout_ms: i32,
    retries: i32,
    /// 0: no limit.
    pub(super) subscribers_max: i32,
    // The rest is only shown to clients. Every settlement is durable here, and there are no buffers to size.
    start: String,
    extra_statistics: bool,
    checkpoint_after_ms: i32,
    checkpoint_events: (i32, i32),
    live_buffer: i32,
    history_buffer: i32,
    read_batch: i32,
}

/// Returns the name of the consumer group. Operators recognise the subscription by it.
pub(super) fn group_name(source: &str, group: &str) -> String {
    let hash = blake3::Hasher::new()
        .update(&(source.len() as u64).to_le_bytes())
        .update(source.as_bytes())
        .update(group.as_bytes())
        .finalize();
    let readable: String = group
        .chars()
        .filter(|letter| letter.is_ascii_alphanumeric() || "-_".contains(*letter))
        .take(48)
        .collect();
    format!("kurrentdb.{readable}.{:.24}", hash.to_hex())
}

impl Terms {
    /// Reads a request to create or to update. Returns the place to begin at, too.
    pub(super) fn asked(options: Options) -> Result<(Self, Begin), Status> {
        let Options { old_stream, group, settings, stream, all } = options;
        let settings = settings.unwrap_or_default();
        let old = old_stream.map(|name| wire::StreamStart {
            stream: Some(name),
            revision: Some(settings.old_revision),
            ..Default::default()
        });
        let (source, begin) = Begin::of(stream.or(old.filter(|_| all.is_none())), all.as_ref())?;
        let filter = all.and_then(|all| all.filter).map(wanted).unwrap_or_default();
        let number = match begin {
            Begin::Start => 0,
            Begin::End => -1,
            Begin::At(number) => number.cast_signed(),
        };
        let start = if source == Source::ALL { position_text(number) } else { number.to_string() };
        let settings = Tuning::asked(&settings, start)
            .map_err(|problem| super::failed(&source, &group, problem))?;
        Ok((Self { source, group, filter, first_revision: 0, settings }, begin))
    }

    /// Returns the terms with which a group was created, if it is a persistent subscription.
    pub(super) fn of(group: &Group) -> Option<Self> {
        // A caller of our own API could write terms that promise other events than its group has.
        serde_json::from_str(&group.settings().foreign)
            .ok()
            .filter(|terms: &Self| terms.of_group() == *group.settings())
    }

    /// Returns the settings of the consumer group. It may find more events than are wanted. The node counts attempts and
    /// time itself, because an update may change their limits.
    pub(super) fn of_group(&self) -> Settings {
        let (category, types, stream_prefixes) = match Source::of(&self.source) {
            Source::All if self.filter.by_stream => ("", Vec::new(), self.filter.prefixes.clone()),
            Source::All => ("", Vec::new(), Vec::new()),
            Source::Category(name) => (name, Vec::new(), Vec::new()),
            Source::Type(name) => ("", vec![name.to_owned()], Vec::new()),
            Source::Stream(name) => (category(name), Vec::new(), vec![name.to_owned()]),
        };
        Settings {
            category: category.to_owned(),
            types,
            stream_prefixes,
            is_regional: false,
            is_paused: false,
            timeout: Duration::from_millis(u32::MAX.into()),
            attempts: u32::MAX,
            foreign: serde_json::to_string(self).expect("terms have a JSON form"),
        }
    }

    pub(super) fn info(self) -> wire::Info {
        let Self { source, group, settings, .. } = self;
        wire::Info {
            source,
            group,
            status: "Live".to_owned(),
            resolve_links: settings.resolves_links,
            start: settings.start,
            timeout_ms: settings.timeout_ms,
            extra_statistics: settings.extra_statistics,
            retries: settings.retries,
            live_buffer: settings.live_buffer,
            history_buffer: settings.history_buffer,
            read_batch: settings.read_batch,
            checkpoint_after_ms: settings.checkpoint_after_ms,
            checkpoint_events_min: settings.checkpoint_events.0,
            checkpoint_events_max: settings.checkpoint_events.1,
            strategy: format!("{:?}", settings.strategy),
            subscribers_max: settings.subscribers_max,
            ..Default::default()
        }
    }
}

pub(super) fn position_text(position: i64) -> String {
    format!("C:{position}/P:{position}")
}

impl Tuning {
    fn asked(wire: &wire::Settings, start: String) -> Result<Self, &'static str> {
        let strategy = match (wire.strategy.as_str(), wire.old_strategy) {
            ("DispatchToSingle", _) | ("", 0) => Strategy::DispatchToSingle,
            ("RoundRobin", _) | ("", 1) => Strategy::RoundRobin,
            ("Pinned", _) | ("", 2) => Strategy::Pinned,
            ("PinnedByCorrelation", _) => Strategy::PinnedByCorrelation,
            _ => {
                return Err(
                    "the strategy must be DispatchToSingle, RoundRobin, Pinned or PinnedByCorrelation",
                );
            }
        };
        if wire.history_buffer < wire.read_batch {
            return Err("the history buffer must not be smaller than a batch");
        }
        let ms = |ms: Option<i32>, ticks: Option<i64>| {
            ms.or(ticks.map(|ticks| (ticks / TICKS_PER_MS as i64).try_into().unwrap_or(i32::MAX)))
                .unwrap_or(0)
        };
        Ok(Self {
            resolves_links: wire.resolve_links,
            strategy,
            timeout_ms: ms(wire.timeout_ms, wire.timeout_ticks),
            retries: wire.retries,
            subscribers_max: wire.subscribers_max,
            start,
            extra_statistics: wire.extra_statistics,
            checkpoint_after_ms: ms(wire.checkpoint_after_ms, wire.checkpoint_after_ticks),
            checkpoint_events: (wire.checkpoint_events_min, wire.checkpoint_events_max),
            live_buffer: wire.live_buffer,
            history_buffer: wire.history_buffer,
            read_batch: wire.read_batch,
        })
    }

    /// Returns the time that a connection has for an event.
    pub(super) fn timeout(&self) -> Duration {
        u64::try_from(self.timeout_ms)
            .ok()
            .filter(|ms| *ms > 0)
            .map_or(Duration::MAX, Duration::from_millis)
    }

    /// Returns the number of failed attempts after which an event is parked.
    pub(super) fn attempts(&self) -> u32 {
        u32::try_from(self.retries).map_or(u32::MAX, |retries| retries + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_terms_and_names_keep_their_bytes() {
        let recorded = concat!(
            r#"{"source":"$all","group":"a/b","filter":{"by_stream":true,"prefixes":["order"],"regex":""},"first_revision":0,"#,
            r#""settings":{"resolves_links":true,"strategy":"Pinned","timeout_ms":1,"retries":2,"subscribers_max":3,"start":"0","#,
            r#""extra_statistics":false,"checkpoint_after_ms":4,"checkpoint_events":[5,6],"live_buffer":7,"history_buffer":9,"read_batch":8}}"#,
        );
        let terms: Terms = serde_json::from_str(recorded).unwrap();
        assert_eq!(terms.of_group().foreign, recorded);
        assert_eq!(
            group_name(&terms.source, &terms.group),
            "kurrentdb.ab.a2be4056d7cfed8eff81ca30"
        );
    }
}
