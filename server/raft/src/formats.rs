//! Keeps older releases away from a finalized log (docs/adr/0037-upgrades.md).
//!
//! The format stands in two places that every release checks: the version byte of the stored vote, and the region that
//! an append names. Both change before the log takes the entry that finalizes.

use anabranch_core::{Command, Format};
use anabranch_log::{Log, LogError, Record, RecordKind};
use anabranch_proto::internal::Frame;
use bytes::Bytes;
use tokio::time::Instant;

use super::commit_mark::outcome;
use super::encoding::{format_of_vote, vote_bytes, vote_from};
use super::types::Vote;

const BEFORE_FORMAT: &str = "/format-";

/// Release of a node, as its last message said.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announced {
    /// Number of the release.
    pub version: Bytes,
    /// Newest format that the node reads.
    pub reads: Format,
    /// Time at which the message arrived.
    pub at: Instant,
}

/// Returns the highest format that an entry of the log has finalized, committed or not. It is at least the floor.
pub(super) fn format_of(log: &Log) -> Format {
    format_of_vote(&log.hard_state().vote).max(Format::FLOOR)
}

/// Makes the format that these records finalize durable. Call it before the log gets them.
pub async fn note_format(log: &Log, records: &[Record]) -> Result<(), LogError> {
    let commands = records.iter().filter(|record| record.kind == RecordKind::Command);
    let Some(format) = commands.filter_map(|record| Command::finalizes(&record.payload)).max()
    else {
        return Ok(());
    };
    raise_format(log, format).await
}

/// Makes a format durable, unless the log has a higher one.
pub(super) async fn raise_format(log: &Log, format: Format) -> Result<(), LogError> {
    let vote = vote_from(log.hard_state().vote).ok().flatten().unwrap_or(Vote::new(0, 0));
    outcome(|done| log.save_vote(vote_bytes(&vote, format.max(format_of(log))), done)).await?;
    // An older release would fall back on the second copy.
    outcome(|done| log.sync_hard_state(done)).await
}

/// Adds the format of the sender's log to a frame.
pub(super) fn with_format(mut frame: Frame, format: Format) -> Frame {
    frame.region = format!("{}{BEFORE_FORMAT}{format}", frame.region);
    frame
}

/// Returns the region that a frame names, and the format that its receiver must read.
pub(super) fn region_and_format(frame: &Frame) -> (&str, Format) {
    let parts = frame.region.split_once(BEFORE_FORMAT);
    let parts = parts.and_then(|(region, format)| Some((region, Format(format.parse().ok()?))));
    parts.unwrap_or((&frame.region, Format::BASE))
}
