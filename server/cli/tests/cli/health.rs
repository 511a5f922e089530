//! Tests of the command that probes run.

use std::process::Stdio;

use anabranch_local::Process;
use tempfile::tempdir;

use crate::ports::free_address;
use crate::region::{eventually, one_region};
use crate::{anabranch, certificates, done, run, text, write_config};

#[test]
fn health_ends_with_code_1_once_the_node_has_stopped() {
    let (_dir, mut region) = one_region();
    let health = ["health", "--endpoint", &region.endpoint.clone()].map(str::to_owned);
    assert_eq!(done(&health), format!("{} serves clients\n", region.endpoint));
    assert_eq!(region.stop(), Some(0));
    let output = run(&health);
    assert_eq!(output.status.code(), Some(1));
    let said = text(&output.stderr);
    assert!(said.starts_with(&format!("error: connect to {}", region.endpoint)), "{said}");
}

#[test]
fn health_says_why_a_node_does_not_serve() {
    let dir = tempdir().unwrap();
    certificates(dir.path(), "eu");
    let ports: [u16; 3] = std::array::from_fn(|_| free_address().port());
    let absent = "[[nodes]]\nid = 2\napi = \"127.0.0.1:1\"\nraft = \"127.0.0.1:2\"\ngossip = \"127.0.0.1:3\"";
    write_config(dir.path(), "eu", ports, absent);
    let mut serve = anabranch(["serve", "--log-level", "error", "--config"]);
    let node = serve.arg(dir.path().join("eu.toml")).stderr(Stdio::null()).spawn().unwrap();
    let node = Process(node);
    let at = format!("http://127.0.0.1:{}", ports[0]);
    let mut said = String::new();
    eventually("the node answers", || {
        let output = run(["health", "--endpoint", &at]);
        assert_eq!(output.status.code(), Some(1));
        said = text(&output.stderr);
        said.contains("does not serve clients")
    });
    assert!(said.contains("is not born yet"), "{said}");
    assert_eq!(node.terminate().unwrap().code(), Some(0));
}
