//! `groups webhook` and delayed retries, as a user with TLS and a password.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use anabranch_client::{Group, Outcome};
use serde_json::Value;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::*;
use crate::groups::{lag_falls_to, only};

const SECRET: &str = "whsec_YWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4";

#[derive(Default)]
struct Site {
    /// Status for all posts; 0 drops the connection. With 200, an event of the type `Bad` gets 500, and one whose
    /// type is a number gets that status.
    status: u16,
    posts: usize,
    ids: Vec<String>,
    /// Header `x-team` of the last post.
    team: Option<String>,
    /// Revisions that were accepted, by stream.
    accepted: BTreeMap<String, Vec<u64>>,
    /// Connections of the events of the type `Hangs`, which get no answer.
    hanging: Vec<TcpStream>,
}

#[derive(Clone)]
struct Target {
    url: String,
    site: Arc<Mutex<Site>>,
}

impl Target {
    fn start(status: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/hook", listener.local_addr().unwrap());
        let target = Self { url, site: Arc::new(Mutex::new(Site { status, ..Site::default() })) };
        let serving = target.clone();
        std::thread::spawn(move || {
            listener.incoming().for_each(|one| _ = serving.answer(one.unwrap()))
        });
        target
    }

    fn answer(&self, mut stream: TcpStream) -> Option<()> {
        let mut reader = BufReader::new(&stream);
        let head =
            reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let head: Vec<_> = head.collect();
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
        let mut body = vec![0; header("content-length: ")?.parse().unwrap()];
        reader.read_exact(&mut body).ok()?;
        let event: Value = serde_json::from_slice(&body).unwrap();
        let site = &mut *self.site.lock().unwrap();
        site.posts += 1;
        site.ids.push(header("webhook-id: ").unwrap().to_owned());
        if event["type"] == "Hangs" {
            site.hanging.push(stream);
            return None;
        }
        let own = event["type"].as_str().unwrap().replace("Bad", "500").parse().ok();
        let status = own.filter(|_| site.status == 200).unwrap_or(site.status);
        site.team = header("x-team: ").map(str::to_owned);
        if status == 200 {
            let stream = event["stream"].as_str().unwrap().to_owned();
            site.accepted.entry(stream).or_default().push(event["revision"].as_u64().unwrap());
        }
        (status > 0).then_some(())?;
        write!(stream, "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").ok()
    }

    fn take_ids(&self) -> BTreeSet<String> {
        BTreeSet::from_iter(std::mem::take(&mut self.site.lock().unwrap().ids))
    }

    /// Answers with this status, until so many more posts have come.
    async fn answers(&self, status: u16, posts: usize) {
        let before = {
            let mut site = self.site.lock().unwrap();
            site.status = status;
            site.posts
        };
        let polled = async {
            while self.site.lock().unwrap().posts < before + posts {
                sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(SOON, polled).await.expect("posts come");
    }
}

/// Returns the group `hook` of the category `order`, as its consumer sees it.
async fn group(node: &Node, attempts: u32) -> Group {
    node.done(&format!(
        "groups create hook --category order --attempts {attempts} --ack-timeout 10"
    ));
    node.user("hook", &["consume order"]).await.group("hook")
}

fn webhook(node: &Node, url: &str) -> Child {
    webhook_with(node, url, &[])
}

fn webhook_with(node: &Node, url: &str, flags: &[&str]) -> Child {
    let mut command =
        Command::from(anabranch(["groups", "webhook", "hook", url, "--user", "hook"]));
    let is_certificate = |name: &str| name.ends_with("_CERT") || name.ends_with("_KEY");
    command.envs(node.variables().into_iter().filter(|(name, _)| !is_certificate(name)));
    command.args(flags).env("ANABRANCH_WEBHOOK_SECRET", SECRET).stderr(Stdio::piped());
    command.kill_on_drop(true).spawn().unwrap()
}

/// Runs the group `hook` in a region without access control. Returns the ids that were posted.
pub async fn posted_ids(region: &Region) -> BTreeSet<String> {
    let target = Target::start(200);
    let arguments = ["groups", "webhook", "hook", &target.url, "-e", &region.endpoint];
    let mut command = Command::from(anabranch(arguments));
    command.env("ANABRANCH_WEBHOOK_SECRET", SECRET).kill_on_drop(true);
    let _webhook = command.spawn().unwrap();
    lag_falls_to(&crate::groups::client("any", region).group("hook"), 0).await;
    target.take_ids()
}

async fn two_regions_with_a_group() -> (TempDir, [Node; 2]) {
    let (dir, regions) = two_regions_down();
    let [eu, us] = Node::start(regions, |_| {});
    eventually("the group is created", || {
        eu.run("groups create hook --category order --ack-timeout 10").status.success()
    });
    let _ = eu.user("hook", &["consume order"]).await;
    (dir, [eu, us])
}

/// Kills eu, starts us, and removes eu there.
fn lose_eu(eu: &mut Node, us: &mut Node) {
    eu.process.kill();
    us.process.spawn(anabranch::<&str>([]));
    us.await_done("append probe Probed");
    us.done(&format!(
        "regions remove eu --accept-loss test --fire-timers --config {}",
        us.process.config()
    ));
}

async fn parked(group: &Group) -> Vec<String> {
    group.describe(None).await.unwrap().parked.into_iter().map(|one| one.stream).collect()
}

/// With one attempt, any failure that is held against an event parks it.
#[tokio::test]
async fn no_kind_of_outage_parks_an_event() {
    let (_dir, node) = Node::alone();
    let group = group(&node, 1).await;
    let root = node.root();
    let target = Target::start(200);
    let _webhook = webhook(&node, &target.url);
    for (round, status) in (1..).zip([500, 400, 0, 503, 502, 302, 429]) {
        target.answers(status, 0).await;
        let appending = async {
            for stream in 0..20 {
                root.append(format!("order-{stream}"), event("Placed")).await.unwrap();
            }
        };
        tokio::join!(target.answers(status, 2), appending);
        target.answers(status, 1).await;
        target.answers(200, 20).await;
        lag_falls_to(&group, 0).await;
        assert_eq!(parked(&group).await, [""; 0], "{status}");
        let accepted = target.site.lock().unwrap().accepted.clone();
        assert_eq!(Vec::from_iter(accepted.into_values()), vec![Vec::from_iter(0..round); 20]);
    }
}

#[tokio::test]
async fn an_event_for_which_the_target_is_busy_stops_only_its_stream_and_can_be_parked() {
    for (attempts, status) in [(10, "503"), (1, "429")] {
        let (_dir, node) = Node::alone();
        let group = group(&node, attempts).await;
        let root = node.root();
        root.append("order-bad", [event(status), event("Placed")]).await.unwrap();
        let target = Target::start(200);
        let _webhook = webhook(&node, &target.url);
        target.answers(200, 2).await;
        for stream in 0..40 {
            root.append(format!("order-{stream}"), event("Placed")).await.unwrap();
        }
        lag_falls_to(&group, 2).await;
        let named = format!("order-bad  {status}: {status} ");
        eventually("the cause is shown", || node.done("workers").contains(&named));
        assert!(node.done("workers").starts_with("hook: webhook, lag 2 events"));
        assert!(attempts == 1 || node.done("groups describe hook").contains(status));
        assert_eq!(parked(&group).await, [""; 0]);
        node.await_done("groups park hook order-bad");
        lag_falls_to(&group, 0).await;
        assert_eq!(target.site.lock().unwrap().accepted["order-bad"], [1]);
    }
}

#[tokio::test]
async fn a_webhook_tells_of_its_lost_node_and_continues_in_another_region() {
    let (_dir, [mut eu, mut us]) = two_regions_with_a_group().await;
    eu.await_done("groups move hook us");
    let target = Target::start(200);
    let address = anabranch_local::ports::free_address().to_string();
    let flags = ["--fallback-region", &us.url, "--listen", &address, "--header", "X-Team: shop"];
    let mut webhook = webhook_with(&eu, &target.url, &flags);
    us.done("append order-1 Placed");
    lag_falls_to(&us.root().group("hook"), 0).await;
    assert_eq!(target.site.lock().unwrap().team.as_deref(), Some("shop"));
    assert!(get(&address, "/metrics").contains("\nanabranch_webhook_accepted_posts_total 1\n"));
    assert!(get(&address, "/ready").starts_with("HTTP/1.0 200"));
    us.process.kill();
    eventually("it is not ready", || get(&address, "/ready").starts_with("HTTP/1.0 503"));
    eventually("it names the home that is down", || eu.done("workers").contains("its home us"));
    us.process.spawn(anabranch::<&str>([]));
    eventually("it is ready", || get(&address, "/ready").starts_with("HTTP/1.0 200"));
    eu.process.kill();
    us.await_done("append order-1 Paid");
    lag_falls_to(&us.root().group("hook"), 0).await;
    webhook.start_kill().unwrap();
    let log = text(&webhook.wait_with_output().await.unwrap().stderr);
    assert!(log.contains("; trying again") && log.contains("a node answers again"), "{log}");
}

fn get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    std::io::read_to_string(stream).unwrap()
}

#[tokio::test]
async fn streams_keep_their_order_through_kills_of_the_webhook_and_the_node() {
    let (_dir, mut node) = Node::alone();
    let group = group(&node, 10).await;
    for stream in 0..20 {
        node.root().append(format!("order-{stream}"), vec![event("Placed"); 50]).await.unwrap();
    }
    let target = Target::start(200);
    let mut first = webhook(&node, &target.url);
    target.answers(200, 100).await;
    let _second = webhook(&node, &target.url);
    first.kill().await.unwrap();
    target.answers(200, 100).await;
    target.answers(500, 5).await;
    node.process.kill();
    node.process.spawn(anabranch::<&str>([]));
    target.answers(200, 0).await;
    lag_falls_to(&group, 0).await;
    assert_eq!(parked(&group).await, [""; 0]);
    let mut accepted = target.site.lock().unwrap().accepted.clone();
    accepted.values_mut().for_each(Vec::dedup);
    assert_eq!(Vec::from_iter(accepted.into_values()), vec![Vec::from_iter(0..50); 20]);
}

#[tokio::test]
async fn events_that_always_fail_are_parked_and_let_the_others_pass() {
    let (_dir, node) = Node::alone();
    let group = group(&node, 2).await;
    let root = node.root();
    for stream in 0..20 {
        root.append(format!("order-bad{stream}"), event("Bad")).await.unwrap();
    }
    let target = Target::start(200);
    let _webhook = webhook(&node, &target.url);
    let mut good = 0;
    let writing = async {
        while parked(&group).await.len() < 20 {
            root.append("order-good", event("Placed")).await.unwrap();
            good += 1;
            sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(SOON * 2, writing).await.expect("they are parked");
    lag_falls_to(&group, 0).await;
    assert!(parked(&group).await.iter().all(|stream| stream.starts_with("order-bad")));
    assert_eq!(target.site.lock().unwrap().accepted["order-good"], Vec::from_iter(0..good));
}

#[tokio::test]
async fn a_recovered_event_keeps_its_webhook_id_and_no_other_event_has_it() {
    let (_dir, [mut eu, mut us]) = two_regions_with_a_group().await;
    // A removed region does not learn of later users.
    eu.user("operator", &["read *", "append *", "consume *", "operate"]).await;
    eu.user("admin", &["administer"]).await;
    let root = eu.root();
    eu.await_done("append probe Probed --regions 2");
    us.process.stop();
    let named = event("Placed").id(anabranch_client::EventId([7; 16]));
    root.append("order-1", [event("Placed"), named.clone()]).and("order-2", named).await.unwrap();
    // The copies of most of these have no room for their time.
    for entries in 61..=64 {
        let full =
            (0..entries).fold(event("Placed"), |new, key| new.metadata(format!("k{key}"), ""));
        root.append("order-4", full).await.unwrap();
    }
    for bytes in [16_000, 16_340, 16_360, 16_383] {
        root.append("order-4", event("Placed").metadata("k", "x".repeat(bytes))).await.unwrap();
    }
    let target = Target::start(200);
    let posted = async |node: &Node| {
        let _webhook = webhook(node, &target.url);
        lag_falls_to(&node.root().group("hook"), 0).await;
        target.take_ids()
    };
    let ids = posted(&eu).await;
    assert_eq!(ids.len(), 11);
    lose_eu(&mut eu, &mut us);
    eu.process.spawn(anabranch::<&str>([]));
    let recover = format!("regions recover-events --from {} --user", eu.url);
    us.await_done(&format!("{recover} admin --dry-run"));
    us.refuses(&format!("{recover} operator"), "only to a user with the permission `administer`");
    us.done(&format!("{recover} admin"));
    assert!(posted(&us).await.is_empty(), "the acknowledgements have come back too");
    us.done("groups reset hook start");
    assert_eq!(posted(&us).await, ids);
}

#[tokio::test]
async fn a_timer_that_fires_again_in_a_successor_keeps_its_webhook_id() {
    let (_dir, [mut eu, mut us]) = two_regions_with_a_group().await;
    eu.await_done("homes declare order eu --wait");
    eu.done("append order-1 Expired --timer hold --delay 5s");
    eu.await_done("append probe Probed --regions 2");
    us.process.kill();
    let target = Target::start(200);
    let posted = async |node: &Node| {
        let _webhook = webhook(node, &target.url);
        eventually("it has fired", || node.done("read --stream order-1").contains("Expired"));
        lag_falls_to(&node.root().group("hook"), 0).await;
        target.take_ids()
    };
    let ids = posted(&eu).await;
    assert_eq!(ids.len(), 1);
    lose_eu(&mut eu, &mut us);
    assert_eq!(posted(&us).await, ids);
}

#[tokio::test]
async fn a_target_that_is_gone_for_all_streams_or_not_a_url_ends_the_webhook() {
    let (_dir, node) = Node::alone();
    let group = group(&node, 1).await;
    (0..5).for_each(|nth| _ = node.done(&format!("append order-{nth} Placed")));
    for (url, words) in [(&*Target::start(410).url, "410 Gone"), ("localhost:80", "http://")] {
        let ended = webhook(&node, url).wait_with_output().await.unwrap();
        assert!(!ended.status.success() && text(&ended.stderr).contains(words), "{ended:?}");
    }
    assert_eq!(group.describe(None).await.unwrap().lag_events, 5);
}

#[tokio::test]
async fn streams_that_are_gone_or_hang_are_named_and_hold_up_no_other() {
    let (_dir, node) = Node::alone();
    node.done("groups create hook --category order --ack-timeout 600");
    let (root, group) = (node.root(), node.user("hook", &["consume order"]).await.group("hook"));
    for nth in 0..48 {
        root.append(format!("order-h{nth}"), event("Hangs")).await.unwrap();
    }
    let target = Target::start(200);
    let _webhook = webhook(&node, &target.url);
    root.append("order-good", event("Placed")).await.unwrap();
    lag_falls_to(&group, 48).await;
    eventually("a post is named", || {
        node.done("workers").contains("order-h0  Hangs: the target has not answered")
    });
    node.done("groups park hook order-h0");
    root.append("order-gone", ["410", "Placed"].map(event)).await.unwrap();
    eventually("the event is named", || {
        node.done("groups describe hook").contains("order-gone  410  failed")
    });
    node.done("groups park hook order-gone");
    lag_falls_to(&group, 47).await;
    assert_eq!(target.site.lock().unwrap().accepted["order-gone"], [1]);
}

#[tokio::test]
async fn the_delay_of_a_retry_outlasts_a_kill_of_the_node() {
    let (_dir, mut node) = Node::alone();
    let group = group(&node, 10).await;
    let member = group.member();
    for (stream, delay) in
        [("order-1", Duration::from_secs(7 * 86_400)), ("order-2", Duration::from_millis(1))]
    {
        node.done(&format!("append {stream} Placed"));
        let delivery = only(&member).await;
        let outcome = delivery.retry_after(delay, "later");
        assert_eq!(member.settle(&[(delivery.receipt, outcome)]).await.unwrap(), []);
    }
    node.process.kill();
    node.process.spawn(anabranch::<&str>([]));
    let again = only(&member).await;
    assert_eq!((&*again.event.stream, again.attempt), ("order-2", 2));
    member.settle(&[(again.receipt, Outcome::Done)]).await.unwrap();
    assert!(member.fetch(10).await.unwrap().is_empty());
    assert!(node.done("groups describe hook").contains("in attempt 1, delayed until"));
    node.done("groups park hook order-1");
    assert_eq!(parked(&group).await, ["order-1"]);
}
