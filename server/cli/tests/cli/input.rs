//! Files and values as people save and type them.

use std::io::Write;
use std::process::{Command, Stdio};

use anabranch_client::{EventId, event};

use crate::groups::client;
use crate::lifecycle::{at, refused};
use crate::region::{Region, one_region};
use crate::{anabranch, certificates, text, write_config};

/// Runs a command with this standard input, and returns all that it has said.
fn feed(command: &mut Command, input: impl AsRef<[u8]>) -> String {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input.as_ref()).unwrap();
    let output = child.wait_with_output().unwrap();
    text(&output.stdout) + &text(&output.stderr)
}

#[track_caller]
fn says(region: &Region, command: &str, input: impl AsRef<[u8]>, words: &str) {
    let said =
        feed(anabranch(command.split(' ')).env("ANABRANCH_ENDPOINT", &region.endpoint), &input);
    assert!(said.contains(words), "{said}\n{}", String::from_utf8_lossy(input.as_ref()));
}

/// Returns a text as Windows PowerShell saves it.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}")
        .replace('\n', "\r\n")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packer.write_all(bytes).unwrap();
    packer.finish().unwrap()
}

#[test]
fn the_same_events_add_nothing_however_they_are_saved_and_stay_deleted() {
    let (_dir, region) = one_region();
    for (stream, given, cells) in
        [("a-1", r#""region":"us","time":1425888000,"#, "us;2015-03-09 08:00"), ("a-2", "", ";")]
    {
        let one = format!(
            r#"{{{given}"stream":"{stream}","type":"T","data":{{"a":"é🙂}}","b":1}},"metadata":{{"v":2}}}}"#
        );
        let lines = format!("{one}\n{one}\n");
        let indented = format!("{:#}", one.parse::<serde_json::Value>().unwrap());
        let row = format!(r#"{cells};{stream};T;"{{""b"": 1, ""a"": ""é🙂}}""}}";{{"v":"2"}}"#);
        let table = format!("Orders\n\nRegion;Time;Stream;Type;Data;Metadata\n{row}\n;;;\n{row}");
        let forms = [
            format!("\u{feff}\r\n{one}\r\n\r\n{one}").into_bytes(),
            [gzip(one.as_bytes()), gzip(one.as_bytes())].concat(),
            gzip(&utf16(&lines)),
            format!("[{indented},\n{one}]").into(),
            utf16(&table.replace(';', "\t")),
            table.into(),
        ];
        says(&region, "import -", &lines, "2 events added");
        let known = |form: &[u8]| says(&region, "import -", form, "0 events added, 2 already");
        known(lines.replace('é', r"\u00e9").replace(":1}", ":1.0}").as_bytes());
        known(lines.replace(":2}", r#":2.0},"ms":0.0"#).as_bytes());
        let data = r#"{"a":"é🙂}","b":1}"#;
        known(lines.replace(data, &serde_json::Value::from(data).to_string()).as_bytes());
        forms.iter().for_each(|form| known(form));
        at(&region, &format!("delete {stream}"));
        forms.iter().for_each(|form| known(form));
        says(&region, "import -", lines + &one, "1 events added, 2 already");
    }
    assert!(at(&region, "read --stream a-2 --from 2020-01-01").contains('é'));
}

#[test]
fn a_deleted_event_does_not_come_back_with_other_digits() {
    let (dir, region) = one_region();
    let line = |stream: &str, time: u64, number: &str| {
        format!(
            r#"{{"region":"eu","time":{time},"stream":"{stream}","type":"T","data":[{number}]}}"#
        )
    };
    let future = 4_000_000_000;
    for (stream, time, number) in [("a-1", 7, "1.5"), ("a-2", 7, "1.500"), ("a-3", future, "1.50")]
    {
        says(&region, "import -", line(stream, time, number), "1 events added");
        at(&region, &format!("delete {stream}"));
    }
    says(&region, "import -", line("a-1", 7, "15e-1"), "0 events added, 1 already");
    for (stream, time) in [("a-2", 7), ("a-3", future)] {
        let grown = line(stream, time, "1.5") + &line(stream, 8, "2");
        let file = dir.path().join("grown.ndjson");
        std::fs::write(&file, &grown).unwrap();
        let said = at_terminal(&region.endpoint, &format!("import {}", file.display()), "");
        assert!(said.contains("spelled differently; nothing was imported"), "{said}");
        says(&region, "import - --purged skip", &grown, "1 events added, 1 already");
    }
    assert!(!at(&region, "read --category a").contains("[1.5"));
    says(&region, "import -", line("a-2", future, "3"), "1 events added");
    says(&region, "import - --purged add", line("a-2", 9, "4"), "1 events added");
    says(&region, "import -", line("a-2", 10, "5"), "1 events added");
}

#[tokio::test]
async fn new_events_are_not_taken_for_old_ones() {
    let (_dir, region) = one_region();
    let own = |id| event("T").payload("1").id(EventId(u128::to_be_bytes(id)));
    let client = client("eu", &region);
    client.append("a-1", own(1)).await.unwrap();
    says(&region, "import -", "stream,type,data\na-1,T,1\na-1,T,2", "2 events added");
    let other = "stream,type,data\na-1,T,3\na-1,T,1";
    says(&region, "import -", other, "line 3: has neither time nor id");
    says(&region, "import - --skip-equal", other, "1 events added, 1 already");

    // Release 0.2 has given this id to the first line, whatever its milliseconds were.
    let old = own(0xf86129730626ef4470c45b7e720165fc).happened_ms(7_500).metadata("$region", "eu");
    client.append("b-1", old).await.unwrap();
    let line =
        |ms| format!(r#"{{"region":"eu","time":7,"ms":{ms},"stream":"b-1","type":"T","data":1}}"#);
    for (ms, added) in [(500, 0), (0, 1), (1, 1), (0, 0), (1, 0)] {
        says(&region, "import -", line(ms), &format!("{added} events added"));
    }
    at(&region, "delete b-1");
    says(&region, "import -", line(500), "0 events added");
}

#[test]
fn a_bad_line_is_named_and_nothing_is_written() {
    let (_dir, region) = one_region();
    let schema = utf16(r#"{"types":{"T":{"type":"string","format":"email"}}}"#);
    says(&region, "schemas set typed -", schema, "`format` is not checked");
    at(&region, "append closed-1 T");
    at(&region, "delete closed-1 --tombstone");
    let id = "7".repeat(32);
    let good = format!("stream,type,data,time,id\r\na-1,T,1,,{id}\r\n");
    for (row, words) in [
        ("typed-1,T,1", "data: T of category typed"),
        ("closed-1,T,1", "stream: closed-1 is closed"),
        (&format!("a-1,T,2,,{id}"), "id: belongs to another event"),
        ("a-1,T,tea", "data: `tea` is not valid JSON"),
        ("a-1,T,1,01/02/2024", "time: `01/02/2024` is not clear"),
        ("a-1,T,1,1.43E+09", "time: `1.43E+09` is not clear"),
        ("a-1,T,1,20150310", "time: 20150310 may be a day"),
        ("a-1,T,1,,,5", "column 6 has a value"),
    ] {
        says(&region, "import - --batch 1", format!("{good}{row}"), &format!("line 3: {words}"));
    }
    let one = r#"{"stream":"a-1","type":"T","data":1}"#;
    for (file, words) in [
        ([good.as_bytes(), b"a-\xe9,T,1"].concat(), "line 3: is neither UTF-8"),
        ([utf16(&good), vec![0, 0xd8]].concat(), "line 3: is neither UTF-8"),
        (format!("{one}\n\u{feff}{one}").into(), "but found `\\u{feff}"),
        (b"PAR1\x15\x04\x15\xe0\x01".into(), "A history file is JSON or CSV"),
        (format!("a-1,T,1\n{good}").into(), "line 1: is a row above the header"),
        (format!("[{one},").into(), "ends before the `]`"),
        (format!("[{one},{{\"stream\":1}}]").into(), "line 1: event 2: stream:"),
    ] {
        says(&region, "import - --batch 1", file, words);
    }
    assert_eq!(at(&region, "read --category a"), "");
    says(&region, "import -", good.repeat(2), "1 events added, 1 already");
}

#[test]
fn typed_values_are_read_or_explained() {
    let (dir, region) = one_region();
    let folder = dir.path().display();
    says(&region, "append a-1 T --expect no_stream --within 1m -d -", utf16("[1]"), "a-1@0");
    let definition = utf16("category = 'b'\nversion = 1\nfields.n = 'g-counter'\n");
    says(&region, "aggregate define -", definition, "is declared");
    says(&region, "read --all --from 20150310", "", "a position beyond the end");
    refused(&region, "read --category order-*", "has a '-'");
    refused(&region, "retention set --category a --max-age 6M", "6months");
    refused(&region, &format!("export {folder}/x.csv.gz"), "cannot have this format");
    for (name, start) in [("x.PARQUET", &b"PAR1"[..]), ("x.ndjson.gz", b"\x1f\x8b")] {
        at(&region, &format!("export {folder}/{name}"));
        assert!(std::fs::read(dir.path().join(name)).unwrap().starts_with(start));
    }
    at(&region, "append a-1 T");
    let cursor = dir.path().join("cursor");
    for next in ["a-1@0", "a-1@1"] {
        std::fs::File::options()
            .create(true)
            .append(true)
            .open(&cursor)
            .unwrap()
            .write_all(b"\n")
            .unwrap();
        says(
            &region,
            &format!("subscribe --stream a-1 --limit 1 --cursor-file {folder}/cursor"),
            "",
            next,
        );
    }
}

/// Runs a command at a terminal, types the answer, and returns all that it has printed.
fn at_terminal(endpoint: &str, line: &str, answer: &str) -> String {
    const IN_TERMINAL: &str = "import os, subprocess, sys
keys, terminal = os.openpty()
os.write(keys, sys.stdin.buffer.read())
subprocess.run(sys.argv[1:], stdin=terminal, stderr=terminal)
os.write(terminal, b'\\nEND\\n')
print(*iter(open(keys).readline, 'END\\n'))";
    let mut python = crate::tool("python3");
    python.args(["-c", IN_TERMINAL, "anabranch"]);
    feed(python.args(line.split(' ')).args(["--endpoint", endpoint]), answer)
}

#[test]
fn at_a_terminal_retention_asks_before_it_deletes() {
    let (_dir, region) = one_region();
    says(&region, "import -", "stream,type,data\na-1,T,1\na-1,T,2\na-1,T,3\na-2,T,1", "4 events");
    let set = |flags: &str, answer: &str| {
        at_terminal(&region.endpoint, &format!("retention set {flags}"), answer)
    };
    let said = set("--category a --max-events 1 --max-age 59minutes", "\n");
    assert!(said.contains("deletes 2 of the 4 events") && said.contains("59 minutes"), "{said}");
    assert!(set("--stream a-2 --max-age 1ms", "n\n").contains("deletes 1 of the 1 events"));
    assert_eq!(at(&region, "retention list"), "rules: 0\n");
    assert!(!set("--stream a-2 --max-age 2w", "\n").contains("[y/N]"));
    assert!(!set("--stream a-1 --max-events 2 --yes", "\n").contains("[y/N]"));
    assert!(set("--category a --max-events 1", "y\n\n").contains("[y/N]"));
    assert!(at(&region, "retention list").starts_with("rules: 3\n"));
}

#[test]
fn a_node_reads_files_of_windows_and_keeps_a_folder_named_tilde() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    certificates(dir.path(), "eu");
    write_config(dir.path(), "eu", [1, 2, 3], "");
    for (name, first) in [
        ("eu.toml", "disk-key-file = 'disk.key'\n"),
        ("ca.pem", ""),
        ("eu.pem", ""),
        ("eu-key.pem", ""),
    ] {
        let old = std::fs::read_to_string(path(name)).unwrap().replace("data-eu", "~/data");
        std::fs::write(path(name), utf16(&format!("{first}{old}"))).unwrap();
    }
    let check = |words: &str| {
        let mut command = anabranch(["serve", "--check", "--log-level", "INFO", "--config"]);
        let said = feed(command.arg(path("eu.toml")).env("HOME", path("home")), "");
        assert!(said.contains(words), "{said}");
    };
    check("disk.key: cannot be read");
    std::fs::write(path("disk.key"), utf16(&"ab".repeat(32))).unwrap();
    check("/home/data");
    std::fs::create_dir_all(path("~/data")).unwrap();
    check("/~/data");
}

#[test]
fn an_import_names_the_forgotten_lines_that_it_leaves_out() {
    let (_dir, region) = one_region();
    let line = r#"{"stream":"user-1","type":"Named","data":{"name":"Ada"},"metadata":{"$forgotten":"p1"}}"#;
    says(&region, "import -", line, "1 lines are marked $forgotten, and are left out");
}
