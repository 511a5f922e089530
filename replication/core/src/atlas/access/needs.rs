//! Permissions that the store's own events need.
//!
//! Every change in the store is an append. So this one table decides about all changes, by whichever call they come.

use super::{Change, Rule, Streams, Verb};
use crate::event::Event;
use crate::groups::{self, FILTER_BYTES, Groups, Settings, Why};
use crate::refusal::{Invalid, Refusal};
use crate::residency;
use crate::retention::{self, Scope};
use crate::system::SystemStream;
use crate::timer;

/// Conditions for appending an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Need {
    /// Rules that the caller must have, all of them.
    pub rules: Vec<Rule>,
    /// Words for the audit log. `None` for everyday work.
    pub audit: Option<String>,
}

impl Need {
    /// Returns the conditions for an event.
    ///
    /// # Errors
    /// The event is not valid, or is about a group that this node does not know as it is now.
    pub fn of(groups: &Groups, event: &Event) -> Result<Self, Refusal> {
        use SystemStream::*;
        let Event { stream, kind, payload, .. } = event;
        let audited = |rules| Self { rules, audit: Some(format!("{kind} in {stream}")) };
        let Some(system) = SystemStream::of(stream) else {
            let streams = Streams::Stream(stream.clone());
            return Ok(if retention::is_marker(kind) {
                audited(vec![Verb::Delete.on(streams)])
            } else {
                Self { rules: vec![Verb::Append.on(streams)], audit: None }
            });
        };
        Ok(match system {
            Access => Self {
                rules: vec![Rule::ADMINISTER],
                audit: Some(Change::read(payload)?.to_string()),
            },
            Residency(of) => Self {
                rules: vec![Rule::ADMINISTER],
                audit: Some(match residency::Rule::read(stream, kind, payload)?.holders {
                    Some(holders) => format!("keep the payloads of {of} in {holders}"),
                    None => format!("remove the residency rule of {of}"),
                }),
            },
            // Settings can delete records.
            Topic(of) if stream.starts_with(crate::topic::PREFIX) => {
                let rule = |verb: Verb| verb.on(Streams::Category(of.to_owned()));
                audited(vec![rule(Verb::Declare), rule(Verb::Delete)])
            }
            Definition(of) | Policy(of) | Home(of) | Schema(of) | Topic(of) => {
                audited(vec![Verb::Declare.on(Streams::Category(of.to_owned()))])
            }
            Retention => {
                let record = retention::Record::read(stream, kind, payload)?;
                let first = record.scope().to_string();
                let scopes: Vec<_> = match record {
                    retention::Record::Rule(scope, _)
                    | retention::Record::Compacted { scope, .. } => vec![scope],
                    retention::Record::Deleted { cuts, .. } => {
                        cuts.into_iter().map(|(scope, _)| scope).collect()
                    }
                };
                let audit = Some(match scopes.len() {
                    1 => format!("{kind} for {first}"),
                    count => format!("{kind} for {count} streams or categories, named in {stream}"),
                });
                Self {
                    rules: scopes.into_iter().map(|scope| Verb::Delete.on(scope.into())).collect(),
                    audit,
                }
            }
            Metadata
                if kind == retention::SETTINGS_TYPE
                    && let Some(of) = retention::settings_of(stream) =>
            {
                // The record of retention that goes with it is audited.
                Self { rules: vec![Verb::Delete.on(Streams::Stream(of.to_owned()))], audit: None }
            }
            Timer => {
                let streams = Streams::Stream(timer::target_of(stream).to_owned());
                let mut rules = vec![Verb::Append.on(streams)];
                // Apart from the home, only the replay of lost events fires a timer.
                rules.extend((!timer::is_of_clients(kind)).then_some(Rule::OPERATE));
                Self { rules, audit: None }
            }
            TimerHolds => audited(vec![Rule::OPERATE]),
            Forgotten => {
                // A subject can have events in any stream.
                audited(vec![Verb::Delete.on(Streams::ALL)])
            }
            Group(name) if let Ok(record) = groups::Record::read(kind, payload) => {
                check_form(stream, name, &record)?;
                let rules = of_record(groups, name, &record)?;
                if matches!(record, groups::Record::Settled(_)) {
                    Self { rules, audit: None }
                } else {
                    audited(rules)
                }
            }
            Regions | Audit | Heartbeat | Metadata | Group(_) | Savepoint | Prepared
            | ProtocolState | Partitions | Unknown => audited(vec![Rule::ADMINISTER]),
        })
    }
}

/// Refuses a record that no call of the API makes, and that would take memory on every node.
fn check_form(stream: &str, name: &str, record: &groups::Record) -> Result<(), Invalid> {
    let is_too_large = record.settings().is_some_and(|new| new.filter_bytes() > FILTER_BYTES);
    if is_too_large || record.stream(name) != stream {
        return Err(Invalid::new("events", format!("has a bad record of group {name:.100}"), 0, 0));
    }
    Ok(())
}

fn of_record(groups: &Groups, name: &str, record: &groups::Record) -> Result<Vec<Rule>, Refusal> {
    use groups::Record::{Deleted, Started};
    let known = groups.named(name).map(|group| of_group(group.settings()));
    match record {
        // It would replace a group that this node has not seen yet.
        Started { number, .. } | Deleted { number } if *number > groups.next_number(name) => {
            Err(Why::Outdated.of(name, None).into())
        }
        Started { settings, .. } => Ok([known.unwrap_or_default(), of_group(settings)].concat()),
        _ => Ok([known?, record.settings().map(of_group).unwrap_or_default()].concat()),
    }
}

/// Returns the rules that a member of a group must have. There is at least one.
pub fn of_group(settings: &Settings) -> Vec<Rule> {
    let whole = if settings.category.is_empty() {
        Streams::ALL
    } else {
        Streams::Category(settings.category.clone())
    };
    let parts: Vec<_> = settings.stream_prefixes.iter().cloned().map(Streams::Prefix).collect();
    let is_narrower = !parts.is_empty() && parts.iter().all(|part| whole.covers(part));
    if is_narrower { parts } else { vec![whole] }
        .into_iter()
        .map(|streams| Verb::Consume.on(streams))
        .collect()
}

impl From<Scope> for Streams {
    fn from(scope: Scope) -> Self {
        match scope {
            Scope::Category(name) => Self::Category(name),
            Scope::Stream(name) => Self::Stream(name),
        }
    }
}
