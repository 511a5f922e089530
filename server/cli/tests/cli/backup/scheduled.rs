//! Backups that the nodes make by themselves.

use anabranch_backup::Place;
use anabranch_server::config::{Config, Span};
use anabranch_server::env::{Clock, SystemClock};

use super::*;

/// Waits until a backup holds all that was acknowledged so far. Returns the numbers of the whole generations.
pub async fn backed_up(place: &str) -> Vec<u32> {
    let now_ms = SystemClock::new().unix_ms();
    let place = Place::open(place).unwrap().child("eu");
    for _ in 0..2_400 {
        // A generation may be removed while it is listed.
        let all = place.restorable().await.unwrap_or_default();
        if all.last().and_then(|it| it.whole).is_some_and(|whole| whole.until_ms > now_ms) {
            return all.iter().map(|it| it.number).collect();
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    panic!("no backup was made");
}

#[tokio::test]
async fn a_schedule_saves_keys_and_prunes_but_an_empty_region_or_a_trial_leaves_its_backups_alone()
{
    let (dir, mut eu) = one_region();
    let place = place_in(dir.path());
    let keys = dir.path().join("saved");
    eu.configure(&format!("master-key-command = [\"echo\", \"{}\"]", "ab".repeat(32)));
    purged::purge(&mut eu).await;
    eu.stop();
    eu.configure(&format!("backup.to = {place:?}\nbackup.every = '200ms'\nbackup.keep = '500ms'"));
    refused(&eu, "serve --check", "backup.keys-to");
    eu.configure(&format!("backup.keys-to = {keys:?}"));
    eu.start();
    eventually("the folder is missed", || {
        at(&eu, "status").contains("failed to open the directory")
    });
    fs::create_dir(&place).unwrap();
    eventually("keys come first", || at(&eu, "status").contains("failed to save the keys"));
    fs::create_dir(&keys).unwrap();
    at(&eu, r#"append p-1 Named --subject p1 --data "Hopper""#);
    backed_up(&place).await;
    at(&eu, "forget p1");
    at(&eu, r#"append p-2 Named --subject p2 --data "Lovelace""#);
    eventually("the first generation is pruned", || {
        let mut all = fs::read_dir(format!("{place}/eu")).unwrap();
        all.all(|it| !it.unwrap().file_name().to_string_lossy().starts_with("000001"))
    });
    let all = at(&eu, "read --all");
    backed_up(&place).await;
    refused(
        &eu,
        &format!("backup create --new {place}/eu --without-keys"),
        "holds scheduled backups",
    );

    destroy(&mut eu);
    let verified = at(&eu, "backup verify");
    eu.spawn(anabranch::<&str>([]));
    eventually("the empty region refuses", || {
        try_at(&eu, "status").is_ok_and(|status| status.contains("backups of another log"))
    });
    destroy(&mut eu);
    assert_eq!(at(&eu, "backup verify"), verified);

    at(&eu, "restore --as installation");
    eu.start();
    eventually("the trial forgets", || try_at(&eu, "forget p2").is_ok());
    let is_refused = |eu: &Region, place: &str| {
        at(eu, "status").contains(&format!("{place}/eu belongs to another installation"))
    };
    eventually("the trial leaves the backups alone", || is_refused(&eu, &place));
    eu.stop();
    let own = format!("{place}-of-trial");
    fs::create_dir(&own).unwrap();
    edit_config(&eu, |text| text.replace(&place, &own));
    eu.start();
    eventually("the trial leaves the keys alone", || is_refused(&eu, keys.to_str().unwrap()));
    destroy(&mut eu);
    edit_config(&eu, |text| text.replace(&own, &place));
    assert_eq!(at(&eu, "backup verify"), verified);

    assert!(at(&eu, "restore --as installation").contains(": 1\n"), "one key is left");
    eu.start();
    begins_with(&eu, "regional", &all);
    assert!(all.contains("Lovelace") && !all.contains("Hopper"));
    eventually("it takes over", || try_at(&eu, "backup take-over").is_ok());
    backed_up(&place).await;
}

#[tokio::test]
async fn three_nodes_with_shards_outlive_each_other_and_are_restored_under_their_old_ids() {
    let dir = tempfile::tempdir().unwrap();
    let place = place_in(dir.path());
    fs::create_dir(&place).unwrap();
    let mut nodes: [Region; 3] = Region::nodes(dir.path());
    for node in &mut nodes {
        let mut config = Config::read(node.config().as_ref()).unwrap();
        config.shards = 2;
        // A busy machine must not cause elections.
        config.raft.election_min = Span::millis(1_000);
        config.raft.election_max = Span::millis(2_000);
        edit_config(node, |_| config.to_toml());
        node.configure(&format!("backup = {{ to = {place:?}, every = '300ms' }}"));
        node.spawn(anabranch::<&str>([]));
    }
    let append = |node: &Region, stream: usize| {
        eventually("it appends", || try_at(node, &format!("append cart-{stream} Added")).is_ok());
    };
    for nth in 0..3 {
        for node in &nodes {
            eventually("all serve", || try_at(node, "health").is_ok());
        }
        nodes[nth].kill();
        (2 * nth..2 * nth + 2).for_each(|stream| append(&nodes[(nth + 1) % 3], stream));
        assert_eq!(backed_up(&place).await, [1]);
        nodes[nth].spawn(anabranch::<&str>([]));
    }
    nodes.iter_mut().for_each(destroy);

    at(&nodes[0], "restore --as installation");
    nodes.iter_mut().for_each(|node| node.spawn(anabranch::<&str>([])));
    eventually("all vote", || try_at(&nodes[0], "members --voters 1,2,3").is_ok());
    for node in &nodes {
        eventually("all serve", || try_at(node, "health").is_ok());
    }
    append(&nodes[1], 6);
    eventually("it takes over", || try_at(&nodes[1], "backup take-over").is_ok());
    assert_eq!(backed_up(&place).await, [1, 2]);
    for stream in 0..=6 {
        eventually("the event is back", || {
            try_at(&nodes[2], &format!("read --stream cart-{stream}"))
                .is_ok_and(|read| read.contains("Added"))
        });
    }
}
