//! Appends the copies of lost events to a member.

use std::collections::BTreeMap;

use anabranch_client::{Append, AppendError, Client, Event, NewEvent, ProducerTag, Refusal, event};
use anabranch_core::Limits;
use anabranch_core::happened::{RECOVERED_KEY, TIME_KEY};
use anabranch_core::kafka::RECORD;
use anabranch_server::kafka::recovery::keep_time;
use anyhow::{Context as _, Result, bail};

use super::super::branches::{has_operations, id_of_copy};
use super::known::Known;
use super::objection::WITH_ANOTHER;
use super::timers::is_cancellation;

pub(super) const APPENDED: &str = "appended";
/// Number of attempts to append a record to a compacted partition that others write too.
const ATTEMPTS: usize = 100;

/// Appends events that were appended together, and returns their outcomes.
///
/// They stay one append with their retry key, so that a late retry finds them. If that is refused, they go without the key.
/// The last resort is to try each alone.
pub(super) async fn append_all(
    member: &Client,
    known: &mut Known,
    producer: Option<ProducerTag>,
    lost: &[&Event],
) -> Result<Vec<&'static str>> {
    // The key is refused if its producer has a newer epoch.
    if append_together(member, known, producer, lost).await?
        || (producer.is_some()
            && are_still_wanted(member, known, lost).await?
            && append_together(member, known, None, lost).await?)
    {
        return Ok(vec![APPENDED; lost.len()]);
    }
    // A timer may have fired just now. No event may follow a cancellation that is refused.
    let mut order = Vec::from_iter(0..lost.len());
    order.sort_by_key(|nth| !is_cancellation(lost[*nth]));
    let mut outcomes = vec![WITH_ANOTHER; lost.len()];
    for nth in order {
        outcomes[nth] = append_alone(member, known, lost[nth]).await?;
        if is_cancellation(lost[nth]) && outcomes[nth] != APPENDED {
            break;
        }
    }
    Ok(outcomes)
}

/// Makes one append of the events. Returns false if it is refused.
async fn append_together(
    member: &Client,
    known: &mut Known,
    producer: Option<ProducerTag>,
    lost: &[&Event],
) -> Result<bool> {
    let [first, others @ ..] = lost else { return Ok(true) };
    let append = match producer {
        Some(ProducerTag { id, epoch, sequence }) => {
            member.producer_with(id, epoch, sequence).append(&first.stream, copy_of(first))
        }
        None => member.append(&first.stream, copy_of(first)),
    };
    let append = others.iter().fold(append, |append, one| append.and(&one.stream, copy_of(one)));
    let expected = lost.iter().filter_map(|one| Some((&one.stream, known.expected(one)?)));
    let expected = BTreeMap::from_iter(expected).into_iter();
    match expected.fold(append, |append, (stream, end)| append.expect_of(stream, end)).await {
        Ok(_) => {
            lost.iter().for_each(|one| known.note_appended(one));
            Ok(true)
        }
        Err(AppendError::Refused(_) | AppendError::Forgotten { .. }) => Ok(false),
        Err(error) => Err(error).context(format!("append {} to {}", first.dot, first.stream)),
    }
}

/// Returns false if a retry, a deletion or a newer value has come for one of the events.
async fn are_still_wanted(member: &Client, known: &mut Known, lost: &[&Event]) -> Result<bool> {
    lost.iter().for_each(|one| known.outdate(&one.stream));
    for one in lost {
        if known.objection(member, one).await?.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Appends a lost event after a refusal, and returns the outcome.
async fn append_alone(member: &Client, known: &mut Known, lost: &Event) -> Result<&'static str> {
    for _ in 0..ATTEMPTS {
        // A retry or a newer value may have come meanwhile.
        known.outdate(&lost.stream);
        if let Some(reason) = known.objection(member, lost).await? {
            return Ok(reason);
        }
        let append = member.append(&lost.stream, copy_of(lost));
        match known.expected(lost).into_iter().fold(append, Append::expect).await {
            Ok(_) => {
                known.note_appended(lost);
                return Ok(APPENDED);
            }
            Err(AppendError::Refused(Refusal::Tombstoned { .. })) => {
                return Ok("left out: its stream is closed");
            }
            Err(error) if error.timer_state().is_some() => {
                return Ok("left out: the timer has changed in the meantime");
            }
            Err(AppendError::Refused(Refusal::WrongRevision { .. })) => {}
            Err(AppendError::Refused(
                Refusal::RightsShort { .. } | Refusal::BadRights(_) | Refusal::Invalid(_),
            )) if has_operations(lost) => {
                return Ok("left out: its aggregate refuses it");
            }
            Err(error) => {
                return Err(error).context(format!("append {} to {}", lost.dot, lost.stream));
            }
        }
    }
    bail!(
        "{} is written all the time, so {} could hide a newer value; pause its producers, and run this again in its home",
        lost.stream,
        lost.dot
    )
}

/// Returns the event that takes the place of a lost one. It names that event and its time, if it has room.
fn copy_of(lost: &Event) -> NewEvent {
    let mut metadata = lost.metadata.clone();
    keep_time(&lost.kind, &mut metadata, lost.unix_ms());
    let is_record = lost.kind == RECORD;
    let time = (!is_record).then(|| (TIME_KEY, lost.happened_ms().to_string()));
    for (key, value) in [(RECOVERED_KEY, lost.dot.to_string())].into_iter().chain(time) {
        let bytes: usize = metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
        let fits = is_record || bytes + key.len() + value.len() <= Limits::DEFAULT.metadata_bytes;
        if fits && metadata.len() < Limits::DEFAULT.metadata_entries {
            metadata.insert(key.to_owned(), value);
        }
    }
    let new = event(&lost.kind).id(id_of_copy(lost)).payload(lost.payload.clone());
    metadata.into_iter().fold(new, |new, (key, value)| new.metadata(key, value))
}
