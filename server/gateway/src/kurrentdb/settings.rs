//! Settings of a stream, and its deletion.
//!
//! Clients keep the settings of `STREAM` as JSON in the stream `$$STREAM`. That event decides nothing here. The same
//! append has the records of retention that say the same, and every region applies those alike (ADR 0024).
//!
//! A deletion sets `$tb` to its highest value, as KurrentDB does. Unless it needs a marker, it leaves the stream
//! itself alone, so revisions go on without a gap.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::atlas::access::Verb;
use anabranch_core::retention::{
    DELETED, Record, Rule, SETTINGS_PREFIX, SETTINGS_TYPE, Scope, TOMBSTONED,
};
use anabranch_core::sequencer::{Expectation, Expected};
use anabranch_core::{Context, Event, Origin, Seq, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;
use anabranch_views::read::{View, first_kept, is_deleted, newest, revisions};
use anabranch_views::retention::before_revision;
use bytes::Bytes;
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;
use tonic::Status;

use super::Streams;
use super::error::{keeps_changing, refused, unreadable};
use super::position::origins;
use super::write::{Fault, State, Violation, Written};
use crate::Call;

const MAX_COUNT: &str = "$maxCount";
const MAX_AGE: &str = "$maxAge";
const TRUNCATE_BEFORE: &str = "$tb";
const ACL: &str = "$acl";
/// Value of `$tb` that deletes the whole stream.
const ALL_REVISIONS: u64 = i64::MAX as u64;
/// Number that no origin will reach. A deletion reaches only as far as the region that writes it holds events.
const EVERY_EVENT: Seq = Seq(1 << 56);

/// Content of an event in `$$STREAM`. Values keep their text, so no number is rounded.
#[derive(Debug, Clone, Default)]
pub struct StreamSettings(BTreeMap<String, Box<RawValue>>);

impl StreamSettings {
    /// Reads the payload of such an event.
    pub fn read(payload: &[u8]) -> Result<Self, Status> {
        let problem = |error| {
            Status::invalid_argument(format!(
                "the metadata of a stream must be a JSON object: {error}"
            ))
        };
        serde_json::from_slice(payload).map(Self).map_err(problem)
    }

    /// Returns the limits.
    pub fn rule(&self) -> Result<Rule, Status> {
        let max_age_ms = self.number(MAX_AGE)?.map(|seconds| seconds.saturating_mul(1_000));
        Rule::new(self.number(MAX_COUNT)?, max_age_ms).map_err(refused)
    }

    /// Returns the revision before which events are deleted.
    pub fn truncate_before(&self) -> Result<u64, Status> {
        Ok(self.number(TRUNCATE_BEFORE)?.unwrap_or(0).min(ALL_REVISIONS))
    }

    /// Returns true if the settings have an access control list.
    pub fn has_acl(&self) -> bool {
        self.0.get(ACL).is_some_and(|acl| {
            acl.get() != "null"
                && !Self::read(acl.get().as_bytes()).is_ok_and(|roles| roles.0.is_empty())
        })
    }

    /// Returns the settings without an access control list.
    pub fn without_acl(mut self) -> Self {
        self.0.remove(ACL);
        self
    }

    /// Returns the settings without `$tb`, if that names a revision.
    pub fn without_revision(mut self) -> Option<Self> {
        self.truncate_before().ok().filter(|before| (1..ALL_REVISIONS).contains(before))?;
        self.set(TRUNCATE_BEFORE, None);
        Some(self)
    }

    /// Returns the payload of the event.
    pub fn payload(&self) -> Bytes {
        serde_json::to_vec(&self.0).expect("it was JSON").into()
    }

    fn number(&self, key: &str) -> Result<Option<u64>, Status> {
        let value = self.0.get(key).filter(|value| value.get() != "null");
        let wrong = |_| {
            Status::invalid_argument(format!("{key} must be a whole number that is not negative"))
        };
        value.map(|value| value.get().parse::<u64>().map_err(wrong)).transpose()
    }

    fn set(&mut self, key: &str, value: Option<u64>) {
        match value {
            Some(value) => {
                self.0.insert(key.to_owned(), to_raw_value(&value).expect("a number is JSON"))
            }
            None => self.0.remove(key),
        };
    }
}

/// Returns the settings of a stream. All regions that hold the same events return the same.
///
/// The limits are those in force. They may have been set through our own API, or while another region deleted the stream.
pub(super) fn settings_in_force(
    view: &impl View,
    stream: &str,
) -> Result<StreamSettings, StoreError> {
    let name = [SETTINGS_PREFIX, stream].concat();
    let payload = newest(view.store(), &name, view.region(|region| revisions(region, &name)))?;
    let mut settings =
        payload.and_then(|payload| StreamSettings::read(&payload).ok()).unwrap_or_default();
    let rule = view.region(|region| region.retention().rule(&Scope::Stream(stream.to_owned())));
    settings.set(MAX_COUNT, rule.max_events.map(u64::from));
    settings.set(MAX_AGE, rule.max_age_ms.map(|ms| ms.get().div_ceil(1_000)));
    Ok(settings)
}

/// Returns true if a stream was deleted as a whole, and has no event left. `last` is its last revision.
pub(super) fn is_soft_deleted(
    view: &impl View,
    stream: &str,
    last: u64,
) -> Result<bool, StoreError> {
    Ok(match last_kept(view, stream, last)? {
        Kept::Event(_) => false,
        Kept::Marker => true,
        Kept::Nothing => settings_in_force(view, stream)?
            .truncate_before()
            .is_ok_and(|before| before == ALL_REVISIONS),
    })
}

/// End of the part of a stream that is not deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kept {
    /// The last event that is not a marker has this revision.
    Event(u64),
    /// Only markers are left.
    Marker,
    Nothing,
}

/// Returns the last event up to `last` that is not deleted. Deleted events of another region may follow it.
pub(super) fn last_kept(view: &impl View, stream: &str, last: u64) -> Result<Kept, StoreError> {
    let mut kept = Kept::Nothing;
    let mut open = 0..last + 1;
    let mut events = 1;
    while !open.is_empty() {
        let page = view.store().read_applied(
            stream,
            open.end - 1,
            Direction::Backward,
            events,
            1024 * 1024,
        )?;
        for one in page.iter().filter(|one| !is_deleted(view, one)) {
            if *one.event.kind != *DELETED {
                return Ok(Kept::Event(one.revision));
            }
            kept = Kept::Marker;
        }
        let end = page.last().map_or(0, |oldest| oldest.revision);
        open = first_kept(view, stream, end)..end;
        events = 256;
    }
    Ok(kept)
}

fn own_event(stream: String, kind: &str, payload: Bytes) -> Event {
    Event {
        stream,
        id: None,
        kind: kind.to_owned(),
        metadata: [("content-type".to_owned(), "application/json".to_owned())].into(),
        payload,
    }
}

/// Returns the cut with all events that these origins will ever write.
pub fn every_event_of<'a>(origins: impl IntoIterator<Item = &'a Origin>) -> Context {
    origins.into_iter().map(|origin| (origin.clone(), EVERY_EVENT)).collect()
}

/// Returns the record that deletes the events of a stream within `cut`.
pub fn deletion(stream: &str, cut: Context) -> Event {
    Record::Deleted { not_before: Stamp::ZERO, cuts: vec![(Scope::Stream(stream.to_owned()), cut)] }
        .event()
}

impl Streams {
    async fn settings(&self, stream: &str) -> Result<StreamSettings, Status> {
        let state = Arc::clone(self.state());
        let stream = stream.to_owned();
        blocking(move || settings_in_force(&*state, &stream)).await.map_err(unreadable)
    }

    /// Appends to `$$STREAM`. The last event has the settings from now on.
    pub(super) async fn write_settings(
        &self,
        call: &Call,
        deadline: Instant,
        events: Vec<Event>,
        check: &Expectation,
    ) -> Result<Written, Fault> {
        let stream = &check.stream[SETTINGS_PREFIX.len()..];
        call.pass.check_on(Verb::Delete, stream).map_err(refused)?;
        if events.iter().any(|event| event.kind != SETTINGS_TYPE || event.stream != check.stream) {
            return Err(Status::invalid_argument(format!(
                "an append to {:.80} may have only events of type {SETTINGS_TYPE}",
                check.stream
            ))
            .into());
        }
        let settings = StreamSettings::read(events.last().map_or(&[], |last| &last.payload[..]))?;
        if settings.has_acl() && self.gateway.settings().access.is_some() {
            return Err(Status::invalid_argument(
                "$acl would protect nothing here; give roles their permissions with `anabranch access`",
            )
            .into());
        }
        let rule = settings.rule()?;
        let scope = Scope::Stream(stream.to_owned());
        let before = settings.truncate_before()?;
        loop {
            let mut all = events.clone();
            let mut on_settings = check.clone();
            // Every node keeps a rule in memory for good. So none is written if it is certain that there is none to replace.
            let known = self.state_of(&check.stream).await?;
            let has_rule =
                self.gateway.region(|region| region.retention().rule(&scope).has_limit());
            if rule.has_limit() || has_rule || !known.meets(check.expected) {
                all.push(Record::Rule(scope.clone(), rule.into()).event());
            } else {
                on_settings.expected = known.exactly();
            }
            // Any expectation takes the append to the home of its stream.
            let mut at_home = Expectation { stream: stream.to_owned(), expected: Expected::Any };
            // Clients read the settings, change one, and write all of them back.
            if before > 0 && self.settings(stream).await?.truncate_before().ok() != Some(before) {
                if before == ALL_REVISIONS {
                    let deletes = self.whole_deletion(stream, &mut all[events.len() - 1]);
                    all.push(deletes);
                } else {
                    let (cut, expected) = self.cut_before(stream, before).await?;
                    all.push(deletion(stream, cut));
                    at_home.expected = expected;
                }
            }
            match self.write(call, deadline, all, vec![on_settings, at_home]).await {
                Err(Fault::Wrong(wrong))
                    if wrong[0].stream == stream || wrong[0].actual.meets(check.expected) => {}
                Err(fault) => {
                    return self
                        .find_written(&events, std::slice::from_ref(check))
                        .await?
                        .ok_or(fault);
                }
                written => return written,
            }
            if Instant::now() >= deadline {
                return Err(keeps_changing().into());
            }
        }
    }

    /// Returns the payload that a client gets as the settings of a stream. A stream that has come back after a deletion shows
    /// no `$tb`: if a client wrote that back later, it would delete the stream again.
    pub async fn shown_settings(&self, stream: &str) -> Result<Bytes, Status> {
        let mut settings = self.settings(stream).await?;
        if settings.truncate_before().ok() == Some(ALL_REVISIONS)
            && matches!(self.state_of(stream).await?, State::At(_))
        {
            settings.set(TRUNCATE_BEFORE, None);
        }
        Ok(settings.payload())
    }

    /// Returns the events before a revision, and the state of the stream in which that is true.
    async fn cut_before(&self, stream: &str, revision: u64) -> Result<(Context, Expected), Status> {
        let actual = self.state_of(stream).await?;
        if matches!(actual, State::Tombstoned(_)) {
            return Ok((self.everything(), Expected::Any));
        }
        let end = actual.revision().map_or(0, |last| last + 1);
        let state = Arc::clone(self.state());
        let name = stream.to_owned();
        let cut = blocking(move || before_revision(&*state, &name, revision.min(end)))
            .await
            .map_err(unreadable)?;
        Ok((cut, if revision > end { actual.exactly() } else { Expected::Any }))
    }

    pub(super) fn everything(&self) -> Context {
        self.gateway.region(|region| every_event_of(origins(region)))
    }

    /// Deletes all events of a stream. The next append brings the stream back.
    pub async fn delete_stream(
        &self,
        call: &Call,
        mut check: Expectation,
    ) -> Result<Written, Fault> {
        let stream = check.stream.clone();
        let actual = self.check_deletable(call, &stream).await?;
        let of_settings = [SETTINGS_PREFIX, &stream].concat();
        // A stream without events exists if it has settings.
        if actual == State::Absent
            && self.gateway.region(|region| region.stream(&of_settings).is_none())
        {
            match check.expected {
                Expected::NoStream => {
                    return Err(Fault::Wrong(vec![Violation {
                        stream,
                        expected: check.expected,
                        actual,
                    }]));
                }
                Expected::Any => check.expected = Expected::Exists,
                Expected::Exists | Expected::Revision(_) => {}
            }
        }
        let mut settings = self.settings(&stream).await?;
        settings.set(TRUNCATE_BEFORE, Some(ALL_REVISIONS));
        let mut settings = own_event(of_settings, SETTINGS_TYPE, settings.payload());
        let deletes = self.whole_deletion(&stream, &mut settings);
        self.write(call, self.deadline(call), vec![settings, deletes], vec![check]).await
    }

    /// Deletes all events of a stream, and closes it for good.
    pub async fn tombstone_stream(
        &self,
        call: &Call,
        check: Expectation,
    ) -> Result<Written, Fault> {
        self.check_deletable(call, &check.stream).await?;
        let marker = own_event(check.stream.clone(), TOMBSTONED, Bytes::new());
        self.write(
            call,
            self.deadline(call),
            vec![Event { metadata: Default::default(), ..marker }],
            vec![check],
        )
        .await
    }

    async fn check_deletable(&self, call: &Call, stream: &str) -> Result<State, Fault> {
        call.pass.check_on(Verb::Delete, stream).map_err(refused)?;
        if stream.starts_with('$') {
            return Err(Status::invalid_argument(format!(
                "{stream:.80} belongs to the store, and cannot be deleted"
            ))
            .into());
        }
        match self.state_of(stream).await? {
            State::Tombstoned(_) => Err(Fault::Tombstoned(stream.to_owned())),
            actual => Ok(actual),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn custom_numbers_keep_their_text() {
        let custom = r#""a":18446744073709551617,"b":[1.10,0.12345678901234567890123,1e999]}"#;
        let settings =
            StreamSettings::read([r#"{"$tb": 2 ,"$acl":{ },"#, custom].concat().as_bytes())
                .unwrap();
        assert!(!settings.has_acl());
        let payload = settings.without_acl().without_revision().unwrap().payload();
        assert_eq!(payload, ["{", custom].concat());
    }
}
