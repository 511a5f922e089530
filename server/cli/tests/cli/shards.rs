//! Several shards with real processes, and the commands of docs/deploy/shards.md.

use tempfile::{TempDir, tempdir};

use crate::backup::{destroy, edit_config, renumber};
use crate::lifecycle::{agree, at, refused, try_at};
use crate::page::shows_what_happens;
use crate::region::{Region, eventually, two_regions_down};
use crate::{anabranch, certificates};

fn alone(shards: u16) -> (TempDir, Region) {
    let dir = tempdir().unwrap();
    certificates(dir.path(), "eu");
    let mut region = Region::new(dir.path(), "eu", &[]);
    region.configure(&format!("shards = {shards}"));
    region.start();
    (dir, region)
}

fn two_regions([eu, us]: [u16; 2]) -> (TempDir, [Region; 2]) {
    let (dir, mut regions) = two_regions_down();
    for (region, shards) in regions.iter_mut().zip([eu, us]) {
        region.configure(&format!("shards = {shards}"));
        region.start();
    }
    (dir, regions)
}

/// Appends to six streams. That reaches each of three shards.
fn fill(region: &Region, category: &str) {
    (0..6).for_each(|id| drop(at(region, &format!("append {category}-{id} Placed"))));
}

#[test]
fn the_pages_show_what_happens_with_four_shards() {
    let (_dir, eu) = alone(4);
    for page in [
        "deploy/shards",
        "model/aggregates",
        "develop/two-phase-commit",
        "model/schemas",
        "manage-data/deletion-and-retention",
    ] {
        assert!(shows_what_happens(&format!("docs/{page}.md"), &eu.endpoint) > 3);
    }
}

#[test]
fn the_page_about_groups_holds_with_four_shards() {
    let (_dir, [eu, _us]) = two_regions([4, 4]);
    assert!(shows_what_happens("docs/develop/consumer-groups.md", &eu.endpoint) > 10);
}

#[test]
fn a_group_is_changed_in_all_shards() {
    let (_dir, eu) = alone(4);
    crate::groups::changes::a_wider_filter_asks_about_the_passed_events(&eu);
}

#[test]
fn export_and_import_change_the_number_of_shards() {
    let (dir, mut from) = alone(1);
    let definition = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/definitions/stock.toml");
    at(&from, &format!("aggregate define {definition}"));
    at(&from, "homes declare user eu");
    (0..6).for_each(|id| drop(at(&from, &format!("aggregate do stock-{id} on_hand+={id}"))));
    let stock = at(&from, "aggregate query stock");
    let mut folders = Vec::new();
    for shards in [4, 2] {
        let file = dir.path().join(format!("for-{shards}.ndjson")).display().to_string();
        at(&from, &format!("export {file}"));
        let (folder, to) = alone(shards);
        at(&to, &format!("import {file}"));
        assert!(at(&to, &format!("import {file}")).starts_with("0 events added"));
        assert_eq!(at(&to, "aggregate query stock"), stock);
        assert_eq!(at(&to, "read --stream $definition-stock").lines().count(), 1);
        assert!(at(&to, "homes list").contains("user"));
        folders.push(folder);
        from = to;
    }
}

#[test]
fn a_region_with_another_number_of_shards_is_refused_and_so_is_a_data_folder() {
    let (_dir, [mut eu, _us]) = two_regions([3, 1]);
    eventually("the link says why it is down", || at(&eu, "status").contains("test with 3 shards"));
    eu.stop();
    edit_config(&eu, |config| config.replace("shards = 3", "shards = 4"));
    refused(
        &eu,
        "serve",
        "cluster test with 3 shards, but the configuration says cluster test with 4 shards",
    );
}

#[test]
fn all_shards_are_verified_sealed_and_recovered() {
    let (_dir, [mut eu, mut us]) = two_regions([3, 3]);
    fill(&eu, "order");
    fill(&us, "order");
    agree(&us);
    assert!(at(&us, "verify").starts_with("equal: all 14 events of 7 streams"));
    us.stop();
    fill(&eu, "lost");
    eu.kill();
    us.start();
    fill(&us, "later");
    at(&us, "regions remove eu --accept-loss drill");
    eventually("the global order goes on", || {
        at(&us, "read --category later --order global").lines().count() == 6
    });
    eu.spawn(anabranch::<&str>([]));
    eventually("the lost events are recovered", || {
        try_at(&us, &format!("regions recover-events --from {}", eu.endpoint))
            .is_ok_and(|said| said.ends_with("appended: 6\n"))
    });
}

#[test]
fn all_shards_are_backed_up_and_restored() {
    let (dir, mut eu) = alone(3);
    let place = dir.path().join("backup").display().to_string();
    fill(&eu, "order");
    let orders = at(&eu, "read --category order");
    at(&eu, &format!("backup create --new {place}"));
    assert_eq!(at(&eu, &format!("backup verify {place}")).lines().count(), 3);
    destroy(&mut eu);
    renumber(&eu, 2);
    at(&eu, &format!("restore {place} --as installation"));
    eu.start();
    assert_eq!(at(&eu, "read --category order"), orders);
    eventually("each shard accepts appends", || {
        (0..6).all(|id| try_at(&eu, &format!("append order-{id} Paid")).is_ok())
    });
    std::fs::remove_dir_all(format!("{place}/shard-2")).unwrap();
    refused(&eu, &format!("backup verify {place}"), "shard-2");
}

#[test]
fn the_voters_of_all_shards_change_together() {
    let dir = tempdir().unwrap();
    let mut nodes = Region::nodes::<4>(dir.path());
    for node in &mut nodes {
        edit_config(node, |config| config.replace("shards = 1", "shards = 3"));
        node.spawn(anabranch::<&str>([]));
    }
    eventually("the voters change", || try_at(&nodes[0], "members --voters 2,3,4").is_ok());
    nodes[0].kill();
    nodes[1].kill();
    eventually("nodes 3 and 4 are a quorum of every shard", || {
        (0..6).all(|id| try_at(&nodes[3], &format!("append order-{id} Placed")).is_ok())
    });
    assert_eq!(at(&nodes[3], "members --json").lines().count(), 3);
}
