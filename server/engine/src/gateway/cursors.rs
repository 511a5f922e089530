//! Cursors across a rollback: notes their stamps when they leave, and checks them when they come back.

use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::refusal::WriteLost;
use anabranch_core::{Context, Cursor, Refusal};
use anabranch_log::store::StoreError;
use anabranch_views::read::{is_surely_intact, last_stamp, replaced};

use super::read::NotRead;
use crate::shard::Shard;

/// Returns a cursor of these shards as it is sent to a caller. A reader does this for its own cursors.
pub fn stamped<'a>(cursor: Cursor, shards: impl IntoIterator<Item = &'a Shard>) -> Cursor {
    let order = cursor.order;
    cursor.with_stamps(shards.into_iter().filter_map(|shard| last_stamp(&**shard.state(), order)))
}

/// Returns the events of a cursor in whose place a shard holds others.
#[anabranch_base::boxed]
pub async fn replaced_in(shard: &Shard, cursor: &Context) -> Result<Vec<WriteLost>, StoreError> {
    if is_surely_intact(&**shard.state(), cursor) {
        return Ok(Vec::new());
    }
    let state = Arc::clone(shard.state());
    let cursor = cursor.clone();
    blocking(move || replaced(&*state, &cursor)).await
}

/// Takes a cursor back before the replaced events that it has only passed. Refuses it if its reader was given one.
pub async fn resume(shard: &Shard, cursor: &mut Cursor) -> Result<(), NotRead> {
    for lost in replaced_in(shard, &cursor.context).await? {
        if let Some(given) = lost.within(&cursor.context.given()) {
            return Err(Refusal::from(given).into());
        }
        *cursor = cursor.without(&lost);
    }
    Ok(())
}
