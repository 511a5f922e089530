//! Laws of Kafka's clients. A partition has one owner in a generation, and no commit goes back. Each acknowledged record
//! is read once and in order, a transaction wholly or not at all, and at the same offset in every region.
//!
//! Source: docs/migrate/kafka.md.
//!
//! It cannot see: forced moves and lost homes, after which records may be handled twice. It relies on members that
//! commit only forwards from the offsets that they fetched.

mod compaction;

pub use compaction::Keyed;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Verdict;

/// Distance by which offsets jump at the successor of a lost home.
const JUMP: i64 = 1_000_000_000_000;

/// Topic and number of a partition.
pub type Partition = (String, i32);
/// One item for each of some partitions.
pub type Table<T> = BTreeMap<Partition, T>;

/// Experiences of the clients of some topics and one group.
#[derive(Debug, Default)]
pub struct Told {
    /// Assignments that members received.
    pub owners: Vec<Owner>,
    /// Commits of offsets that were acknowledged.
    pub commits: Vec<Commit>,
    /// Offsets of the group that were fetched, each with the time of the request.
    pub fetched: Vec<(Duration, Table<i64>)>,
    /// Batches and transactions, in the order in which they began.
    pub writes: Vec<Write>,
    /// Records that were fetched, or acknowledged with their offsets.
    pub reads: Vec<Read>,
    /// Offsets that each remaining region has reached, reading from 0 after all writes.
    pub ends: BTreeMap<String, Table<i64>>,
    /// Clients that have not succeeded since the faults ended, each with its region.
    pub stuck: Vec<(String, &'static str)>,
    /// Records of the compacted topic, if the run has one.
    pub keyed: Keyed,
}

/// Assignment that a member received.
#[derive(Debug, Clone)]
pub struct Owner {
    /// Id of the member.
    pub member: String,
    /// Generation of the group.
    pub generation: i32,
    /// Partitions of the member.
    pub partitions: Vec<Partition>,
    /// Time of the answer.
    pub returned: Duration,
}

/// Acknowledged commit of offsets.
#[derive(Debug, Clone)]
pub struct Commit {
    /// Generation of the member. A transaction has none.
    pub generation: Option<i32>,
    /// Committed offsets.
    pub offsets: Table<i64>,
    /// Time of the request.
    pub called: Duration,
    /// Time of the answer.
    pub returned: Duration,
}

/// Batch or transaction.
#[derive(Debug, Clone, Default)]
pub struct Write {
    /// Region and role of the producer.
    pub writer: String,
    /// Values of the records, in order. No other write has one of them.
    pub values: Vec<String>,
    /// Offsets that the transaction commits. No other commit has one of them.
    pub offsets: Table<i64>,
    /// Outcome, as far as the producer knows it.
    pub outcome: Outcome,
}

/// Outcome of a write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Outcome {
    /// The write may or may not count.
    #[default]
    Unknown,
    /// The batch or the commit was acknowledged.
    Committed,
    /// The commit was never requested, or it was refused.
    Aborted,
    /// Any of the records may be deleted at any time, which leaves holes in the offsets.
    Deleted,
}

/// Records of one partition in one answer.
#[derive(Debug, Clone)]
pub struct Read {
    /// Region that answered.
    pub region: String,
    /// Partition of the records.
    pub partition: Partition,
    /// Offset that the first record must have.
    pub from: i64,
    /// Offset and value of each record.
    pub records: Vec<(i64, String)>,
}

/// Value at each offset of each partition.
type Logs<'a> = BTreeMap<(&'a Partition, i64), &'a str>;

impl Told {
    /// Returns the values that may be deleted.
    fn deleted(&self) -> BTreeSet<&str> {
        let writes = self.writes.iter().filter(|write| write.outcome == Outcome::Deleted);
        writes.flat_map(|write| &write.values).map(String::as_str).collect()
    }
}

/// Checks all laws.
pub fn check(told: &Told) -> Vec<Verdict> {
    let (offsets, logs) = offsets(told);
    let mut verdicts =
        vec![owners(told), commits(told), offsets, records(told, &logs), recovery(told, &logs)];
    if !told.keyed.written.is_empty() {
        verdicts.push(compaction::check(&told.keyed, told.ends.keys()));
    }
    verdicts
}

fn owners(told: &Told) -> Verdict {
    let mut verdict = Verdict::new("kafka-owners", "a partition has one owner in a generation");
    let mut owners = BTreeMap::new();
    for Owner { member, generation, partitions, .. } in &told.owners {
        for partition in partitions {
            let first = *owners.entry((generation, partition)).or_insert(member);
            verdict.check(first == member, || {
                format!("{first} and {member} own {partition:?} in generation {generation}")
            });
        }
    }
    for Commit { generation, called, .. } in &told.commits {
        let Some(generation) = *generation else { continue };
        let earlier = told.owners.iter().filter(|owner| owner.returned < *called);
        let latest = earlier.map(|owner| owner.generation).max().unwrap_or(generation);
        verdict.check(latest <= generation, || {
            format!("at {called:?}, generation {generation} could commit after {latest} had begun")
        });
    }
    verdict.reach("assignments to Kafka's members", told.owners.len() as u64);
    verdict
}

fn commits(told: &Told) -> Verdict {
    let mut verdict =
        Verdict::new("kafka-commits", "no commit goes back, and no aborted one counts");
    for (called, offsets) in &told.fetched {
        for (partition, offset) in offsets {
            let earlier = told.commits.iter().filter(|commit| commit.returned < *called);
            let least = earlier.filter_map(|commit| commit.offsets.get(partition)).max();
            verdict.check(least <= Some(offset), || {
                format!("at {called:?}, {partition:?} is at {offset} after a commit of {least:?}")
            });
            let write =
                told.writes.iter().find(|write| write.offsets.get(partition) == Some(offset));
            verdict.check(write.is_none_or(|write| write.outcome != Outcome::Aborted), || {
                format!("at {called:?}, {partition:?} is at {offset}, which was aborted")
            });
        }
    }
    verdict.reach("commits of Kafka's offsets", told.commits.len() as u64);
    verdict
}

fn offsets(told: &Told) -> (Verdict, Logs<'_>) {
    let mut verdict = Verdict::new("kafka-offsets", "offsets are dense, and equal in all regions");
    let mut logs = Logs::new();
    for Read { region, partition, records, .. } in &told.reads {
        for (offset, value) in records {
            let first = *logs.entry((partition, *offset)).or_insert(value.as_str());
            verdict.check(first == value, || {
                format!("offset {offset} of {partition:?} was {first}, and is {value} in {region}")
            });
        }
    }
    let deleted = told.deleted();
    for Read { region, partition, from, records } in &told.reads {
        // A record may be deleted before anyone has read it.
        let is_hole = |at| {
            logs.get(&(partition, at)).map_or(!deleted.is_empty(), |value| deleted.contains(value))
        };
        let mut due = *from;
        for (offset, _) in records {
            due += (offset / JUMP - due / JUMP).max(0) * JUMP;
            verdict.check(due <= *offset && (due..*offset).all(is_hole), || {
                format!("{region} gave offset {offset} of {partition:?} instead of {due}")
            });
            due = offset + 1;
        }
    }
    (verdict, logs)
}

fn records(told: &Told, logs: &Logs<'_>) -> Verdict {
    let law = "records are there once, in order, and by whole committed transactions";
    let mut verdict = Verdict::new("kafka-records", law);
    let written = told.writes.iter().flat_map(|write| write.values.iter().map(move |v| (v, write)));
    let written: BTreeMap<&str, _> =
        written.enumerate().map(|(nth, (value, write))| (value.as_str(), (nth, write))).collect();
    let mut places = BTreeMap::new();
    let mut latest = BTreeMap::new();
    for (place, value) in logs {
        let other = places.insert(*value, place);
        verdict.check(other.is_none(), || format!("{value} is at {other:?} and at {place:?}"));
        match written.get(value) {
            Some((nth, Write { writer, outcome: Outcome::Committed, .. })) => {
                let before = latest.insert((place.0, writer), nth);
                verdict
                    .check(before <= Some(nth), || format!("{value} at {place:?} is out of order"));
            }
            Some((_, Write { outcome: Outcome::Unknown | Outcome::Deleted, .. })) => {}
            _ => {
                verdict.check(false, || format!("{value} at {place:?} was aborted, or never sent"))
            }
        }
    }
    for Write { values, outcome, .. } in &told.writes {
        let found = values.iter().filter(|value| places.contains_key(value.as_str())).count();
        let is_absent = found == 0 && *outcome != Outcome::Committed;
        verdict.check(is_absent || *outcome == Outcome::Deleted || found == values.len(), || {
            format!("{found} of {values:?} were read; the outcome is {outcome:?}")
        });
        verdict.reach("aborted transactions of Kafka", (*outcome == Outcome::Aborted).into());
    }
    verdict
}

fn recovery(told: &Told, logs: &Logs<'_>) -> Verdict {
    let mut verdict = Verdict::new("kafka-recovery", "after the faults, all clients work again");
    let deleted = told.deleted();
    let lasting = logs.iter().filter(|(_, value)| !deleted.contains(*value));
    let due: BTreeMap<_, _> =
        lasting.map(|((partition, last), _)| (*partition, last + 1)).collect();
    for (region, ends) in &told.ends {
        for (partition, due) in &due {
            let end = ends.get(*partition);
            verdict.check(end == Some(due) || (!deleted.is_empty() && end > Some(due)), || {
                format!("{region} has read {partition:?} up to {end:?} instead of {due}")
            });
        }
    }
    for (region, role) in told.stuck.iter().filter(|(region, _)| told.ends.contains_key(region)) {
        verdict.check(false, || format!("the {role} of {region} does not succeed"));
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: i64) -> Table<i64> {
        [(("t".to_owned(), 0), offset)].into()
    }

    /// Returns the laws that are broken after a change to a sound history.
    fn broken(change: impl FnOnce(&mut Told)) -> Vec<&'static str> {
        let partition = ("t".to_owned(), 0);
        let [first, second, third, fourth] = [1, 2, 3, 4].map(Duration::from_secs);
        let owner = |member: &str, generation, returned| Owner {
            member: member.to_owned(),
            generation,
            partitions: vec![partition.clone()],
            returned,
        };
        let write = |values: &str, offsets, outcome| Write {
            writer: "p".to_owned(),
            values: values.chars().map(String::from).collect(),
            offsets,
            outcome,
        };
        let records = vec![(0, "a".to_owned()), (1, "b".to_owned())];
        let read = Read { region: "eu".to_owned(), partition: partition.clone(), from: 0, records };
        let mut told = Told {
            owners: vec![owner("m", 1, first), owner("n", 2, fourth)],
            commits: vec![Commit {
                generation: Some(1),
                offsets: at(2),
                called: second,
                returned: third,
            }],
            fetched: vec![(second, at(-1)), (fourth, at(2))],
            writes: vec![
                write("ab", Table::new(), Outcome::Committed),
                write("c", at(9), Outcome::Aborted),
                write("de", Table::new(), Outcome::Unknown),
            ],
            reads: vec![read.clone(), read],
            ends: [("eu".to_owned(), at(2))].into(),
            stuck: vec![("gone".to_owned(), "member")],
            keyed: Keyed::default(),
        };
        change(&mut told);
        check(&told).iter().filter(|verdict| !verdict.holds()).map(|verdict| verdict.name).collect()
    }

    fn read_also(told: &mut Told, value: &str) {
        told.reads[0].records.push((2, value.to_owned()));
        told.ends.insert("eu".to_owned(), at(3));
    }

    #[test]
    fn each_law_can_fail() {
        assert!(broken(|_| {}).is_empty());
        assert_eq!(broken(|told| told.owners[1].generation = 1), ["kafka-owners"]);
        assert_eq!(broken(|told| told.owners[1].returned = Duration::ZERO), ["kafka-owners"]);
        assert_eq!(broken(|told| told.fetched[1].1 = at(1)), ["kafka-commits"]);
        assert_eq!(broken(|told| told.fetched[1].1 = at(9)), ["kafka-commits"]);
        assert_eq!(broken(|told| drop(told.reads[1].records.remove(0))), ["kafka-offsets"]);
        assert_eq!(broken(|told| told.reads[1].records[0].1 = "b".into()), ["kafka-offsets"]);
        for repeated_aborted_partial_or_invented in ["b", "c", "d", "x"] {
            let laws = broken(|told| read_also(told, repeated_aborted_partial_or_invented));
            assert_eq!(laws, ["kafka-records"]);
        }
        assert_eq!(broken(|told| told.writes[0].values.reverse()), ["kafka-records"]);
        assert_eq!(broken(|told| told.writes[2].outcome = Outcome::Committed), ["kafka-records"]);
        assert_eq!(broken(|told| drop(told.ends.insert("us".into(), at(1)))), ["kafka-recovery"]);
        let skips_deleted = |told: &mut Told| {
            told.writes[2].values = vec![told.writes[0].values.remove(0)];
            told.writes[2].outcome = Outcome::Deleted;
            told.reads[1].records.remove(0);
        };
        assert!(broken(skips_deleted).is_empty());
        assert_eq!(broken(|told| told.stuck[0].0 = "eu".into()), ["kafka-recovery"]);
    }
}
