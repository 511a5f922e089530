//! Drills of docs/recover/backup-and-restore.md: back up, destroy, restore, and compare.

mod clock;
mod copies;
mod keys;
mod purged;
mod rehearsal;
mod scheduled;
mod set_back;

use std::fs;
use std::path::Path;
use std::process::Command;

use anabranch_client::{ReadError, event};
use anabranch_server::utc::utc;

pub use self::copies::copy_of;
pub use self::scheduled::backed_up;
use crate::anabranch;
use crate::groups::client;
use crate::lifecycle::{agree, at, refused, try_at};
use crate::page::{blocks, run_block, run_plan};
use crate::region::{Region, eventually, one_region, three_regions, two_regions};

/// Runs the block of the page whose first command has these words, at a region.
fn follow(words: &str, region: &Region, place: &str) {
    let (block, exports) = block(words, region, place);
    run_block(&block, &exports);
}

fn block(words: &str, region: &Region, place: &str) -> (String, String) {
    let block = blocks("docs/recover/backup-and-restore.md")
        .into_iter()
        .find(|block| block.lines().next().unwrap().contains(words));
    let config = region.config();
    let endpoint = &region.endpoint;
    let exports =
        format!("export ANABRANCH_CONFIG={config} ANABRANCH_ENDPOINT={endpoint} BACKUP={place}");
    (block.expect(words), exports)
}

/// Starts a node once `--complete` asks for that.
pub fn start_when_asked(node: &mut Region) {
    eventually("the data directory is ready", || node.data().join("completing").exists());
    node.spawn(anabranch::<&str>([]));
}

fn place_in(dir: &Path) -> String {
    dir.join("backup").display().to_string()
}

pub fn destroy(region: &mut Region) {
    region.kill();
    fs::remove_dir_all(region.data()).unwrap();
}

/// Copies the data folder of a stopped node.
pub fn save_disk(node: &Region) {
    let copy = node.data().with_extension("copy");
    assert!(Command::new("cp").arg("-a").arg(node.data()).arg(copy).status().unwrap().success());
}

/// Kills a node, and puts back the copy of [`save_disk`].
pub fn roll_back(node: &mut Region) {
    destroy(node);
    fs::rename(node.data().with_extension("copy"), node.data()).unwrap();
}

pub fn edit_config(region: &Region, edit: impl FnOnce(String) -> String) {
    fs::write(region.config(), edit(fs::read_to_string(region.config()).unwrap())).unwrap();
}

/// Gives node 1 another id.
pub fn renumber(region: &Region, id: u64) {
    edit_config(region, |config| config.replace(" = 1\n", &format!(" = {id}\n")));
}

/// Returns all events with their ids, times and positions. Revisions belong to the regional order, so the global
/// order is shown without them.
fn events(region: &Region, order: &str) -> Result<String, String> {
    let lines = try_at(region, &format!("read --all --order {order}"))?;
    if order == "regional" {
        return Ok(lines);
    }
    Ok(lines.split('@').map(|rest| rest.trim_start_matches(char::is_numeric)).collect())
}

/// Waits until the region shows these events first.
pub fn begins_with(region: &Region, order: &str, saved: &str) {
    eventually(&format!("the {order} order is back"), || {
        events(region, order).is_ok_and(|now| now.starts_with(saved))
    });
}

#[tokio::test]
async fn a_region_is_backed_up_under_load_destroyed_and_restored() {
    let (dir, [_asia, mut eu, us]) = three_regions();
    let place = place_in(dir.path());
    let writers = [client("eu", &eu), client("us", &us)];
    let mut saved = String::new();
    let mut written = 0;
    for _ in 0..3 {
        saved = at(&eu, "read --all");
        let mut backup = anabranch(["backup", "create", "--new", &place, "--config", &eu.config()])
            .spawn()
            .unwrap();
        while backup.try_wait().unwrap().is_none() {
            writers[written % 2].append("cart-1", event("Added")).await.unwrap();
            written += 1;
        }
        assert!(backup.wait().unwrap().success());
    }
    at(&eu, "append cart-1 AfterTheBackup");
    agree(&us);
    let global = events(&us, "global").unwrap();

    destroy(&mut eu);
    let (restore, exports) = block("--as region", &eu, &place);
    run_plan(&restore, &exports, || {
        start_when_asked(&mut eu);
        follow("regions rebuild eu", &us, &place);
    });
    eventually("eu accepts appends", || try_at(&eu, "append probe Probed").is_ok());
    agree(&us);
    begins_with(&eu, "regional", &saved);
    begins_with(&eu, "global", &global);
    assert_eq!(at(&eu, "read --stream cart-1").lines().count(), written + 1);
    follow("backup create", &eu, &place);
}

#[test]
fn a_restored_region_writes_nothing_by_itself_and_brings_events_that_only_its_backup_has() {
    let (dir, [mut eu, mut us]) = two_regions();
    let place = place_in(dir.path());
    us.kill();
    at(&eu, "append order-7 Paid");
    follow("backup create", &eu, &place);
    destroy(&mut eu);
    renumber(&eu, 2);
    at(&eu, &format!("restore {place} --as region"));
    eu.spawn(anabranch::<&str>([]));
    eventually("eu refuses", || {
        try_at(&eu, "append order-7 Shipped").unwrap_err().contains("eu accepts no appends")
    });
    us.start();
    eventually("us has the event", || at(&us, "read --stream order-7").contains("Paid"));
}

#[tokio::test]
async fn all_regions_are_lost_and_come_back_from_one_backup() {
    let (dir, [mut eu, mut us]) = two_regions();
    let place = place_in(dir.path());
    eventually("us hears eu", || try_at(&us, "homes declare user us --wait").is_ok());
    at(&us, "append user-1 Named --expect none");
    agree(&us);
    let saved = ["regional", "global"].map(|order| events(&eu, order).unwrap());
    follow("backup create", &eu, &place);
    let before = client("eu", &eu);
    let lost = before.append("order-7", event("Paid")).await.unwrap();
    destroy(&mut eu);
    destroy(&mut us);

    renumber(&eu, 2);
    us.configure("learner = true");
    let (restore, exports) = block("--as installation", &eu, &place);
    run_plan(&restore, &exports, || {
        start_when_asked(&mut eu);
        us.spawn(anabranch::<&str>([]));
    });
    begins_with(&eu, "regional", &saved[0]);
    let new = client("eu", &eu).append("order-7", event("Cancelled")).await.unwrap();
    assert_ne!(new.first.origin, lost.first.origin);
    let read = before.read_stream("order-7").collect().await;
    assert!(
        matches!(&read, Err(ReadError::WriteLost(told)) if told.first == lost.first),
        "{read:?}"
    );

    at(&eu, "append user-1 Renamed --expect 0");
    eventually("us accepts appends", || try_at(&us, "append probe Probed").is_ok());
    agree(&eu);
    begins_with(&us, "global", &saved[1]);
}

#[tokio::test]
async fn the_only_region_goes_back_in_time_and_gets_a_second_node() {
    let (dir, mut eu) = one_region();
    let place = place_in(dir.path());
    let writer = client("eu", &eu);
    let good_ms = writer.append("cart-1", event("Good")).await.unwrap().stamp.unix_ms();
    let mut saved = at(&eu, "read --all");
    while writer.append("cart-1", event("Bad")).await.unwrap().stamp.unix_ms() == good_ms {
        saved = at(&eu, "read --all");
    }
    at(&eu, &format!("backup create --new {place} --from-node 1"));
    destroy(&mut eu);
    renumber(&eu, 2);
    at(&eu, &format!("restore {place} --as installation --until {}", utc(good_ms)));
    eu.start();
    begins_with(&eu, "regional", &saved);
    assert_eq!(at(&eu, "read --stream cart-1").lines().count(), saved.matches("cart-1@").count());
    refused(&eu, &format!("backup create --new {place}"), "does not continue the backup");

    let mut second = second_node(dir.path(), &eu);
    refused(&second, &format!("restore {place} --as installation"), "node 2 has the lowest id");
    refused(&second, &format!("restore {place} --as node"), "does not continue the backup");
    let place = format!("{place}-new");
    follow("backup create", &eu, &place);
    at(&eu, "append cart-1 AfterTheBackup");
    let all = at(&eu, "read --all");
    follow("--as node", &second, &place);
    second.spawn(anabranch::<&str>([]));
    eventually("node 3 votes", || try_at(&second, "members --voters 2,3").is_ok());
    begins_with(&second, "regional", &all);
}

/// Configures node 3 of the region of `first`, whose certificates are in `dir`.
fn second_node(dir: &Path, first: &Region) -> Region {
    let own = dir.join("second");
    fs::create_dir(&own).unwrap();
    for file in ["ca.pem", "eu.pem", "eu-key.pem"] {
        fs::copy(dir.join(file), own.join(file)).unwrap();
    }
    let second = Region::new(&own, "eu", &[]);
    renumber(&second, 3);
    second.configure("join = true");
    let first = fs::read_to_string(first.config()).unwrap();
    edit_config(&second, |config| config + &first[first.find("[[nodes]]").unwrap()..]);
    second
}

#[test]
fn a_restore_that_is_refused_changes_nothing() {
    let (dir, mut eu) = one_region();
    let place = place_in(dir.path());
    let restore = format!("restore {place} --as installation");
    follow("backup create", &eu, &place);
    refused(&eu, &restore, "is not empty");
    at(&eu, "append cart-1 Added");
    follow("backup create", &eu, &place);
    destroy(&mut eu);
    let check = |command: &str, words: &str| {
        refused(&eu, command, words);
        assert_eq!(fs::read_dir(eu.data()).unwrap().count(), 0, "{command}");
    };
    check(&format!("{restore} --until 2001-01-01T00:00:00Z"), "begin later");
    check(&format!("{restore} --cluster other"), "belongs to region eu of cluster test");
    check(&format!("restore {place} --as region"), "names no other region");

    let chunks = fs::read_dir(format!("{place}/chunks")).unwrap();
    let last = chunks.map(|file| file.unwrap().path()).max().unwrap();
    let mut bytes = fs::read(&last).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&last, bytes).unwrap();
    check(&restore, "is damaged");
    check(&format!("backup verify {place}"), "is damaged");
    fs::remove_file(last).unwrap();
    check(&restore, "is missing");
    check(&format!("backup verify {place}"), "is missing");
}

#[test]
fn a_region_that_is_restored_from_before_a_deletion_does_not_undo_it() {
    let (dir, [asia, mut eu, us]) = three_regions();
    let place = place_in(dir.path());
    at(&eu, "append cart-1 Added");
    at(&eu, &format!("backup create --new {place}"));
    at(&eu, "delete cart-1");
    agree(&eu);
    destroy(&mut eu);
    renumber(&eu, 2);
    at(&eu, &format!("restore {place} --as region"));
    eu.spawn(anabranch::<&str>([]));
    follow("regions rebuild eu", &us, &place);
    eventually("eu accepts appends", || try_at(&eu, "append probe Probed").is_ok());
    agree(&us);
    for region in [&asia, &eu, &us] {
        let left = at(region, "read --stream cart-1");
        assert!(left.contains("$stream-deleted") && !left.contains("Added"), "{left}");
    }
}

#[test]
fn a_backup_is_not_begun_in_an_empty_mount_point() {
    let (dir, eu) = one_region();
    let place = place_in(dir.path());
    let again = format!("backup create {place}");
    refused(&eu, &again, "is it mounted? To begin one, pass --new");
    assert!(!Path::new(&place).exists());
    fs::create_dir(&place).unwrap();
    refused(&eu, &again, "is it mounted? To begin one, pass --new");
    assert_eq!(fs::read_dir(&place).unwrap().count(), 0);
    at(&eu, &format!("{again} --new"));
    at(&eu, &again);
    at(&eu, &format!("{again} --existing"));
}

#[test]
fn a_restore_that_is_killed_in_its_first_moments_can_be_repeated() {
    let (dir, mut eu) = one_region();
    let place = place_in(dir.path());
    at(&eu, &format!("backup create --new {place}"));
    destroy(&mut eu);
    // The key's command kills the restore, once.
    let killed = dir.path().join("killed");
    let script = format!("mkdir {} && kill -9 $PPID; echo {}", killed.display(), "ab".repeat(32));
    eu.configure(&format!("disk-key-command = ['sh', '-c', '{script}']"));
    let restore = format!("restore {place} --as installation");
    try_at(&eu, &restore).unwrap_err();
    assert!(killed.exists());
    at(&eu, &restore);
    eu.start();
}
