//! Tests of the binary, as users run it.

mod access;
mod aggregate;
mod archive;
mod backup;
mod bad_days;
mod classes;
mod client_cases;
mod conflicts;
mod deleting;
mod encryption;
mod export;
mod forgetting;
mod groups;
mod health;
mod kurrentdb;
mod lifecycle;
mod link;
mod load;
mod newcomer;
mod page;
mod parked;
#[path = "../../../tests/support/ports.rs"]
mod ports;
mod pressure;
mod region;
mod rules;
mod schemas;
mod session;
mod shards;
mod survivor;
mod traces;
mod transactions;
mod usage;

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Output};

/// Returns a command with the binary, without the variables of the caller's environment.
pub fn anabranch<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_anabranch"));
    command.args(args);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ANABRANCH_") {
            command.env_remove(name);
        }
    }
    command
}

pub fn run<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> Output {
    anabranch(args).output().expect("the binary runs")
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("output is text")
}

/// Runs a command that must succeed, and returns its output.
pub fn done<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> String {
    let output = run(args);
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

/// Makes an authority in `dir`, and a certificate for the region.
pub fn certificates(dir: &Path, region: &str) {
    done(["certs", "init", &dir.display().to_string(), "--regions", region]);
}

/// Writes the configuration of a single node, with its certificates in `dir`.
pub fn write_config(dir: &Path, region: &str, ports: [u16; 3], others: &str) {
    let [api, raft, gossip] = ports;
    let config = format!(
        r#"
cluster = "test"
region = "{region}"
node = 1
data-dir = "data-{region}"
[access]
enabled = false
[tls]
ca = "ca.pem"
cert = "{region}.pem"
key = "{region}-key.pem"
[[nodes]]
id = 1
api = "127.0.0.1:{api}"
raft = "127.0.0.1:{raft}"
gossip = "127.0.0.1:{gossip}"
{others}
"#
    );
    std::fs::write(dir.join(format!("{region}.toml")), config).unwrap();
}
