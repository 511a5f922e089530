//! Consumer groups, as every protocol shares them: the leader hands events out, and any node settles them.
//!
//! A group has no task. Its [`Dispatch`] works only while a member asks, so an idle group costs nothing.

mod failures;
mod receipts;
mod scanning;

use anabranch_views::moved::Moved;
use anabranch_views::read::View;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anabranch_base::env::Clock;
use anabranch_core::groups::{
    Dispatch, Group, GroupRefused, HELD_MAX, Outcome, Receipt, Record, Request, Retries, Why,
};
use anabranch_core::refusal::Invalid;
use anabranch_core::region::Region;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Context, Dot, Refusal, RegionName};
use anabranch_log::store::StoreError;
use anabranch_shard::Shard;
use anabranch_views::read::groups::Search;
use anabranch_views::retention::GroupTidier;
pub(crate) use failures::refused_failures;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::{Append, AppendError, Call, Failed, Groups};

/// Time without a request after which a dispatch is dropped.
const IDLE: Duration = Duration::from_secs(60);
/// Longest time for the record of events that are overdue.
const SWEEP_WITHIN: Duration = Duration::from_secs(1);

/// Reason why a member gets no events.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// The group or this node does not allow it.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The log cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Facts under which a dispatch is valid.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Era {
    term: u64,
    start: u64,
    filters: usize,
    home: u32,
    members: u32,
}

struct Running {
    era: Era,
    began: Instant,
    dispatch: Mutex<Dispatch>,
    /// Held by the one request that reads the log for all.
    reading: tokio::sync::Mutex<Option<Search>>,
    /// True once new upcasters have changed which events are for the group.
    is_outdated: AtomicBool,
    tidier: tokio::sync::Mutex<GroupTidier>,
}

/// Dispatches of one shard, each with the time of its last request.
#[derive(Default)]
pub(crate) struct Dispatches {
    running: BTreeMap<String, (Arc<Running>, Instant)>,
    tidied: Option<Instant>,
}

/// Request of a member, at the leader.
struct Claim<'a> {
    clock: &'a dyn Clock,
    shard: &'a Shard,
    name: &'a str,
    running: Arc<Running>,
}

impl Groups {
    /// Returns the region that hands out the events of a group to members that ask here.
    pub fn dispatcher_of(&self, group: &Group) -> RegionName {
        if group.settings().is_regional {
            self.gateway.identity().region()
        } else {
            &group.home().region
        }
        .clone()
    }

    /// Hands events to a member. Waits for the first one `until` then. This node must lead the region that
    /// [`dispatcher_of`](Self::dispatcher_of) names. If the answer is lost, the next request frees the events.
    ///
    /// # Errors
    /// [`ClaimError`].
    #[anabranch_base::boxed]
    pub async fn hand_out(
        &self,
        shard: &Shard,
        name: &str,
        request: &Request,
        until: Instant,
    ) -> Result<Vec<Receipt>, ClaimError> {
        let claim = self.hear(shard, name, request)?;
        if claim.with(|_, _, group| group.is_full())? {
            shard.tidy_group(name, &mut *claim.running.tidier.lock().await).await;
        }
        let mut applied = shard.state().applied();
        let mut named =
            claim.with(|_, _, group| group.settings().category.clone()).map(|category| {
                let listeners = shard.state().listeners();
                let watches = || {
                    Moved::from_iter([listeners.of_category(&category), listeners.of_group(name)])
                };
                (!category.is_empty()).then(watches)
            })?;
        let mut leadership = shard.raft().leadership();
        loop {
            applied.borrow_and_update();
            named.iter_mut().for_each(Moved::mark_seen);
            claim.sweep().await?;
            let is_end = claim.read(request.credits).await?;
            claim.note_gap().await;
            let (taken, due, is_full) = claim.with(|dispatch, now, group| {
                // A full group could not park the events that fail.
                let is_full = group.is_full();
                let taken = if is_full { Vec::new() } else { dispatch.take(now, group, request) };
                (taken, dispatch.deadline(now), is_full)
            })?;
            let (taken, has_dropped) = claim.drop_copies(request, taken).await?;
            if is_full && request.held.is_empty() {
                return Err(Refusal::from(Why::Full.of(name, None)).into());
            }
            if !taken.is_empty() || Instant::now() >= until || self.gateway.is_stopping() {
                return Ok(taken);
            }
            if is_end && !has_dropped {
                // Anything else that concerns the group can wait for the member's next request.
                let changed = async {
                    match &mut named {
                        Some(named) => named.changed().await,
                        None => applied.changed().await,
                    }
                };
                tokio::select! {
                    biased;
                    Ok(()) = changed => {}
                    Ok(()) = leadership.changed() => {}
                    () = sleep_until(until.min(claim.running.began + due)) => {}
                }
            }
        }
    }

    /// Does as [`hand_out`](Self::hand_out), but returns one event that has failed or is out.
    ///
    /// # Errors
    /// [`ClaimError`].
    #[anabranch_base::boxed]
    pub async fn seize(
        &self,
        shard: &Shard,
        name: &str,
        request: &Request,
        dot: &Dot,
    ) -> Result<Receipt, ClaimError> {
        let claim = self.hear(shard, name, request)?;
        let mut is_end = false;
        loop {
            if let Some(receipt) = claim
                .with(|dispatch, now, group| dispatch.seize(now, group, request.member, dot))?
            {
                return Ok(receipt);
            }
            if is_end {
                let problem = format!(
                    "{dot} is not a failing event that this region hands out for group {name}"
                );
                return Err(Refusal::NotNow(Invalid::of("event", problem)).into());
            }
            is_end = claim.read(usize::MAX).await?;
        }
    }

    /// Frees events that [`hand_out`](Self::hand_out) has returned for this request, but that its member does not get.
    ///
    /// # Errors
    /// This node does not hand out the events of the group.
    pub fn take_back(
        &self,
        shard: &Shard,
        name: &str,
        request: &Request,
        receipts: &[Receipt],
    ) -> Result<(), Refusal> {
        let claim = Claim {
            clock: self.gateway.clock(),
            shard,
            name,
            running: self.dispatch_for(shard, name)?,
        };
        claim.with(|dispatch, _, group| dispatch.take_back(group, request, receipts))
    }

    fn hear<'a>(
        &'a self,
        shard: &'a Shard,
        name: &'a str,
        request: &Request,
    ) -> Result<Claim<'a>, ClaimError> {
        let claim = Claim {
            clock: self.gateway.clock(),
            shard,
            name,
            running: self.dispatch_for(shard, name)?,
        };
        if !claim.with(|dispatch, now, group| dispatch.hear(now, group, request))? {
            return Err(Refusal::too_many(
                format!("members of group {name}"),
                Duration::from_secs(1),
            )
            .into());
        }
        Ok(claim)
    }

    fn dispatch_for(&self, shard: &Shard, name: &str) -> Result<Arc<Running>, Refusal> {
        let now = Instant::now();
        shard.region(|region| {
            let (group, era) = era_of(shard, region, name)?;
            let own = self.gateway.identity().region();
            if self.dispatcher_of(group) != *own {
                return Err(Refusal::NotHome {
                    stream: format!("group {name}"),
                    home: group.home().clone(),
                });
            }
            if let Some(why) = region.inactive() {
                return Err(Refusal::Inactive { region: own.clone(), why });
            }
            let Dispatches { running, tidied } =
                &mut *self.gateway.inner.dispatches[&shard.id()].lock();
            if tidied.is_none_or(|tidied| tidied + IDLE <= now) {
                // Events that are out must still time out, or an event that crashes its member is never parked.
                running.retain(|name, (one, asked)| {
                    now < *asked + IDLE
                        || (one.dispatch.lock().has_events_out()
                            && region.groups().named(name).is_ok())
                });
                *tidied = Some(now);
            }
            let known = running
                .remove(name)
                .map(|(known, _)| known)
                .filter(|known| known.era == era && !known.is_outdated.load(Ordering::Relaxed));
            let one = known.unwrap_or_else(|| {
                let dispatch = Mutex::new(Dispatch::new(group, region));
                Arc::new(Running {
                    era,
                    began: now,
                    dispatch,
                    reading: Default::default(),
                    is_outdated: AtomicBool::new(false),
                    tidier: Default::default(),
                })
            });
            running.insert(name.to_owned(), (Arc::clone(&one), now));
            Ok(one)
        })
    }

    /// Ends attempts of a group. Adds the records to `seen`, which this node must hold. Returns the settlements
    /// that had no effect. Retries come after `delay`, or after the group's own pause if it is zero.
    ///
    /// # Errors
    /// As [`submit`](crate::Appends::submit). Some of the attempts may have ended all the same.
    #[anabranch_base::boxed]
    pub async fn settle_in(
        &self,
        shard: &Shard,
        call: &Call,
        name: &str,
        mut open: Vec<(Receipt, Outcome)>,
        delay: Duration,
        seen: &mut Context,
    ) -> Result<Vec<GroupRefused>, Failed> {
        let mut refused = Vec::new();
        loop {
            let batch = shard.region(|region| next_batch(region, name, &mut open, &mut refused));
            let mut batch = batch.map_err(Refusal::from)?;
            if batch.is_empty() {
                return Ok(refused);
            }
            let failures = refused_failures(shard, name, &batch).await?;
            batch.retain(|(receipt, _)| !failures.contains_key(&receipt.dot));
            refused.extend(failures.iter().map(|(dot, why)| why.of(name, Some(dot))));
            if batch.is_empty() {
                continue;
            }
            let protected = super::reasons::protect(shard, &mut batch).await;
            protected.map_err(|error| failures::unreadable(&error))?;
            let retries = shard.region(|region| {
                region.groups().named(name).map(|group| Retries::of(group, delay))
            });
            let record = Record::Settled(batch.clone()).event(name);
            let record = Submission::from(retries.map_err(Refusal::from)?.put_into(record));
            match self
                .gateway
                .appends()
                .submit(call.clone().to(shard), Append { seen: seen.clone(), ..record.into() })
                .await
            {
                Ok(appended) => seen.merge(&appended.token.context),
                Err(failed) => {
                    let AppendError::Refused(Refusal::Group(one)) = &*failed.error else {
                        return Err(failed);
                    };
                    let named = batch
                        .iter()
                        .position(|(receipt, _)| Some(&receipt.dot) == one.event.as_ref());
                    refused.push(one.clone());
                    batch.remove(named.ok_or(failed)?);
                    open.append(&mut batch);
                }
            }
        }
    }
}

/// Takes settlements that one region writes. Drops those that are known here to come too late.
fn next_batch(
    region: &Region,
    name: &str,
    open: &mut Vec<(Receipt, Outcome)>,
    refused: &mut Vec<GroupRefused>,
) -> Result<Vec<(Receipt, Outcome)>, GroupRefused> {
    let group = region.groups().named(name)?;
    open.retain(|(receipt, _)| {
        group.check(receipt).map_err(|why| refused.push(why.of(name, Some(&receipt.dot)))).is_ok()
    });
    let Some((first, _)) = open.first() else { return Ok(Vec::new()) };
    let members = region.membership();
    let decider = group.decider(&first.dot.origin.region, members).clone();
    let others = open
        .extract_if(.., |(one, _)| *group.decider(&one.dot.origin.region, members) != decider)
        .collect();
    Ok(std::mem::replace(open, others))
}

/// Returns a group with its era, if this node leads.
fn era_of<'a>(shard: &Shard, region: &'a Region, name: &str) -> Result<(&'a Group, Era), Refusal> {
    let leadership = shard.raft().leadership().borrow().clone();
    if !leadership.ready {
        return Err(Refusal::no_leader("this node is not the leader"));
    }
    let group = region.groups().named(name)?;
    let members = region.membership().change();
    Ok((
        group,
        Era {
            term: leadership.term,
            start: group.start(),
            filters: group.former().len(),
            home: group.home().epoch,
            members,
        },
    ))
}

impl Claim<'_> {
    /// Gives `work` the dispatch, its time, and the group as it is applied now.
    fn with<T>(
        &self,
        work: impl FnOnce(&mut Dispatch, Duration, &Group) -> T,
    ) -> Result<T, Refusal> {
        self.shard.region(|region| {
            let (group, era) = era_of(self.shard, region, self.name)?;
            if era != self.running.era || self.running.is_outdated.load(Ordering::Relaxed) {
                return Err(Refusal::no_leader(format!("group {} has just changed", self.name)));
            }
            let mut dispatch = self.running.dispatch.lock();
            let now = self.running.began.elapsed();
            dispatch.set_clock(now, self.clock.unix_ms());
            Ok(work(&mut dispatch, now, group))
        })
    }

    async fn sweep(&self) -> Result<(), Refusal> {
        let mut due = self.with(Dispatch::sweep)?;
        let refused = refused_failures(self.shard, self.name, &due).await?;
        due.retain(|(receipt, _)| refused.get(&receipt.dot) != Some(&Why::Full));
        // A member has claimed to hold these, but they are not for the group.
        for (_, outcome) in due.iter_mut().filter(|(one, _)| refused.contains_key(&one.dot)) {
            *outcome = Outcome::Done;
        }
        if !due.is_empty() {
            let retries = self.with(|_, _, group| Retries::of(group, Duration::ZERO))?;
            let record = retries.put_into(Record::Settled(due).event(self.name));
            if let Err(error) =
                self.shard.append_here(Some(Instant::now() + SWEEP_WITHIN), record.into()).await
            {
                tracing::debug!(group = self.name, %error, "events that are overdue stay so for now");
            }
        }
        Ok(())
    }

    /// Settles the copies whose twins the group has passed. Returns the other receipts, and true if it has settled any.
    ///
    /// A copy waits in the lane of its twin. Passed any earlier, it would hide that twin from the next leader.
    async fn drop_copies(
        &self,
        request: &Request,
        taken: Vec<Receipt>,
    ) -> Result<(Vec<Receipt>, bool), Refusal> {
        if taken.is_empty() {
            return Ok((taken, false));
        }
        let (copies, others): (Vec<_>, Vec<_>) = self.shard.region(|region| {
            let (group, _) = era_of(self.shard, region, self.name)?;
            let is_copy = |one: &Receipt| group.has_passed_twin(region.twins(), &one.dot);
            Ok::<_, Refusal>(taken.into_iter().partition(is_copy))
        })?;
        let mut has_dropped = false;
        for some in copies.chunks(HELD_MAX) {
            let record =
                Record::Settled(some.iter().map(|one| (one.clone(), Outcome::Done)).collect());
            let deadline = Some(Instant::now() + SWEEP_WITHIN);
            match self.shard.append_here(deadline, record.event(self.name).into()).await {
                Ok(_) => has_dropped = true,
                Err(error) => {
                    tracing::debug!(group = self.name, %error, "copies of passed events wait for now");
                    self.with(|dispatch, _, group| dispatch.take_back(group, request, some))?;
                }
            }
        }
        Ok((others, has_dropped))
    }

    /// Records a gap before any receipt passes the deleted events.
    async fn note_gap(&self) {
        let tidier = &mut *self.running.tidier.lock().await;
        if tidier.may_have_gap(&**self.shard.state(), self.name) {
            Box::pin(self.shard.tidy_group(self.name, tidier)).await;
        }
    }
}
