//! Deleting events, so that every region deletes the same ones.
//!
//! Each stream and each category has a cut, and its events in that cut are *deleted*. Three events widen a cut:
//!
//! - [`DELETED`], in the stream itself, by everything that its region held before it.
//! - [`TOMBSTONED`] likewise. A region that holds it also refuses appends to the stream. With [`CLOSES`], it also deletes each
//!   concurrent event as soon as a region holds both.
//! - [`Record::Deleted`], in the stream `$retention-CATEGORY`, by cuts that it names.
//!
//! Cuts only grow, and the order of these events does not matter. So nothing comes back, and regions agree once they
//! hold the same events. No cut reaches beyond what its region held, so a concurrent append otherwise stays.
//!
//! A [`RetentionPolicy`] deletes nothing by itself. Leaders look at the rules from time to time, and write such records.
//!
//! A partition of a log topic can also lose records outside its cut: see [`Compacted`].
//!
//! Source: docs/adr/0024-deleting.md.

mod compacted;
mod copies;
mod deleted;
mod record;
mod rows;
#[cfg(test)]
mod tests;

pub use compacted::Compacted;
pub use copies::Copies;
pub use deleted::{Deleted, Growth};
pub use record::{COMPACTED, CUTS_RECORDED, RULE_SET, Record, RetentionPolicy, Rule, Scope};

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use self::rows::End;
use crate::bundle::Bundle;
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::event::EventRef;
use crate::format::Format;
use crate::id::{Dot, Origin, Seq};
use crate::lww::{LwwMap, Ranked};
use crate::planted::{self, Bug};
use crate::stamp::Stamp;
pub use crate::system::{DELETED, TOMBSTONED, is_marker};
use crate::topic::{self, Stated, Topic};
use crate::{conflict, rights};

/// Beginning of the names of the streams with [`Record`]s. The category follows.
pub const PREFIX: &str = "$retention-";
/// Category of those streams.
pub const CATEGORY: &str = PREFIX.split_at(PREFIX.len() - 1).0;
/// Beginning of the name of the stream in which KurrentDB's clients keep the settings of a stream.
pub const SETTINGS_PREFIX: &str = "$$";
/// Type of its events.
pub const SETTINGS_TYPE: &str = "$metadata";
/// Metadata key of a tombstone that deletes concurrent events too. Those of earlier formats have kept them.
pub const CLOSES: &str = "$closes";
/// Largest number of rules.
pub const RULES_MAX: usize = 10_000;

/// Returns the stream whose settings `stream` holds, if it holds any.
pub fn settings_of(stream: &str) -> Option<&str> {
    stream.strip_prefix(SETTINGS_PREFIX).filter(|of| !of.is_empty() && !of.starts_with('$'))
}

/// Returns true if compaction may replace the event by a stub, once it is deleted. Events from which the store
/// builds its own state stay whole.
pub fn may_become_stub(event: &EventRef<'_>) -> bool {
    let is_needed =
        [DELETED, TOMBSTONED, rights::EVENT_TYPE, conflict::RESOLVED].contains(&event.kind);
    !event.is_stub() && (!is_needed || planted::is(Bug::MarkersCompacted))
}

/// Rules and deletions that follow from the events of a log. Clones are cheap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Retention {
    /// The last rule of each scope by stamp and dot. A rule without limits stays, because an earlier one may still come.
    rules: Arc<LwwMap<Scope, (Stamp, Dot, RetentionPolicy)>>,
    topics: Arc<BTreeMap<String, Arc<Stated>>>,
    deleted: Deleted,
}

impl Retention {
    /// Returns the deleted events.
    pub fn deleted(&self) -> &Deleted {
        &self.deleted
    }

    /// Returns the rules that have a limit.
    pub fn rules(&self) -> impl Iterator<Item = (&Scope, RetentionPolicy)> {
        self.rules
            .iter()
            .map(|(scope, (.., rule))| (scope, *rule))
            .filter(|(_, rule)| rule.has_limit())
    }

    /// Returns the rule that was set for exactly this scope.
    pub fn rule(&self, scope: &Scope) -> Rule {
        self.policy(scope).rule
    }

    /// Returns the policy that was set for exactly this scope.
    pub(crate) fn policy(&self, scope: &Scope) -> RetentionPolicy {
        self.rules.get(scope).map(|(.., policy)| *policy).unwrap_or_default()
    }

    /// Returns the state of the topic of a category. One that was never set is the default.
    pub fn topic(&self, category: &str) -> &Topic {
        static DEFAULT: LazyLock<Topic> = LazyLock::new(Topic::default);
        self.topics.get(category).map_or(&*DEFAULT, |stated| &stated.2)
    }

    /// Returns the states that were set, by category.
    pub fn topics(&self) -> impl ExactSizeIterator<Item = (&str, &Topic)> {
        self.topics.iter().map(|(category, stated)| (category.as_str(), &stated.2))
    }

    /// Takes in the state of a topic, if it is valid.
    pub(crate) fn take_topic(&mut self, category: &str, stamp: Stamp, dot: Dot, payload: &[u8]) {
        let Ok(topic) = Topic::read(payload) else { return };
        let mut newer = Stated(stamp, dot, topic);
        if let Some(known) = self.topics.get(category) {
            let mut older = Stated::clone(known);
            if older.rank() > newer.rank() {
                std::mem::swap(&mut older, &mut newer);
            }
            newer.2.keep_losses(&older.2);
        }
        Arc::make_mut(&mut self.topics).insert(category.to_owned(), Arc::new(newer));
    }

    /// Takes in a marker or a record. One that is not valid changes nothing, in every region. The log has `frontier` before it.
    pub(crate) fn take(&mut self, bundle: &Bundle, event: &EventRef<'_>, frontier: &Context) {
        let mut held = bundle.header().context.clone();
        held.advance(bundle.origin(), Seq(event.seq.0 - 1));
        if planted::is(Bug::DeletesConcurrentEvents) {
            bundle
                .header()
                .context
                .iter()
                .for_each(|(origin, seq)| held.advance(origin, seq.plus(100)));
        }
        if !event.stream.starts_with('$') {
            let scope = Scope::Stream(event.stream.to_owned());
            let end = match event.kind {
                TOMBSTONED if event.metadata().any(|(key, _)| key == CLOSES) => End::Closed,
                TOMBSTONED => End::Tombstoned,
                _ => End::Open,
            };
            // A second tombstone must not cover the first, which another region may have got after it.
            if end == End::Closed && !self.deleted.is_closed(event.stream) {
                held.merge(frontier);
            }
            self.deleted.widen(&scope, &held, end);
            return;
        }
        match Record::read(event.stream, event.kind, event.payload) {
            Ok(Record::Rule(scope, rule)) => {
                let set =
                    (bundle.stamp(), Dot { origin: bundle.origin().clone(), seq: event.seq }, rule);
                Arc::make_mut(&mut self.rules).merge(scope, set);
            }
            Ok(Record::Deleted { not_before, cuts }) if not_before <= bundle.stamp() => {
                for (scope, cut) in cuts {
                    self.deleted.widen(&scope, &cut.meet(&held), End::Open);
                }
            }
            Ok(Record::Compacted { not_before, scope: Scope::Stream(stream), mut step })
                if not_before <= bundle.stamp() =>
            {
                step.clean.0 = if step.clean.1 > 0 { bundle.stamp() } else { Stamp::ZERO };
                self.deleted.compact(&stream, &step, &held);
            }
            Ok(Record::Deleted { .. } | Record::Compacted { .. }) | Err(_) => {}
        }
    }

    /// Deletes an event of another region if it was written concurrently with a tombstone that [`CLOSES`] its stream.
    #[inline]
    pub(crate) fn take_imported(&mut self, origin: &Origin, event: &EventRef<'_>) {
        if self.deleted.is_closed(event.stream)
            && event.kind != TOMBSTONED
            && !planted::is(Bug::EventOutlivesTombstone)
        {
            let cut = Context::from_iter([(origin.clone(), event.seq)]);
            self.deleted.widen(&Scope::Stream(event.stream.to_owned()), &cut, End::Closed);
        }
    }

    /// Takes in an event that may begin or end a transaction.
    pub(crate) fn take_of_transaction(
        &mut self,
        bundle: &Bundle,
        event: &EventRef<'_>,
        format: Format,
    ) {
        self.deleted.copies.take(bundle, event);
        self.deleted.copies.follow(format);
    }

    /// Notes a new format of the log.
    pub(crate) fn finalize(&mut self, format: Format) {
        self.deleted.copies.follow(format);
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint((self.topics.len() + self.rules.len()) as u64);
        // A topic stands among the rules, under the name of its stream. No rule is about a system stream.
        for (category, stated) in self.topics.iter() {
            let Stated(stamp, dot, topic) = &**stated;
            Scope::Stream(Topic::stream(category)).encode(out);
            out.put_u64(stamp.0);
            dot.origin.encode(out);
            out.put_varint(dot.seq.0);
            out.put_slice_with_len(&topic.payload());
        }
        for (scope, (stamp, dot, RetentionPolicy { rule, max_idle_ms })) in self.rules.iter() {
            // A policy with an expiry has a third limit. The name of a system stream tells it apart, too.
            match max_idle_ms {
                Some(_) => Scope::Stream(scope.records()).encode(out),
                None => scope.encode(out),
            }
            out.put_u64(stamp.0);
            dot.origin.encode(out);
            out.put_varint(dot.seq.0);
            for limit in [rule.max_events, rule.max_age_ms] {
                out.put_varint(limit.map_or(0, u64::from));
            }
            if let Some(ms) = max_idle_ms {
                out.put_varint(ms.get());
            }
        }
        self.deleted.encode(out);
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut retention = Self::default();
        let mut rules = LwwMap::default();
        for _ in 0..reader.count("rules of retention", Origin::ENCODED_MIN)? {
            let mut scope = Scope::decode(reader)?;
            let stamp = Stamp(reader.u64("stamp of a rule")?);
            let dot =
                Dot { origin: Origin::decode(reader)?, seq: Seq(reader.varint("seq of a rule")?) };
            if let Scope::Stream(stream) = &scope
                && let Some(category) = stream.strip_prefix(topic::PREFIX)
            {
                retention.take_topic(category, stamp, dot, &reader.slice("topic")?);
                continue;
            }
            let max_events = reader.varint("most events")?.try_into().ok();
            let max_age_ms = reader.varint("highest age")?.try_into().ok();
            let mut policy = RetentionPolicy::from(Rule { max_events, max_age_ms });
            if let Scope::Stream(stream) = &scope
                && let Some(category) = stream.strip_prefix(PREFIX)
            {
                policy.max_idle_ms = reader.varint("longest idle time")?.try_into().ok();
                scope = Scope::Category(category.to_owned());
            }
            rules.merge(scope, (stamp, dot, policy));
        }
        let deleted = Deleted::decode(reader)?;
        let deleted =
            if planted::is(Bug::DeletionsNotInCheckpoint) { Deleted::default() } else { deleted };
        Ok(Self { rules: rules.into(), deleted, ..retention })
    }
}
