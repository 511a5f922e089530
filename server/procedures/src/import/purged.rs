//! Lines that may be events which were imported, deleted and purged. Not even the ids of these events are left.
//!
//! A node tells only their number in each stream, and a time before which they were appended. A line of a later time is
//! new. Deletions take the oldest events. So if exactly that number of unknown lines come before a stream's first
//! readable line, they are the purged events. In any other case, the user decides.
//!
//! The id of a line with time and region is a hash of its bytes, and a value has countless spellings. So the user also
//! decides about such a line if its stream has deleted events that match no line. A script is not stopped for that:
//! earlier releases let it add new lines to such a stream.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::happened::SKEW_MS;
use anyhow::{Result, bail};

use super::Options;
use super::earlier::Earlier;
use super::identity::depends_on_spelling;
use super::own::Fate;
use super::replay::{Checked, Step};

/// Decision about the lines in doubt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    /// The file was imported before: in each stream, leave out as many of its first unknown lines as it has lost events
    Skip,
    /// Import them as new events
    Add,
}

/// Lines of one stream that no stored event stands for.
#[derive(Default)]
struct Unknown {
    /// Number of deleted events that one of them may spell differently.
    unmatched: u64,
    /// The first ones, at most as many as there are events for them.
    first: Vec<u64>,
    count: u64,
    /// Their number before the first line whose event can be read.
    before_readable: Option<u64>,
}

/// Returns the lines that stand for purged events. Fails if that takes a decision which the user has not made.
pub fn lines(options: &Options, file: &Checked, earlier: &Earlier) -> Result<BTreeSet<u64>> {
    let mut lines = BTreeSet::new();
    if options.purged == Some(Choice::Add) {
        return Ok(lines);
    }
    for (stream, mut unknown) in unknown(options, file, earlier)? {
        let events = earlier.purged.get(&stream).map_or(0, |all| all.events) + unknown.unmatched;
        unknown.first.retain(|line| *line >= options.from_line);
        if let Some(line) = unknown.first.first()
            && (unknown.unmatched > 0 || unknown.before_readable != Some(events))
            && options.purged.is_none()
        {
            let how = if unknown.unmatched > 0 {
                ", with its data spelled differently"
            } else {
                " and purged"
            };
            bail!(
                "line {line} may be one of {events} events of {stream} that were deleted{how}; nothing was \
                 imported. If this file has brought them, pass --purged skip. If its lines are new, pass --purged add"
            );
        }
        lines.extend(unknown.first);
    }
    Ok(lines)
}

fn unknown(
    options: &Options,
    file: &Checked,
    earlier: &Earlier,
) -> Result<BTreeMap<String, Unknown>> {
    let mut streams = BTreeMap::<_, Unknown>::new();
    let can_decide = options.purged.is_some() || options.is_attended;
    let unmatched = if can_decide { earlier.gone.unmatched() } else { BTreeMap::new() };
    if earlier.purged.is_empty() && unmatched.is_empty() {
        return Ok(streams);
    }
    for entry in file.open() {
        let entry = entry?;
        let purged = earlier.purged.get(&entry.stream);
        let respelled = unmatched
            .get(&*entry.stream)
            .filter(|all| depends_on_spelling(&entry) && entry.unix_ms <= all.until_unix_ms);
        if purged.is_none() && respelled.is_none() {
            continue;
        }
        // An event that was dated later than its append is never purged.
        let is_newer = respelled.is_none()
            && !entry.lacks_time
            && purged.is_some_and(|all| all.until_unix_ms + SKEW_MS < entry.unix_ms);
        if Fate::of(&entry) != Fate::Appended
            || !options.wants_region(&entry)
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
            unknown.unmatched = respelled.map_or(unknown.unmatched, |all| all.events);
            if unknown.count <= purged.map_or(0, |all| all.events) + unknown.unmatched {
                unknown.first.push(step.entry.line);
            }
        }
    }
    Ok(streams)
}
