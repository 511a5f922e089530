//! Knowledge about records that `anabranch regions recover-events` needs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anabranch_core::aggregate::identity;
use anabranch_core::event::ProducerTag;
use anabranch_core::happened::TIME_KEY;
use anabranch_core::kafka::transaction::Transaction;
use anabranch_core::kafka::{
    BINARY_KEY, GROUP_PREFIX, KEY, RECORD, STAGED_PREFIX, TRANSACTION_PREFIX,
};
use anabranch_core::{Dot, EventId, Seq};
use serde::Deserialize;
use serde_json::Value;

use super::coordinator::{copy_tag, fold};
use super::record::APPEND_TIME;

/// Key of a record: the name of its metadata, and its text.
pub type Key = (&'static str, String);

/// Returns the key by which an event is compacted, if it has one.
pub fn key_of(kind: &str, metadata: &BTreeMap<String, String>) -> Option<Key> {
    let named = |name| Some((name, metadata.get(name)?.clone()));
    [KEY, BINARY_KEY].into_iter().filter(|_| kind == RECORD).find_map(named)
}

/// Fixes the timestamp of a record that has the time of its append, so that another append does not change it.
pub fn keep_time(kind: &str, metadata: &mut BTreeMap<String, String>, appended_ms: u64) {
    if kind == RECORD && metadata.remove(APPEND_TIME).is_some() {
        metadata.insert(TIME_KEY.to_owned(), appended_ms.to_string());
    }
}

/// State in which a region has lost a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// It has not ended. Its producer was not told of it, and some of its records may be missing.
    Interrupted,
    /// Its offsets are lost too, so the group handles that input again.
    Redone,
    /// Nobody repeats it. The successor uses the retry keys of its records for other commits.
    Complete,
}

/// Commits whose beginning is lost, so that no successor finishes them.
#[derive(Default)]
pub struct LostCommits {
    /// States of transactional ids, each with a flag that is true while it commits.
    ledgers: BTreeMap<String, (Value, bool)>,
    commits: Vec<LostCommit>,
    /// Indexes of the commits that have not ended, by id.
    begun: BTreeMap<String, usize>,
    /// Beginning and index of each commit.
    starts: BTreeSet<(Seq, usize)>,
    /// Event after the last one that was asked about.
    reached: Seq,
    /// Indexes of the commits that were under way at that last one.
    under_way: Vec<usize>,
    /// Retry key of the last record that was found, its place in that append, and the fate of its commit.
    last: Option<(ProducerTag, u64, Fate)>,
}

struct LostCommit {
    staging: String,
    staged: Range<u64>,
    groups: BTreeSet<String>,
    /// Events between its beginning and its end.
    during: Range<Seq>,
    /// True if one of the groups was coordinated in the sealed region.
    has_lost_group: bool,
    fate: Fate,
}

fn name_in<'a>(stream: &'a str, prefix: &str) -> Option<&'a str> {
    Some(stream.strip_prefix(prefix)?.rsplit_once('/')?.0)
}

impl LostCommits {
    /// Takes in the next event of the sealed region's ledgers, with its number if it is lost.
    /// The events of a transactional id must begin with a whole state.
    pub fn note(&mut self, stream: &str, kind: &str, payload: &[u8], lost: Option<Seq>) {
        if let Some(group) = name_in(stream, GROUP_PREFIX).filter(|_| lost.is_some()) {
            for &nth in self.begun.values() {
                let commit = &mut self.commits[nth];
                commit.has_lost_group |= commit.groups.contains(group);
            }
        }
        let Some(id) = name_in(stream, TRANSACTION_PREFIX) else { return };
        let (state, is_committing) = self.ledgers.entry(id.to_owned()).or_default();
        let read = fold(state, kind, payload).and_then(|()| Transaction::deserialize(&*state).ok());
        let Some(state) = read else { return };
        let was_committing = std::mem::replace(is_committing, state.commit().is_some());
        let Some(seq) = lost else { return };
        match state.commit() {
            // The successor finishes a commit whose beginning it holds.
            Some(commit) if !was_committing => {
                let lost = LostCommit {
                    staging: format!("{STAGED_PREFIX}{id}/{}", state.born_in),
                    staged: commit.staged,
                    groups: commit.groups,
                    during: seq..Seq(u64::MAX),
                    has_lost_group: false,
                    fate: Fate::Interrupted,
                };
                self.begun.insert(id.to_owned(), self.commits.len());
                self.starts.insert((seq, self.commits.len()));
                self.commits.push(lost);
            }
            Some(_) => {}
            None => {
                let Some(nth) = self.begun.remove(id) else { return };
                let lost = &mut self.commits[nth];
                lost.fate = if lost.has_lost_group { Fate::Redone } else { Fate::Complete };
                lost.during.end = seq;
            }
        }
    }

    /// Returns the fate of the commit that has written an event, if it is one of these. It must be asked about all lost
    /// events, in their order.
    pub fn fate_of(&mut self, stream: &str, dot: &Dot, of_event: EventId) -> Option<Fate> {
        self.move_to(dot.seq);
        let firsts = self.under_way.iter().map(|&nth| &self.commits[nth]).flat_map(|commit| {
            let first = |page| (copy_tag(&commit.staging, stream, page), 0, commit.fate);
            commit.staged.clone().map(first)
        });
        let next = self.last.map(|(tag, nth, fate)| (tag, nth + 1, fate));
        let is_it = |(tag, nth, _): &(ProducerTag, u64, Fate)| {
            identity(None, Some(tag), *nth, dot).to_be_bytes() == of_event.0
        };
        self.last = next.into_iter().chain(firsts).find(is_it);
        self.last.map(|(.., fate)| fate)
    }

    /// Finds the commits that are under way at an event. While the numbers rise, each commit is added only once.
    fn move_to(&mut self, seq: Seq) {
        if seq < self.reached {
            // The event is of another origin.
            (self.reached, self.under_way) = (Seq::default(), Vec::new());
        }
        let begun = self.starts.range((self.reached, 0)..(seq.next(), 0));
        self.under_way.extend(begun.map(|(_, nth)| nth));
        self.under_way.retain(|&nth| self.commits[nth].during.contains(&seq));
        self.reached = seq.next();
    }
}

#[cfg(test)]
mod tests {
    use anabranch_views::read::testing::origin;

    use super::*;

    const LEDGER: &str = "$kafka.transaction-a/eu";

    /// Returns the fate of the two records of a commit. It begins with the event 10, and ends with 20.
    fn fate(groups: &str, began: Option<Seq>, kept_in: &str, ends: bool) -> Option<Fate> {
        let mut commits = LostCommits::default();
        let open = r#"{"born_in":"us","status":"Open","staged":{"start":4,"end":6},"groups":"#;
        commits.note(LEDGER, "State", format!("{open}{groups}}}").as_bytes(), None);
        commits.note(LEDGER, "Change", br#"{"status":"Committing"}"#, began);
        commits.note(LEDGER, "Change", br#"{"staged":{"start":5}}"#, Some(Seq(11)));
        commits.note(kept_in, "Change", b"{}", Some(Seq(19)));
        if ends {
            commits.note(LEDGER, "Change", br#"{"status":"Committed"}"#, Some(Seq(20)));
        }
        let mut wrote = |seq, staging, nth| {
            let dot = Dot { origin: origin("eu"), seq: Seq(seq) };
            let of_event = identity(None, Some(&copy_tag(staging, "t-0", 5)), nth, &dot);
            commits.fate_of("t-0", &dot, EventId(of_event.to_be_bytes()))
        };
        let first = wrote(12, "$kafka.staged-a/us", 0);
        assert_eq!(wrote(13, "$kafka.staged-a/us", 1), first);
        assert_eq!(wrote(14, "$kafka.staged-b/us", 0), None, "a record of another producer");
        first
    }

    #[test]
    fn an_event_is_compared_only_with_the_commits_that_are_under_way() {
        let mut commits = LostCommits::default();
        let open = br#"{"born_in":"us","status":"Open","staged":{"start":4,"end":6},"groups":[]}"#;
        for start in (10..1_000).step_by(10) {
            commits.note(LEDGER, "State", open, Some(Seq(start - 1)));
            commits.note(LEDGER, "Change", br#"{"status":"Committing"}"#, Some(Seq(start)));
            commits.note(LEDGER, "Change", br#"{"status":"Committed"}"#, Some(Seq(start + 5)));
        }
        for seq in (10..1_000).chain([12, 17, 992]) {
            let dot = Dot { origin: origin("eu"), seq: Seq(seq) };
            let id = identity(None, Some(&copy_tag("$kafka.staged-a/us", "t-0", 5)), 0, &dot);
            let is_during = seq % 10 < 5;
            let fate = commits.fate_of("t-0", &dot, EventId(id.to_be_bytes()));
            assert_eq!(fate, is_during.then_some(Fate::Complete), "{seq}");
            assert_eq!(commits.under_way.len(), usize::from(is_during));
        }
    }

    #[test]
    fn the_records_of_a_commit_return_only_if_it_has_ended_and_nobody_repeats_it() {
        let (began, own, other) = (Some(Seq(10)), "$kafka.group-g/eu", "$kafka.group-h/eu");
        assert_eq!(fate(r#"["g"]"#, began, own, true), Some(Fate::Redone));
        assert_eq!(fate(r#"["g"]"#, began, other, true), Some(Fate::Complete), "offsets elsewhere");
        assert_eq!(fate(r#"["g"]"#, None, own, true), None, "the successor commits the offsets");
        assert_eq!(fate("[]", began, own, true), Some(Fate::Complete));
        for groups in [r#"["g"]"#, "[]"] {
            assert_eq!(fate(groups, began, other, false), Some(Fate::Interrupted));
        }
    }
}
