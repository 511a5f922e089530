//! Reads the next events of a group from the log, for its dispatch.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anabranch_base::env::blocking;
use anabranch_core::groups::{Found, Settings};
use anabranch_core::{Context, Dot};
use anabranch_log::store::StoreError;
use anabranch_shard::ShardState;
use anabranch_views::read::groups::{Scanned, Search};

use super::{Claim, ClaimError};

/// Most drained streams that one request reads for.
const DRAINED_MAX: usize = 64;

impl Claim<'_> {
    /// Reads a step of the log if more events are needed. Returns true if no further step is of use now.
    pub(super) async fn read(&self, credits: usize) -> Result<bool, ClaimError> {
        let mut known = self.running.reading.lock().await;
        let state = Arc::clone(self.shard.state());
        let (wanted, drained, lane_events) = self.with(|dispatch, now, group| {
            let wanted = dispatch.wants(now, group, credits);
            (wanted, dispatch.drained(credits.min(DRAINED_MAX)), dispatch.lane_events())
        })?;
        let wanted = wanted.filter(|read| !state.region(|region| read.covers(region.frontier())));
        if wanted.is_none() && drained.is_empty() {
            return Ok(true);
        }
        let (settings, former) = self.with(|_, _, group| {
            let former = if known.is_none() { group.former() } else { &[] };
            (group.settings().clone(), former.to_vec())
        })?;
        let search = known.clone();
        let (search, is_current, rests, next) = blocking(move || {
            let mut search = search.map_or_else(|| Search::new(&*state, &settings, &former), Ok)?;
            let rests = drained.into_iter().map(|rest| {
                let within = search.within(&rest.stream, lane_events);
                Ok((step(&state, &within, &settings, rest.after.clone())?, rest))
            });
            let rests = rests.collect::<Result<Vec<_>, StoreError>>()?;
            let next = wanted.map(|read| step(&state, &search, &settings, read)).transpose()?;
            let is_current = search.is_current(&*state)?;
            Ok::<_, StoreError>((search, is_current, rests, next))
        })
        .await?;
        *known = Some(search);
        self.running.is_outdated.fetch_or(!is_current, Ordering::Relaxed);
        let is_end = rests.is_empty() && next.as_ref().is_none_or(|(_, step)| step.is_end);
        self.with(|dispatch, _, group| {
            for ((found, step), rest) in rests {
                dispatch.offer_rest(group, rest, found, &step.read);
            }
            if let Some((found, step)) = next {
                dispatch.offer(group, found, step.read);
            }
        })?;
        Ok(is_end)
    }
}

/// Returns the next events after `read`. Waits for the disk.
fn step(
    state: &ShardState,
    search: &Search,
    settings: &Settings,
    read: Context,
) -> Result<(Vec<Found>, Scanned), StoreError> {
    let mut found = Vec::new();
    let step = search.scan(state, read, |bundle, event| {
        let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
        let first =
            state.region(|region| region.twins().copies_of(&dot.origin, dot.seq).first().cloned());
        let stamp = bundle.stamp();
        let one = Found::new(settings, dot, event.stream, Some(stamp), event.encoded.len());
        found.push(match first {
            Some(first) => one.behind(settings, &first.dot, stamp),
            None => one,
        });
    })?;
    Ok((found, step))
}
