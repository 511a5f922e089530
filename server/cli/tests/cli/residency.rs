//! Data residency for operators: the commands of docs/residency.md, and the loss of holders.

use std::fs;

use anabranch_server::utc::utc;
use serde_json::Value;

use crate::anabranch;
use crate::backup::destroy;
use crate::lifecycle::{agree, at, refused, try_at};
use crate::page::{blocks, run_block};
use crate::region::{Region, eventually, regions_down, start_linked};

fn started<const N: usize>(names: [&str; N]) -> (tempfile::TempDir, [Region; N]) {
    let (dir, mut regions) = regions_down(names);
    start_linked(&mut regions);
    (dir, regions)
}

/// Waits until a command prints these words.
#[track_caller]
fn shows(region: &Region, command: &str, words: &str) {
    eventually(words, || try_at(region, command).is_ok_and(|said| said.contains(words)));
}

#[test]
fn the_page_shows_what_happens_and_the_last_holder_leaves_only_on_request() {
    let (_dir, [ch, eu, us]) = started(["ch", "eu", "us"]);
    let (_new, [de]) = started(["de"]);
    let exports =
        format!("export ANABRANCH_ENDPOINT={} US={} NEW={}", eu.endpoint, us.endpoint, de.endpoint);
    for block in blocks("docs/residency.md") {
        run_block(&block, &exports);
        agree(&eu);
    }
    assert!(at(&de, "read --stream patient-1").contains("Ada"));

    at(&eu, "classes declare patient eu --wait=60");
    assert!(at(&us, "regions leave eu --within 60").contains("nothing is lost"));
    eventually("ch is the home", || try_at(&ch, "append patient-1 Moved --expect 0").is_ok());
    at(&us, "residency remove patient");
    refused(&us, "regions leave ch", "ch is the last holder of payloads of patient");
    assert!(!at(&us, "regions list").contains("standby"));
    let left = at(&us, "regions leave ch --lose-payloads --within 60");
    assert!(left.contains("Only the disks and backups of ch") && !left.contains("nothing is lost"));
}

#[test]
fn an_import_gives_no_payload_more_holders() {
    let (dir, [eu, us]) = started(["eu", "us"]);
    let file = dir.path().join("all.ndjson").display().to_string();
    let import = format!("import {file}");
    at(&eu, "residency set pa* eu --wait=60");
    fs::write(&file, r#"{"stream":"patient-1","type":"Named","data":"Ada"}"#).unwrap();
    refused(&us, &import, "line 1: data: patient is held in eu, not in us");
    refused(&eu, &import, "--hashed-ids");
    assert!(at(&eu, &format!("{import} --hashed-ids")).starts_with("1 events added"));
    assert!(at(&eu, &import).starts_with("0 events added, 1 already there"));
    agree(&eu);

    refused(&us, &format!("export {file}"), "lacks a payload of patient-1, which is held in eu");
    assert!(at(&us, &format!("export {file} --skip-withheld --json")).contains(r#""withheld":1"#));
    assert!(!fs::read_to_string(&file).unwrap().contains("patient-1"));
    let named: Value = serde_json::from_str(&at(&eu, "read --stream patient-1 --json")).unwrap();
    assert!(at(&eu, &format!("export - --from {}", named["position"])).contains("$residency-pa*"));

    let (_new, [new_eu, new_us]) = started(["eu", "us"]);
    let placeholder =
        r#"{"stream":"patient-1","type":"$withheld","data":{},"metadata":{"$withheld":"eu"}}"#;
    fs::write(&file, placeholder).unwrap();
    refused(&new_eu, &import, "$withheld");
    assert!(at(&us, "kafka create payroll").contains("the home eu"));
    at(&eu, "residency remove pa*");
    at(&eu, &format!("export {file}"));
    refused(&new_eu, &import, "was held in eu, and would now reach other regions");
    at(&eu, "residency set pa* eu --keep-existing --no-wait");
    at(&eu, &format!("export {file}"));
    refused(&new_us, &import, "--skip-withheld");
    assert!(at(&new_us, &format!("{import} --skip-withheld")).contains("2 skipped"));
    agree(&new_eu);
    assert!(at(&new_eu, &import).starts_with("2 events added"));
    assert!(at(&new_eu, &import).starts_with("0 events added"));
    assert!(at(&new_eu, "read --stream patient-1").contains("Ada"));
    shows(&new_us, "read --stream patient-1", "Named  (withheld; held in eu)");
}

#[test]
fn parking_names_the_waiver_and_lost_events_are_recovered_only_by_holders() {
    let (_dir, [mut ch, mut eu, mut us]) = started(["ch", "eu", "us"]);
    at(&eu, "residency set patient ch,eu --wait=60");
    at(&eu, "residency set scan eu --wait=60");
    ch.kill();
    at(&eu, "append patient-1 Named");
    shows(&us, "read --stream patient-1", "withheld");
    us.kill();
    at(&eu, r#"append patient-2 Named --data "Bob""#);
    refused(&eu, "residency set note eu --wait=1", "ch, us may still append without it");
    at(&eu, "append note-1 Taken");
    eu.kill();
    us.start();
    ch.start();
    eventually("parking names the remedy", || {
        try_at(&us, "regions park eu --within 2").unwrap_err().contains("residency waive eu")
    });
    shows(&ch, "status", "residency waive eu");
    at(&ch, "residency waive eu");
    at(&us, "regions park eu --within 60");

    refused(&us, "regions seal eu", "eu is the last holder of payloads of scan,");
    at(&us, "regions seal eu --lose-payloads --within 60");
    eu.spawn(anabranch::<&str>([]));
    let recover = format!("regions recover --from {}", eu.endpoint);
    shows(&us, &recover, "patient-2  Named  left out: only its holders ch,eu");
    shows(&ch, &recover, "note-1  Taken  left out: it needs a residency rule that keeps it in eu");
    assert!(at(&ch, "read --stream patient-2").contains("Bob"));
}

#[test]
fn each_holder_brings_its_payloads_back_after_all_regions_were_lost() {
    let (dir, [mut eu, mut us]) = started(["eu", "us"]);
    let [of_eu, of_us] = ["of-eu", "of-us"].map(|name| dir.path().join(name).display().to_string());
    at(&eu, "residency set patient eu --wait=60");
    at(&us, "residency set claim us --wait=60");
    at(&us, r#"append claim-1 Filed --data "Bob""#);
    let named = at(&eu, r#"append patient-1 Named --data "Ada" --json"#);
    let until = utc(serde_json::from_str::<Value>(&named).unwrap()["unix_ms"].as_u64().unwrap());
    agree(&eu);
    at(&us, &format!("backup create {of_us}"));
    destroy(&mut us);
    at(&eu, "append patient-1 Lost");
    at(&eu, &format!("backup create {of_eu}"));
    destroy(&mut eu);

    assert!(at(&us, &format!("backup verify {of_us}")).contains("payloads: 1 held in eu"));
    let restore = format!("restore {of_us} --as installation");
    refused(&us, &restore, "payloads: 1 held in eu");
    at(&us, &format!("{restore} --lose-payloads"));
    us.start();
    at(&eu, &format!("restore {of_eu} --as region --until {until} --lose-payloads"));
    eu.spawn(anabranch::<&str>([]));
    at(&us, "regions renew eu --within 60");
    agree(&us);
    for (region, own, other) in [(&eu, "Ada", "Bob"), (&us, "Bob", "Ada")] {
        let all = at(region, "read --all");
        assert!(all.contains(own) && !all.contains(other) && !all.contains("Lost"), "{all}");
    }

    destroy(&mut eu);
    shows(&us, "regions list", " down ");
    at(&eu, &format!("restore {of_eu} --as region --until {until} --lose-payloads"));
    eu.spawn(anabranch::<&str>([]));
    let renew = "regions renew eu --within 60 --accept-loss test";
    refused(&us, renew, "eu is the last holder of payloads of patient");
    at(&us, &format!("{renew} --lose-payloads"));
    assert!(at(&eu, "read --stream patient-1").contains("Ada"));
}
