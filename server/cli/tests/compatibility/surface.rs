//! Finds out what a binary offers, mostly by running it.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Deserializer, Value};

use crate::facts::Facts;
use crate::folders::{QUESTIONS, as_asked};
use crate::site::Site;

/// Questions whose answers change from run to run.
const REPORTS: [&str; 6] = [
    "status --json",
    "members --json",
    "regions list --config eu.toml --json",
    "aggregate list --json",
    "groups list --json",
    "groups describe billing --json",
];

/// Settings of a filled site.
const SETTINGS: [&str; 5] = [
    "log.segment-size = '64KiB'\n",
    "log.reserve-size = '64KiB'\n",
    "access.enabled = false\n",
    "master-key-file = 'master.key'\n",
    "listen.console = '$CONSOLE'\n",
];

/// Returns the arguments of all commands, with their variables, defaults and possible values.
pub fn flags() -> Facts {
    let mut facts = Facts::default();
    // The binary's own help wraps.
    let mut all = anabranch_cli::definition().term_width(0);
    all.build();
    let mut commands = vec![String::new()];
    while let Some(command) = commands.pop() {
        let subject = format!("anabranch{command}");
        // Long flags have their text on the next line.
        let found = command.split_whitespace().try_fold(&all, clap::Command::find_subcommand);
        let help = found.unwrap().clone().render_help().to_string().replace("\n          ", "  ");
        let mut heading = "";
        let mut arguments = 0;
        for line in help.lines() {
            let Some(row) = line.strip_prefix("  ").map(str::trim) else {
                heading = line;
                if line.starts_with("Usage:") {
                    let required = line.split(' ').filter(|word| word.starts_with('<'));
                    let required = required.filter(|word| !word.contains(">|"));
                    // Each fact is an upper bound: a command may come to require fewer arguments.
                    let count = required.count();
                    for bound in count..=count.max(4) {
                        facts.add(&subject, format!("requires={bound}"));
                    }
                }
                continue;
            };
            let (names, text) = row.split_once("  ").unwrap_or((row, ""));
            if heading == "Commands:" && names != "help" {
                commands.push(format!("{command} {names}"));
            } else if heading == "Arguments:" {
                arguments += 1;
                facts.add(&subject, format!("#{arguments}"));
                add_notes(&mut facts, &subject, &format!("#{arguments}"), text);
            } else if let Some(long) = names.split(' ').find(|name| name.starts_with("--")) {
                // A flag with an optional value also works without one.
                if let Some((bare, _)) = long.split_once('[') {
                    facts.add(&subject, bare);
                }
                facts.add(
                    &subject,
                    format!("{long}{}", if names.contains(" <") { "=" } else { "" }),
                );
                if let Some((short, _)) = names.split_once(", ") {
                    facts.add(&subject, format!("{long}/{short}"));
                }
                add_notes(&mut facts, &subject, long, text);
            }
        }
    }
    facts
}

fn add_notes(facts: &mut Facts, subject: &str, name: &str, text: &str) {
    for (note, opening, end) in
        [("env", "[env: ", '='), ("default", "[default: ", ']'), ("may", "[possible values: ", ']')]
    {
        let Some((_, rest)) = text.split_once(opening) else { continue };
        for value in rest.split(end).next().unwrap().split(", ") {
            facts.add(subject, format!("{name}/{note}={value}"));
        }
    }
}

/// Returns all keys, and the values that a minimal file gives them.
pub fn configuration(site: &Site) -> Facts {
    let mut facts = Facts::default();
    let mut sections = vec![String::new()];
    while let Some(section) = sections.pop() {
        // The refusal of an unknown key lists the known ones. A section is a table, a list of them or a map of them.
        let headings = [format!("[{section}]"), format!("[[{section}]]"), format!("[{section}.a]")];
        let known = headings.iter().find_map(|heading| {
            let heading = if section.is_empty() { "" } else { heading };
            fs::write(site.path("probe.toml"), format!("{heading}\nprobe = 1")).unwrap();
            let refusal = site.run("serve --check --config probe.toml").unwrap_err();
            let known = refusal.split_once("unknown field `probe`")?.1.to_owned();
            Some((heading.trim_matches(['[', ']']), known))
        });
        let Some((table, known)) = known else { continue };
        for key in known.split('`').skip(1).step_by(2) {
            facts.add(&format!("keys of [{section}]"), key);
            sections.push(format!("{table}.{key}").trim_start_matches('.').to_owned());
        }
    }
    // The default is the memory of the machine, and other sizes follow it. So all records are made with this one.
    site.configure("memory = \"24102MiB\"\n");
    let effective: toml::Table = site.done("serve --check --config eu.toml").parse().unwrap();
    let tables = effective.iter().filter_map(|(name, value)| Some((&**name, value.as_table()?)));
    for (section, table) in tables.chain([("", &effective)]) {
        for (key, value) in table.iter().filter(|(_, value)| !value.is_table() && !value.is_array())
        {
            facts.add(&format!("values of [{section}]"), format!("{key}={value}"));
        }
    }
    facts
}

/// Runs `fill.txt`, and returns the shapes of the JSON that it prints.
pub fn fill(site: &mut Site) -> Facts {
    let settings = SETTINGS.concat();
    site.configure(&settings);
    fs::write(site.path("settings"), settings).unwrap();
    let history = r#"{"region":"eu","time":7,"stream":"old-1","type":"Imported","data":1}"#;
    fs::write(site.path("history.ndjson"), history).unwrap();
    fs::write(site.path("hooks.ndjson"), include_str!("hooks.ndjson")).unwrap();
    let mut facts = Facts::default();
    for line in include_str!("fill.txt").lines() {
        match line.split_once(' ').unwrap() {
            ("#", _) => {}
            ("start", name) => site.start(name),
            ("stop", name) => site.end(name, "TERM"),
            _ => add_output(&mut facts, site, line),
        }
    }
    facts
}

/// Returns the shapes of the answers of a filled site, and its metrics with their types and labels.
pub fn outputs(site: &Site) -> Facts {
    let mut facts = Facts::default();
    QUESTIONS.iter().chain(&REPORTS).for_each(|line| add_output(&mut facts, site, line));
    let mut page = String::new();
    if let Ok(mut console) = TcpStream::connect(site.addresses["eu"][3]) {
        console.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
        console.read_to_string(&mut page).unwrap();
    }
    let mut metric = "";
    for line in page.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|it| it.split_once(' ')) {
            metric = name;
            facts.add(metric, kind);
        } else if let Some((_, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            for (label, _) in labels.split("\",").filter_map(|pair| pair.split_once('=')) {
                facts.add(metric, format!("{{{label}}}"));
            }
        }
    }
    facts
}

fn add_output(facts: &mut Facts, site: &Site, line: &str) {
    let output = site.done(&as_asked(line));
    for value in Deserializer::from_str(&output).into_iter::<Value>().map_while(Result::ok) {
        facts.add_shape(line, "", &value);
    }
}
