//! Appends with subjects. The leader encrypts their payloads after all checks, just before the sequencer.

use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_base::keys::{KeyError, Keys};
use anabranch_core::refusal::Invalid;
use anabranch_core::subject::{FORGOTTEN, STREAM_PREFIX};
use anabranch_core::{Event, Refusal, Request, groups, prepared};
use anabranch_log::Lack;
use anabranch_shard::Shard;

use super::validate::check_group;

/// Checks the subject that the `nth` event of an append names or forgets.
pub(crate) fn check(nth: usize, event: &Event) -> Result<(), Invalid> {
    if let Some(subject) = event.stream.strip_prefix(STREAM_PREFIX) {
        check_group("subject", subject)?;
    }
    if event.metadata.contains_key(FORGOTTEN) && !event.payload.is_empty() {
        let problem = format!("may not have {FORGOTTEN}, because the event has a payload");
        return Err(Invalid::of(format!("events[{nth}].metadata"), problem));
    }
    let Some(subject) = event.subject() else { return Ok(()) };
    check_group("subject", subject)?;
    let is_prepare = event.stream.starts_with(prepared::PREFIX) && event.kind == prepared::PREPARED;
    if event.is_of_the_store() && !is_prepare && event.scheduled_stream().is_none() {
        let problem = "may name no subject, because the stream or the type begins with '$'";
        return Err(Invalid::of(format!("events[{nth}].metadata"), problem));
    }
    Ok(())
}

/// Returns the subject of a transaction's events. Its key encrypts the record that holds them.
pub(crate) fn only_one(events: &[Event]) -> Result<Option<String>, Invalid> {
    let mut subjects = events.iter().filter_map(Event::subject);
    let first = subjects.next();
    if subjects.any(|other| Some(other) != first) {
        return Err(Invalid::of(
            "events",
            "name several subjects, but a transaction may have only one",
        ));
    }
    Ok(first.map(str::to_owned))
}

pub(crate) fn refusal(problem: impl ToString) -> Refusal {
    Refusal::NotNow(Invalid::of("subject", problem.to_string()))
}

/// Encrypts the payloads that have a subject. Returns the request as it was, if a retry has to be compared with it.
pub(crate) async fn encrypt(
    shard: &Shard,
    account: &Account,
    request: &mut Request,
) -> Result<Option<Request>, Refusal> {
    let needs_keys =
        |event: &Event| event.subject().is_some() || event.stream.starts_with(STREAM_PREFIX);
    if !request.events.iter().any(needs_keys) {
        // The content hash cannot tell such a payload from the subject of that name.
        let is_name = |event: &Event| {
            event.payload.len() <= groups::NAME_BYTES
                && str::from_utf8(&event.payload).is_ok_and(groups::is_name)
        };
        let is_ambiguous = shard.state().keys().is_some() && request.events.iter().any(is_name);
        return Ok(is_ambiguous.then(|| request.clone()));
    }
    let keys: Arc<Keys> =
        shard.state().keys().cloned().ok_or_else(|| refusal(KeyError::NoMaster))?;
    if let Some(subject) =
        request.events.iter().filter_map(Event::subject).find(|subject| keys.is_forgotten(subject))
        && !shard.region(|region| region.remembers(request))
    {
        return Err(refusal(format!("{subject} is forgotten, and gets no more events")));
    }
    // The space that is left belongs to Raft.
    if shard.lack() == Some(Lack::Space) {
        return Err(Refusal::DiskFull);
    }
    let mut encrypted = request.clone();
    match account
        .append_work(move |_| keys.encrypt(&mut encrypted.events).map(|()| encrypted))
        .await
    {
        Ok(encrypted) => Ok(Some(std::mem::replace(request, encrypted))),
        Err(error) => Err(Refusal::no_leader(format!(
            "the leader cannot store a key: {:#}",
            anyhow::Error::from(error)
        ))),
    }
}
