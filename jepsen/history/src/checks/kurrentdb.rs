//! Law of KurrentDB's clients: an acknowledged append is stored once, however often it was repeated, and one with a wrong
//! revision is not stored. In a stream with a home, it stands right after the expected revision, and its node shows it at
//! once. A subscriber that resumes at its position skips nothing, in any region. If it stays in one, it gets nothing twice.
//!
//! Source: docs/migrate/kurrentdb.md; ADR 0031.
//!
//! It cannot see: persistent subscriptions, and the global address. Revisions are not checked once a region has lost its log,
//! because it may have been the home.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::EventId;
use anabranch_core::event::category;
use anabranch_core::sequencer::Expected;

use super::Verdict;
use super::deletion::Stored;
use crate::case::Case;

/// Category with a home, whose writers expect revisions.
pub const HOMED: &str = "wallet";

/// Last answer to an append, after all its retries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Its last event has this revision.
    Written(u64),
    /// The expected revision does not hold.
    Wrong,
    /// It was refused for a reason that no fault explains.
    Rejected(String),
    /// It may have been written.
    Unknown,
}

/// Append of a client.
#[derive(Debug, Clone)]
pub struct Sent {
    /// Region that was asked.
    pub region: String,
    /// Stream of all events.
    pub stream: String,
    /// Ids of the events.
    pub ids: Vec<EventId>,
    /// Expectation.
    pub expected: Expected,
    /// Number of times that it was sent.
    pub tries: u32,
    /// Answer.
    pub answer: Answer,
    /// Number of events in the stream, by a read at the same node right after the answer.
    pub read_back: Option<u64>,
}

/// Catch-up subscription that resumes at its stored position.
#[derive(Debug, Clone, Default)]
pub struct Followed {
    /// Name of the subscriber.
    pub name: String,
    /// True if it never changes its region.
    pub stays: bool,
    /// True if it follows only [`HOMED`].
    pub is_narrow: bool,
    /// Positions and ids of the events that it got.
    pub events: Vec<(u64, EventId)>,
}

/// Experiences of all clients.
#[derive(Debug, Default)]
pub struct Sessions {
    /// True once all regions know the home of [`HOMED`].
    pub is_homed: bool,
    /// Appends.
    pub appends: Vec<Sent>,
    /// Subscriptions that have caught up in the end.
    pub subscriptions: Vec<Followed>,
    /// Errors of subscribers that no fault explains.
    pub errors: Vec<String>,
    /// Writers that have not succeeded after the faults.
    pub busy: BTreeSet<String>,
}

/// Copies of each event in the log, each with the number of events before it in its stream.
type Copies<'a> = BTreeMap<EventId, Vec<(u64, &'a Stored)>>;

/// Checks the experiences against a whole `log`.
pub fn check(case: &Case<'_>, log: &[Stored], sessions: &Sessions) -> Verdict {
    let mut verdict =
        Verdict::new("kurrentdb", "KurrentDB's clients write once, and their readers skip nothing");
    let Sessions { appends, subscriptions, errors, busy, .. } = sessions;
    if appends.is_empty() {
        return verdict;
    }
    verdict.check(busy.is_empty(), || format!("{busy:?} did not succeed after the faults"));
    errors.iter().for_each(|error| verdict.check(false, || error.clone()));
    let copies = copies(log, appends);
    appends.iter().for_each(|sent| check_append(&mut verdict, case, &copies, sent));
    for followed in subscriptions {
        check_subscription(&mut verdict, case, &copies, followed);
    }
    verdict
}

fn copies<'a>(log: &'a [Stored], appends: &[Sent]) -> Copies<'a> {
    let ids = appends.iter().flat_map(|sent| &sent.ids);
    let mut copies: Copies<'a> = ids.map(|id| (*id, Vec::new())).collect();
    let mut lengths: BTreeMap<&str, u64> = BTreeMap::new();
    for one in log {
        let length = lengths.entry(&one.event.stream).or_default();
        if let Some(of_event) = one.event.id.and_then(|id| copies.get_mut(&id)) {
            of_event.push((*length, one));
        }
        *length += 1;
    }
    copies
}

fn check_append(verdict: &mut Verdict, case: &Case<'_>, copies: &Copies<'_>, sent: &Sent) {
    let expectations = &case.evidence.expectations;
    let forgetful = expectations.forgetful();
    if forgetful.contains(&*sent.region) {
        return;
    }
    // Only ids tell such a retry from a new append, and only within the deduplication window.
    let may_repeat = sent.expected == Expected::Any && expectations.forgets_producers;
    let most = if may_repeat { sent.tries as usize } else { 1 };
    for id in &sent.ids {
        let dots = Vec::from_iter(copies[id].iter().map(|(_, one)| &one.dot));
        // A lost home may have written it before its successor did.
        let sure =
            dots.iter().filter(|dot| !forgetful.contains(dot.origin.region.as_str())).count();
        let holds = match sent.answer {
            Answer::Written(_) => !dots.is_empty() && sure <= most,
            Answer::Unknown => sure <= most,
            Answer::Wrong => sure == 0,
            Answer::Rejected(_) => false,
        };
        verdict.check(holds, || format!("the log has {dots:?} of {id} of {sent:?}"));
    }
    verdict.reach("a wrong revision of KurrentDB", (sent.answer == Answer::Wrong).into());
    let Answer::Written(last) = sent.answer else { return };
    verdict.reach("an acknowledged retry of KurrentDB", (sent.tries > 1).into());
    if category(&sent.stream) != HOMED || !forgetful.is_empty() {
        return;
    }
    let first = if let Expected::Revision(before) = sent.expected { before + 1 } else { 0 };
    let due = first..first + sent.ids.len() as u64;
    let places = Vec::from_iter(sent.ids.iter().flat_map(|id| &copies[id]).map(|(at, _)| *at));
    verdict.check(due.end == last + 1 && due.eq(places.iter().copied()), || {
        format!("{sent:?} stands at the revisions {places:?}")
    });
    verdict.check(sent.read_back.is_none_or(|events| events > last), || {
        format!("the node did not show {sent:?}")
    });
}

fn check_subscription(
    verdict: &mut Verdict,
    case: &Case<'_>,
    copies: &Copies<'_>,
    Followed { name, stays, is_narrow, events }: &Followed,
) {
    let mut got: BTreeMap<EventId, usize> = BTreeMap::new();
    events.iter().for_each(|(_, id)| *got.entry(*id).or_default() += 1);
    for (id, copies) in copies {
        let times = got.get(id).copied().unwrap_or_default();
        let due = copies.iter().map(|(_, one)| one).find(|one| {
            (!is_narrow || category(&one.event.stream) == HOMED)
                && !case.oracle.may_be_absent(&one.dot)
        });
        verdict.check(times > 0 || due.is_none(), || {
            format!("{name} has skipped {:?}", due.map(|one| (&one.dot, &one.event.stream)))
        });
        verdict.check(times <= copies.len() || !(*stays || copies.is_empty()), || {
            format!("{name} got {id} {times} times, but the log has it {} times", copies.len())
        });
    }
    let fall = events.windows(2).find(|pair| pair[0].0 >= pair[1].0);
    verdict.check(!stays || fall.is_none(), || format!("the positions of {name} fall: {fall:?}"));
    verdict.reach("a subscriber of KurrentDB that changes its region", (!stays).into());
}

#[cfg(test)]
mod tests {
    use anabranch_core::Event;

    use super::*;
    use crate::checks::testing::{self, sound};

    const STREAM: &str = "wallet-1";

    fn id(nth: u8) -> EventId {
        EventId([nth; 16])
    }

    fn stored(nth: u8) -> Stored {
        let event =
            Event { id: Some(id(nth)), ..Event::bare(STREAM.into(), "Paid", Default::default()) };
        testing::stored(&sound().regions["eu"].regional[usize::from(nth)], event)
    }

    /// Judges one append of two events and its subscriber, after a change.
    fn holds(change: impl FnOnce(&mut Vec<Stored>, &mut Sent, &mut Followed)) -> bool {
        let mut log = vec![stored(0), stored(1)];
        let mut sent = Sent {
            region: "eu".into(),
            stream: STREAM.into(),
            ids: vec![id(0), id(1)],
            expected: Expected::NoStream,
            tries: 2,
            answer: Answer::Written(1),
            read_back: Some(2),
        };
        let events = vec![(0, id(0)), (1, id(1))];
        let mut followed = Followed { stays: true, events, ..Followed::default() };
        change(&mut log, &mut sent, &mut followed);
        let sessions =
            Sessions { appends: vec![sent], subscriptions: vec![followed], ..Sessions::default() };
        check(&Case::new(&sound()), &log, &sessions).holds()
    }

    #[test]
    fn a_lost_doubled_or_misplaced_append_is_found() {
        assert!(holds(|_, _, _| {}));
        assert!(!holds(|log, _, _| drop(log.pop())));
        assert!(!holds(|log, _, _| log.push(stored(1))));
        assert!(!holds(|log, _, _| log.reverse()));
        assert!(!holds(|_, sent, _| sent.answer = Answer::Wrong));
        assert!(!holds(|_, sent, _| sent.read_back = Some(1)));
    }

    #[test]
    fn a_subscriber_may_repeat_only_after_a_move_and_never_skip() {
        let repeats = |stays| {
            holds(|_, _, followed| {
                followed.stays = stays;
                followed.events.push((2, id(1)));
            })
        };
        assert!(repeats(false) && !repeats(true));
        assert!(!holds(|_, _, followed| followed.events.truncate(1)));
    }
}
