//! Residency rules together with open transactions, earlier rules, bounded counters and forgotten subjects.

use std::fs;

use crate::lifecycle::{agree, at, refused, try_at};
use crate::region::{regions_down, start_linked};

#[test]
fn a_rule_names_what_it_comes_too_late_for() {
    let (_dir, mut regions) = regions_down(["eu", "us"]);
    start_linked(&mut regions);
    let [eu, us] = &regions;
    at(eu, "append late-1 Noted --prepare slow");
    agree(eu);
    for (region, set) in [(eu, "residency set late eu"), (us, "residency set la* eu")] {
        refused(region, set, "the open transaction slow/eu has events of late-1");
    }
    at(eu, "residency set lat eu --wait=60");
    at(eu, "residency set late eu --keep-existing --wait=60");
    at(eu, "transactions abort slow");

    at(eu, "append late-1 Noted --prepare held");
    agree(eu);
    refused(eu, "residency set late us", "held/eu has events of late-1");
    refused(us, "residency set late us", "held/eu may have events of late (ask in eu");
    at(us, "residency set other eu --wait=60");
    at(eu, "transactions commit held");

    at(eu, "residency set late eu,us --wait=60");
    refused(eu, "residency set late us", "can be read nowhere");
    let back = try_at(eu, "residency set late eu").unwrap_err();
    assert!(back.contains("late-1 has events already") && !back.contains("nowhere"), "{back}");
    at(eu, "homes declare due eu --wait=60");
    at(eu, "append due-1 Due --timer far --delay 1d");
    refused(eu, "residency set due eu", "due-1 has the timer far already");
    at(eu, "residency remove late");
    refused(eu, "residency set l* us", "can be read nowhere");
}

#[test]
fn a_rule_and_a_bounded_counter_exclude_each_other() {
    let (dir, mut regions) = regions_down(["eu"]);
    start_linked(&mut regions);
    let [eu] = &regions;
    let file = dir.path().join("seats.toml");
    let define = |version: u32, kind: &str| {
        let text = format!("category = 'seats'\nversion = {version}\n[fields]\nleft = '{kind}'");
        fs::write(&file, text).unwrap();
        format!("aggregate define {}", file.display())
    };
    let words = "seats cannot have both a residency rule and a bounded counter";
    at(eu, &define(1, "bounded-counter"));
    refused(eu, "residency set seats eu", words);
    refused(eu, "residency set * eu --keep-existing", words);
    at(eu, &define(2, "pn-counter"));
    at(eu, "residency set se* eu --wait=60");
    refused(eu, &define(3, "bounded-counter"), words);
}

#[test]
fn the_placeholder_of_a_forgotten_subject_stays_until_it_is_deleted() {
    let (dir, mut regions) = regions_down(["eu", "us"]);
    let key = dir.path().join("master.key");
    fs::write(&key, "1".repeat(64)).unwrap();
    for region in &regions {
        region.configure(&format!("master-key-file = '{}'", key.display()));
    }
    start_linked(&mut regions);
    let [eu, us] = &regions;
    at(eu, "append visit-1 Came --subject p1 --prepare sealed");
    refused(eu, "residency set visit eu", "sealed/eu has events of visit-1");
    at(eu, "residency set patient eu --wait=60");
    at(eu, "append patient-1 Named --subject p1");
    at(us, "forget p1 --wait=60");
    agree(eu);
    let read = "read --stream patient-1 --payloads-required";
    assert!(at(eu, read).contains("(forgotten)"));
    refused(us, read, "holders: eu");
    at(us, "delete patient-1");
    assert!(!at(us, read).contains("Named"));
}
