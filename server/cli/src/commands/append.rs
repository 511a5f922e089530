//! `anabranch append`.

use std::io::Read;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use anabranch_client::{
    AppendError, Appended, Expect, ReadError, Refusal, Regions, Unconfirmed, event,
};
use anabranch_server::config::Span;
use anyhow::{Context, Result, bail};
use serde_json::json;

use super::Exit;
use super::aggregate::DEFINE_ONE;
use super::aggregate::observed::Observed;
use anabranch_core::EventId;
use anabranch_procedures::history::parse_id;

use super::connect::{Connect, explain};
use super::print::clean;
use super::query::Unless;
use crate::date::date;

/// Append one event
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Stream to append to, for example `cart-42`
    stream: String,
    /// Type of the event, for example `ItemAdded`
    r#type: String,
    /// Payload of the event; `-` reads it from standard input
    #[arg(long, short, value_name = "JSON", default_value = "{}")]
    data: String,
    /// Type of the payload, stored as metadata `content-type`; an empty value stores none.
    /// Only a payload of type application/json must be valid JSON
    #[arg(long, value_name = "TYPE", default_value = JSON)]
    content_type: String,
    /// Condition on the stream: any, none (it has no events), exists, or the revision of its last event.
    /// Each region counts revisions itself: to use a revision that you read in another region, pass the
    /// same --session file to both commands
    #[arg(long, value_name = "WHAT", default_value = "any")]
    expect: Expected,
    #[command(flatten)]
    condition: Unless,
    /// Tag of the event, by which queries find it; can be repeated
    #[arg(long, value_name = "TAG")]
    tag: Vec<String>,
    /// Metadata of the event; can be repeated
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = pair)]
    meta: Vec<(String, String)>,
    /// Id of the event. If the stream has this event already, nothing is written, so the command can be repeated
    #[arg(long, value_name = "UUID", value_parser = id)]
    id: Option<EventId>,
    /// Id of the person whom the payload is about; `anabranch forget` can then erase the payload
    #[arg(long, value_name = "ID")]
    subject: Option<String>,
    /// Number of regions that must have stored the event durably, including this one
    #[arg(long, value_name = "N", default_value_t = 1)]
    regions: u32,
    /// Longest time to wait for other regions, in seconds; with 0, only report how many regions already have
    /// the event
    #[arg(long, value_name = "SECONDS", value_parser = super::times::seconds::<u64>, default_value_t = 10)]
    within: u64,
    /// Only prepare the event under this name; `anabranch transactions commit` appends it
    #[arg(long, value_name = "NAME", conflicts_with_all = ["expect", "Unless", "regions", "json"])]
    prepare: Option<String>,
    /// Schedule the event under this id, instead of appending it now; needs --delay or --at
    #[arg(long, value_name = "ID", requires = "due", conflicts_with = "prepare")]
    timer: Option<String>,
    /// Delay of the timer, such as 500ms, 10minutes or 30days
    #[arg(long, value_name = "DURATION", group = "due", requires = "timer")]
    delay: Option<Span>,
    /// Due time of the timer: 2030-03-11 or '2030-03-11 08:30' (in UTC), or 2030-03-11T08:30:00+01:00
    #[arg(long, value_name = "DATE", value_parser = date, group = "due", requires = "timer")]
    at: Option<u64>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Default type of a payload.
const JSON: &str = "application/json";

/// Condition on a stream, as written on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expected(pub Expect);

impl FromStr for Expected {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self(match text.trim().to_lowercase().as_str() {
            "any" => Expect::Any,
            "none" | "no_stream" | "no-stream" | "nostream" => Expect::NoStream,
            "exists" | "stream_exists" | "stream-exists" | "streamexists" => Expect::Exists,
            number => Expect::Revision(
                number.parse().map_err(|_| "write any, none, exists or a revision".to_owned())?,
            ),
        }))
    }
}

fn id(text: &str) -> Result<EventId, &'static str> {
    parse_id(text).ok_or("write a UUID, such as 6f1c2a9e-3b7d-4c58-9a10-5e2f8d4b7c01")
}

/// Splits `key=value`.
pub fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write key=value".to_owned()),
    }
}

/// Appends the event and prints the result.
pub async fn run(args: Args) -> Result<Exit> {
    let condition = args.condition.condition()?;
    let mut new =
        event(args.r#type).tags(args.tag).payload(payload(&args.data, &args.content_type)?);
    if !args.content_type.is_empty() {
        new = new.metadata("content-type", args.content_type);
    }
    for (key, value) in args.meta {
        new = new.metadata(key, value);
    }
    if let Some(id) = args.id {
        new = new.id(id);
    }
    if let Some(subject) = args.subject {
        new = new.subject(subject);
    }
    new = match (&args.timer, args.delay, args.at) {
        (Some(id), Some(Span(delay)), _) => new.schedule_after(id, delay),
        (Some(id), _, Some(at)) => new.schedule_at(id, UNIX_EPOCH + Duration::from_millis(at)),
        _ => new,
    };
    let client = args.connect.client().await?;
    if let Some(name) = args.prepare {
        client.prepare(&name, [(args.stream, new)]).await.map_err(explain)?;
        println!("{name} is prepared");
        return Ok(Exit::Done);
    }
    let mut append = client
        .append(&args.stream, new)
        .expect(args.expect.0)
        .acknowledge(Regions(args.regions), Duration::from_secs(args.within));
    if let Some(condition) = condition {
        append = append.condition(condition);
    }
    let observed = Observed::of(args.connect.kept(), client.session())?;
    let outcome = append.await;
    if args.timer.is_none() {
        observed.wrote(&args.stream, &outcome);
    }
    match (outcome, args.timer) {
        (Ok(_), Some(id)) if !args.json => {
            println!("{}", clean(&format!("the timer {id} of {} is scheduled", args.stream)));
            Ok(Exit::Done)
        }
        (outcome, _) => tell(&args.stream, outcome, args.json),
    }
}

/// Prints the result of an append to `stream`.
pub fn tell(stream: &str, outcome: Result<Appended, AppendError>, as_json: bool) -> Result<Exit> {
    tell_inserted(stream, outcome, &[], as_json)
}

/// Does the same as [`tell`], and prints the ids of the list elements that were inserted.
pub fn tell_inserted(
    stream: &str,
    outcome: Result<Appended, AppendError>,
    inserted: &[String],
    as_json: bool,
) -> Result<Exit> {
    match outcome {
        Ok(appended) => {
            print(stream, &appended, inserted, as_json);
            Ok(Exit::Done)
        }
        Err(AppendError::RegionsShort { wanted, reached, missing, .. }) if !missing.is_empty() => {
            Err(ReadError::Unconfirmed(Unconfirmed { wanted, reached, missing }).into())
        }
        Err(AppendError::RegionsShort { wanted, reached, appended, .. }) => {
            print(stream, &appended, inserted, as_json);
            bail!(
                "the event was written, but only {reached} of {wanted} regions have confirmed it \
                 so far"
            )
        }
        Err(error) if error.is_unknown() => {
            let error = clean(&error.to_string());
            eprintln!(
                "error: {error}; the event may have been written: read the stream before you \
                 repeat the command"
            );
            Ok(Exit::Unknown)
        }
        Err(error) => Err(refused(stream, error)),
    }
}

fn payload(data: &str, content_type: &str) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match data {
        "-" => {
            std::io::stdin().read_to_end(&mut bytes).context("read standard input")?;
        }
        text => bytes.extend_from_slice(text.as_bytes()),
    }
    // JSON in UTF-8 is stored byte for byte.
    if content_type == JSON {
        bytes = anabranch_server::text::decode(&bytes).context("read --data")?.into_bytes();
        serde_json::from_slice::<serde::de::IgnoredAny>(&bytes)
            .context("--data is not valid JSON; name another type with --content-type")?;
    }
    Ok(bytes)
}

fn refused(stream: &str, error: AppendError) -> anyhow::Error {
    if let Some(Refusal::WrongRevision { found, .. }) = error.refusal() {
        let of_stream = found.iter().find(|wrong| wrong.expectation.stream == stream);
        let actual = of_stream.map(|wrong| match wrong.actual {
            Some(revision) => format!("{stream} is at revision {revision}"),
            None => format!("{stream} has no events"),
        });
        if let Some(actual) = actual {
            return anyhow::anyhow!("nothing was written: {actual}");
        }
    }
    if let Some(failed) = error.condition_failed() {
        return anyhow::anyhow!("nothing was written: {}", clean(&failed.to_string()));
    }
    if let Some(Refusal::TimerState { why, .. }) = error.refusal() {
        return anyhow::anyhow!("nothing was written: {}", clean(why));
    }
    if let AppendError::NoDefinition { .. } = &error {
        return anyhow::anyhow!("nothing was written: {error}; {DEFINE_ONE}");
    }
    anyhow::Error::new(error).context("nothing was written")
}

fn print(stream: &str, appended: &Appended, inserted: &[String], as_json: bool) {
    let dot = &appended.first;
    let revision = appended.revision_of(stream);
    if as_json {
        let mut outcome = json!({
            "dot": dot.to_string(),
            "revision": revision,
            "position": appended.position,
            "unix_ms": appended.stamp.unix_ms(),
            "repeated": appended.repeated,
            "regions": appended.regions,
        });
        if !inserted.is_empty() {
            outcome["inserted"] = inserted.into();
        }
        println!("{outcome}");
        return;
    }
    let revision = revision.map_or_else(String::new, |revision| format!("@{revision}"));
    let held_by = match appended.regions {
        1 => "1 region".to_owned(),
        regions => format!("{regions} regions"),
    };
    let line = format!("{stream}{revision}  {dot}  position {}, in {held_by}", appended.position);
    let ids = if inserted.is_empty() {
        String::new()
    } else {
        format!(", inserted {}", inserted.join(" "))
    };
    println!("{}", clean(&(line + &ids)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expectations_are_words_or_revisions() {
        let expect = |text: &str| text.parse::<Expected>().map(|expected| expected.0);
        assert_eq!(expect("any"), Ok(Expect::Any));
        assert_eq!(expect("none"), Ok(Expect::NoStream));
        assert_eq!(expect("exists"), Ok(Expect::Exists));
        assert_eq!(expect("7"), Ok(Expect::Revision(7)));
        assert!(expect("-1").is_err() && expect("some").is_err());
    }

    #[test]
    fn only_a_payload_of_type_json_must_be_json() {
        assert_eq!(payload("{}", JSON).unwrap(), b"{}");
        assert!(payload("tea", JSON).is_err());
        for content_type in ["text/plain", ""] {
            assert_eq!(payload("tea", content_type).unwrap(), b"tea");
        }
    }

    #[test]
    fn metadata_is_cut_at_the_first_equals_sign() {
        assert_eq!(pair("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(pair("a").is_err() && pair("=b").is_err());
    }
}
