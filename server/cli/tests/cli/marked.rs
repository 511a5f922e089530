//! Marked payloads under a residency rule: the files, backups and answers of each region are searched for them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anabranch_client::event;

use crate::backup::destroy;
use crate::groups::client;
use crate::lifecycle::{agree, at, refused, try_at};
use crate::region::{Region, eventually, regions_down};
use crate::{anabranch, certificates};

/// Compression would hide the marks from the search.
const PLAIN: &str = "log = { compress = false }";
/// Mark of the one payload that no rule covers.
const FREE: &str = "free";
const ALL: [&str; 6] = ["cut", "first", FREE, "joined", "prepared", "restored"];

fn marked(word: &str) -> String {
    format!("\"marked<{word}>\"")
}

fn marks(text: &str) -> BTreeSet<String> {
    let words = text.split("marked<").skip(1).filter_map(|rest| rest.split_once('>'));
    words.map(|(word, _)| word.to_owned()).collect()
}

fn marks_below(path: &Path) -> BTreeSet<String> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| marks_below(&entry.unwrap().path())).collect(),
        Err(_) => marks(&String::from_utf8_lossy(&fs::read(path).unwrap())),
    }
}

fn append(region: &Region, word: &str) {
    eventually("the region accepts appends", || try_at(region, "append probe Probed").is_ok());
    at(region, &format!("append patient-1 Named --data {}", marked(word)));
}

#[tokio::test]
async fn no_excluded_region_has_a_marked_payload_after_a_join_and_a_restore() {
    let (dir, [mut ch, mut eu, mut us]) = regions_down(["ch", "eu", "us"]);
    let backup = |name: &str| dir.path().join(format!("backup-{name}"));
    for region in [&mut ch, &mut eu, &mut us] {
        region.configure(PLAIN);
        region.start();
    }
    agree(&eu);
    eventually("the rule is confirmed", || try_at(&eu, "residency set patient ch,eu").is_ok());
    // One bundle has both kinds of events.
    let writer = client("eu", &eu);
    let [first, free, prepared] =
        ["first", FREE, "prepared"].map(|word| event("Named").payload(marked(word)));
    writer.append("patient-1", first).and("cart-1", free).await.unwrap();
    let ticket = writer.prepare("clinic", [("patient-1", prepared)]).await.unwrap();
    writer.commit(&ticket).await.unwrap();
    refused(&us, &format!("append patient-1 Named --data {}", marked("refused")), "ch,eu");
    at(&ch, &format!("backup create --new {}", backup("early").display()));

    // At first, only an excluded region can tell ch of this event.
    ch.kill();
    append(&eu, "cut");
    eventually("us has the event", || try_at(&eu, "append probe Probed --regions 2").is_ok());
    eu.kill();
    ch.start();
    eventually("ch waits for the payload", || at(&ch, "status").contains("residency waive eu"));
    eu.start();
    agree(&eu);

    certificates(dir.path(), "asia");
    let mut asia = Region::new(dir.path(), "asia", &[("eu", eu.gossip())]);
    asia.configure(PLAIN);
    asia.configure("learner = true");
    asia.spawn(anabranch::<&str>([]));
    at(&eu, &format!("regions join asia --within 600 --gossip {}", asia.gossip()));
    append(&ch, "joined");
    agree(&eu);

    // The backup lacks two payloads, one of them written by ch itself.
    destroy(&mut ch);
    at(&ch, &format!("restore {} --as region", backup("early").display()));
    ch.spawn(anabranch::<&str>([]));
    eventually("ch is renewed", || try_at(&eu, "regions rebuild ch --within 600").is_ok());
    append(&ch, "restored");
    agree(&us);

    let regions: [(_, _, &[&str]); 4] =
        [("asia", asia, &[FREE]), ("ch", ch, &ALL), ("eu", eu, &ALL), ("us", us, &[FREE])];
    for (name, mut region, wanted) in regions {
        let events = at(&region, "read --stream patient-1 --json --payloads-required=false");
        let withheld = events.lines().filter(|line| line.contains("$withheld")).count();
        assert_eq!((events.lines().count(), withheld), (5, ALL.len() - wanted.len()), "{name}");
        let answers = marks(&at(&region, "read --all --json --payloads-required=false"));
        at(&region, &format!("backup create --new {}", backup(name).display()));
        assert_eq!(region.stop(), Some(0));
        let files = marks_below(&region.data());
        for (place, found) in
            [("answers", answers), ("files", files), ("backup", marks_below(&backup(name)))]
        {
            assert_eq!(Vec::from_iter(found), wanted, "the {place} of {name}");
        }
    }
}
