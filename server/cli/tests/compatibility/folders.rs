//! Data folders of two regions that a release has filled, with the answers that it gave about them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anabranch_core::{Cursor, Format};
use anabranch_server::hex::{from_hex, to_hex};
use serde_json::{Deserializer, Value};

use crate::site::{Site, eventually};
use crate::webhooks;

/// Questions whose answers depend only on the stored data.
pub const QUESTIONS: [&str; 21] = [
    "read --all --json",
    "read --all --order global --json --endpoint $US",
    "read --stream cart-1 --conflicts --json",
    "export - --order global",
    "streams cart --json",
    "aggregate get stock-1 --json",
    "aggregate get account-1 --json",
    "aggregate query seats --json",
    "conflicts list --json",
    "conflicts policy --json",
    "homes list user --json",
    "schemas show payment",
    "retention list",
    "transactions list",
    "access list",
    "read --tag student:ada --json",
    "read --stream patient-1 --json",
    "residency list",
    "timers list hook-1",
    "read --stream hook-1 --json",
    "aggregate get profile-1 --json",
];
const ARCHIVE: &str = "folders.tar.gz";

pub fn record(site: &mut Site, release: &Path) {
    pack(site, &release.join(ARCHIVE), &[]);
}

/// Stops the nodes, and stores their folders, their answers and `more` files in an archive.
pub fn pack(site: &mut Site, archive: &Path, more: &[&str]) {
    save_answers(site, &QUESTIONS);
    site.end("us", "KILL");
    site.end("eu", "TERM");
    tar(site, archive, &[&["eu", "us", webhooks::IDS], more].concat());
}

pub fn save_answers(site: &Site, questions: &[&str]) {
    let answers =
        BTreeMap::from_iter(questions.iter().map(|line| (line, site.done(&as_asked(line)))));
    fs::write(site.path("answers"), serde_json::to_vec(&answers).unwrap()).unwrap();
}

/// Stores files in an archive, with the settings and the saved answers.
pub fn tar(site: &Site, archive: &Path, files: &[&str]) {
    site.tool(
        "tar",
        &[&["-czf", archive.to_str().unwrap(), "settings", "answers"], files].concat(),
    );
}

/// Returns a site with the folders and the settings of a release, without access control. No node runs.
pub fn unpack(release: &Path) -> Site {
    unpack_file(&release.join(ARCHIVE))
}

/// Does the same as [`unpack`], for an archive that [`pack`] has made.
pub fn unpack_file(archive: &Path) -> Site {
    let site = Site::new();
    site.tool("tar", &["-xzf", archive.to_str().unwrap()]);
    let settings = fs::read_to_string(site.path("settings")).unwrap();
    let access = if settings.contains("access") { "" } else { "access.enabled = false" };
    site.configure(&(settings + access));
    site
}

/// Unpacks the folders of each release that has recorded this file beside them.
pub fn each_with(file: &str) -> Vec<Site> {
    let sites = crate::releases().into_iter().map(|release| unpack(&release));
    let sites: Vec<_> = sites.filter(|site| site.path(file).exists()).collect();
    assert!(!sites.is_empty(), "no release has {file}");
    sites
}

/// Returns the archives of this name, of all releases that have one.
pub fn archives(name: &str) -> Vec<PathBuf> {
    let archives = crate::releases().into_iter().map(|release| release.join(name));
    let archives = Vec::from_iter(archives.filter(|archive| archive.exists()));
    assert!(!archives.is_empty(), "no release has {name}");
    archives
}

/// Returns the JSON documents of an output, or else its lines.
pub fn parts(output: &str) -> Vec<Value> {
    let documents: Result<_, _> = Deserializer::from_str(output).into_iter::<Value>().collect();
    documents.unwrap_or_else(|_| output.lines().map(Value::from).collect())
}

/// Returns a cursor's text as it was before cursors had stamps.
fn unstamped(text: &Value) -> Option<Value> {
    let cursor = Cursor::decode(from_hex(text.as_str()?)?).ok()?;
    Some(to_hex(&cursor.with_stamps([]).encode()).into())
}

/// Returns true if `new` differs from `old` only by further fields, or by signs of later events.
fn extends(new: &Value, old: &Value) -> bool {
    match (new, old) {
        // The position of a list of policies is the end of the log, which an overdue timer moves.
        (_, Value::Object(old)) if old.contains_key("policies") => old.iter().all(|(key, old)| {
            if key == "position" {
                new[key].as_u64() >= old.as_u64()
            } else {
                extends(&new[key], old)
            }
        }),
        (_, Value::Object(old)) => old.iter().all(|(key, old)| extends(&new[key], old)),
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| extends(new, old))
        }
        // A stamp rises with the region's later events, such as that of an overdue timer.
        _ => new == old || unstamped(new).is_some_and(|new| Some(new) == unstamped(old)),
    }
}

/// Returns a recorded question as today's command line has to ask it.
pub fn as_asked(line: &str) -> String {
    let line = line.replace("classes list", "homes list");
    line.replace("read --all", "read --all --payloads-required=false")
}

/// Checks that running nodes give the recorded answers.
pub fn compare(site: &Site, release: &Path) {
    let answers = fs::read(site.path("answers")).unwrap();
    let answers: BTreeMap<String, String> = serde_json::from_slice(&answers).unwrap();
    for (line, old) in answers {
        let line = as_asked(&line);
        eventually(|| {
            let mut new = parts(&site.run(&line)?).into_iter();
            let differs = |old: Value| {
                let new = new.next().unwrap_or_default();
                (!extends(&new, &old)).then(|| format!("{release:?}, {line}: {old} is now {new}"))
            };
            parts(&old).into_iter().find_map(differs).map_or(Ok(()), Err)
        });
    }
}

#[test]
fn the_folders_of_each_release_give_the_same_answers_and_take_appends() {
    for release in crate::releases() {
        let mut site = unpack(&release);
        site.start_all();
        compare(&site, &release);
        site.done("append user-1 Renamed --regions 2 --within 50");
        site.done("verify --wait 50 --endpoint $EU,$US");
    }
}

#[test]
fn the_folders_of_each_release_reach_the_floor_by_themselves_and_can_be_finalized() {
    let await_format = |site: &Site, format: Format| {
        for region in ["$EU", "$US"] {
            eventually(|| match parts(&site.run(&format!("status --json -e {region}"))?) {
                status if status[0][0]["format"] == format.0 => Ok(()),
                status => Err(format!("{status:?}")),
            });
        }
    };
    for release in crate::releases() {
        let mut site = unpack(&release);
        // One region needs no other for this, and uses a feature of the floor at once.
        site.start("eu");
        fs::write(
            site.path("sheet.toml"),
            "category = 'sheet'\nversion = 1\nfields.cells = 'document'",
        )
        .unwrap();
        site.done("aggregate define sheet.toml");
        site.done(r#"aggregate do sheet-1 cells~merge~{"a1":7}"#);
        site.start("us");
        await_format(&site, Format::FLOOR);
        site.done("upgrade finalize --strict-checks");
        await_format(&site, Format::NEWEST);
        for name in ["eu", "us"] {
            site.end(name, "KILL");
            site.start(name);
        }
        site.done("verify --wait 50 --endpoint $EU,$US");
        assert!(site.done("aggregate get sheet-1 --endpoint $US").contains("a1"), "{release:?}");
        compare(&site, &release);
    }
}

#[test]
fn an_import_of_the_first_release_is_exported_with_its_own_time() {
    let mut site = unpack(&crate::release("0.1.0"));
    site.start_all();
    site.done("append lap-1 Timed --meta time=9 --meta region=us");
    let early = parts(&site.done("export - --to 1971-01-01"));
    let [old] = &early[..] else { panic!("{early:?}") };
    assert!(old["stream"] == "old-1" && old["time"] == 7, "{old}");
    let late = site.done("export - --from 1971-01-01");
    assert!(late.contains("lap-1") && !late.contains("old-1"), "{late}");
}

#[test]
fn a_line_that_any_release_has_imported_may_move() {
    for version in ["0.1.0", "0.2.0"] {
        let mut site = unpack(&crate::release(version));
        site.start_all();
        let old = r#"{"region":"eu","time":7,"stream":"old-1","type":"Imported","data":1}"#;
        let text = format!("{}\n{old}", old.replace("Imported", "Inserted"));
        std::fs::write(site.path("moved.ndjson"), text).unwrap();
        site.done("import moved.ndjson");
        assert_eq!(site.done("read --stream old-1").lines().count(), 2, "{version}");
    }
}
