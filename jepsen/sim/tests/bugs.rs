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
