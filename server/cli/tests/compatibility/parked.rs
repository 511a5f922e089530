//! A consumer group in which a release has parked an event.

use crate::folders::unpack;
use crate::site::Site;

/// Checks that the group `chores` continues behind its parked event, and delivers that one after a replay.
pub fn check(site: &Site) {
    let described = site.done("groups describe chores");
    assert!(described.contains("1 parked"), "{described}");
    let next = site.done("groups consume chores --limit 1");
    assert!(next.contains("Queued"), "{next}");
    site.done("groups replay chores --all");
    let replayed = site.done("groups consume chores --limit 1");
    assert!(replayed.contains("Poisoned"), "{replayed}");
}

#[test]
fn parked_events_of_each_release_can_be_replayed() {
    for release in crate::releases().into_iter().skip_while(|it| !it.ends_with("0.5.0")) {
        let mut site = unpack(&release);
        site.start_all();
        check(&site);
    }
}
