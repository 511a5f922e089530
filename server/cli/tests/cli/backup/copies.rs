//! Copies of a region's disks, and other installations, that name its places.

use anabranch_server::config::Config;
use tempfile::TempDir;

use super::scheduled::backed_up;
use super::*;
use crate::region::regions_down;

const NAMED: &str = r#"append user-1 Named --subject p-1 --data "Hopper""#;

pub fn configure(node: &Region, backups: &Path, keys: &Path) {
    [backups, keys].into_iter().try_for_each(fs::create_dir_all).unwrap();
    node.configure(&format!("master-key-command = [\"echo\", \"{}\"]", "ab".repeat(32)));
    node.configure(&format!(
        "backup = {{ to = {backups:?}, keys-to = {keys:?}, every = '200ms' }}"
    ));
}

/// Returns a stopped region with one subject in its backup, and the place of that.
pub async fn production() -> (TempDir, Region, String) {
    let (dir, [mut eu]) = regions_down(["eu"]);
    let place = place_in(dir.path());
    configure(&eu, place.as_ref(), &dir.path().join("keys"));
    eu.start();
    at(&eu, NAMED);
    backed_up(&place).await;
    eu.stop();
    (dir, eu, place)
}

/// Returns a node at other addresses, with a copy of the disk of a stopped one.
pub fn copy_of(original: &Region) -> (TempDir, Region) {
    let (dir, [copy]) = regions_down(["eu"]);
    save_disk(original);
    fs::rename(original.data().with_extension("copy"), copy.data()).unwrap();
    (dir, copy)
}

pub fn says(node: &Region, words: &str) {
    eventually(words, || at(node, "status").contains(words));
}

pub async fn assert_the_backup_restores(eu: &mut Region, place: &str) {
    backed_up(place).await;
    destroy(eu);
    at(eu, "restore --as installation");
    eu.start();
    let all = at(eu, "read --all");
    assert!(all.contains("Hopper") && !all.contains("test-1"), "{all}");
}

#[tokio::test]
async fn a_copy_writes_neither_backups_nor_keys_of_the_original() {
    for has_own_backups in [false, true] {
        let (dir, mut eu, place) = production().await;
        let (own, mut copy) = copy_of(&eu);
        let backups = if has_own_backups { place_in(own.path()) } else { place.clone() };
        configure(&copy, backups.as_ref(), &dir.path().join("keys"));
        copy.start();
        at(&copy, "append test-1 Tried");
        at(&copy, "forget p-1");
        says(&copy, "this region is a copy of their disks");
        eu.start();
        assert_the_backup_restores(&mut eu, &place).await;
    }
}

#[tokio::test]
async fn a_key_that_another_writer_has_destroyed_is_reported() {
    let (dir, mut eu, _) = production().await;
    let (own, mut copy) = copy_of(&eu);
    configure(&copy, place_in(own.path()).as_ref(), &dir.path().join("keys"));
    copy.start();
    at(&copy, "backup take-over");
    at(&copy, "forget p-1");
    backed_up(&place_in(own.path())).await;
    copy.stop();
    eu.start();
    at(&eu, "backup take-over");
    says(&eu, "subjects that this region has not forgotten (1)");
    let verified = crate::run(["backup", "verify", "--config", &eu.config()]);
    assert!(crate::text(&verified.stderr).contains("that this backup does not, such as p-1"));
}

#[tokio::test]
async fn another_installation_destroys_no_saved_key() {
    let (dir, mut eu, place) = production().await;
    let (own, [mut other]) = regions_down(["eu"]);
    configure(&other, place_in(own.path()).as_ref(), &dir.path().join("keys"));
    other.start();
    at(&other, NAMED);
    at(&other, "forget p-1");
    says(&other, "it has the keys of another installation");
    eu.start();
    assert_the_backup_restores(&mut eu, &place).await;
}

#[tokio::test]
async fn a_region_that_has_moved_takes_its_places_over() {
    let (dir, eu, place) = production().await;
    let (_own, mut moved) = copy_of(&eu);
    configure(&moved, place.as_ref(), &dir.path().join("keys"));
    moved.start();
    let earlier = Config::read(eu.config().as_ref()).unwrap().nodes.remove(0).api;
    says(&moved, &format!("belongs to the nodes at {earlier}"));
    at(&moved, "backup take-over");
    assert_the_backup_restores(&mut moved, &place).await;
}

#[tokio::test]
async fn a_region_that_has_run_all_the_time_keeps_writing_beside_a_second_writer() {
    let (dir, mut eu, place) = production().await;
    let (_own, mut copy) = copy_of(&eu);
    configure(&copy, place.as_ref(), &dir.path().join("keys"));
    // The copy gets a backup of its own, as one at the same addresses would. That then replaces the original's.
    let other = format!("{place}-of-copy");
    assert!(Command::new("cp").args(["-a", &place, &other]).status().unwrap().success());
    edit_config(&copy, |text| text.replace(&place, &other));
    eu.start();
    backed_up(&place).await;
    copy.start();
    at(&copy, "append test-1 Tried");
    at(&copy, "backup take-over");
    backed_up(&other).await;
    copy.stop();
    let generation = |place: &str| {
        let all = fs::read_dir(format!("{place}/eu")).unwrap().map(|it| it.unwrap().path());
        all.filter(|it| it.is_dir()).min().unwrap()
    };
    fs::rename(generation(&place), dir.path().join("earlier")).unwrap();
    let name = generation(&other).file_name().unwrap().to_owned();
    fs::rename(generation(&other), Path::new(&place).join("eu").join(name)).unwrap();

    says(&eu, "a second writer");
    at(&eu, "append user-2 Named");
}
