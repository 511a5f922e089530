//! `anabranch delete`.

use anabranch_client::{AppendError, Expect, Refusal};
use anyhow::Result;

use super::Exit;
use super::append::{Expected, tell};
use super::connect::{Connect, explain};
use super::print::clean;
use super::spread::Wanted;

/// Delete the events of a stream, in every region
///
/// This cannot be undone. docs/manage-data/deletion-and-retention.md has an introduction.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Stream to delete, for example `cart-42`
    stream: String,
    /// Delete only the events before this revision
    #[arg(long, value_name = "REVISION", conflicts_with_all = ["tombstone", "expect"])]
    before: Option<u64>,
    /// Also refuse all later appends to the stream
    #[arg(long)]
    tombstone: bool,
    /// Condition on the stream, as for `append`
    #[arg(long, value_name = "WHAT", default_value = "exists")]
    expect: Expected,
    #[command(flatten)]
    regions: Wanted,
    #[command(flatten)]
    connect: Connect,
}

/// Deletes the events.
pub async fn run(
    Args { stream, before, tombstone, expect, regions, connect }: Args,
) -> Result<Exit> {
    let client = connect.client().await?;
    let before = if let Some(before) = before {
        client.truncate(&stream, before).await.map_err(explain)?;
        before
    } else {
        let delete = |expect| {
            if tombstone { client.tombstone(&stream) } else { client.delete(&stream) }
                .expect(expect)
        };
        let mut deleted = delete(expect.0).await;
        // A stream that has only a timer exists for its user.
        if expect.0 == Expect::Exists
            && matches!(deleted, Err(AppendError::Refused(Refusal::WrongRevision { .. })))
            && !client.timers(Some(stream.as_str()), "").await.map_err(explain)?.timers.is_empty()
        {
            deleted = delete(Expect::Any).await;
        }
        match deleted {
            Ok(marker) => marker.revision_of(&stream).unwrap_or_default(),
            failed => return tell(&stream, failed, false),
        }
    };
    let closed = if tombstone { ", and closed for good" } else { "" };
    println!("{} is deleted before revision {before}{closed}", clean(&stream));
    Ok(regions.wait(&client).await)
}
