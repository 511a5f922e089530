//! The filled folders once `eu` has purged its log and `us` has moved segments to an archive, with a cursor and a session token.

use std::fs;
use std::path::Path;

use crate::folders::{compare, pack, unpack_file};
use crate::site::{REGIONS, Site, eventually};

const ARCHIVE: &str = "tiers.tar.gz";

fn start(site: &mut Site) {
    let archive = format!("archive = {{ to = {:?}, after = '1s' }}", site.path("archive"));
    for (name, setting) in [("eu", "log.purge-after = '0s'"), ("us", &archive)] {
        let file = site.path(&format!("{name}.toml"));
        let text = fs::read_to_string(&file).unwrap();
        fs::write(file, format!("{text}\nlog.compact-every = '300ms'\n{setting}\n")).unwrap();
    }
    REGIONS.into_iter().for_each(|name| site.start(name));
}

fn check_tiers(site: &Site) -> Result<(), String> {
    let has_snapshot =
        fs::read_dir(site.path("eu/shard-0/snapshot")).is_ok_and(|dir| dir.count() > 0);
    let has_moved = site.run("status --endpoint $US")?.contains("moved to the archive");
    if has_snapshot && has_moved { Ok(()) } else { Err(format!("{has_snapshot}, {has_moved}")) }
}

pub fn record(mut site: Site, release: &Path) {
    fs::create_dir(site.path("archive")).unwrap();
    start(&mut site);
    let stream = format!("junk-{}", "j".repeat(100));
    let line = |nth| format!("{{\"stream\":\"{stream}\",\"type\":\"Noted\",\"data\":{nth}}}\n");
    fs::write(site.path("junk.ndjson"), String::from_iter((0..4_000).map(line))).unwrap();
    site.done("import junk.ndjson");
    site.done(&format!("delete {stream}"));
    for _ in 0..3 {
        site.done("append pad-2 Padded --data \"$PAD\" --regions 2 --within 50");
    }
    site.logged("eu", "purged the log");
    eventually(|| check_tiers(&site));
    site.done("verify --wait 50 --endpoint $EU,$US");
    pack(&mut site, &release.join(ARCHIVE), &["archive", "held.cursor", "held.session"]);
}

#[test]
fn snapshots_archives_cursors_and_sessions_of_each_release_stay_valid() {
    let archives = crate::releases().into_iter().map(|release| release.join(ARCHIVE));
    let archives = Vec::from_iter(archives.filter(|archive| archive.exists()));
    assert!(!archives.is_empty());
    for archive in archives {
        let mut site = unpack_file(&archive);
        start(&mut site);
        eventually(|| check_tiers(&site));
        compare(&site, &archive);
        let next =
            site.done("subscribe --category payment --cursor-file held.cursor --limit 1 -e $US");
        assert!(next.contains("payment-2@0"), "{next}");
        site.done("append user-1 Renamed --regions 2 --within 50 --session held.session");
        site.done("verify --wait 50 --endpoint $EU,$US");
    }
}
