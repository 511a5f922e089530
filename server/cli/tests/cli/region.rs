//! Tests with two regions of one node each.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anabranch_local::process::Signal;
pub use anabranch_local::wait::eventually;
use anabranch_local::{Plan, Process};
use anabranch_server::config::{Config, Peer};
use tempfile::{TempDir, tempdir};

use crate::link::Link;
use crate::{anabranch, certificates, done, run, text, write_single};

pub struct Region {
    config: PathBuf,
    pub endpoint: String,
    clock_offset: Option<PathBuf>,
    process: Option<Process>,
}

impl Region {
    /// Writes the configuration of a region that knows these others. It does not run yet.
    pub fn new(dir: &Path, name: &str, others: &[(&str, String)]) -> Self {
        let mut config = Plan::on_free_ports("test", dir, &[(name, 1)]).config(0, 0);
        let peers =
            others.iter().map(|(name, at)| Peer { name: (*name).into(), gossip: vec![at.clone()] });
        config.regions = peers.collect();
        Self::single(dir, config)
    }

    fn single(dir: &Path, config: Config) -> Self {
        let endpoint = format!("http://{}", config.nodes[0].api);
        Self { config: write_single(dir, config, ""), endpoint, clock_offset: None, process: None }
    }

    /// Writes the configurations of the nodes of eu. Those after the third wait to be made members. None runs yet.
    pub fn nodes<const N: usize>(dir: &Path) -> [Self; N] {
        certificates(dir, "eu");
        let plan = Plan::on_free_ports("test", dir, &[("eu", N)]);
        std::array::from_fn(|nth| {
            let mut config = plan.config(0, nth);
            config.join = nth >= 3;
            config.bootstrap = if config.join { Vec::new() } else { vec![1, 2, 3] };
            config.data_dir = dir.join(format!("data-{nth}"));
            let file = dir.join(format!("node-{nth}.toml"));
            std::fs::write(&file, config.to_toml()).unwrap();
            let endpoint = format!("http://{}", config.nodes[nth].api);
            Self { config: file, endpoint, clock_offset: None, process: None }
        })
    }

    /// Returns the address for other regions.
    pub fn gossip(&self) -> String {
        Config::read(&self.config).unwrap().nodes.remove(0).gossip
    }

    /// Returns the data folder.
    pub fn data(&self) -> PathBuf {
        Config::read(&self.config).unwrap().data_dir
    }

    /// Adds a line to the configuration.
    pub fn configure(&self, line: &str) {
        let config = std::fs::read_to_string(&self.config).unwrap();
        std::fs::write(&self.config, format!("{line}\n{config}")).unwrap();
    }

    /// Sets the wall clock ahead, or behind. The first call must come before the start.
    pub fn set_clock(&mut self, ahead_ms: i64) {
        let next = self.config.with_extension("next");
        std::fs::write(&next, ahead_ms.to_string()).unwrap();
        std::fs::rename(next, self.clock_offset.insert(self.config.with_extension("clock")))
            .unwrap();
    }

    pub fn start(&mut self) {
        self.start_by(anabranch::<&str>([]));
    }

    /// Starts the node as a process with a limit on open files and connections.
    pub fn start_with_files(&mut self, files: u32) {
        let limited = format!("ulimit -n {files} && exec anabranch \"$@\"");
        let mut shell = crate::tool("sh");
        shell.args(["-c", &limited, "sh"]);
        self.start_by(shell);
    }

    /// Starts the node with a command that has its own variables or output.
    pub fn start_by(&mut self, command: Command) {
        self.spawn(command);
        let ready =
            || run(["append", "probe", "Probed", "--endpoint", &self.endpoint]).status.success();
        eventually("the region takes appends", ready);
    }

    /// Starts the node, and does not wait for it.
    pub fn spawn(&mut self, mut command: Command) {
        if !command.get_envs().any(|(name, value)| name == "ANABRANCH_LOG_LEVEL" && value.is_some())
        {
            command.env("ANABRANCH_LOG_LEVEL", "warn");
        }
        let clock = self.clock_offset.as_deref();
        self.process = Some(Process::serve(&mut command, &self.config, clock).unwrap());
    }

    /// Returns the path of the configuration file.
    pub fn config(&self) -> String {
        self.config.display().to_string()
    }

    /// Returns the id of the running process.
    pub fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().0.id()
    }

    /// Sends a signal to the node.
    pub fn signal(&mut self, signal: Signal) {
        self.process.as_mut().unwrap().signal(signal).unwrap();
    }

    /// Returns the exit code, if the node has ended by itself.
    pub fn ended(&mut self) -> Option<i32> {
        self.process.as_mut().unwrap().0.try_wait().unwrap()?.code()
    }

    /// Kills the node, as a crash does.
    pub fn kill(&mut self) {
        drop(self.process.take().unwrap());
    }

    /// Sends SIGTERM, and returns the exit code.
    pub fn stop(&mut self) -> Option<i32> {
        self.process.take().unwrap().terminate().unwrap().code()
    }
}

pub fn terminate(process: Child) -> Option<i32> {
    Process(process).terminate().unwrap().code()
}

/// Makes certificates for regions of one node, and returns their configurations.
fn planned<const N: usize>(names: [&str; N]) -> (TempDir, [Config; N]) {
    let dir = tempdir().unwrap();
    certificates(dir.path(), &names.join(","));
    let plan = Plan::on_free_ports("test", dir.path(), &names.map(|name| (name, 1)));
    (dir, std::array::from_fn(|region| plan.config(region, 0)))
}

pub fn regions_down<const N: usize>(names: [&str; N]) -> (TempDir, [Region; N]) {
    let (dir, configs) = planned(names);
    let regions = configs.map(|config| Region::single(dir.path(), config));
    (dir, regions)
}

/// Starts the regions, and waits until each one has a direct link to all others.
pub fn start_linked(regions: &mut [Region]) {
    regions.iter_mut().for_each(Region::start);
    let others = regions.len() - 1;
    for region in regions {
        eventually("all links are direct", || {
            let listed = run(["regions", "list", "--config", &region.config()]);
            text(&listed.stdout).matches(" direct").count() == others
        });
    }
}

pub fn one_region() -> (TempDir, Region) {
    let (dir, [mut region]) = regions_down(["eu"]);
    region.start();
    (dir, region)
}

pub fn two_regions() -> (TempDir, [Region; 2]) {
    let (dir, mut regions) = two_regions_down();
    start_linked(&mut regions);
    (dir, regions)
}

pub fn two_regions_down() -> (TempDir, [Region; 2]) {
    regions_down(["eu", "us"])
}

/// Returns two regions, and the link that connects them.
pub fn two_linked_regions() -> (TempDir, [Region; 2], Link) {
    let (dir, mut regions, link) = two_linked_regions_down();
    start_linked(&mut regions);
    (dir, regions, link)
}

/// Does the same as [`two_linked_regions`], and does not start them.
pub fn two_linked_regions_down() -> (TempDir, [Region; 2], Link) {
    let (dir, mut configs) = planned(["eu", "us"]);
    let link =
        Link::between(configs.each_ref().map(|config| config.nodes[0].gossip.parse().unwrap()));
    for (config, end) in configs.iter_mut().zip(link.ends) {
        config.regions[0].gossip = vec![end.to_string()];
    }
    let regions = configs.map(|config| Region::single(dir.path(), config));
    (dir, regions, link)
}

/// Returns asia, eu and us, running.
pub fn three_regions() -> (TempDir, [Region; 3]) {
    let (dir, mut regions) = regions_down(["asia", "eu", "us"]);
    start_linked(&mut regions);
    (dir, regions)
}

fn history(dir: &Path, lines: usize) -> String {
    let text: String = (0..lines).map(line).collect();
    let path = dir.join("history.ndjson.zst");
    std::fs::write(&path, zstd::encode_all(text.as_bytes(), 3).unwrap()).unwrap();
    path.display().to_string()
}

/// Returns a line of a history file.
fn line(nth: usize) -> String {
    let region = ["eu", "us"][nth % 2];
    let stream = nth % 7;
    let time = 1_312_242_084 + nth;
    format!(
        r#"{{"region":"{region}","time":{time},"stream":"file-{stream}","type":"FileChanged","data":{{"nth":{nth}}}}}"#
    ) + "\n"
}

#[test]
fn two_regions_are_imported_into_compared_exported_and_restarted() {
    let (dir, mut regions) = two_regions();
    let [eu, us] = [&regions[0], &regions[1]].map(|region| region.endpoint.clone());
    let both = format!("{eu},{us}");
    let file = history(dir.path(), 2_000);

    let import = |at: &str, region: &str| {
        done(["import", &file, "--region", region, "--batch", "300", "--endpoint", at])
    };
    let said = |added, known| {
        format!(
            "{added} events added, {known} already there, 1000 skipped from other regions, up to line \
             2000\n"
        )
    };
    assert_eq!(import(&eu, "eu"), said(1000, 0));
    assert_eq!(import(&us, "us"), said(1000, 0));
    assert_eq!(import(&eu, "eu"), said(0, 1000));

    let verified = done(["verify", "--wait", "60", "--endpoint", &both]);
    assert!(verified.starts_with("equal: all "), "{verified}");
    let through_one = done(["verify", "--wait", "60", "--endpoint", &eu]);
    assert_eq!(through_one, verified, "one node asks the other region");
    let verified = done(["verify", "--wait", "60", "--json", "--endpoint", &both]);
    let verified: serde_json::Value = serde_json::from_str(&verified).unwrap();
    assert_eq!(verified["outcome"], "equal", "{verified}");
    let same =
        done(["verify", "--endpoint", &format!("{eu},{}", eu.replace("127.0.0.1", "localhost"))]);
    assert!(same.contains("note: eu ("), "{same}");

    // Both regions export the same file in global order, once all events are final.
    let export = |at: &str| done(["export", "-", "--order", "global", "--endpoint", at]);
    let imported = |exported: &str| {
        exported.lines().filter(|line| line.contains("FileChanged")).map(str::to_owned).collect()
    };
    let mut exported: [Vec<String>; 2] = Default::default();
    eventually("both regions export all of it", || {
        exported = [imported(&export(&eu)), imported(&export(&us))];
        exported.iter().all(|lines| lines.len() == 2_000)
    });
    assert_eq!(exported[0], exported[1]);
    assert!(exported[0].iter().any(|line| line.contains(r#""data":{"nth":1999}"#)));

    done(["conflicts", "policy", "file", "keep-all", "--endpoint", &eu]);
    let refused = run(["append", "file-0", "X", "--expect", "none", "--endpoint", &eu]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(text(&refused.stderr).contains("nothing was written: file-0 is at revision"));

    let status = done(["status", "--endpoint", &both]);
    assert!(status.contains("eu, node 1") && status.contains("us, node 1"), "{status}");

    assert_eq!(regions[0].stop(), Some(0), "SIGTERM drains the node");
    regions[0].start();
    let newest = done([
        "read",
        "--stream",
        "file-0",
        "--backwards",
        "--limit",
        "1",
        "--json",
        "--endpoint",
        &eu,
    ]);
    assert!(newest.contains(r#""type":"FileChanged""#), "{newest}");
    let verified = done(["verify", "--wait", "60", "--endpoint", &both]);
    assert!(verified.starts_with("equal: all "), "{verified}");
}

#[test]
fn a_cursor_file_continues_where_the_last_run_ended() {
    let (dir, regions) = two_regions();
    let at = regions[0].endpoint.clone();
    let cursor = dir.path().join("cursor").display().to_string();
    for nth in 1..=3 {
        let data = format!(r#"{{"nth":{nth}}}"#);
        done(["append", "s-1", "Added", "--data", &data, "--endpoint", &at]);
    }
    let next = || {
        done([
            "subscribe",
            "--stream",
            "s-1",
            "--limit",
            "1",
            "--json",
            "--cursor-file",
            &cursor,
            "--endpoint",
            &at,
        ])
    };
    for nth in 1..=3 {
        let printed = next();
        assert!(printed.contains(&format!(r#""data":{{"nth":{nth}}}"#)), "{printed}");
    }
}

#[test]
fn a_data_folder_of_another_node_is_refused() {
    let (dir, mut regions) = two_regions();
    assert_eq!(regions[0].stop(), Some(0));
    let output = anabranch(["serve", "--cluster", "other", "--config"])
        .arg(dir.path().join("eu.toml"))
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    let said = text(&output.stderr);
    assert!(
        said.contains("belongs to cluster test, but the configuration says cluster other"),
        "{said}"
    );
}

#[test]
fn a_test_sets_the_clock_of_a_running_node_off() {
    let (dir, [mut eu, _down]) = two_regions_down();
    let file = dir.path().join("offset");
    let hour_ms = 3_600_000;
    std::fs::write(&file, format!("-{hour_ms}")).unwrap();
    eu.clock_offset = Some(file.clone());
    eu.start();
    let append = || run(["append", "s-1", "Added", "--json", "--endpoint", &eu.endpoint]);
    let told: serde_json::Value = serde_json::from_slice(&append().stdout).unwrap();
    // A node only accepts a clock that jumps ahead if another region confirms it. There is none.
    std::fs::write(&file, "0").unwrap();
    let now = file.metadata().unwrap().modified().unwrap();
    let now_ms = now.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() as i64;
    // File times come from a clock that is up to one tick behind.
    let tick_ms = 10;
    let behind_ms = now_ms + tick_ms - told["unix_ms"].as_i64().unwrap();
    assert!((hour_ms..hour_ms + 60_000).contains(&behind_ms), "{behind_ms}");
    eventually("a clock that jumped is not believed", || {
        let output = append();
        let said = text(&output.stderr);
        assert!(output.status.success() || said.contains("jumped ahead by"), "{said}");
        output.status.code() == Some(1)
    });
}

#[test]
fn a_file_that_has_grown_is_imported_with_any_size_of_batch() {
    let (dir, region) = one_region();
    let at = &region.endpoint;
    let file = dir.path().join("growing.ndjson");
    let write = |lines: std::ops::Range<usize>| {
        std::fs::write(&file, lines.map(line).collect::<String>()).unwrap();
    };
    let import = |flags: &[&str]| {
        let file = file.display().to_string();
        let import = ["import", &file, "--json", "--endpoint", at];
        let tally = done(import.iter().chain(flags).copied());
        let tally: serde_json::Value = serde_json::from_str(&tally).unwrap();
        ["added", "known", "last_line"].map(|key| tally[key].as_u64().unwrap())
    };
    write(0..250);
    assert_eq!(import(&["--batch", "100"]), [250, 0, 250]);
    write(0..390);
    assert_eq!(import(&["--batch", "100"]), [140, 250, 390], "the last batch was half there");
    assert_eq!(import(&["--batch", "100"]), [0, 390, 390]);
    assert_eq!(import(&["--batch", "37"]), [0, 390, 390], "all of it, in other batches");
    write(0..400);
    assert_eq!(import(&["--from-line", "391"]), [10, 0, 400]);
    let exported = done(["export", "-", "--endpoint", at]);
    assert_eq!(exported.lines().filter(|line| line.contains("FileChanged")).count(), 400);
}

#[test]
fn what_was_exported_is_imported_whole() {
    let (dir, region) = one_region();
    let at = &region.endpoint;
    let full = "x".repeat(16 * 1024 - "note".len());
    let note = |value: &str| format!(r#""metadata":{{"note":"{value}"}}"#);
    let line = |data: &str, metadata: &str| {
        format!(
            r#"{{"region":"mars","time":7,"stream":"s-1","type":"T","data":{data},{metadata}}}"#
        )
    };
    let text = [line("null", &note("")), line("1", &note(&full)), line("2", &note("short"))];
    let first = dir.path().join("first.ndjson");
    std::fs::write(&first, text.join("\n")).unwrap();
    let import = |file: &Path| done(["import", &file.display().to_string(), "--endpoint", at]);
    let said = import(&first);
    assert!(said.contains("3 events added"), "{said}");
    assert!(
        said.ends_with("; 1 without their time and region, because their metadata is full\n"),
        "{said}"
    );
    let second = dir.path().join("second.ndjson");
    let export = |file: &Path| {
        done(["export", &file.display().to_string(), "--json", "--endpoint", at]);
        let text = std::fs::read_to_string(file).unwrap();
        text.lines().filter(|line| line.contains("s-1")).map(str::to_owned).collect::<Vec<_>>()
    };
    let exported = export(&second);
    assert_eq!(exported.len(), 3);
    assert!(exported[0].contains(r#""region":"mars","time":7,"#), "{}", exported[0]);
    assert!(exported[0].contains(r#""data":null"#) && exported[1].contains(&full));
    // An exported event is known by its id, on any line.
    std::fs::write(&second, format!("\n{}", exported[1..].join("\n"))).unwrap();
    let said = import(&second);
    assert!(said.starts_with("0 events added, 2 already there"), "{said}");
    std::fs::write(&second, exported[0].replace("null", "0")).unwrap();
    let import = format!("import {}", second.display());
    crate::lifecycle::refused(&region, &import, "line 1: another event of s-1 has its id");
}

#[test]
fn a_subscriber_that_is_terminated_has_saved_its_cursor() {
    let (dir, region) = one_region();
    let at = &region.endpoint;
    let cursor = dir.path().join("cursor").display().to_string();
    let append = |nth: usize| {
        let data = format!(r#"{{"nth":{nth}}}"#);
        done(["append", "s-1", "Added", "--data", &data, "--endpoint", at]);
    };
    append(1);
    let subscribe = ["subscribe", "--stream", "s-1", "--json", "--cursor-file", &cursor];
    let mut command = anabranch(subscribe.iter().chain(&["--endpoint", at]));
    let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut printed = BufReader::new(process.stdout.take().unwrap()).lines();
    assert!(printed.next().unwrap().unwrap().contains(r#""nth":1"#));
    assert_eq!(terminate(process), Some(0));
    append(2);
    let rest = done(subscribe.iter().chain(&["--limit", "1", "--endpoint", at]));
    assert!(rest.contains(r#""nth":2"#), "{rest}");

    let nowhere = dir.path().join("no/cursor").display().to_string();
    let refused = run(["subscribe", "--all", "--cursor-file", &nowhere, "--endpoint", at]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(refused.stdout.is_empty(), "found before anything is printed");
}

#[test]
fn members_can_only_be_changed_with_a_certificate_of_the_region() {
    let (dir, region) = one_region();
    let config = region.config.display().to_string();
    let members =
        |flags: &[&str]| run(["members", "--config", &config].iter().chain(flags).copied());
    for flags in [&["--json"][..], &["--json", "--voters", "1"]] {
        let output = members(flags);
        assert!(output.status.success(), "{}", text(&output.stderr));
        let shown: serde_json::Value = serde_json::from_str(&text(&output.stdout)).unwrap();
        assert_eq!((&shown["region"], &shown["leader"]), (&"eu".into(), &1.into()));
        assert_eq!(shown["nodes"][0]["voter"], true);
    }
    // This certificate has the same authority, but belongs to another region.
    certificates(dir.path(), "us");
    let foreign = std::fs::read_to_string(&region.config).unwrap();
    let foreign = foreign.replace("eu.pem", "us.pem").replace("eu-key", "us-key");
    std::fs::write(&region.config, foreign).unwrap();
    for flags in [&["--voters", "1"][..], &[]] {
        let refused = members(flags);
        assert_eq!(refused.status.code(), Some(1), "{flags:?}");
        let said = text(&refused.stderr);
        let why = "the certificate belongs to region us, but this node belongs to region eu";
        assert!(said.contains(why), "{said}");
    }
}

#[test]
fn an_append_says_where_it_is_and_only_goes_to_one_region() {
    let (_dir, regions) = two_regions();
    let [eu, us] = [&regions[0], &regions[1]].map(|region| region.endpoint.clone());
    let append = |flags: &[&str]| {
        run(["append", "s-1", "T", "--endpoint", &eu].iter().chain(flags).copied())
    };
    let text_of = |output: &std::process::Output| text(&output.stdout);
    assert!(text_of(&append(&[])).trim_end().ends_with(", in 1 region"));
    assert!(text_of(&append(&["--regions", "2", "--within", "60"])).contains("in 2 regions"));
    let asked = Instant::now();
    append(&["--regions", "2", "--within", "0"]);
    assert!(
        asked.elapsed() < Duration::from_secs(8),
        "0 seconds must not mean the whole time limit"
    );

    let both = format!("{eu},{us}");
    let refused = run(["append", "s-1", "T", "--endpoint", &both]);
    assert_eq!(refused.status.code(), Some(2));
    let said = text(&refused.stderr);
    assert!(said.contains("nodes of two regions") && said.contains("of us"), "{said}");

    let wild = "\u{1b}[2Jfake\nline";
    assert!(append(&["--data", wild, "--content-type", ""]).status.success());
    let read = done(["read", "--stream", "s-1", "--endpoint", &eu]);
    assert_eq!(read.lines().count(), 4, "{read}");
    assert!(read.contains(r"\u{1b}[2Jfake\nline"), "{read}");
    let read = done([
        "read",
        "--stream",
        "s-1",
        "--json",
        "--backwards",
        "--limit",
        "1",
        "--endpoint",
        &eu,
    ]);
    let event: serde_json::Value = serde_json::from_str(&read).unwrap();
    assert_eq!(event["metadata"], serde_json::json!({}));
}

#[test]
fn an_export_ends_quietly_when_its_reader_has_seen_enough() {
    let (_dir, region) = one_region();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = anabranch(["export", "-", "--endpoint", &region.endpoint]);
    let output = command.stdout(writer).output().unwrap();
    assert!(output.status.success(), "{:?}", output.status);
    assert_eq!(text(&output.stderr), "");
}
