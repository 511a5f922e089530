//! A region that is lost, parked, and returns: three real processes and the commands of an operator.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::region::{Region, eventually, three_regions};
use crate::{done, run, text};

fn status(region: &Region) -> Value {
    let status = done(["status", "--json", "--endpoint", &region.endpoint]);
    serde_json::from_str::<Value>(&status).unwrap()[0].take()
}

/// Returns true if everything that the region holds is in the global order.
fn is_final(region: &Region) -> bool {
    let status = status(region);
    status["global_position"] == status["position"]
}

#[test]
fn a_region_that_is_lost_is_parked_and_returns_with_its_events() {
    let (dir, mut regions) = three_regions();
    let all: Vec<_> = regions.iter().map(|region| region.endpoint.clone()).collect();
    let config = regions[2].config();
    let operate =
        |args: &[&str]| run(["regions"].iter().chain(args).chain(&["--config", &config]).copied());
    let told = |args: &[&str]| {
        let output = operate(args);
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout)
    };
    let cursor = dir.path().join("cursor").display().to_string();
    let follow = |events: u64, at: usize| {
        let limit = events.to_string();
        let subscribe = ["subscribe", "--all", "--order", "global", "--json", "--limit", &limit];
        let flags = ["--cursor-file", &cursor, "--endpoint", &all[at]];
        let lines = done(subscribe.iter().chain(&flags).copied());
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect::<Vec<Value>>()
    };
    let append = |at: usize, kind: &str| done(["append", "s-1", kind, "--endpoint", &all[at]]);
    append(1, "Before");
    assert!(done(["verify", "--wait", "60", "--endpoint", &all.join(",")]).starts_with("equal"));

    regions[1].kill();
    append(2, "Lost");
    eventually("the order waits for eu", || status(&regions[2])["blocked_by"] == json!(["eu"]));
    eventually("eu is not heard any more", || {
        let planned = told(&["suspend", "eu", "--dry-run"]);
        planned.contains("2 of 3 members have to agree, 2 answer now")
    });
    assert!(!is_final(&regions[2]), "nothing was changed");
    let of_us = format!("{},{}", all[2], all[2].replace("127.0.0.1", "localhost"));
    let verified = run(["verify", "--wait", "0", "--endpoint", &of_us]);
    assert_eq!(verified.status.code(), Some(1), "addresses of one region stand for all regions");
    assert!(text(&verified.stderr).contains("region eu"), "{}", text(&verified.stderr));
    assert!(told(&["suspend", "eu"]).starts_with("eu is suspended: the global order continues"));
    eventually("the order continues", || is_final(&regions[0]) && is_final(&regions[2]));
    let before = status(&regions[2])["global_position"].as_u64().unwrap() - 1;
    let mut read = follow(before, 2);
    assert!(told(&["list"]).contains("2 of 2 members have to agree to the next one"));
    let refused = operate(&["resume", "eu"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(text(&refused.stderr).contains("eu does not answer"), "{}", text(&refused.stderr));

    regions[1].start();
    append(1, "WhileParked");
    append(2, "Meanwhile");
    eventually("eu answers", || operate(&["resume", "eu"]).status.success());
    let verified = done(["verify", "--wait", "60", "--endpoint", &all.join(",")]);
    assert!(verified.starts_with("equal: all "), "{verified}");
    eventually("all of it is in the order", || regions.iter().all(is_final));
    // The cursor of a reader goes on in another region, past events that came late.
    let events = status(&regions[1])["position"].as_u64().unwrap();
    read.extend(follow(events - before, 1));
    let positions = read.iter().map(|event| event["global_position"].as_u64().unwrap());
    assert!(positions.eq(0..events), "{read:?}");
    let dots: BTreeSet<_> = read.iter().map(|event| event["dot"].to_string()).collect();
    assert_eq!(dots.len() as u64, events, "each event once");
    let position = |kind: &str| read.iter().position(|event| event["type"] == kind).unwrap();
    assert!(position("WhileParked") > position("Meanwhile"), "it came late");
    let list: Value = serde_json::from_str(&told(&["list", "--json"])).unwrap();
    assert_eq!(list["changes"], 2);
    assert!(list["regions"].as_array().unwrap().iter().all(|region| region["parked"] == false));
}

#[test]
fn a_region_that_does_not_exist_cannot_be_parked_and_votes_are_not_written_by_clients() {
    let (_dir, regions) = three_regions();
    let config = regions[2].config();
    let refused = run(["regions", "suspend", "mars", "--config", &config]);
    assert_eq!(refused.status.code(), Some(1));
    let said = text(&refused.stderr);
    assert!(
        said.contains("mars is not a region of this installation; they are asia, eu, us"),
        "{said}"
    );
    let refused = run(["append", "$regions", "VoteAgreed", "--endpoint", &regions[0].endpoint]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(text(&refused.stderr).contains("the stream in which regions vote"));
}
