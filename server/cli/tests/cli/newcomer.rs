//! Follows the documentation as a new user would: starts `anabranch dev`, and runs the commands of the pages.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use anabranch_local::Process;

use crate::page::{run_block, run_page};
use crate::region::eventually;
use crate::{anabranch, done, run, text};

/// Regions that keep running. Each test has ports of its own, above those of all other tests.
pub struct Dev {
    process: Process,
    /// Lines that it prints for another terminal.
    pub exports: String,
    /// Commands that it suggests, as a block of a page.
    suggested: String,
}

impl Dev {
    pub fn start(args: &[&str]) -> Self {
        let mut process = anabranch(args).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut dev =
            Self { process: Process(process), exports: String::new(), suggested: String::new() };
        loop {
            let line = lines.next().expect("it keeps running").unwrap();
            match line.split_whitespace().next() {
                Some("export") => dev.exports += &format!("{line}\n"),
                Some("anabranch") => dev.suggested += &format!("$ {}\n…\n", line.trim()),
                Some("Ctrl-C") => return dev,
                _ => {}
            }
        }
    }

    /// Returns the number of direct links. Each one is counted at both ends.
    fn direct_links(&self) -> usize {
        let script = format!(
            "{}for at in $(dirname $ANABRANCH_CONFIG)/*-1.toml; do anabranch regions list --config $at; done",
            self.exports
        );
        let output = crate::tool("sh").args(["-c", &script]).output().unwrap();
        text(&output.stdout).matches(" direct").count()
    }

    /// Stops the regions like Ctrl-C, and returns the exit code.
    fn stop(self) -> Option<i32> {
        self.process.terminate().unwrap().code()
    }
}

/// Pages, each with the number of its commands. `scripts/manual.py` runs the code of the clients.
const PAGES: [(&str, usize); 6] = [
    ("docs/start/tutorial.md", 5),
    ("docs/model/aggregates.md", 20),
    ("docs/model/homes.md", 8),
    ("docs/model/invariants.md", 19),
    ("docs/model/dynamic-consistency-boundaries.md", 10),
    ("docs/operate/traces.md", 2),
];

fn follow(dev: Dev, pages: impl Iterator<Item = (&'static str, usize)>) {
    assert_eq!(run_block(&dev.suggested, &dev.exports), 4);
    let dir = tempfile::tempdir().unwrap();
    let session = dir.path().join("session");
    // The node may be a follower, which applies an append a moment after it has answered. A
    // person is slower than that.
    let exports = format!("{}export ANABRANCH_SESSION='{}'\n", dev.exports, session.display());
    // The page on conditions is written for one region.
    for category in ["student", "course"] {
        run_block(&format!("$ anabranch conflicts policy {category} keep-all\n…"), &exports);
    }
    for (page, commands) in pages {
        // After `dev heal`, events may go through a third region for a moment. Homes need the direct links.
        eventually("all links are direct", || dev.direct_links() == 6);
        assert!(run_page(page, &exports) >= commands, "{page}");
    }
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn the_documentation_can_be_followed_in_the_demo() {
    follow(
        Dev::start(&["demo", "--serve", "--seconds", "1", "--port", "20000"]),
        PAGES.into_iter(),
    );
}

#[test]
fn the_documentation_can_be_followed_backwards_in_three_regions_of_dev() {
    let dev = Dev::start(&["dev", "--regions", "3", "--port", "20300"]);
    let status = || {
        done([
            "status",
            "--endpoint",
            "http://127.0.0.1:20301,http://127.0.0.1:20311,http://127.0.0.1:20321",
        ])
    };
    refused(&["dev", "cut", "mars", "--port", "20300"], "the regions are eu, us, asia");
    done(["dev", "cut", "eu", "us", "--port", "20300"]);
    eventually("eu reaches us through asia", || {
        done(["append", "ping-1", "Sent", "--endpoint", "http://127.0.0.1:20401"]);
        status().contains("relayed")
    });
    follow(dev, PAGES.into_iter().rev());
}

#[test]
fn a_region_of_dev_can_be_killed_started_and_sealed() {
    let dev = Dev::start(&["dev", "--regions", "3", "--port", "22200"]);
    // A new topic needs all regions, and a test creates one at once.
    assert_eq!(dev.direct_links(), 6);
    refused(&["dev", "kill", "mars", "--port", "22200"], "the regions are eu, us, asia");
    refused(&["dev", "remove", "asia", "--port", "22200"], "asia");
    refused(&["dev", "rebuild", "asia", "--port", "22200"], "asia is not removed");
    assert_eq!(run_page("docs/start/local-regions.md", &dev.exports), 13);
    assert_eq!(dev.stop(), Some(0));
}

fn refused(args: &[&str], words: &str) {
    let output = run(args);
    let said = text(&output.stderr);
    assert!(
        !output.status.success() && said.contains(words) && said.lines().count() == 1,
        "{said}"
    );
}

#[test]
fn one_node_keeps_its_events_in_a_folder_and_says_what_is_in_its_way() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    let args = ["dev", "--port", "20600", "--data", data];
    refused(&["dev", "heal", "--port", "20600"], "no regions run at port 20600");
    let dev = Dev::start(&args);
    assert_eq!(run_block(&dev.suggested, &dev.exports), 3);
    refused(&["dev", "--port", "20600"], "port 20600 is in use");
    refused(&["dev", "cut", "eu", "--port", "20600"], "one region has no links");
    assert_eq!(dev.stop(), Some(0));

    refused(&["dev", "--port", "20700", "--data", data], "the same --regions, --shards and --port");
    // The manual lets users add this key.
    let file = dir.path().join("eu-1.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("learner = false\n{text}")).unwrap();
    let dev = Dev::start(&args);
    run_block("$ anabranch read --stream order-1\n…tea…", &dev.exports);
}

#[test]
fn the_file_of_dev_gets_the_login_and_the_master_key_of_a_later_start() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    let args = ["dev", "--port", "20800", "--data", data];
    assert_eq!(Dev::start(&args).stop(), Some(0));
    let dev = Dev::start(&[&args[..], &["--master-key"]].concat());
    run_block(
        "$ anabranch append user-1 Named --subject ada --data 1\n…\n$ anabranch keys save saved.keys\nkeys in saved.keys: 1",
        &dev.exports,
    );
    assert_eq!(dev.stop(), Some(0));
    assert_eq!(Dev::start(&[&args[..], &["--login"]].concat()).stop(), Some(0));

    let _served =
        Process::serve(&mut anabranch::<&str>([]), &dir.path().join("eu-1.toml"), None).unwrap();
    let ca = format!("{data}/certs/ca.pem");
    eventually("a stranger is refused", || {
        let read = |at: &str| run(["read", "--stream", "user-1", "--ca", &ca, "--endpoint", at]);
        assert!(!read("http://127.0.0.1:20801").status.success(), "everybody can read");
        text(&read("https://127.0.0.1:20801").stderr).contains("log in")
    });
}
