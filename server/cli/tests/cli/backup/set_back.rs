//! Regions whose scheduled backup is ahead of their log.

use super::scheduled::backed_up;
use super::*;

const AHEAD: &str = "is ahead of this region's log";

fn schedule(node: &Region, dir: &Path) -> String {
    let place = place_in(dir);
    fs::create_dir_all(&place).unwrap();
    node.configure(&format!("backup = {{ to = {place:?}, every = '200ms' }}"));
    place
}

fn spawn(node: &mut Region) {
    node.spawn(anabranch::<&str>([]));
}

/// Appends from the first moment on, until the refusal names the backup.
fn never_appends(node: &Region) {
    eventually("the backup is named", || {
        try_at(node, "append cart-1 Again").expect_err("a number is used twice").contains(AHEAD)
    });
}

fn events_in(node: &Region) -> usize {
    at(node, "read --stream cart-1").lines().count()
}

#[tokio::test]
async fn the_only_region_writes_nothing_on_older_or_empty_disks_until_an_operator_decides() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let place = schedule(&eu, dir.path());
    save_disk(&eu);
    eu.start();
    at(&eu, "append cart-1 Added");
    backed_up(&place).await;
    roll_back(&mut eu);
    for _ in 0..2 {
        spawn(&mut eu);
        never_appends(&eu);
        assert!(at(&eu, "status").contains(AHEAD));
        eu.stop();
    }
    at(&eu, "recover --as installation");
    eu.start();
    assert_eq!(events_in(&eu), 0, "the operator has given the event up");

    destroy(&mut eu);
    spawn(&mut eu);
    never_appends(&eu);
    destroy(&mut eu);
    at(&eu, "restore --as installation");
    eu.start();
    assert_eq!(events_in(&eu), 1);

    destroy(&mut eu);
    spawn(&mut eu);
    never_appends(&eu);
    at(&eu, "backup take-over");
    eventually("it begins anew", || try_at(&eu, "append cart-1 First --expect none").is_ok());
}

#[tokio::test]
async fn a_region_that_could_not_read_its_backup_writes_until_it_can() {
    let (dir, mut eu) = one_region();
    eu.stop();
    let place = schedule(&eu, dir.path());
    save_disk(&eu);
    eu.start();
    backed_up(&place).await;
    roll_back(&mut eu);
    let away = dir.path().join("away");
    fs::rename(&place, &away).unwrap();
    eu.start();
    fs::rename(&away, &place).unwrap();
    eventually("it finds out", || at(&eu, "status").contains(AHEAD));
    never_appends(&eu);
}

#[tokio::test]
async fn no_leader_of_any_shard_writes_after_all_nodes_were_set_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes: [Region; 3] = Region::nodes(dir.path());
    for node in &mut nodes {
        edit_config(node, |config| config.replace("shards = 1", "shards = 2"));
        schedule(node, dir.path());
        spawn(node);
    }
    let append_to_all_shards = |node: &Region| {
        for stream in 1..=4 {
            eventually("it appends", || {
                try_at(node, &format!("append cart-{stream} Added")).is_ok()
            });
        }
    };
    append_to_all_shards(&nodes[0]);
    nodes.iter_mut().for_each(Region::kill);
    nodes.iter().for_each(save_disk);
    nodes.iter_mut().for_each(spawn);
    append_to_all_shards(&nodes[0]);
    backed_up(&place_in(dir.path())).await;
    nodes.iter_mut().for_each(roll_back);
    nodes.iter_mut().for_each(spawn);
    for nth in 0..3 {
        for stream in 1..=4 {
            eventually("the backup is named", || {
                let appended =
                    try_at(&nodes[(nth + 1) % 3], &format!("append cart-{stream} Again"));
                appended.expect_err("a number is used twice").contains(AHEAD)
            });
        }
        nodes[nth].kill();
        never_appends(&nodes[(nth + 1) % 3]);
        spawn(&mut nodes[nth]);
    }
}

#[tokio::test]
async fn a_region_is_renewed_only_with_the_events_of_its_backup() {
    let (dir, [mut asia, mut eu, mut us]) = three_regions();
    eu.stop();
    let place = schedule(&eu, dir.path());
    save_disk(&eu);
    eu.start();
    at(&eu, "append cart-1 Everywhere --regions 3 --within 60");
    asia.kill();
    us.kill();
    at(&eu, "append cart-1 Saved");
    backed_up(&place).await;
    roll_back(&mut eu);
    asia.start();
    us.start();
    spawn(&mut eu);
    never_appends(&eu);
    refused(&us, "regions rebuild eu --within 5", "not finished");
    destroy(&mut eu);
    at(&eu, "restore --as region");
    spawn(&mut eu);
    at(&us, "regions rebuild eu --within 120");
    at(&eu, "conflicts policy cart keep-all");
    at(&eu, "append cart-1 Renewed --expect 1 --regions 3 --within 60");

    // No restore is needed if the other regions hold all that the backup has.
    eu.stop();
    save_disk(&eu);
    eu.start();
    at(&eu, "append cart-1 Everywhere --regions 3 --within 60");
    backed_up(&place).await;
    roll_back(&mut eu);
    spawn(&mut eu);
    at(&us, "regions rebuild eu --within 120");
    at(&eu, "append cart-1 Renewed --expect 3");
    assert_eq!(backed_up(&place).await, [1, 2, 3]);
}
