//! A consumer's reason for a failure may quote the event. Its record goes to all regions, and outlives the event. So the
//! reason is encrypted with the event as its key, or is not kept at all.

use std::collections::BTreeMap;

use anabranch_base::env::blocking;
use anabranch_base::keys::quote;
use anabranch_core::event::LINK;
use anabranch_core::groups::{Failed, Outcome, Reason, Receipt};
use anabranch_core::subject::SUBJECT;
use anabranch_core::{Dot, EventView, Region};
use anabranch_log::store::StoreError;
use anabranch_shard::Shard;
use anabranch_views::read::groups::by_dots;
use anabranch_views::read::is_deleted;
use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD as BASE64;

const RESIDENT: &str = "it is resident, so the reason is not kept";
const WITH_SUBJECT: &str = "it has a subject, so the reason is not kept";
const OF_LINK: &str = "it links to another event, so the reason is not kept";
const GONE: &str = "the event is gone, and the reason with it";

/// Gives the reasons the form in which they are recorded.
pub(super) async fn protect(
    shard: &Shard,
    settled: &mut [(Receipt, Outcome)],
) -> Result<(), StoreError> {
    let reasons =
        Vec::from_iter(settled.iter_mut().filter_map(|(receipt, outcome)| match outcome {
            Outcome::Retry(reason @ Reason::Said(_)) | Outcome::Park(reason @ Reason::Said(_)) => {
                Some((&receipt.dot, reason))
            }
            _ => None,
        }));
    if reasons.is_empty() {
        return Ok(());
    }
    let state = shard.state();
    let encrypts = state.region(Region::has_safe_defaults);
    let (store, dots) =
        (state.store().clone(), reasons.iter().map(|(dot, _)| (*dot).clone()).collect());
    let events = blocking(move || by_dots(&store, dots, |one| one.event)).await?;
    for (dot, reason) in reasons {
        *reason = match events.get(dot).filter(|event| !event.is_stub()) {
            None => GONE.into(),
            Some(event) if event.is_resident() => RESIDENT.into(),
            Some(event) if has_subject(event) => WITH_SUBJECT.into(),
            // The consumer of a link may have got the payload of its target.
            Some(event) if *event.kind == *LINK => OF_LINK.into(),
            Some(event) if encrypts => {
                Reason::Encrypted(BASE64.encode(quote::lock(event, &reason.text())))
            }
            Some(_) => continue,
        };
    }
    Ok(())
}

fn has_subject(event: &EventView) -> bool {
    event.metadata().iter().any(|(key, _)| **key == *SUBJECT)
}

/// A failed event, as operators see it.
#[derive(Default)]
pub(super) struct Failure {
    pub(super) stream: String,
    pub(super) kind: String,
    pub(super) reason: String,
}

/// Reads the failed events of a shard. One that `is_shown` refuses has no names. May wait for the disk.
pub(super) fn read(
    shard: &Shard,
    failed: &BTreeMap<&Dot, &Failed>,
    is_shown: impl Fn(&str) -> bool,
) -> Result<BTreeMap<Dot, Failure>, StoreError> {
    let state = &**shard.state();
    let dots = failed.keys().filter(|dot| dot.origin.shard == shard.id()).map(|dot| (*dot).clone());
    by_dots(state.store(), dots.collect(), |one| {
        let reason = match &failed[&one.dot()].reason {
            _ if is_deleted(state, &one) => None,
            Reason::Encrypted(text) => {
                BASE64.decode(text).ok().and_then(|locked| quote::unlock(&one.event, &locked))
            }
            plain => Some(plain.text().into_owned()),
        };
        let reason = reason.unwrap_or_else(|| GONE.to_owned());
        if !is_shown(&one.event.stream) {
            return Failure { reason, ..Failure::default() };
        }
        Failure { stream: one.event.stream.to_string(), kind: one.event.kind.to_string(), reason }
    })
}
