//! A folder with the nodes `eu` and `us`, run by today's binary or by that of a release.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anabranch_local::wait::retry;
use anabranch_local::{Process, process};
use tempfile::TempDir;

use crate::ports::free_address;

const REGIONS: [&str; 2] = ["eu", "us"];

pub struct Site {
    /// Binary of the release that is being recorded.
    release: Option<PathBuf>,
    /// Nodes by name. They are killed before their folder is removed.
    running: BTreeMap<String, Process>,
    dir: TempDir,
    /// Region that commands ask, unless they name one.
    asked: &'static str,
    /// Addresses of each region: API, Raft, gossip and console.
    pub addresses: BTreeMap<&'static str, [SocketAddr; 4]>,
}

impl Site {
    pub fn new() -> Self {
        Self::of(None)
    }

    pub fn of_release(binary: PathBuf) -> Self {
        Self::of(Some(binary))
    }

    fn of(release: Option<PathBuf>) -> Self {
        let addresses = REGIONS.map(|name| (name, std::array::from_fn(|_| free_address()))).into();
        let dir = tempfile::tempdir().unwrap();
        let site = Self { release, dir, addresses, running: BTreeMap::new(), asked: "eu" };
        site.run("certs init . --regions eu,us").unwrap();
        fs::write(site.path("master.key"), "ab".repeat(32)).unwrap();
        std::os::unix::fs::symlink(crate::in_repository("examples"), site.path("examples"))
            .unwrap();
        site
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes the files of both regions, with `more` as lines of dotted keys.
    pub fn configure(&self, more: &str) {
        for (name, other) in [("eu", "us"), ("us", "eu")] {
            let [api, raft, gossip, console] = self.addresses[name];
            let peer = self.addresses[other][2];
            let more = more.replace("$CONSOLE", &console.to_string());
            let text = format!(
                "cluster = 'test'\nregion = '{name}'\nnode = 1\ndata-dir = '{name}'\n\
                 tls.ca = 'ca.pem'\ntls.cert = '{name}.pem'\ntls.key = '{name}-key.pem'\n\
                 nodes = [{{ id = 1, api = '{api}', raft = '{raft}', gossip = '{gossip}' }}]\n\
                 regions = [{{ name = '{other}', gossip = ['{peer}'] }}]\n{more}"
            );
            fs::write(self.path(&format!("{name}.toml")), text).unwrap();
        }
    }

    /// Returns the command of a line, as [`Self::run`] reads it.
    pub fn command(&self, line: &str) -> Command {
        let today = process::tested(env!("CARGO_BIN_EXE_anabranch"));
        let [eu, us, asked] =
            ["eu", "us", self.asked].map(|name| format!("http://{}", self.addresses[name][0]));
        let line =
            line.replace("$EU", &eu).replace("$US", &us).replace("$PAD", &"7".repeat(70_000));
        let line = line.replace("$FULL", &"7".repeat(16_200));
        let mut command = Command::new(self.release.as_deref().unwrap_or(&today));
        command.args(line.split_whitespace().map(|word| word.replace('~', " ")));
        command.current_dir(&self.dir).env_clear().env("ANABRANCH_ENDPOINT", asked);
        command
    }

    /// Sends later commands to this region, instead of `eu`.
    pub fn ask_at(&mut self, region: &'static str) {
        self.asked = region;
    }

    /// Runs a command, at `eu` by default, and returns its output or its error. `~` is a space within an argument.
    pub fn run(&self, line: &str) -> Result<String, String> {
        let output = self.command(line).output().unwrap();
        if output.status.success() {
            return Ok(String::from_utf8(output.stdout).unwrap());
        }
        Err(format!("{line}: {}", String::from_utf8_lossy(&output.stderr)))
    }

    /// Repeats a command until it succeeds.
    pub fn done(&self, line: &str) -> String {
        eventually(|| self.run(line))
    }

    /// Starts the node of `NAME.toml`, and waits until it first reports its health.
    pub fn start(&mut self, name: &str) {
        let log = self.path(&format!("{name}.log"));
        let mut command = self.command(&format!("serve --config {name}.toml"));
        let process = command.stderr(File::create(&log).unwrap()).spawn().unwrap();
        assert!(self.running.insert(name.to_owned(), Process(process)).is_none());
        self.logged(name, "healthy");
    }

    pub fn start_all(&mut self) {
        REGIONS.into_iter().for_each(|name| self.start(name));
    }

    /// Waits for words in a node's log.
    pub fn logged(&self, name: &str, words: &str) {
        eventually(|| {
            let log = fs::read_to_string(self.path(&format!("{name}.log"))).unwrap();
            if log.contains(words) { Ok(()) } else { Err(log) }
        })
    }

    /// Ends a node with `TERM` or `KILL`.
    pub fn end(&mut self, name: &str, signal: &str) {
        let mut process = self.running.remove(name).unwrap();
        self.tool("kill", &["-s", signal, &process.0.id().to_string()]);
        process.0.wait().unwrap();
    }

    pub fn tool(&self, program: &str, args: &[&str]) {
        assert!(
            Command::new(program).args(args).current_dir(&self.dir).status().unwrap().success()
        );
    }
}

/// Repeats an attempt until it succeeds, or fails with its last error.
pub fn eventually<T>(attempt: impl FnMut() -> Result<T, String>) -> T {
    retry(Duration::from_millis(300), attempt)
}
