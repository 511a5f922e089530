//! Every way to read an event under a residency rule, in its holder and in an excluded region.

use super::*;

const STREAM: &str = "open-last";
const WORDS: [&str; 2] = ["open-last/new", "open-last/old"];

/// Returns eu and us. Both hold the old payload, and only eu holds the new one.
async fn regions(master_key_command: &[&str]) -> (TempDir, [Node; 2]) {
    let (dir, regions) = two_regions_down();
    let [eu, us] = Node::start(regions, |config| configure(config, master_key_command));
    eu.await_done("append probe Probed --regions 2");
    eu.user("root", &["administer"]).await;
    let client = eu.root();
    let [mut new, old] =
        WORDS.map(|word| event("open").tag("open").payload(format!("\"<~{word}~>\"")));
    if has_keys(&eu) {
        new = new.subject("p1");
    }
    client.append(STREAM, old).await.unwrap();
    client.set_residency("open", ["eu"]).keep_existing(true).await.unwrap();
    client.append(STREAM, new).await.unwrap();
    link_to(&eu, STREAM).await;
    (dir, [eu, us])
}

fn is_whole(_: Way, read: &Result<String, String>) -> bool {
    read.as_ref().is_ok_and(|all| words(all) == WORDS && !all.contains("$withheld"))
}

fn is_withheld(way: Way, read: &Result<String, String>) -> bool {
    match way {
        Way::Export(_) => read.as_ref().is_err_and(|error| error.contains("held in eu")),
        Way::Kafka => read.as_ref().is_ok_and(|all| words(all) == WORDS[1..]),
        Way::Console(..) => {
            read.as_ref().is_ok_and(|all| words(all) == WORDS[1..] && all.contains("$withheld"))
        }
        _ => read.as_ref().is_err_and(|error| error.contains("holders: eu")),
    }
}

/// Reads in every way until the result fits. The global order and the offsets follow the log.
async fn check(node: &Node, fits: fn(Way, &Result<String, String>) -> bool) {
    let mut faults = Vec::new();
    let native = Way::all().into_iter().filter(|way| matches!(way, Way::Native(..))).collect();
    for (user, ways) in [("root", Way::all()), (CERTIFICATE, native)] {
        let reader = Reader::new(node, user, "open");
        for way in ways {
            let began = Instant::now();
            loop {
                let read = tokio::time::timeout(SOON, reader.read(way)).await;
                let read = read.unwrap_or_else(|late| Err(late.into()));
                let read = read.map_err(|error| format!("{error:#}"));
                if fits(way, &read) {
                    break;
                }
                if !faults.is_empty() || began.elapsed() >= SOON {
                    faults.push(format!("{way:?}, {user}: {read:?}"));
                    break;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    assert!(faults.is_empty(), "in {}:\n{}", node.config.region, faults.join("\n"));
}

async fn check_both(master_key_command: &[&str]) {
    let (_dir, [eu, us]) = regions(master_key_command).await;
    check(&eu, is_whole).await;
    eu.await_done("append probe Probed --regions 2");
    check(&us, is_withheld).await;
    let socket = &mut sockets::log_in(&us, "root").unwrap();
    eventually("a fetch of the withheld record is refused", || {
        (0..sockets::PARTITIONS).any(|partition| {
            let (code, _) = sockets::fetch(socket, "open", partition, 1).unwrap();
            code == sockets::TOPIC_AUTHORIZATION_FAILED
        })
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_stops_at_a_withheld_event() {
    check_both(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn so_it_does_for_an_encrypted_payload() {
    check_both(&["echo", &"ab".repeat(32)]).await;
}
