//! Data folders of two regions with several shards, with a cursor, a session token and a backup.

use std::fs;
use std::path::Path;

use crate::folders::{archives, compare, save_answers, tar, unpack_file};
use crate::site::Site;

const ARCHIVE: &str = "shards.tar.gz";
const SETTINGS: &str = "shards = 3\naccess.enabled = false\n\
    log.segment-size = '64KiB'\nlog.reserve-size = '64KiB'\n";
/// Number of streams of each category. Their ids cover all shards.
const STREAMS: usize = 8;
const QUESTIONS: [&str; 5] = [
    "read --all --order global --json",
    "read --all --order global --json --endpoint $US",
    "aggregate query stock --json",
    "retention list",
    "timers list",
];

pub fn record(mut site: Site, release: &Path) {
    site.configure(SETTINGS);
    fs::write(site.path("settings"), SETTINGS).unwrap();
    site.start_all();
    site.done("aggregate define examples/definitions/stock.toml");
    site.done("retention set --category sensor --max-events 100");
    site.done("homes declare order eu --wait");
    for id in 1..=STREAMS {
        site.done(&format!("append order-{id} Placed --session held.session"));
        site.done(&format!("aggregate do stock-{id} on_hand~+=~{id} --endpoint $US"));
    }
    site.done("read --category order --limit 3 --save-cursor held.cursor");
    fs::write(site.path("passed"), site.done("read --category order --limit 3")).unwrap();
    site.done("append order-2 Reminded --timer waiting --at 2999-01-01");
    site.done("append job-1 Poisoned");
    site.done("groups create chores --category job --attempts 1");
    site.done("groups consume chores --run false --limit 1");
    site.done("append job-1 Queued");
    site.done("verify --wait 50 --endpoint $EU,$US");
    site.done("backup create --new eu.backup --without-keys -c eu.toml");
    save_answers(&site, &QUESTIONS);
    site.end("us", "KILL");
    site.end("eu", "TERM");
    let files = ["eu", "us", "eu.backup", "held.cursor", "held.session", "passed"];
    tar(&site, &release.join(ARCHIVE), &files);
}

#[test]
fn shards_of_each_release_keep_their_answers_cursors_and_groups() {
    for archive in archives(ARCHIVE) {
        let mut site = unpack_file(&archive);
        site.start_all();
        compare(&site, &archive);
        let limit = STREAMS - 3;
        let rest = site.done(&format!(
            "subscribe --category order --cursor-file held.cursor --limit {limit} -e $US"
        ));
        let read = fs::read_to_string(site.path("passed")).unwrap() + &rest;
        for id in 1..=STREAMS {
            assert_eq!(read.matches(&format!("order-{id}@0")).count(), 1, "{read}");
        }
        crate::parked::check(&site);
        site.done("append order-1 Paid --regions 2 --within 50 --session held.session");
        site.done("verify --wait 50 --endpoint $EU,$US");
    }
}

#[test]
fn a_backup_of_each_release_restores_all_shards() {
    for archive in archives(ARCHIVE) {
        let mut site = unpack_file(&archive);
        fs::remove_dir_all(site.path("eu")).unwrap();
        site.run("restore eu.backup --as installation --fire-timers -c eu.toml").unwrap();
        site.start("eu");
        for category in ["order", "stock"] {
            assert_eq!(site.done(&format!("read --category {category}")).lines().count(), STREAMS);
        }
    }
}
