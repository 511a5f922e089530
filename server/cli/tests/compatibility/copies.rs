//! Backups and an export that a release has made: of a purged log, and of one with an archive.

use std::fs;
use std::path::Path;

use anabranch_core::retention::is_marker;

use crate::folders::{archives, compare, parts, save_answers, tar, unpack_file};
use crate::site::{Site, eventually};

const ARCHIVE: &str = "copies.tar.gz";
/// Questions that a restored region answers as the lost one did.
const QUESTIONS: [&str; 9] = [
    "read --stream cart-1",
    "read --category payment",
    "read --stream person-1",
    "read --stream person-2",
    "read --stream hook-3",
    "aggregate get stock-1",
    "aggregate get profile-1",
    "schemas show payment",
    "access list",
];

pub fn record(site: &Site, release: &Path) {
    for region in ["eu", "us"] {
        site.done(&format!(
            "backup create --new {region}.backup --keys {region}.keys -c {region}.toml"
        ));
    }
    site.done("export export.ndjson.zst");
    fs::write(site.path("exported"), site.done("export -")).unwrap();
    save_answers(site, &QUESTIONS);
    let files = ["eu.backup", "eu.keys", "us.backup", "us.keys", "export.ndjson.zst", "exported"];
    tar(site, &release.join(ARCHIVE), &files);
}

/// Returns the stream, the type and the data of the users' events in an export, without deletions.
fn events(export: &str) -> Vec<String> {
    let lines = parts(export).into_iter();
    let lines = lines.filter(|line| !line["stream"].as_str().unwrap().starts_with('$'));
    let lines = lines.filter(|line| !is_marker(line["type"].as_str().unwrap()));
    lines.map(|line| format!("{} {} {}", line["stream"], line["type"], line["data"])).collect()
}

#[test]
fn backups_of_each_release_restore_an_installation() {
    for archive in archives(ARCHIVE) {
        // Only `eu` holds the payload of `patient-1`.
        for (region, loss) in [("eu", ""), ("us", "--lose-payloads")] {
            let mut site = unpack_file(&archive);
            let backup = format!("{region}.backup --keys {region}.keys -c {region}.toml");
            site.run(&format!("backup verify {backup}")).unwrap();
            site.run(&format!("restore {backup} --as installation --fire-timers {loss}")).unwrap();
            site.start(region);
            site.ask_at(region);
            let mut wanted = events(&fs::read_to_string(site.path("exported")).unwrap());
            wanted.retain(|event| loss.is_empty() || !event.contains("patient-1"));
            let mut held = events(&site.done("export - --skip-withheld"));
            // The recorded answers have the regional order of `eu`.
            if region == "eu" {
                compare(&site, &archive);
            } else {
                wanted.sort();
                held.sort();
            }
            assert_eq!(held, wanted, "{region}");
            site.done("append fresh-1 Written");
        }
    }
}

#[test]
fn the_export_of_each_release_fills_a_new_installation_once() {
    for archive in archives(ARCHIVE) {
        let mut site = unpack_file(&archive);
        site.start_all();
        let exported = events(&fs::read_to_string(site.path("exported")).unwrap());
        assert!(exported.len() > 20, "{exported:?}");
        for _ in 0..2 {
            eventually(|| site.run("import export.ndjson.zst"));
            assert_eq!(events(&site.done("export -")), exported);
        }
        let refusal = site.run("append note-1 Written").unwrap_err();
        assert!(refusal.contains("deleted for good"), "{refusal}");
    }
}
