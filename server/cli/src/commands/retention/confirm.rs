//! The question before a rule deletes events that exist.

use std::collections::HashMap;
use std::io::{IsTerminal, stderr, stdin};

use anabranch_client::{Client, Filter, ReadError, Scope};
use anabranch_core::names::Categories;
use anabranch_core::retention::RetentionPolicy;
use anyhow::{Result, ensure};

use crate::commands::print::clean;

/// Fails unless the user agrees. Asks only if events may be deleted.
pub async fn confirm(
    client: &Client,
    scope: &Scope,
    policy: RetentionPolicy,
    now_ms: u64,
) -> Result<()> {
    let effect = match beyond(client, scope, policy, now_ms).await {
        Ok((0, _)) => return Ok(()),
        Ok((beyond, all)) => {
            format!(
                "This retention policy deletes {beyond} of the {all} events of {scope}, for good."
            )
        }
        Err(error) => format!(
            "This retention policy may delete events of {scope}, for good. They cannot be counted: {error}."
        ),
    };
    ensure!(
        stdin().is_terminal() && stderr().is_terminal(),
        "the retention policy was not set. {effect} Pass --yes to accept that"
    );
    let idle = policy
        .max_idle_ms
        .map(|ms| format!(" It keeps no stream that is idle for {}.", in_words(ms.get())));
    let age = policy
        .rule
        .max_age_ms
        .map(|ms| format!(" It keeps none that is older than {}.", in_words(ms.get())));
    eprint!(
        "{}{}{}\nSet it? [y/N] ",
        clean(&effect),
        age.unwrap_or_default(),
        idle.unwrap_or_default()
    );
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    ensure!(
        ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()),
        "the retention policy was not set"
    );
    Ok(())
}

/// Returns the number of events that are beyond a rule, and the number of all.
async fn beyond(
    client: &Client,
    scope: &Scope,
    RetentionPolicy { rule, max_idle_ms, .. }: RetentionPolicy,
    now_ms: u64,
) -> Result<(u64, u64), ReadError> {
    let read = match scope {
        Scope::Category(name) => match Categories::of(name) {
            Categories::One(name) => client.read_category(name),
            Categories::Beginning("") => client.read_all(),
            Categories::Beginning(start) => {
                client.read_all().filter(Filter::new().stream_prefixes([start]))
            }
        },
        Scope::Stream(name) => client.read_stream(name),
    };
    let mut events = read.payloads_required(false).events();
    let oldest_ms = rule.max_age_ms.map_or(0, |age| now_ms.saturating_sub(age.get()));
    // Number of the events of each stream that are young enough, and the time of its newest one.
    let mut streams = HashMap::<String, (u64, u64)>::new();
    let (mut old, mut all) = (0, 0);
    while let Some(event) = events.next().await.transpose()? {
        if event.stream.starts_with('$') {
            continue;
        }
        all += 1;
        let written_ms = event.unix_ms();
        if written_ms < oldest_ms {
            old += 1;
        } else if rule.max_events.is_some() || max_idle_ms.is_some() {
            let (young, newest_ms) = streams.entry(event.stream).or_default();
            (*young, *newest_ms) = (*young + 1, written_ms.max(*newest_ms));
        }
    }
    let active_ms = max_idle_ms.map_or(0, |idle| now_ms.saturating_sub(idle.get()));
    let most = rule.max_events.map_or(u64::MAX, u64::from);
    let beyond = |(young, newest_ms): (u64, u64)| {
        if newest_ms < active_ms { young } else { young.saturating_sub(most) }
    };
    Ok((old + streams.into_values().map(beyond).sum::<u64>(), all))
}

/// Names the unit in full, because `6m` may have been meant as months.
fn in_words(ms: u64) -> String {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute"), (1_000, "second")];
    let (size, unit) =
        units.into_iter().find(|(size, _)| ms >= *size).unwrap_or((1, "millisecond"));
    let count = (ms as f64 / size as f64 * 100.0).round() / 100.0;
    format!("{count} {unit}{}", if ms == size { "" } else { "s" })
}
