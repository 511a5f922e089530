//! Regions that join, stand by, leave and are sealed: real processes, and the commands of docs/operate/adding-and-removing-regions.md.

mod fork;
mod lost;
mod owners;
mod recover;
mod witnesses;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anabranch_client::{AppendError, Client, ReadError, Refusal, event};

use crate::page::{blocks, run_block};
use crate::region::{Region, eventually, one_region, three_regions, two_regions};
use crate::{anabranch, certificates, done, run, text};

/// Runs the block of the page that begins with this command, at a region. `exports` sets further variables.
fn follow(first: &str, at: &Region, exports: &str) {
    follow_page("docs/operate/adding-and-removing-regions.md", first, at, exports);
}

fn follow_page(page: &str, first: &str, at: &Region, exports: &str) {
    let mut blocks = blocks(page).into_iter();
    let block = blocks
        .find(|block| block.trim_start().starts_with(&format!("$ anabranch regions {first}")))
        .expect(first);
    run_block(
        &block,
        &format!(
            "export ANABRANCH_CONFIG={} ANABRANCH_ENDPOINT={} {exports}",
            at.config(),
            at.endpoint
        ),
    );
}

/// Runs a command at a region. Returns what it printed.
pub fn try_at(region: &Region, command: &str) -> Result<String, String> {
    let mut command = anabranch(command.split(' '));
    command.env("ANABRANCH_CONFIG", region.config()).env("ANABRANCH_ENDPOINT", &region.endpoint);
    let output = command.output().unwrap();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

#[track_caller]
pub fn at(region: &Region, command: &str) -> String {
    try_at(region, command).unwrap()
}

#[track_caller]
pub fn refused(region: &Region, command: &str, words: &str) {
    let said = try_at(region, command).unwrap_err();
    assert!(said.contains(words), "{said}");
}

/// Runs a command whose change is stored, but cannot reach the regions that it needs.
#[track_caller]
pub fn stored_alone(region: &Region, command: &str) {
    refused(region, command, "not in force yet");
}

pub fn agree(region: &Region) {
    eventually("all regions hold the same events", || {
        run(["verify", "--wait", "10", "--endpoint", &region.endpoint])
            .stdout
            .starts_with(b"equal: all ")
    });
}

fn until_silent(region: &Region) {
    eventually("the link is down", || at(region, "regions list").contains(" down "));
}

fn earn_a_voucher(region: &Region) {
    let voucher = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/definitions/voucher.toml");
    done(["aggregate", "define", voucher, "--endpoint", &region.endpoint]);
    done(["aggregate", "do", "voucher-1", "free += 1", "--endpoint", &region.endpoint]);
}

fn spends_a_voucher(region: &Region) -> bool {
    run(["aggregate", "do", "voucher-1", "free -= 1", "--endpoint", &region.endpoint])
        .status
        .success()
}

/// Starts a region that wants to join, with a certificate of the authority in `dir`.
fn guest(dir: &Path, name: &str, (other, member): (&str, &Region)) -> Region {
    certificates(dir, name);
    let mut guest = Region::new(dir, name, &[(other, member.gossip())]);
    guest.configure("learner = true");
    guest.spawn(anabranch::<&str>([]));
    guest
}

#[tokio::test]
async fn one_region_grows_to_two_moves_its_clients_and_leaves() {
    let (dir, mut eu) = one_region();
    earn_a_voucher(&eu);
    at(&eu, "homes declare user eu --wait");
    at(&eu, "append user-1 Named --expect none");
    for command in ["regions leave eu", "regions remove eu --dry-run"] {
        refused(&eu, command, "cannot make this change about itself");
    }
    let mut us = guest(dir.path(), "us", ("eu", &eu));
    follow("join", &eu, &format!("NEW={}", us.gossip()));
    at(&us, "append cart-1 Added --regions 2");
    // The configuration of eu does not name us. Its log does.
    assert_eq!(eu.stop(), Some(0));
    eu.start();
    agree(&eu);
    follow("list", &eu, "");

    follow("standby", &eu, "");
    refused(&us, "append cart-1 Added", "us accepts no appends, because it is on standby");
    let client =
        Client::builder().region("eu", [&eu.endpoint]).fallback_region("us", [&us.endpoint]);
    let client = client.build().unwrap();
    assert_eq!(client.append("cart-1", event("Before")).await.unwrap().region(), "eu");
    follow("switch-over", &us, "");
    assert_eq!(client.append("cart-1", event("After")).await.unwrap().region(), "us");
    follow("promote", &us, "");
    at(&eu, "append cart-1 Last");

    follow("leave", &us, "");
    refused(&eu, "append cart-1 Added", "eu accepts no appends or reads, because it is removed");
    refused(&eu, "read --stream cart-1", "accepts no appends or reads, because it is removed");
    assert!(at(&eu, "export -").contains("Last"));
    eu.kill();
    assert_eq!(us.stop(), Some(0));
    us.start();
    at(&us, "append user-1 Renamed --expect 0");
    assert!(spends_a_voucher(&us));

    // No founder is left to tell the history.
    let asia = guest(dir.path(), "asia", ("us", &us));
    at(&us, &format!("regions join asia --strict-checks --gossip {}", asia.gossip()));
    agree(&us);
    eventually("asia has the whole cart in its global order", || {
        at(&asia, "read --stream cart-1 --order global").lines().count() == 4
    });
}

#[test]
fn a_region_that_does_not_belong_is_not_admitted() {
    let (dir, eu) = one_region();
    refused(&eu, "regions join us --gossip nowhere", "must list host:port");
    let elsewhere = tempfile::tempdir().unwrap();
    let foreign = guest(elsewhere.path(), "us", ("eu", &eu));
    let join = format!("regions join us --within 2 --strict-checks --gossip {}", foreign.gossip());
    eventually("the reason is named", || {
        try_at(&eu, &join).unwrap_err().contains("invalid peer certificate")
    });

    certificates(dir.path(), "us");
    let mut founder = Region::new(dir.path(), "us", &[("eu", eu.gossip())]);
    founder.start();
    refused(
        &eu,
        &format!("regions join us --strict-checks --gossip {}", founder.gossip()),
        "set `learner = true`",
    );
    assert_eq!(at(&eu, "regions remove us"), "us is no longer invited\n");
    assert_eq!(at(&eu, "read --stream probe --order global").lines().count(), 1);
}

#[tokio::test]
async fn a_lost_region_is_sealed_its_losses_are_named_and_its_disks_bring_them_back() {
    let (_dir, [mut asia, mut eu, mut us]) = three_regions();
    eventually("us hears all", || try_at(&us, "homes declare user eu --wait").is_ok());
    earn_a_voucher(&eu);
    at(&eu, "append user-1 Named --expect none --regions 3");
    refused(&us, "regions remove eu", "eu answers");
    asia.kill();
    us.kill();
    let client =
        Client::builder().region("eu", [&eu.endpoint]).fallback_region("us", [&us.endpoint]);
    let client = client.build().unwrap();
    let written = client.append("order-7", event("Paid")).await.unwrap();
    eu.kill();
    us.start();
    refused(&us, "regions remove eu", "2 of the members asia, eu, us have to agree");
    asia.start();
    eventually("eu is silent", || try_at(&us, "regions suspend eu").is_ok());

    follow("remove", &us, "");
    assert!(!spends_a_voucher(&us));
    refused(&asia, "regions remove eu --take-rights", "us is the successor");
    follow("remove eu --take-rights", &us, "");
    assert!(spends_a_voucher(&us) && !spends_a_voucher(&us));
    at(&asia, "append user-1 Renamed --expect 0");
    let client = client.in_region("us").unwrap();
    let Err(ReadError::WriteLost(lost)) = client.read_stream("order-7").collect().await else {
        panic!("the loss is not named")
    };
    assert_eq!((&lost.first, lost.last), (&written.first, written.last_seq()));
    let refusal = client.append("order-7", event("Shipped")).await.unwrap_err();
    assert!(matches!(refusal, AppendError::Refused(Refusal::WriteLost(_))), "{refusal}");
    client.session().give_up(&lost);
    assert_eq!(client.read_stream("order-7").collect().await.unwrap(), []);

    eu.spawn(anabranch::<&str>([]));
    eventually("eu learns its fate", || {
        text(&run(["status", "-e", &eu.endpoint]).stdout).contains("eu: removed")
    });
    let from_eu = format!("regions recover-events --from {}", eu.endpoint);
    refused(&eu, &from_eu, "both addresses belong to eu");
    follow("recover", &us, &format!("OLD={}", eu.endpoint));
    assert!(
        at(&us, &format!("regions recover-events --from {}", eu.endpoint))
            .contains("is there already")
    );
    agree(&us);
    assert_eq!(at(&asia, "read --stream order-7").lines().count(), 1);

    eu.kill();
    std::fs::remove_dir_all(eu.data()).unwrap();
    eu.spawn(anabranch::<&str>([]));
    follow("rebuild", &us, "");
    at(&eu, "conflicts policy order keep-all");
    at(&eu, "append order-7 Shipped --expect 0 --regions 3");
    agree(&us);
}

#[tokio::test]
async fn a_region_is_set_back_and_renewed_and_its_client_moves_and_returns() {
    let (dir, [_asia, mut eu, us]) = three_regions();
    earn_a_voucher(&eu);
    eu.stop();
    let copy = dir.path().join("copy");
    assert!(Command::new("cp").arg("-a").arg(eu.data()).arg(&copy).status().unwrap().success());
    eu.start();
    agree(&us);
    eu.kill();
    std::fs::remove_dir_all(eu.data()).unwrap();
    std::fs::rename(copy, eu.data()).unwrap();
    eu.spawn(anabranch::<&str>([]));
    refused(&us, "regions rebuild eu", "with --take-rights");
    let client =
        Client::builder().region("eu", [&eu.endpoint]).fallback_region("us", [&us.endpoint]);
    let client = client.build().unwrap();
    assert_eq!(client.append("cart-1", event("Added")).await.unwrap().region(), "us");

    follow_page("docs/runbooks/region-set-back.md", "rebuild", &us, "");
    assert!(spends_a_voucher(&eu) && !spends_a_voucher(&us));
    let mut appended = 2;
    while client.append("cart-1", event("Added")).await.unwrap().region() == "us" {
        appended += 1;
        assert!(appended < 600, "the client does not return");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(at(&eu, "read --stream cart-1").lines().count(), appended);
}

#[test]
fn a_silent_region_is_parked_and_returns_without_an_operator() {
    let (_dir, [_asia, mut eu, mut us]) = three_regions();
    agree(&us);
    eu.kill();
    us.stop();
    us.configure("suspend-after = \"1s\"");
    us.start();
    eventually("eu is parked", || {
        at(&us, "regions list")
            .contains("eu is suspended: it was silent for longer than park-after")
    });
    eu.start();
    eventually("eu returns", || !at(&us, "regions list").contains("suspended"));
    agree(&us);
    eu.kill();
    follow_page("docs/runbooks/region-silent.md", "suspend", &us, "");
}

#[test]
fn the_standby_of_two_regions_takes_over_alone() {
    let (_dir, [mut eu, us]) = two_regions();
    eventually("eu hears us", || try_at(&eu, "regions standby us").is_ok());
    agree(&us);
    refused(&us, "regions suspend eu --accept-loss Ann", "eu answers, so it can vote");
    eu.kill();
    until_silent(&us);
    refused(&us, "regions suspend eu", "--accept-loss");
    follow("suspend eu --accept-loss", &us, "");
    at(&us, "append cart-1 Added");
    eventually("the order continues", || {
        at(&us, "read --stream cart-1 --order global").contains("Added")
    });
    assert!(at(&us, "regions list").contains("us decided alone about eu: on-call"));
    eu.start();
    eventually("eu returns", || try_at(&us, "regions resume eu").is_ok());
    agree(&us);
}

#[tokio::test]
async fn a_region_catches_up_through_one_neighbour_on_more_than_its_queue_holds() {
    let (_dir, [mut asia, mut eu, us]) = three_regions();
    agree(&us);
    asia.kill();
    at(&eu, "append cart-1 Added --regions 2");
    eu.kill();
    let in_us = crate::groups::client("us", &us);
    for _ in 0..20 {
        in_us.append("film-1", event("Shot").payload(vec![1; 1 << 20])).await.unwrap();
    }
    at(&us, "append cart-1 Paid");
    asia.start();
    eventually("asia holds all", || at(&asia, "read --stream cart-1").contains("Paid"));
}
