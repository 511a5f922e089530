//! The question before a rule deletes events that exist.

use std::collections::HashMap;
use std::io::{IsTerminal, stderr, stdin};

use anabranch_client::{Client, ReadError, Rule, Scope};
use anyhow::{Result, ensure};

use crate::commands::print::clean;

/// Fails unless the user agrees. Asks only at a terminal, and only if events may be deleted.
pub async fn confirm(client: &Client, scope: &Scope, rule: Rule, now_ms: u64) -> Result<()> {
    if !stdin().is_terminal() || !stderr().is_terminal() {
        return Ok(());
    }
    let effect = match beyond(client, scope, rule, now_ms).await {
        Ok((0, _)) => return Ok(()),
        Ok((beyond, all)) => {
            format!("This rule deletes {beyond} of the {all} events of {scope}, for good.")
        }
        Err(error) => format!(
            "This rule may delete events of {scope}, for good. They cannot be counted: {error}."
        ),
    };
    let age = rule
        .max_age_ms
        .map(|ms| format!(" It keeps none that is older than {}.", in_words(ms.get())));
    eprint!("{}{}\nSet it? [y/N] ", clean(&effect), age.unwrap_or_default());
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    ensure!(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()), "the rule was not set");
    Ok(())
}

/// Returns the number of events that are beyond a rule, and the number of all.
async fn beyond(
    client: &Client,
    scope: &Scope,
    rule: Rule,
    now_ms: u64,
) -> Result<(u64, u64), ReadError> {
    let mut events = match scope {
        Scope::Category(name) => client.read_category(name).events(),
        Scope::Stream(name) => client.read_stream(name).events(),
    };
    let oldest_ms = rule.max_age_ms.map_or(0, |age| now_ms.saturating_sub(age.get()));
    let mut young = HashMap::<String, u64>::new();
    let (mut beyond, mut all) = (0, 0);
    while let Some(event) = events.next().await.transpose()? {
        all += 1;
        if event.unix_ms() < oldest_ms {
            beyond += 1;
        } else if let Some(most) = rule.max_events {
            let count = young.entry(event.stream).or_default();
            *count += 1;
            beyond += u64::from(*count > most.get());
        }
    }
    Ok((beyond, all))
}

/// Names the unit in full, because `6m` may have been meant as months.
fn in_words(ms: u64) -> String {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute"), (1_000, "second")];
    let (size, unit) =
        units.into_iter().find(|(size, _)| ms >= *size).unwrap_or((1, "millisecond"));
    let count = (ms as f64 / size as f64 * 100.0).round() / 100.0;
    format!("{count} {unit}{}", if ms == size { "" } else { "s" })
}
