//! Events as lines of text or JSON.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};

use anabranch_client::{Event, Place};
use anabranch_core::json::compact;
use anabranch_core::query::split_tags;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::conflicts::show::{run_json, standing};
use anabranch_server::hex::to_hex;
pub use anabranch_server::utc::utc;

/// Output format of events.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Format {
    /// Print events as JSON, one per line
    #[arg(long)]
    json: bool,
}

impl Format {
    /// Prints one event.
    ///
    /// # Errors
    /// If the output cannot be written, for example because its reader has closed the pipe.
    pub fn print(self, out: &mut impl Write, event: &Event) -> io::Result<()> {
        if self.json {
            writeln!(out, "{}", harmless(&as_json(event)))
        } else {
            writeln!(out, "{}", clean(&as_text(event)))
        }
    }
}

/// Makes text from other people safe for a terminal. Escapes every character that could move the cursor,
/// end the line or change the reading direction.
pub fn clean(text: &str) -> String {
    escape(text, |c| c.escape_default().collect())
}

/// Makes JSON safe for a terminal. Such characters only occur inside strings, where JSON has escapes for
/// them.
pub fn harmless(json: &str) -> String {
    escape(json, |c| format!("\\u{:04x}", u32::from(c)))
}

/// Returns standard output, for whole lines of JSON. A terminal gets them [`harmless`].
pub fn json_lines() -> Box<dyn Write + Send> {
    let stdout = io::stdout();
    if stdout.is_terminal() { Box::new(Harmless(stdout)) } else { Box::new(stdout) }
}

struct Harmless<W>(W);

impl<W: Write> Write for Harmless<W> {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let safe = Vec::from_iter(String::from_utf8_lossy(lines).split('\n').map(harmless));
        self.0.write_all(safe.join("\n").as_bytes()).map(|()| lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn escape(text: &str, shown: impl Fn(char) -> String) -> String {
    let mut clean = String::with_capacity(text.len());
    for c in text.chars() {
        if acts(c) { clean.push_str(&shown(c)) } else { clean.push(c) }
    }
    clean
}

/// Returns true if a terminal may act on the character instead of showing it. All of these fit in 16
/// bits.
fn acts(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Shows a time after the year 9999 as its number. Its writer has probably not counted milliseconds.
fn time(unix_ms: u64) -> String {
    const YEAR_10000_MS: u64 = 253_402_300_800_000;
    if unix_ms < YEAR_10000_MS { utc(unix_ms) } else { format!("$time={unix_ms}") }
}

fn as_text(event: &Event) -> String {
    let place = match event.place {
        Place::Regional(position) => format!("{position:>8}"),
        Place::Global(position) => format!("{position:>8}g"),
    };
    let mut data = match std::str::from_utf8(&event.payload) {
        _ if event.is_forgotten() => "(forgotten)".to_owned(),
        Ok(text) => text.to_owned(),
        Err(_) => format!("({} bytes)", event.payload.len()),
    };
    let Event { stream, revision, dot, .. } = event;
    let withheld = event.withheld();
    let kind = withheld.as_ref().map_or(&event.kind, |original| &original.kind);
    if let Some(withheld) = &withheld {
        data = format!("(withheld; held in {})", withheld.regions.join(","));
    }
    let mut line = format!(
        "{place}  {}  {stream}@{revision}  {kind}  {data}  {dot}",
        time(event.happened_ms())
    );
    line.extend(event.tags().flat_map(|tag| ["  #", tag]));
    if let Some(found) = &event.concurrency {
        let with: Vec<_> = found.with.iter().map(|run| run.newest().to_string()).collect();
        line += &format!("  {}, concurrent with {}", standing(found.standing), with.join(" and "));
    }
    line
}

/// Returns an object as JSON, with one more member. Its value is JSON text, and is not read again.
pub fn with_member(object: &Value, name: &str, value: String) -> String {
    let members = object.as_object().into_iter().flatten();
    let mut members: BTreeMap<_, _> =
        members.map(|(name, value)| (name.as_str(), value.to_string())).collect();
    members.insert(name, value);
    let members = members.iter().map(|(name, value)| format!("{}:{value}", json!(name)));
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}

/// Returns an event as a JSON object.
pub fn as_json(event: &Event) -> String {
    let data = compact(serde_json::from_slice(&event.payload).unwrap_or(RawValue::NULL));
    let (tags, metadata) = split_tags(&event.metadata);
    let mut line = json!({
        "dot": event.dot.to_string(),
        "region": event.dot.origin.region.as_str(),
        "id": event.id().to_string(),
        "stream": event.stream,
        "revision": event.revision,
        "type": event.kind,
        "unix_ms": event.unix_ms(),
        "metadata": metadata,
    });
    if !tags.is_empty() {
        line["tags"] = tags.into();
    }
    if data == "null" {
        line["data_hex"] = to_hex(&event.payload).into();
    }
    if let Some(found) = &event.concurrency {
        line["conflict"] = json!({
            "standing": standing(found.standing),
            "with": found.with.iter().map(run_json).collect::<Vec<_>>(),
            "resolved_by": found.resolved_by.as_ref().map(ToString::to_string),
            "cut_short": found.cut_short,
        });
    }
    match event.place {
        Place::Regional(position) => line["position"] = position.into(),
        Place::Global(position) => line["global_position"] = position.into(),
    }
    with_member(&line, "data", data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_for_a_terminal_keep_their_ends_and_lose_their_controls() {
        let mut terminal = Harmless(Vec::new());
        terminal.write_all("\"a\u{9b}\"\n\"\u{202e}\"\n".as_bytes()).unwrap();
        assert_eq!(terminal.0, b"\"a\\u009b\"\n\"\\u202e\"\n");
    }

    #[test]
    fn a_time_in_nanoseconds_is_shown_as_it_was_given() {
        assert_eq!(time(1_700_000_000_000_000_000), "$time=1700000000000000000");
    }

    #[test]
    fn text_of_others_cannot_move_the_cursor_or_end_the_line() {
        assert_eq!(clean("tea für 2 \u{20ac}"), "tea für 2 \u{20ac}");
        assert_eq!(clean("\u{1b}[2Jfake\nline\u{9b}\u{7f}"), r"\u{1b}[2Jfake\nline\u{9b}\u{7f}");
        assert_eq!(clean("esc-\u{202e}abc"), r"esc-\u{202e}abc");
        let json = serde_json::to_string("a\n\u{1b}\u{9b}\u{202e}").unwrap();
        let harmless = harmless(&json);
        assert!(!harmless.chars().any(acts), "{harmless}");
        assert_eq!(serde_json::from_str::<String>(&harmless).unwrap(), "a\n\u{1b}\u{9b}\u{202e}");
    }
}
