//! The filled folders once `eu` has purged its log and `us` has moved segments to an archive, with a cursor and a session token.

use std::fs;
use std::path::Path;

use crate::folders::{archives, compare, pack, unpack_file};
use crate::site::{Site, eventually};

const ARCHIVE: &str = "tiers.tar.gz";

fn start(site: &mut Site) {
    let archive = format!("archive = {{ to = {:?}, after = '1s' }}", site.path("archive"));
    for (name, setting) in [("eu", "log.purge-after = '0s'"), ("us", &archive)] {
        let file = site.path(&format!("{name}.toml"));
        let text = fs::read_to_string(&file).unwrap();
        fs::write(file, format!("{text}\nlog.compact-every = '300ms'\n{setting}\n")).unwrap();
    }
    site.start_all();
}

fn check_tiers(site: &Site) -> Result<(), String> {
    let has_snapshot =
        fs::read_dir(site.path("eu/shard-0/snapshot")).is_ok_and(|dir| dir.count() > 0);
    let has_moved = site.run("status --endpoint $US")?.contains("moved to the archive");
    if has_snapshot && has_moved { Ok(()) } else { Err(format!("{has_snapshot}, {has_moved}")) }
}

/// Writes and deletes a stream, and fills the segment with its last events.
fn add_garbage(site: &Site, letter: &str, events: u32) {
    let stream = format!("junk-{}", letter.repeat(100));
    let line = |nth| format!("{{\"stream\":\"{stream}\",\"type\":\"Noted\",\"data\":{nth}}}\n");
    fs::write(site.path("junk.ndjson"), String::from_iter((0..events).map(line))).unwrap();
    site.done("import junk.ndjson");
    site.done(&format!("delete {stream}"));
    for _ in 0..3 {
        site.done("append pad-2 Padded --data \"$PAD\" --regions 2 --within 50");
    }
}

pub fn record(mut site: Site, release: &Path) {
    fs::create_dir(site.path("archive")).unwrap();
    start(&mut site);
    add_garbage(&site, "j", 4_000);
    site.logged("eu", "purged the log");
    eventually(|| check_tiers(&site));
    site.done("verify --wait 50 --endpoint $EU,$US");
    crate::copies::record(&site, release);
    pack(&mut site, &release.join(ARCHIVE), &["archive", "held.cursor", "held.session"]);
}

#[test]
fn snapshots_archives_cursors_and_sessions_of_each_release_stay_valid() {
    for archive in archives(ARCHIVE) {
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

#[test]
fn the_folders_of_format_4_have_parts_on_disk_and_in_the_archive() {
    let site = unpack_file(&crate::release("0.4.0").join(ARCHIVE));
    assert_eq!(fs::read(site.path("eu/shard-0/snapshot/current")).unwrap()[0], 2);
    let mut lives = fs::read_dir(site.path("archive/us")).unwrap().flatten();
    assert!(lives.any(|life| life.path().join("shard-0/0").is_dir()));
}

#[test]
fn the_next_purge_turns_a_snapshot_of_format_3_into_parts() {
    let mut site = unpack_file(&crate::release("0.3.0").join(ARCHIVE));
    let current = site.path("eu/shard-0/snapshot/current");
    assert_eq!(fs::read(&current).unwrap()[0], 1);
    start(&mut site);
    let exported = site.done("export -");
    add_garbage(&site, "k", 12_000);
    eventually(|| match fs::read(&current).unwrap() {
        now if now[0] == 2 => Ok(()),
        now => Err(format!("no purge has written parts: {now:?}")),
    });
    site.end("eu", "KILL");
    site.start("eu");
    assert!(site.done("export -").starts_with(&exported));
    site.done("verify --wait 50 --endpoint $EU,$US");
}

#[test]
fn an_archive_of_format_3_becomes_parts() {
    let mut site = unpack_file(&crate::release("0.3.0").join(ARCHIVE));
    let lives = fs::read_dir(site.path("archive/us")).unwrap().flatten();
    let folder = lives.map(|life| life.path().join("shard-0")).find(|it| it.exists()).unwrap();
    let old = || fs::read_dir(&folder).unwrap().flatten().filter(|it| it.path().is_file()).count();
    assert!(old() > 0);
    // The snapshot of `eu` is one log, and moves too.
    let archive = format!("archive = {{ to = {:?}, after = '1s' }}", site.path("archive"));
    for (name, setting) in [("us.toml", "log.purge-after = '0s'"), ("eu.toml", &archive)] {
        let file = site.path(name);
        fs::write(&file, format!("{}\n{setting}\n", fs::read_to_string(&file).unwrap())).unwrap();
    }
    start(&mut site);
    let of_eu = site.done("export -");
    let exported = site.done("export - --skip-withheld --endpoint $US");
    add_garbage(&site, "k", 12_000);
    eventually(|| if old() == 0 { Ok(()) } else { Err(format!("{} objects are left", old())) });
    eventually(|| match site.run("status --endpoint $EU")? {
        status if status.contains("moved to the archive") => Ok(()),
        status => Err(status),
    });
    for name in ["eu", "us"] {
        site.end(name, "KILL");
        site.start(name);
    }
    assert!(site.done("export -").starts_with(&of_eu));
    assert!(site.done("export - --skip-withheld --endpoint $US").starts_with(&exported));
    site.done("verify --wait 50 --endpoint $EU,$US");
}
