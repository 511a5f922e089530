//! Compares a file with the store, to stop an import before its first append instead of half-way.

use std::collections::BTreeMap;

use anabranch_client::{Client, ReadError};
use anabranch_core::event::category;
use anabranch_schema::{STREAM_PREFIX, Schema};
use anyhow::Result;
use tonic::Code;

use super::earlier::Earlier;
use super::replay::{Checked, Step};
use super::{Options, Remarks};
use crate::history::Entry;

const IN_DOUBT: &str = "has neither time nor id, and equals an event that another file has brought. If such lines \
                        are new events, give them a time or an id. If not, pass --skip-equal";

/// Fails for a new event that its stream would refuse, and for a line that may or may not be new.
pub async fn check(
    options: &Options,
    client: &Client,
    file: &Checked,
    earlier: &Earlier,
    remarks: &Remarks,
) -> Result<()> {
    let schemas = schemas(client).await?;
    if schemas.is_empty() && earlier.is_first() {
        return Ok(());
    }
    let mut entries = file.open();
    let mut first_equal = None;
    let mut equal = 0;
    let mut has_new = false;
    while let Some(entry) = entries.next().transpose()? {
        if !options.appends(&entry) || earlier.is_left_out(&entry) {
            continue;
        }
        let mut step = Step::alone(entry);
        earlier.recall(&mut step);
        if !step.is_stored {
            has_new = true;
            if let Some(problem) = problem(&step.entry, &schemas, earlier)
                && is_surely_new(client, &step.entry).await
            {
                return Err(entries.bad_line(problem).into());
            }
        } else if step.entry.lacks_time && step.entry.id.is_none() {
            equal += 1;
            first_equal.get_or_insert_with(|| entries.bad_line(IN_DOUBT.to_owned()));
        }
    }
    match first_equal.filter(|_| has_new) {
        Some(doubt) if earlier.has_other_file && !options.skip_equal => return Err(doubt.into()),
        Some(_) => remarks.count(equal, "lines equal events of an earlier import, and are not added; if they are new, give them a time or an id"),
        None => {}
    }
    Ok(())
}

fn problem(entry: &Entry, schemas: &BTreeMap<String, Schema>, earlier: &Earlier) -> Option<String> {
    let Entry { stream, kind, payload, .. } = entry;
    if stream.starts_with('$') || kind.starts_with('$') {
        return None;
    }
    if earlier.closed.contains(stream) {
        return Some(format!("stream: {stream} is closed by a tombstone"));
    }
    let broken = schemas
        .get(category(stream))
        .filter(|_| !entry.is_forgotten())?
        .check(kind, payload)
        .err()?;
    Some(format!("data: {kind} of category {} {broken}", category(stream)))
}

/// Returns false if an earlier import may have brought an exported event. Only an append finds that out.
async fn is_surely_new(client: &Client, entry: &Entry) -> bool {
    entry.source.is_none()
        || client
            .read_stream(&entry.stream)
            .payloads_required(false)
            .limit(1)
            .collect()
            .await
            .is_ok_and(|all| all.is_empty())
}

/// Returns the newest schema of each category, as far as the user may read them.
async fn schemas(client: &Client) -> Result<BTreeMap<String, Schema>> {
    let mut all = match client.read_category(category(STREAM_PREFIX)).collect().await {
        Err(ReadError::Refused { code: Code::PermissionDenied, .. }) => Vec::new(),
        all => all?,
    };
    all.sort_by_key(|one| (one.stamp, one.dot.clone()));
    let newest = BTreeMap::from_iter(all.iter().map(|one| (&one.stream, &one.payload)));
    let parsed = newest.into_iter().filter_map(|(stream, text)| {
        Some((stream.strip_prefix(STREAM_PREFIX)?.to_owned(), Schema::parse(text).ok()?))
    });
    Ok(parsed.collect())
}
