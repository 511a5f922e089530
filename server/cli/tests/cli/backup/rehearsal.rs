//! `restore --complete` beside a production that lives, and after one that is gone.

use tempfile::TempDir;

use super::copies::{assert_the_backup_restores, configure, production, says};
use super::scheduled::backed_up;
use super::*;
use crate::region::regions_down;

const COMPLETE: &str = "restore --as installation --complete";

/// Returns a stopped node at other addresses, with these places.
fn elsewhere(backups: &str, keys: &Path) -> (TempDir, Region) {
    let (dir, [node]) = regions_down(["eu"]);
    configure(&node, backups.as_ref(), keys);
    (dir, node)
}

/// Runs a plan, and starts the node when that is asked for. Returns true if it succeeds, and all that it has said.
fn complete(node: &mut Region, command: &str) -> (bool, String) {
    let mut plan = anabranch(command.split(' '));
    plan.env("ANABRANCH_CONFIG", node.config());
    let output = std::thread::scope(|scope| {
        let running = scope.spawn(|| plan.output().unwrap());
        start_when_asked(node);
        running.join().unwrap()
    });
    (output.status.success(), crate::text(&[output.stdout, output.stderr].concat()))
}

/// Lets a rehearsal do what would hurt production.
fn try_things(rehearsal: &Region) {
    at(rehearsal, "append test-1 Tried");
    at(rehearsal, "forget p-1");
}

#[tokio::test]
async fn a_rehearsal_with_the_places_of_an_idle_or_stopped_production_leaves_them_alone() {
    for is_running in [true, false] {
        let (dir, mut eu, place) = production().await;
        if is_running {
            eu.start();
        }
        let (_own, mut rehearsal) = elsewhere(&place, &dir.path().join("keys"));
        let (is_done, said) = complete(&mut rehearsal, COMPLETE);
        assert!(!is_done && said.contains("belongs to other nodes"), "{said}");
        try_things(&rehearsal);
        says(&rehearsal, "belongs to another installation");
        if is_running {
            refused(&rehearsal, "backup take-over", "is alive");
        } else {
            eu.start();
        }
        assert_the_backup_restores(&mut eu, &place).await;
    }
}

#[tokio::test]
async fn a_rehearsal_with_backups_of_its_own_leaves_the_saved_keys_alone() {
    let (dir, mut eu, place) = production().await;
    eu.start();
    let (_own, mut rehearsal) = elsewhere(&format!("{place}-own"), &dir.path().join("keys"));
    let keys = dir.path().join("keys/eu/keys");
    let restore = format!("{COMPLETE} {place}/eu --keys {}", keys.display());
    let (is_done, said) = complete(&mut rehearsal, &restore);
    assert!(!is_done && said.contains("keys/eu belongs to other nodes"), "{said}");
    try_things(&rehearsal);
    says(&rehearsal, "failed to save the keys");
    assert_the_backup_restores(&mut eu, &place).await;
}

#[tokio::test]
async fn a_rehearsal_at_the_addresses_of_production_sees_that_it_is_alive() {
    let (dir, mut eu, place) = production().await;
    let keys = dir.path().join("keys");
    let (_own, mut rehearsal) = elsewhere(&place, &keys);
    // One machine cannot give both the same addresses. So production's configuration lists the other node too.
    let other = fs::read_to_string(rehearsal.config()).unwrap();
    let other = other[other.find("[[nodes]]").unwrap()..].replace("id = 1", "id = 2");
    edit_config(&eu, |config| config + &other);
    eu.start();
    backed_up(&place).await;
    let (is_done, said) = complete(&mut rehearsal, COMPLETE);
    assert!(!is_done && said.contains("is alive"), "{said}");
    try_things(&rehearsal);
    says(&rehearsal, "belongs to another installation");
    assert_the_backup_restores(&mut eu, &place).await;
}

#[tokio::test]
async fn production_does_not_stop_for_a_copy_that_was_given_its_places() {
    let (dir, mut eu, place) = production().await;
    let (_own, mut copy) = elsewhere(&place, &dir.path().join("keys"));
    at(&copy, "restore --as installation");
    copy.start();
    at(&copy, "backup take-over");
    assert_eq!(backed_up(&place).await, [1, 2]);
    eu.spawn(anabranch::<&str>([]));
    eventually("it reports the copy", || {
        try_at(&eu, "status").is_ok_and(|it| it.contains("belongs to another installation"))
    });
    at(&eu, "append user-2 Named");
}

#[tokio::test]
async fn old_disks_write_nothing_at_the_addresses_of_their_successor() {
    let (_dir, mut eu, place) = production().await;
    save_disk(&eu);
    fs::remove_dir_all(eu.data()).unwrap();
    let (is_done, said) = complete(&mut eu, COMPLETE);
    assert!(is_done, "{said}");
    assert_eq!(backed_up(&place).await, [1, 2]);
    roll_back(&mut eu);
    eu.spawn(anabranch::<&str>([]));
    eventually("the backup is named", || {
        try_at(&eu, "append user-2 Named").unwrap_err().contains("is ahead of this region's log")
    });
}

/// Returns two regions whose places are in their own directory. They do not run yet.
fn site() -> (TempDir, [Region; 2]) {
    let (dir, regions) = regions_down(["eu", "us"]);
    for region in &regions {
        configure(region, place_in(dir.path()).as_ref(), &dir.path().join("keys"));
    }
    (dir, regions)
}

/// Starts a site, and returns it once its backup has a subject.
async fn running_site() -> (TempDir, [Region; 2]) {
    let (dir, mut regions) = site();
    crate::region::start_linked(&mut regions);
    at(&regions[0], r#"append user-1 Named --subject p-1 --data "Hopper""#);
    backed_up(&place_in(dir.path())).await;
    (dir, regions)
}

#[tokio::test]
async fn the_rehearsal_of_the_manual_makes_a_staging_system_with_all_regions() {
    let (dir, [eu, _us]) = running_site().await;
    let (own, [mut staged_eu, mut staged_us]) = site();
    staged_us.configure("learner = true");
    let page = blocks("docs/recover/disaster-recovery.md");
    let block = page.iter().find(|block| block.contains("--keys")).unwrap();
    let (config, root) = (staged_eu.config(), dir.path().display());
    let exports = format!("export ANABRANCH_CONFIG={config} BACKUP={root}/backup KEYS={root}/keys");
    run_plan(block, &exports, || {
        start_when_asked(&mut staged_eu);
        staged_us.spawn(anabranch::<&str>([]));
    });
    assert!(at(&staged_us, "read --stream user-1").contains("Hopper"));
    try_things(&staged_eu);
    backed_up(&place_in(own.path())).await;
    at(&eu, "append user-2 Named");
    backed_up(&place_in(dir.path())).await;
    assert!(at(&eu, "backup verify").contains("whole: "));
}

#[tokio::test]
async fn after_a_real_loss_the_plan_names_the_backups_that_wait_and_can_be_run_again() {
    let (dir, [mut eu, mut us]) = running_site().await;
    destroy(&mut eu);
    destroy(&mut us);
    us.configure("learner = true");
    us.spawn(anabranch::<&str>([]));
    let (is_done, said) = complete(&mut eu, COMPLETE);
    assert!(is_done && said.contains("run `anabranch backup take-over` in us"), "{said}");
    assert_eq!(backed_up(&place_in(dir.path())).await, [1, 2]);
    let again = at(&eu, COMPLETE);
    assert!(again.contains("equal: all ") && !again.contains("step 1"), "{again}");
}
