//! Tests of `anabranch-sim --bugs`.

use std::process::Command;

#[test]
#[cfg_attr(not(feature = "planted-bugs"), ignore = "needs the feature planted-bugs")]
fn a_run_that_could_not_start_is_not_a_find() {
    let mut sim = Command::new(env!("CARGO_BIN_EXE_anabranch-sim"));
    let ran = sim.args(["--bugs", "--plant", "no-such-bug", "--seeds", "0..1"]).output().unwrap();
    let [table, error] = [ran.stdout, ran.stderr].map(|text| String::from_utf8(text).unwrap());
    assert_eq!(ran.status.code(), Some(2), "{table}{error}");
    assert!(!table.contains("no-such-bug"), "{table}");
    assert!(error.contains("no-such-bug is not a known bug"), "{error}");
}

/// A client of this run panics, and the end of its runtime then aborts the process.
#[test]
#[cfg_attr(not(feature = "planted-bugs"), ignore = "needs the feature planted-bugs")]
fn a_panic_is_a_find_although_it_leaves_no_outcome() {
    let mut sim = Command::new(env!("CARGO_BIN_EXE_anabranch-sim"));
    sim.args(["--bugs", "--plant", "last-deletion-counts", "--pages", env!("CARGO_TARGET_TMPDIR")]);
    let ran = sim.output().unwrap();
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
}
