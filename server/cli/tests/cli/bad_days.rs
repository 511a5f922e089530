//! Tests of the commands that an operator needs when something is wrong.

use std::net::TcpListener;
use std::path::Path;
use std::process::Output;

use crate::region::{eventually, one_region, two_regions_down};
use crate::{done, text};

/// Pages of docs/runbooks whose commands are tested here.
const PAGES: [&str; 4] = ["damaged-record", "node-hangs", "open-files", "region-silent"];

/// Runs the binary, which must end within a minute.
fn ends(args: &[&str]) -> Output {
    let output = crate::tool("timeout").args(["60", "anabranch"]).args(args).output().unwrap();
    assert_ne!(output.status.code(), Some(124), "{args:?} does not end");
    output
}

#[test]
fn members_can_be_shown_and_changed_while_a_node_hangs() {
    let (dir, region) = one_region();
    // This port accepts connections but never answers, like a process that is frozen.
    let hangs = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = hangs.local_addr().unwrap();
    let config = std::fs::read_to_string(dir.path().join("eu.toml")).unwrap();
    let first =
        format!("[[nodes]]\nid = 2\napi = \"{at}\"\nraft = \"{at}\"\ngossip = \"{at}\"\n\n");
    let operator = dir.path().join("operator.toml");
    std::fs::write(&operator, config.replacen("[[nodes]]", &(first + "[[nodes]]"), 1)).unwrap();
    let operator = operator.display().to_string();
    for change in [&[][..], &["--voters", "1"]] {
        let output = ends(&[&["members", "--json", "--config", &operator][..], change].concat());
        let shown: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(shown["leader"], 1, "{change:?}: {}", text(&output.stderr));
    }
    let both = format!("http://{at},{}", region.endpoint);
    let status = ends(&["status", "--endpoint", &both]);
    assert_eq!(status.status.code(), Some(1));
    assert!(text(&status.stdout).contains("eu, node 1"), "{}", text(&status.stdout));
    let said = text(&status.stderr);
    assert!(said.contains(&format!("{at}: no answer within 5s")), "{said}");
    let members = ends(&["members", "--endpoint", &both]);
    assert!(members.status.success(), "{}", text(&members.stderr));
}

#[test]
fn status_names_a_silent_region_and_the_regions_that_the_order_waits_for() {
    let (_dir, [mut eu, _us]) = two_regions_down();
    eu.start();
    let mut status = String::new();
    eventually("the first attempt to reach us has failed", || {
        status = done(["status", "--endpoint", &eu.endpoint]);
        status.contains("problem of us: not heard since 2")
    });
    assert!(status.contains("waits for us\n"), "{status}");
    assert!(status.contains("the global order waits for it"), "{status}");
    assert!(status.contains("region-silent.md"), "{status}");
}

#[test]
fn a_node_with_many_segments_starts_and_serves_though_it_may_open_few_files() {
    const SEGMENTS: usize = 260;
    const FILES: u32 = 200;
    let (dir, mut region) = one_region();
    assert_eq!(region.stop(), Some(0));
    let config = dir.path().join("eu.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&config, text + "[log]\nsegment-size = \"64KiB\"\n").unwrap();
    region.start_with_files(FILES);
    // A segment has no room for two of them.
    let data = "x".repeat(40_000);
    let line = |nth: usize| {
        format!(r#"{{"region":"eu","time":{nth},"stream":"s-{nth}","type":"T","data":"{data}"}}"#)
    };
    let history = dir.path().join("history.ndjson");
    std::fs::write(&history, (0..SEGMENTS).map(|nth| line(nth) + "\n").collect::<String>())
        .unwrap();
    let history = history.display().to_string();
    done(["import", &history, "--batch", "1", "--endpoint", &region.endpoint]);
    let segments = std::fs::read_dir(dir.path().join("data-eu/shard-0/log")).unwrap();
    let is_segment = |name: &str| name.ends_with(".seg");
    let segments =
        segments.filter(|file| is_segment(&file.as_ref().unwrap().file_name().to_string_lossy()));
    assert!(segments.count() >= SEGMENTS);
    assert_eq!(region.stop(), Some(0));
    region.start_with_files(FILES);
    let read = ["read", "--all", "--type", "T", "--json", "--endpoint", &region.endpoint];
    assert_eq!(done(read).lines().count(), SEGMENTS);
}

#[test]
fn the_commands_of_the_pages_run_as_printed() {
    let (dir, region) = one_region();
    let config = dir.path().join("eu.toml");
    for page in PAGES {
        let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/runbooks").join(page);
        let text_of = std::fs::read_to_string(page.with_extension("md")).unwrap();
        let blocks = text_of.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap());
        let lines = blocks.flat_map(str::lines).map(str::trim);
        let commands = lines.filter(|line| line.starts_with("anabranch "));
        let commands: Vec<_> = commands.collect();
        assert!(!commands.is_empty(), "{page:?}");
        for command in commands {
            let mut shell = crate::tool("sh");
            shell.args(["-c", command]).current_dir(dir.path());
            shell.env("ANABRANCH_ENDPOINT", &region.endpoint).env("ANABRANCH_CONFIG", &config);
            let output = shell.output().unwrap();
            assert!(output.status.success(), "{command}: {}", text(&output.stderr));
        }
    }
}
