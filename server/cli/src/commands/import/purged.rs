//! Lines that may be events which were imported, deleted and purged. Not even the ids of these events are left.
//!
//! A node tells only their number in each stream, and a time before which they were appended. A line of a later time is
//! new. Deletions take the oldest events. So if exactly that number of unknown lines come before a stream's first
//! readable line, they are the purged events. In any other case, the user decides.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::happened::SKEW_MS;
use anyhow::{Result, bail};

use super::Args;
use super::earlier::Earlier;
use super::own::Fate;
use super::replay::{Checked, Step};

/// Decision about the lines in doubt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Choice {
    /// The file was imported before: in each stream, leave out as many of its first unknown lines as were purged
    Skip,
    /// Import them as new events
    Add,
}

/// Lines of one stream that no stored event stands for.
#[derive(Default)]
struct Unknown {
    /// The first ones, at most as many as were purged.
    first: Vec<u64>,
    count: u64,
    /// Their number before the first line whose event can be read.
    before_readable: Option<u64>,
}

/// Returns the lines that stand for purged events. Fails if that takes a decision which the user has not made.
pub fn lines(args: &Args, file: &Checked, earlier: &Earlier) -> Result<BTreeSet<u64>> {
    let mut lines = BTreeSet::new();
    if earlier.purged.is_empty() || args.purged == Some(Choice::Add) {
        return Ok(lines);
    }
    for (stream, mut unknown) in unknown(args, file, earlier)? {
        let events = earlier.purged[&stream].events;
        unknown.first.retain(|line| *line >= args.from_line);
        if let Some(line) = unknown.first.first()
            && unknown.before_readable != Some(events)
            && args.purged.is_none()
        {
            bail!(
                "line {line} may be one of {events} events of {stream} that were deleted and purged; nothing was \
                 imported. If this file has brought them, pass --purged skip. If its lines are new, pass --purged add"
            );
        }
        lines.extend(unknown.first);
    }
    Ok(lines)
}

fn unknown(args: &Args, file: &Checked, earlier: &Earlier) -> Result<BTreeMap<String, Unknown>> {
    let mut streams = BTreeMap::<_, Unknown>::new();
    for entry in file.open() {
        let entry = entry?;
        let Some(purged) = earlier.purged.get(&entry.stream) else { continue };
        // An event that was dated later than its append is never purged.
        let is_newer = !entry.lacks_time && purged.until_unix_ms + SKEW_MS < entry.unix_ms;
        if Fate::of(&entry) != Fate::Appended
            || !args.wants_region(&entry)
            || earlier.is_left_out(&entry)
        {
            continue;
        }
        let mut step = Step::alone(entry);
        earlier.recall(&mut step);
        let unknown = streams.entry(step.entry.stream).or_default();
        if step.is_stored && !step.is_gone {
            unknown.before_readable.get_or_insert(unknown.count);
        } else if !step.is_stored && !is_newer {
            unknown.count += 1;
            if unknown.count <= purged.events {
                unknown.first.push(step.entry.line);
            }
        }
    }
    Ok(streams)
}
