//! Tests of `anabranch load`.

use std::process::Stdio;

use crate::region::{eventually, one_region, terminate};
use crate::{anabranch, done, run, text};

#[test]
fn a_load_writes_at_its_rate_until_its_time_is_over_or_it_is_told_to_stop() {
    let (_dir, region) = one_region();
    let told = done(["load", "--rate", "50", "--seconds", "3", "--endpoint", &region.endpoint]);
    let written: u32 = told.split(' ').next().unwrap().parse().unwrap();
    assert!((20..=151).contains(&written), "{told}");
    let read = done(["read", "--category", "demo_cart", "--endpoint", &region.endpoint]);
    assert_eq!(read.matches("ItemAdded").count(), written as usize, "{read}");

    let mut endless = anabranch(["load", "--endpoint", &region.endpoint]);
    let endless = endless.stdout(Stdio::null()).spawn().unwrap();
    eventually("the load runs", || {
        let read = done(["read", "--category", "demo_cart", "--endpoint", &region.endpoint]);
        read.matches("ItemAdded").count() > written as usize
    });
    assert_eq!(terminate(endless), Some(0));
}

#[test]
fn a_load_that_wrote_nothing_fails_and_says_why() {
    let output = run(["load", "--rate", "1", "--seconds", "1", "--endpoint", "http://127.0.0.1:1"]);
    assert_eq!(output.status.code(), Some(1));
    let said = text(&output.stderr);
    assert!(said.contains("nothing was written: "), "{said}");
}
