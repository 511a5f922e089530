//! Events of the streams `$retention-CATEGORY`.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU64;

use bytes::Bytes;
use serde_json::{Map, Value as Json, json};

use super::{Compacted, PREFIX};
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::event::{Event, category};
use crate::id::Seq;
use crate::refusal::Invalid;
use crate::stamp::Stamp;

/// Type of the event of a [`Record::Rule`]. Its payload is JSON.
pub const RULE_SET: &str = "RetentionSet";
/// Type of the event of a [`Record::Deleted`].
pub const CUTS_RECORDED: &str = "EventsDeleted";
/// Type of the event of a [`Record::Compacted`].
pub const COMPACTED: &str = "RecordsCompacted";
const VERSION: u8 = 1;

/// Streams that a rule or a deletion is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Each stream of a category.
    Category(String),
    /// One stream.
    Stream(String),
}

impl Scope {
    /// Returns the category of the streams.
    pub fn category(&self) -> &str {
        match self {
            Self::Category(name) => name,
            Self::Stream(stream) => category(stream),
        }
    }

    /// Returns the stream that holds the records about these streams.
    pub fn records(&self) -> String {
        [PREFIX, self.category()].concat()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let (Self::Category(name) | Self::Stream(name)) = self;
        out.put_byte(matches!(self, Self::Stream(_)).into());
        out.put_slice_with_len(name.as_bytes());
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let kind = if reader.byte("scope")? == 0 { Self::Category } else { Self::Stream };
        Ok(kind(reader.text("name of a scope")?.to_string()))
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Category(name) => write!(f, "category {name}"),
            Self::Stream(name) => write!(f, "stream {name}"),
        }
    }
}

/// Limits on the events that a stream keeps. The default keeps all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    /// Number of the newest events, by stamp, that stay.
    pub max_events: Option<NonZeroU64>,
    /// Age at which an event is deleted.
    pub max_age_ms: Option<NonZeroU64>,
}

impl Rule {
    /// Returns a rule with these limits.
    ///
    /// # Errors
    /// A limit is 0.
    pub fn new(max_events: Option<u64>, max_age_ms: Option<u64>) -> Result<Self, Invalid> {
        Ok(Self {
            max_events: limit("max_events", max_events)?,
            max_age_ms: limit("max_age_ms", max_age_ms)?,
        })
    }

    /// Returns false if the rule keeps all events.
    pub fn has_limit(self) -> bool {
        self != Self::default()
    }
}

/// Retention policy: a [`Rule`] for single events, and the expiry of whole streams. The default keeps all events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct RetentionPolicy {
    /// Limits on the events that each stream keeps.
    pub rule: Rule,
    /// Age of its newest event at which a stream is deleted whole. Only a category can have it.
    pub max_idle_ms: Option<NonZeroU64>,
}

impl RetentionPolicy {
    /// Returns a policy with these limits.
    ///
    /// # Errors
    /// `max_idle_ms` is 0.
    pub fn new(rule: Rule, max_idle_ms: Option<u64>) -> Result<Self, Invalid> {
        Ok(Self { rule, max_idle_ms: limit("max_idle_ms", max_idle_ms)? })
    }

    /// Returns false if the policy keeps all events.
    pub fn has_limit(self) -> bool {
        self != Self::default()
    }
}

impl From<Rule> for RetentionPolicy {
    fn from(rule: Rule) -> Self {
        Self { rule, max_idle_ms: None }
    }
}

fn limit(field: &str, value: Option<u64>) -> Result<Option<NonZeroU64>, Invalid> {
    let zero = || Invalid::new(field, "is 0, which would keep nothing; the least is 1", 1, 0);
    value.map(|value| NonZeroU64::new(value).ok_or_else(zero)).transpose()
}

/// Content of such an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// The policy replaces the earlier one of its scope.
    Rule(Scope, RetentionPolicy),
    /// The events of each scope that are in its cut are deleted.
    Deleted {
        /// Time from which ages were counted. A record with a lower stamp has no effect: a wrong clock made it.
        not_before: Stamp,
        /// At least one cut. All scopes are of one category.
        cuts: Vec<(Scope, Context)>,
    },
    /// Records of a log topic are removed, because later ones have their keys.
    Compacted {
        /// As in [`Record::Deleted`].
        not_before: Stamp,
        /// Stream of the partition.
        scope: Scope,
        /// Records that go. The time of `clean` is replaced by that of the event.
        step: Compacted,
    },
}

impl Record {
    /// Returns the first scope.
    pub fn scope(&self) -> &Scope {
        match self {
            Self::Rule(scope, _) | Self::Compacted { scope, .. } => scope,
            Self::Deleted { cuts, .. } => &cuts[0].0,
        }
    }

    /// Returns the event with this content.
    pub fn event(&self) -> Event {
        let (kind, payload) = match self {
            Self::Rule(scope, RetentionPolicy { rule, max_idle_ms }) => {
                let mut json =
                    json!({ "max_events": rule.max_events, "max_age_ms": rule.max_age_ms });
                if let Some(ms) = max_idle_ms {
                    json["max_idle_ms"] = ms.get().into();
                }
                if let Scope::Stream(stream) = scope {
                    json["stream"] = stream.as_str().into();
                }
                (RULE_SET, json.to_string().into())
            }
            Self::Deleted { not_before, cuts } => (CUTS_RECORDED, encode_cuts(*not_before, cuts)),
            Self::Compacted { not_before, scope, step } => {
                let mut out = vec![VERSION];
                out.put_u64(not_before.0);
                scope.encode(&mut out);
                step.encode(&mut out);
                (COMPACTED, out.into())
            }
        };
        Event {
            stream: self.scope().records(),
            id: None,
            kind: kind.to_owned(),
            metadata: BTreeMap::new(),
            payload,
        }
    }

    /// Reads an event of a stream whose name begins with `$`.
    ///
    /// # Errors
    /// The reason why the event has no effect.
    pub fn read(stream: &str, kind: &str, payload: &[u8]) -> Result<Self, Invalid> {
        let of = stream.strip_prefix(PREFIX).filter(|of| !of.starts_with('$'));
        let of = of.ok_or_else(|| {
            invalid("streams that begin with '$' belong to the store, and cannot be deleted")
        })?;
        if of.contains('-') {
            return Err(invalid(format!(
                "{of:.80} is not a category: a category ends before the first '-'"
            )));
        }
        let record = match kind {
            RULE_SET => read_rule(of, payload)?,
            CUTS_RECORDED => decode_cuts(payload).map_err(invalid)?,
            COMPACTED => decode_step(payload).map_err(invalid)?,
            _ => return Err(invalid(format!("the type must be {RULE_SET} or {CUTS_RECORDED}"))),
        };
        let belongs = match &record {
            Self::Rule(scope, _) | Self::Compacted { scope, .. } => scope.category() == of,
            Self::Deleted { cuts, .. } => {
                !cuts.is_empty() && cuts.iter().all(|(scope, _)| scope.category() == of)
            }
        };
        if belongs {
            Ok(record)
        } else {
            Err(invalid(format!("it must be about streams of category {of:.80}")))
        }
    }
}

fn invalid(problem: impl ToString) -> Invalid {
    Invalid::new("retention", problem.to_string(), 0, 0)
}

fn read_rule(of: &str, payload: &[u8]) -> Result<Record, Invalid> {
    let mut scope = Scope::Category(of.to_owned());
    let mut max_events = None;
    let mut max_age_ms = None;
    let mut max_idle_ms = None;
    for (name, value) in serde_json::from_slice::<Map<String, Json>>(payload).map_err(invalid)? {
        match (name.as_str(), value) {
            ("stream", Json::String(stream)) => scope = Scope::Stream(stream),
            ("max_events", value) => max_events = serde_json::from_value(value).map_err(invalid)?,
            ("max_age_ms", value) => max_age_ms = serde_json::from_value(value).map_err(invalid)?,
            ("max_idle_ms", value) => {
                max_idle_ms = Some(serde_json::from_value(value).map_err(invalid)?);
            }
            _ => {
                return Err(invalid(format!(
                    "the field {name:.80} is unknown, or has a wrong type"
                )));
            }
        }
    }
    if max_idle_ms.is_some() && matches!(scope, Scope::Stream(_)) {
        return Err(Invalid::new("max_idle_ms", "can be set only for a category", 0, 0));
    }
    Ok(Record::Rule(scope, RetentionPolicy::new(Rule::new(max_events, max_age_ms)?, max_idle_ms)?))
}

/// Names each origin once, because these records stay in the log for ever.
fn encode_cuts(not_before: Stamp, cuts: &[(Scope, Context)]) -> Bytes {
    let mut all = Context::new();
    cuts.iter().for_each(|(_, cut)| all.merge(cut));
    let mut out = vec![VERSION];
    out.put_u64(not_before.0);
    all.encode(&mut out);
    for (scope, cut) in cuts {
        scope.encode(&mut out);
        all.iter().for_each(|(origin, _)| out.put_varint(cut.seq(origin).0));
    }
    out.into()
}

/// Returns the time of a deletion, and the rest.
fn decode_head(payload: &[u8]) -> Result<(Stamp, Reader), DecodeError> {
    let mut reader = Reader::new(Bytes::copy_from_slice(payload));
    let version = reader.byte("version")?;
    if version != VERSION {
        return Err(DecodeError::Invalid { what: "version", value: version.into() });
    }
    Ok((Stamp(reader.u64("time")?), reader))
}

fn decode_step(payload: &[u8]) -> Result<Record, DecodeError> {
    let (not_before, mut reader) = decode_head(payload)?;
    let scope = Scope::decode(&mut reader)?;
    let step = Compacted::decode(&mut reader)?;
    reader.finish("compaction")?;
    Ok(Record::Compacted { not_before, scope, step })
}

fn decode_cuts(payload: &[u8]) -> Result<Record, DecodeError> {
    let (not_before, mut reader) = decode_head(payload)?;
    let all = Context::decode(&mut reader)?;
    let mut cuts = Vec::new();
    while !reader.is_empty() {
        let scope = Scope::decode(&mut reader)?;
        let cut = all.iter().map(|(origin, _)| Ok((origin.clone(), Seq(reader.varint("seq")?))));
        cuts.push((scope, cut.collect::<Result<_, DecodeError>>()?));
    }
    Ok(Record::Deleted { not_before, cuts })
}
