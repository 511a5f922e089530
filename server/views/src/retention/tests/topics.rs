//! The cleaner of a log topic, compared with a plain list of its records.

use anabranch_core::class::Change;
use anabranch_core::kafka::{KEY, NO_VALUE, RECORD, partition_added};
use anabranch_core::topic::{Settings, Topic};

use super::*;
use crate::read::revisions;
use crate::read::testing::{Rng, origin};

const STREAM: &str = "t-0";

fn topic(configs: &[(&str, &str)]) -> (Arc<Site>, Settings) {
    let site = Site::new("eu", &["eu"], 1024);
    site.finalize();
    let home = Change::Declared { category: "t".into(), home: origin("eu").region, epoch: 1 };
    let configs = configs.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    site.append(1, vec![vec![home.event()]]);
    site.append(2, vec![vec![partition_added("t"), Topic::default().with(configs).event("t")]]);
    let settings = site.region(|region| region.retention().topic("t").settings);
    (site, settings)
}

fn write(site: &Site, ms: u64, key: u64, is_null: bool) {
    let mut record = event(STREAM, RECORD, 200);
    record.metadata.insert(KEY.into(), key.to_string());
    record.metadata.extend(is_null.then(|| (NO_VALUE.into(), String::new())));
    site.append(ms, vec![vec![record], vec![event("other", "E", 1)]]);
}

/// Cleans, and returns the offsets that are left.
fn clean(site: &Site, cleaner: &mut Cleaner, ms: u64) -> Vec<u64> {
    let end = site.region(|region| revisions(region, STREAM));
    while cleaner.has_work(end, EPOCH_UNIX_MS + ms) {
        let records = cleaner.step(site, EPOCH_UNIX_MS + ms).unwrap();
        site.append(ms, records.iter().map(|record| vec![record.event()]).collect());
    }
    let (left, _) = cleaner::page(site, STREAM, 0..end).unwrap();
    left.iter().map(|one| one.revision).collect()
}

const EAGER: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.ms", "10"),
    ("min.cleanable.dirty.ratio", "0"),
    ("delete.retention.ms", "500"),
];

#[test]
fn compaction_keeps_the_last_record_of_each_key_through_purges_and_new_leaders() {
    let (site, settings) = topic(&EAGER);
    let mut cleaner = Cleaner::new(STREAM.into(), settings);
    let mut compactor = Compactor::new(site.store().clone());
    let (mut rng, mut last) = (Rng(1), BTreeMap::new());
    for turn in 0..12 {
        let ms = 100 * (turn + 1);
        for offset in 30 * turn..30 * (turn + 1) {
            let key = turn + rng.below(5);
            write(&site, ms, key, false);
            last.insert(key, offset);
        }
        if turn == 4 {
            // Segments that were looked at before their records went must be looked at again.
            round(&mut compactor, &site);
            cleaner = Cleaner::new(STREAM.into(), settings);
        }
        let due = Vec::from_iter(BTreeSet::from_iter(last.values().copied()));
        assert_eq!(clean(&site, &mut cleaner, ms + 50), due, "turn {turn}");
        if turn == 4 {
            let stubs = site.stubs().len();
            round(&mut compactor, &site);
            assert!(stubs > 90 && site.stubs().len() > stubs + 10);
        } else if turn == 7 {
            site.purge_keeping(&site.frontier(), |_, _| false);
            assert!(site.store().read_revision(STREAM, 1).unwrap().is_none());
        }
    }
    let deleted = site.region(|region| region.retention().deleted().clone());
    let compacted = deleted.compacted(STREAM).unwrap();
    assert!(compacted.start == 0 && compacted.runs() <= last.len());
    assert_eq!(cleaner::page(&*site, "other", 0..360).unwrap().0.len(), 360);
}

#[test]
fn the_time_of_a_tombstone_counts_from_the_removal_of_its_values() {
    let (site, settings) = topic(&EAGER);
    for (key, is_null) in [(1, false), (1, true), (2, false), (2, true)] {
        write(&site, 100, key, is_null);
    }
    let by_new_leader = |ms| clean(&site, &mut Cleaner::new(STREAM.into(), settings), ms);
    assert_eq!(by_new_leader(105), [0, 1, 2, 3]);
    assert_eq!(by_new_leader(9_000), [1, 3]);
    assert_eq!(by_new_leader(9_499), [1, 3]);
    assert_eq!(by_new_leader(9_500), [3], "the last record stays");
    write(&site, 9_600, 3, false);
    assert_eq!(by_new_leader(9_700), [4]);
}

#[test]
fn age_and_size_delete_the_oldest_records_unless_the_topic_only_compacts() {
    for (policy, limit, first) in [
        ("delete", ("retention.ms", "450"), 6),
        ("compact,delete", ("retention.bytes", "600"), 7),
        ("compact", ("retention.ms", "1"), 0),
    ] {
        let (site, settings) = topic(&[("cleanup.policy", policy), limit]);
        (0..10).for_each(|nth| write(&site, 100 * (nth + 1), nth, false));
        let left = clean(&site, &mut Cleaner::new(STREAM.into(), settings), 1_100);
        assert_eq!(left, Vec::from_iter(first..10), "{policy}");
    }
}

#[test]
fn a_partition_exceeds_its_size_by_less_than_a_segment() {
    let (site, settings) = topic(&[("retention.bytes", "40000"), ("segment.bytes", "52428800")]);
    assert_eq!(settings.segment_bytes, 52_428_800);
    // A segment of one record keeps the test small.
    let mut cleaner = Cleaner::new(STREAM.into(), Settings { segment_bytes: 1, ..settings });
    site.append(100, vec![vec![event(STREAM, RECORD, 200); 200]]);
    let full = clean(&site, &mut cleaner, 100).len();
    for ms in 101..104 {
        site.append(ms, vec![vec![event(STREAM, RECORD, 200)]]);
        assert_eq!(clean(&site, &mut cleaner, ms).len(), full);
    }
}
