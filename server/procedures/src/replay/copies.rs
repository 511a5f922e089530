//! The copies of lost events, and the append that writes them.

use std::collections::BTreeMap;
use std::fmt;

use anabranch_client::{AppendError, Appended, Client, Event, EventId, ProducerTag, event};
use anabranch_core::happened::{RECOVERED_KEY, RECOVERY_KEYS, TIME_KEY};
use anabranch_core::kafka::RECORD;
use anabranch_core::residency::Holders;
use anabranch_core::subject::{FORGOTTEN, SUBJECT};
use anabranch_core::{Limits, aggregate};
use anabranch_server::gateway::topics::recovery::{Fate, LostCommits, keep_time};

use super::decide::Part;
use super::forks::Tail;
use super::kinds::Kind;
use crate::history::{Entry, take_holders};
use crate::import::{carry, names_places};
use crate::recovered::note_ids;

/// A lost event in the form in which it is appended again.
pub(super) struct Lost {
    pub event: Event,
    pub kind: Kind,
    /// Id of the copy.
    pub id: EventId,
    /// Identities that a retry, or the copy of an earlier replay, may have instead.
    pub aliases: Vec<EventId>,
    /// The only regions that held its payload.
    pub holders: Option<Holders>,
    /// Fate of its Kafka transaction.
    pub fate: Option<Fate>,
    /// True if the elements that it adds to a list get other ids.
    pub renames_elements: bool,
}

impl Lost {
    /// Prepares an event; `None` if it is not replayed with its append. Drops a `producer` that must not be kept.
    pub(super) fn of(
        mut event: Event,
        tail: &Tail,
        commits: &mut LostCommits,
        producer: &mut Option<ProducerTag>,
    ) -> Option<Self> {
        let kind = Some(Kind::of(&event)).filter(|kind| *kind != Kind::Elsewhere)?;
        let old = event.id();
        let identity = event.source.as_ref().map_or(old, |source| source.identity);
        let fate = commits.fate_of(&event.stream, &event.dot, identity);
        let mut entry =
            Entry { kind: event.kind.clone(), payload: event.payload.clone(), ..Entry::default() };
        let has_operations = aggregate::has_operations(&event.kind);
        // Elements of lists are named after the identity of their event.
        let names_elements = has_operations && names_places(&entry);
        if has_operations {
            // They may name lost events, and rights of a removed region.
            carry(&mut entry);
            event.payload = entry.payload;
        }
        // An id that follows from the dot is also that of the member's event with this dot.
        let is_renamed = event.own_id.is_none() && tail.forked.contains(&event.dot.origin);
        let renamed = of_other_branch(&event);
        let id = match (names_elements && identity != old, is_renamed) {
            (true, _) => identity,
            (false, true) => renamed,
            (false, false) => old,
        };
        let mut aliases = vec![old, renamed, of_earlier_import(old)];
        if fate == Some(Fate::Complete) {
            // The member may have given the same key to the batch of another transaction.
            *producer = None;
        } else {
            aliases.push(identity);
        }
        note_ids(&mut event, id, identity);
        let holders = take_holders(&mut event.metadata);
        let renames_elements = names_elements && id != identity;
        Some(Self { event, kind, id, aliases, holders, fate, renames_elements })
    }

    /// Returns the event that takes its place. It names the lost event, and has its time.
    pub(super) fn copy(&self) -> anabranch_core::Event {
        let Self { event, id, .. } = self;
        let mut metadata = event.metadata.clone();
        keep_time(&event.kind, &mut metadata, event.unix_ms());
        metadata.insert(RECOVERED_KEY.to_owned(), event.dot.to_string());
        if event.kind != RECORD {
            metadata.insert(TIME_KEY.to_owned(), event.happened_ms().to_string());
        }
        let bare =
            anabranch_core::Event::bare(event.stream.clone(), &event.kind, event.payload.clone());
        anabranch_core::Event { id: Some(*id), metadata, ..bare }
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.event.dot, self.event.stream)
    }
}

/// Returns the id for an event of another branch. Stored copies have it, so it must never change.
fn of_other_branch(lost: &Event) -> EventId {
    let mut hasher = blake3::Hasher::new_derive_key("anabranch event of another branch");
    let hash = hasher.update(&lost.id().0).update(&lost.stamp.0.to_le_bytes()).finalize();
    EventId(std::array::from_fn(|nth| hash.as_bytes()[nth]))
}

/// Returns the id that an import before release 0.5.0 gave to such an event.
fn of_earlier_import(id: EventId) -> EventId {
    EventId(std::array::from_fn(|nth| blake3::hash(&id.0).as_bytes()[nth]))
}

/// Gives a copy the form that readers see once its subject is forgotten.
pub(super) fn erase(copy: &mut anabranch_core::Event) {
    copy.payload.clear();
    if let Some(subject) = copy.metadata.remove(SUBJECT) {
        copy.metadata.insert(FORGOTTEN.to_owned(), subject);
    }
}

/// Makes one append of the parts that are to be written. With the retry key, a late retry of the client finds it.
pub(super) async fn append(
    member: &Client,
    producer: Option<ProducerTag>,
    parts: &[Part],
) -> Result<Appended, AppendError> {
    let mut copies = Vec::new();
    let mut expectations = BTreeMap::new();
    for part in parts {
        if let Part::Write { copy, expected } = part {
            copies.push(copy);
            expectations.extend(expected.map(|expected| (&copy.stream, expected)));
        }
    }
    let bytes: usize = copies.iter().map(|copy| bytes_of(copy)).sum();
    let new = |copy: &anabranch_core::Event| {
        let new = event(&copy.kind).payload(copy.payload.clone());
        // An append of the largest size has no room for the marks. Only the store's records need them.
        let is_mark = |key: &str| RECOVERY_KEYS.contains(&key) && !copy.is_of_the_store();
        let kept = copy
            .metadata
            .iter()
            .filter(|(key, _)| bytes <= Limits::DEFAULT.append_bytes || !is_mark(key));
        let new = kept.fold(new, |new, (key, value)| new.metadata(key, value));
        copy.id.into_iter().fold(new, |new, id| new.id(id))
    };
    let (first, others) = copies.split_first().expect("a part is to be written");
    let append = match producer.filter(|_| !parts.iter().any(|part| matches!(part, Part::There(_))))
    {
        Some(ProducerTag { id, epoch, sequence }) => {
            member.producer_with(id, epoch, sequence).append(&first.stream, new(first))
        }
        None => member.append(&first.stream, new(first)),
    };
    let append = others.iter().fold(append, |append, one| append.and(&one.stream, new(one)));
    expectations
        .into_iter()
        .fold(append, |append, (stream, end)| append.expect_of(stream, end))
        .regional_checks(true)
        .await
}

fn bytes_of(copy: &anabranch_core::Event) -> usize {
    let metadata: usize = copy.metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
    copy.stream.len() + copy.kind.len() + metadata + copy.payload.len()
}
