//! Tests of the binary, as users run it.

mod access;
mod aggregate;
mod archive;
mod backup;
mod bad_days;
mod classes;
mod clocks;
mod compression;
mod conflicts;
mod cursors;
mod damage;
mod defaults;
mod deleting;
mod encryption;
mod erasure;
mod export;
mod forgetting;
mod groups;
mod heads;
mod health;
mod http;
mod in_force;
mod init;
mod input;
mod kurrentdb;
mod lifecycle;
mod link;
mod load;
mod marked;
mod names;
mod newcomer;
mod page;
mod parked;
mod pressure;
mod private_files;
mod purging;
mod queries;
mod region;
mod repairs;
mod residency;
mod residency_moves;
mod residency_rules;
mod routing;
mod rules;
mod salvage;
mod schemas;
mod session;
mod shards;
mod slips;
mod survivor;
mod timers;
mod traces;
mod transactions;
mod usage;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anabranch_local::{Plan, ports, process, short_toml};
use anabranch_server::config::Config;

pub fn binary() -> PathBuf {
    process::tested(env!("CARGO_BIN_EXE_anabranch"))
}

/// Returns a command without the variables of the caller's environment. The binary is first on its `PATH`.
pub fn tool(program: &str) -> Command {
    let path =
        format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut command = process::command(program.as_ref());
    command.env("PATH", path);
    command
}

/// Returns a command with the binary, without the variables of the caller's environment.
pub fn anabranch<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> Command {
    let mut command = process::command(&binary());
    command.args(args);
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
    let mut plan = Plan::new("test", dir);
    plan.add(region, [ports.map(|port| ([127, 0, 0, 1], port).into())]);
    write_single(dir, plan.config(0, 0), others);
}

/// Writes `REGION.toml` for the only node of a region, with `more` at its end. Returns the path.
fn write_single(dir: &Path, mut config: Config, more: &str) -> PathBuf {
    config.data_dir = format!("data-{}", config.region).into();
    let file = dir.join(format!("{}.toml", config.region));
    std::fs::write(&file, format!("{}{more}\n", short_toml(&config).unwrap())).unwrap();
    file
}
