//! Refuses a new declaration whose name would match nothing, whichever protocol or call has made its event.

use anabranch_core::atlas::access::{self, Setting};
use anabranch_core::names::{Categories, check_spelling};
use anabranch_core::refusal::Invalid;
use anabranch_core::retention::{Record, Scope};
use anabranch_core::system::SystemStream;
use anabranch_core::{Event, class, residency};

use super::schemas::was_stored;

const FIELD: &str = "category";

/// Checks an event of the store's own streams. One that ends a rule passes, and so does one that an import brings back.
pub(crate) fn check(system: SystemStream<'_>, event: &Event) -> Result<(), Invalid> {
    use SystemStream::*;
    match system {
        _ if was_stored(event) => Ok(()),
        Home(name) if event.kind == class::DECLARED => Categories::parse(FIELD, name).map(drop),
        Residency(name) if event.kind == residency::SET => Categories::parse(FIELD, name).map(drop),
        Policy(name) => Categories::parse(FIELD, name).map(drop),
        Schema(name) => Categories::parse_one(FIELD, name, "a schema"),
        Definition(name) => Categories::parse_one(FIELD, name, "a definition"),
        Retention => match Record::read(&event.stream, &event.kind, &event.payload) {
            Ok(Record::Rule(scope, policy)) if policy.has_limit() => check_scope(&scope),
            _ => Ok(()),
        },
        Access => match access::Change::read(&event.payload) {
            Ok(access::Change { setting: Setting::Rule(rule), removed: false, .. }) => {
                check_spelling("streams", &rule.streams_text())
            }
            _ => Ok(()),
        },
        Home(_) | Residency(_) | Regions | Audit | Heartbeat | Topic(_) | Partitions | Metadata
        | Forgotten | Group(_) | Savepoint | Prepared | Timer | TimerHolds | ProtocolState
        | Unknown => Ok(()),
    }
}

fn check_scope(scope: &Scope) -> Result<(), Invalid> {
    match scope {
        Scope::Category(name) => Categories::parse(FIELD, name).map(drop),
        Scope::Stream(name) if class::is_pattern(name) => {
            let problem = "ends in '*', but names one stream; set the policy for a category, or for a pattern of categories";
            Err(Invalid::of("stream", problem))
        }
        Scope::Stream(name) => check_spelling("stream", name),
    }
}
