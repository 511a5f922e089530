//! The leader fires the timers that are due.
//!
//! It keeps no state that matters: the sequencer refuses a timer that has ended, is not due, or belongs to another region.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_base::keys::{Plain, plain};
use anabranch_core::planted::{self, Bug};
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::timer::{self, AT_KEY, DROPPED, FIRED, holds};
use anabranch_core::{Event, Refusal, Region, Request};
use anabranch_log::store::PlacedEvent;
use anabranch_shard::{Shard, ShardState};
use anabranch_views::read::groups::by_dots;
use anabranch_views::read::revisions;
use anabranch_views::timers::{self, NotBuilt, Place, Timer};
use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use crate::{AppendError, Appends, Call};

/// Most timers in one append, and the size after which it takes no more.
const BATCH_TIMERS: usize = 250;
const BATCH_BYTES: u64 = 1 << 20;
/// Pause between two looks while a timer is due.
const PAUSE: Duration = Duration::from_millis(50);
/// Longest sleep while a timer waits, because the wall clock can jump.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Shortest time between two looks at the timers that were passed over.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// Longest time for one append.
const APPEND_WITHIN: Duration = Duration::from_secs(5);

/// Reason why some timers have not fired.
enum Unfired {
    /// No timer can fire now.
    Later(String),
    /// One of them is the cause.
    Refused(Refusal),
    /// This region cannot read the event of one of them.
    Unreadable(String),
}

impl From<AppendError> for Unfired {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::Refused(Refusal::Forgetful { why, .. }) => Self::Later(why),
            AppendError::Refused(Refusal::WrongRevision { .. }) => {
                Self::Later("a hold has changed".to_owned())
            }
            AppendError::Refused(refusal)
                if !refusal.retryable() || matches!(refusal, Refusal::HomeUnconfirmed { .. }) =>
            {
                Self::Refused(refusal)
            }
            error => Self::Later(error.to_string()),
        }
    }
}

/// The leader's way through the timers, by due time.
#[derive(Default)]
struct Sweep {
    /// Place at which each sweep begins.
    start: Place,
    /// Next place to look at. The timers before it have ended, belong to another region, or are stuck.
    next: Place,
    /// Time at which to begin with the first timer again.
    restart_at: Option<Instant>,
    /// Stuck timer that was last logged. Only the first one of a sweep is logged, and only if it is another one.
    logged: Option<String>,
    has_stuck: bool,
    /// Number of the records of holds that were read. A further one makes the sequencer refuse the firing.
    holds: u64,
}

impl Appends {
    /// Fires the timers of a shard while this node leads it. Never returns.
    #[anabranch_base::boxed]
    pub async fn fire_timers(self, shard: Shard) {
        // The status shows the holds only after their first read. If that fails, the next firing tries again.
        let of = shard.clone();
        drop(blocking(move || of.timer_holds()).await);
        let mut summary = shard.timers().summary();
        let mut leadership = shard.raft().leadership();
        let mut sweep = Sweep::default();
        loop {
            if !leadership.borrow().ready {
                sweep = Sweep::default();
                if leadership.wait_for(|leadership| leadership.ready).await.is_err() {
                    return std::future::pending().await;
                }
                if planted::is(Bug::OverdueTimersSkipped) {
                    sweep.start.due_ms = self.gateway.clock().unix_ms();
                }
            }
            let first_due_ms = summary.borrow_and_update().first_due_ms;
            // The senders live as long as the shard.
            match (first_due_ms, shard.trusted_unix_ms()) {
                (None, _) => drop(summary.changed().await),
                (Some(due_ms), Some(now_ms)) if now_ms < due_ms => {
                    let left = SLEEP_MAX.min(Duration::from_millis(due_ms - now_ms));
                    drop(timeout(left, summary.changed()).await);
                }
                (Some(_), None) => sleep(PAUSE).await,
                (Some(_), Some(now_ms)) => {
                    if let Err(why) = self.sweep(&shard, &mut sweep, now_ms).await {
                        tracing::debug!(shard = %shard.id(), why, "timers fire later");
                    }
                    sleep(PAUSE).await;
                }
            }
        }
    }

    /// Fires the timers that are due `within` this time now, for tests of applications. With a `stream`, it fires
    /// only the timers of that one. Returns their number. Only the shards that this node leads take part.
    ///
    /// # Errors
    /// The reason why some have not fired. Others may have.
    pub async fn fire_early(
        &self,
        within: Duration,
        stream: Option<&str>,
    ) -> Result<usize, String> {
        let mut fired = 0;
        for shard in self.gateway.shards().iter() {
            fired += self.fire_early_in(shard, within, stream).await?;
        }
        Ok(fired)
    }

    async fn fire_early_in(
        &self,
        shard: &Shard,
        within: Duration,
        stream: Option<&str>,
    ) -> Result<usize, String> {
        if !shard.leads() {
            return Ok(0);
        }
        shard.timers().reached(shard.region(Region::position)).await;
        let now_ms = self.gateway.clock().unix_ms();
        let until_ms = now_ms.saturating_add(within.as_millis().try_into().unwrap_or(u64::MAX));
        let mut sweep = Sweep::default();
        let mut fired = 0;
        loop {
            let (of, first) = (shard.clone(), sweep.next);
            let found = blocking(move || next_batch(&of, first, until_ms)).await;
            let (mut batch, Some(last)) = found.map_err(|error| error.to_string())? else {
                return Ok(fired);
            };
            batch.retain(|timer| stream.is_none_or(|stream| timer.name().0 == stream));
            batch.iter_mut().for_each(|timer| timer.place.due_ms = timer.place.due_ms.min(now_ms));
            if !batch.is_empty() {
                sweep.holds = self.check_not_held(shard).await?;
                fired += self.fire_each(shard, &batch, &mut sweep).await?;
            }
            if let Some(stuck) = sweep.logged {
                return Err(format!("{stuck} cannot fire yet"));
            }
            sweep.next = last.next();
        }
    }

    /// Fails while timers must wait. Otherwise returns the number of the records of holds.
    async fn check_not_held(&self, shard: &Shard) -> Result<u64, String> {
        if self.gateway.admin().is_restoring() || !shard.awaited_since_start().is_empty() {
            return Err("the node has just started".to_owned());
        }
        let (mut records, mut holds) = shard.known_timer_holds();
        if shard.region(|region| revisions(region, holds::STREAM)) != records {
            let shard = shard.clone();
            (records, holds) =
                blocking(move || shard.timer_holds()).await.map_err(|error| error.to_string())?;
        }
        if holds.iter().next().is_some() && !planted::is(Bug::TimerHoldIgnored) {
            return Err("they are held".to_owned());
        }
        Ok(records)
    }

    /// Fires the timers that are due.
    async fn sweep(&self, shard: &Shard, sweep: &mut Sweep, now_ms: u64) -> Result<(), String> {
        sweep.holds = self.check_not_held(shard).await?;
        let began = Instant::now();
        let restarts = sweep.restart_at.is_none_or(|at| at <= began);
        if restarts {
            (sweep.next, sweep.restart_at, sweep.has_stuck) = (sweep.start, None, false);
        }
        let mut passing = Duration::ZERO;
        loop {
            let began = Instant::now();
            let (of, first) = (shard.clone(), sweep.next);
            let found = blocking(move || next_batch(&of, first, now_ms)).await;
            let (batch, Some(last)) = found.map_err(|error| error.to_string())? else { break };
            if self.fire_each(shard, &batch, sweep).await? == 0 {
                passing += began.elapsed();
            }
            sweep.next = last.next();
        }
        if restarts {
            // Many overdue timers of a lost region then take a tenth of the time at most.
            sweep.restart_at = Some(Instant::now() + RESTART_AFTER.max(passing * 9));
        }
        Ok(())
    }

    /// Fires timers in their order, and returns the number of those that have ended. A batch that one of them holds up is
    /// halved until that one is alone.
    async fn fire_each(
        &self,
        shard: &Shard,
        batch: &[Timer],
        sweep: &mut Sweep,
    ) -> Result<usize, String> {
        let mut ended = 0;
        let mut parts = Vec::from_iter((!batch.is_empty()).then_some(batch));
        while let Some(part) = parts.pop() {
            let mut fired = self.fire(shard, part, sweep.holds).await;
            if let ([timer], Err(Unfired::Refused(Refusal::Tombstoned { .. }))) = (part, &fired) {
                fired = self
                    .append_endings(dropped(timer, "the stream is closed").into(), sweep.holds)
                    .await;
            }
            let why = match fired {
                Ok(()) => {
                    ended += part.len();
                    continue;
                }
                Err(Unfired::Later(why)) => return Err(why),
                Err(_) if part.len() > 1 => {
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([second, first]);
                    continue;
                }
                Err(Unfired::Refused(refusal)) => refusal.to_string(),
                Err(Unfired::Unreadable(why)) => why,
            };
            let timer = &part[0];
            if shard.region(|region| is_ours(region, timer))
                && !std::mem::replace(&mut sweep.has_stuck, true)
                && sweep.logged.replace(timer.records.clone()).as_ref() != Some(&timer.records)
            {
                let (stream, id) = timer.name();
                tracing::warn!(stream, id, why, "a timer is due, but cannot fire yet");
            }
        }
        Ok(ended)
    }

    async fn fire(&self, shard: &Shard, timers: &[Timer], holds: u64) -> Result<(), Unfired> {
        let (state, timers) = (Arc::clone(shard.state()), timers.to_vec());
        let submission = blocking(move || firing(&state, &timers)).await;
        self.append_endings(submission.map_err(Unfired::Unreadable)?, holds).await
    }

    async fn append_endings(&self, mut submission: Submission, holds: u64) -> Result<(), Unfired> {
        let call = Call::new(self.gateway.access().own_pass(), Some(APPEND_WITHIN)).checked();
        // Another node has not checked this node's clock, and another region may not hold the payloads.
        let call = Call { is_forwarded: true, stays_in_region: true, ..call };
        let expected = holds.checked_sub(1).map_or(Expected::NoStream, Expected::Revision);
        submission.expectations.push(Expectation { stream: holds::STREAM.to_owned(), expected });
        self.submit(call, submission.into())
            .await
            .map(drop)
            .map_err(|failed| (*failed.error).into())
    }
}

/// Returns true if a timer still waits, and this region has to fire it.
fn is_ours(region: &Region, timer: &Timer) -> bool {
    region.fires_timers_of(timer.name().0) && revisions(region, &timer.records) == 1
}

/// Returns the next timers to fire, and the last one that was looked at. May wait for the disk.
fn next_batch(
    shard: &Shard,
    first: Place,
    now_ms: u64,
) -> Result<(Vec<Timer>, Option<Place>), NotBuilt> {
    let mut places = shard.timers().by_due(first, BATCH_TIMERS)?;
    places.retain(|place| place.due_ms <= now_ms);
    let positions = Vec::from_iter(places.iter().map(|place| place.position));
    let (found, failed) = timers::read(shard.state().store(), &positions);
    if let Some(error) = failed {
        tracing::warn!(%error, "a timer is due, but cannot be read");
    }
    let mut batch = Vec::new();
    let mut bytes = 0;
    for timer in found.into_iter().filter(|one| shard.region(|region| is_ours(region, one))) {
        let place = timer.place;
        bytes += timer.bytes;
        batch.push(timer);
        if bytes >= BATCH_BYTES {
            return Ok((batch, Some(place)));
        }
    }
    Ok((batch, places.pop()))
}

/// Returns the append that ends these timers. May wait for the disk.
///
/// The records come after all events, so that a purge can remove the events and keep the records.
fn firing(state: &ShardState, timers: &[Timer]) -> Result<Submission, String> {
    let dots = timers.iter().map(|timer| timer.dot.clone()).collect();
    let stored = by_dots(state.store(), dots, |one| (scheduled(state, &one), one.event.holders()));
    let mut stored = stored.map_err(|error| error.to_string())?;
    let mut events = Vec::new();
    let mut endings = Vec::new();
    let mut earlier_holders = BTreeMap::new();
    for timer in timers {
        let (event, holders) = stored.remove(&timer.dot).ok_or("its record is purged")?;
        match event? {
            Some(event) => {
                earlier_holders.extend(holders.map(|holders| (events.len() as u64, holders)));
                events.push(event);
                let due = (AT_KEY, timer.place.due_ms.to_string());
                endings.push(timer::ending(&timer.records, FIRED, due));
            }
            None => endings.insert(0, dropped(timer, "the subject is forgotten")),
        }
    }
    events.append(&mut endings);
    Ok(Submission { earlier_holders, ..Request { producer: None, events }.into() })
}

/// Returns a copy of the event in a record; `None` if its subject is forgotten.
fn scheduled(state: &ShardState, placed: &PlacedEvent) -> Result<Option<Event>, String> {
    let record = &placed.event;
    let payload = match plain(state.keys(), record).map_err(|error| error.to_string())? {
        // A slice would keep the whole bundle in memory.
        Plain::AsStored => Bytes::copy_from_slice(&record.payload),
        Plain::Decrypted(payload) => payload,
        Plain::Forgotten => return Ok(None),
        Plain::Withheld(holders) => return Err(format!("only {holders} hold its payload")),
    };
    let metadata = record.metadata().into_iter();
    let metadata = metadata.map(|(key, value)| (key.to_string(), value.to_string())).collect();
    let record =
        Event { metadata, ..Event::bare(record.stream.to_string(), &record.kind, payload) };
    let event = record.scheduled().filter(|event| !event.is_of_the_store());
    let id = Some(timer::event_id(&record.stream, placed.stamp()));
    Ok(Some(Event { id, ..event.ok_or("its record is not valid")? }))
}

fn dropped(timer: &Timer, reason: &str) -> Event {
    timer::ending(&timer.records, DROPPED, ("reason", reason.to_owned()))
}
