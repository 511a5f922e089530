//! Decides when an event is posted, and what its answer means. Owns no clock.
//!
//! No answer says whether the event or the target is at fault. So each new event is posted at once, and each stream
//! backs off alone. If several new events fail in a row, the target may be down. Failures then use up no attempt, and
//! only one of the failed events is repeated at a time.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_client::Dot;
use anabranch_core::planted::{self, Bug};

/// Number of new events that fail in a row before the target counts as down.
const FAILURES_MAX: u32 = 5;
/// Pause after the first failure of an event, and before the first probe. It doubles with each further one.
const PAUSE_FIRST: Duration = Duration::from_millis(500);
/// Longest pause, unless the target asks for more. An event that waits longer comes back in between.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Longest pause that a target can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);
/// Time that a probe waits for an event with the fewest failures. Another process may have got it.
const PROBE_PATIENCE: Duration = Duration::from_secs(2);
/// Time after which an event that has not come back counts as handled elsewhere.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(300);

/// Least time after which a post counts as hanging, and no longer takes one of the places. It also takes
/// [`SLOWNESS`] times as long as accepted posts do.
const HANGS_AFTER: Duration = Duration::from_secs(1);
const SLOWNESS: u32 = 4;
/// Time for which a target has answered only 410, also for several new events, before it counts as gone.
const GONE_AFTER: Duration = Duration::from_secs(30);

/// Kind of a failed post.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The event has not reached the target.
    Unreachable,
    /// The target asks for the event at a later time.
    Busy {
        /// Shortest pause; zero if the target has named none.
        retry_after: Duration,
    },
    /// The target wants no more events of this stream, or none at all.
    Gone,
    /// Either the event or the target is at fault.
    Unclear,
}

/// Fate of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It is acknowledged.
    Done,
    /// The group records the failure, which uses up an attempt. Without a delay, the group chooses the pause.
    Retry(Option<Duration>),
    /// The group records the failure of the last attempt, which parks the event.
    Park,
    /// It comes again after this time, and keeps its attempt.
    Postpone(Duration),
}

/// Permission to post an event. Pass it to [`Backoff::judge`].
#[derive(Debug, Clone)]
pub struct Post {
    event: Dot,
    attempt: u32,
    began: Duration,
    /// Number among all posts, from 1.
    nth: u64,
    is_repeat: bool,
}

struct Failing {
    failures: u32,
    not_before: Duration,
    /// Time at which it last came.
    seen: Duration,
    /// Number of posts that had begun when it failed its last attempt for the first time.
    spared_at: Option<u64>,
}

struct Outage {
    /// Number of posts that had begun before it.
    since: u64,
    pause: Duration,
    probe_at: Duration,
    /// Fewest failures among the events that wait for the probe. Bad events must not hide a target that works again.
    fewest: u32,
}

/// Memory of one webhook process.
pub struct Backoff {
    /// Number of attempts that the group allows.
    pub attempts: u32,
    /// Most failed events that are posted at a time, without those that hang.
    repeats_max: usize,
    /// Posts that wait for their answer, by number.
    open: BTreeMap<u64, Post>,
    /// Moving average of the time that an accepted post takes.
    usual: Duration,
    /// Number of new events that have got 410 since any other answer, and the time of the first.
    refused: Option<(u32, Duration)>,
    failing: BTreeMap<Dot, Failing>,
    in_a_row: u32,
    outage: Option<Outage>,
    posts: u64,
    /// Highest number of a post that was accepted.
    accepted: u64,
}

impl Backoff {
    /// Begins without any failure. `at_once` is the number of events that are posted at the same time.
    pub fn new(attempts: u32, at_once: usize) -> Self {
        Self {
            attempts,
            repeats_max: (at_once / 2).max(1),
            open: BTreeMap::new(),
            usual: Duration::ZERO,
            refused: None,
            failing: BTreeMap::new(),
            in_a_row: 0,
            outage: None,
            posts: 0,
            accepted: 0,
        }
    }

    /// Returns true while the target counts as down.
    pub fn is_outage(&self) -> bool {
        self.outage.is_some()
    }

    /// Returns true if the target wants no events at all.
    pub fn is_gone(&self, now: Duration) -> bool {
        self.refused
            .is_some_and(|(events, since)| events >= FAILURES_MAX && now >= since + GONE_AFTER)
    }

    /// Returns the time after which a post counts as hanging.
    pub fn hangs_after(&self) -> Duration {
        (SLOWNESS * self.usual).max(HANGS_AFTER)
    }

    /// Returns the event of the oldest post, if that hangs.
    pub fn hanging(&self, now: Duration) -> Option<&Dot> {
        let (_, oldest) = self.open.first_key_value()?;
        (now >= oldest.began + self.hangs_after()).then_some(&oldest.event)
    }

    /// Returns the events that have failed, and that this process has had a moment ago.
    pub fn failing(&self, now: Duration) -> impl Iterator<Item = &Dot> {
        let recent = self.failing.iter().filter(move |(_, one)| now < one.seen + 2 * PAUSE_MAX);
        recent.map(|(event, _)| event)
    }

    /// Returns true if it remembers a failure of the event.
    pub fn has_failed(&self, event: &Dot) -> bool {
        self.failing.contains_key(event)
    }

    /// Returns true if the event is being posted, or has failed.
    pub fn knows(&self, event: &Dot) -> bool {
        self.has_failed(event) || self.open.values().any(|post| post.event == *event)
    }

    /// Forgets the events that an operator or another process has settled.
    pub fn tidy(&mut self, now: Duration) {
        self.failing.retain(|_, one| now < one.seen + FORGOTTEN_AFTER);
        // The consumer drops a post whose time is up, so it gets no answer.
        self.open.retain(|_, post| now < post.began + FORGOTTEN_AFTER);
    }

    /// Lets an event be posted.
    ///
    /// # Errors
    /// The time for which it is postponed instead.
    pub fn admit(&mut self, now: Duration, event: &Dot, attempt: u32) -> Result<Post, Duration> {
        let known = self.failing.get_mut(event).map(|one| {
            one.seen = now;
            (one.failures, one.not_before)
        });
        let is_repeat = known.is_some() || attempt > 1;
        if is_repeat || planted::is(Bug::WebhookHoldsNewEvents) {
            let (failures, not_before) = known.unwrap_or((attempt - 1, now));
            let is_young = |post: &&Post| post.is_repeat && now < post.began + self.hangs_after();
            if now < not_before {
                return Err((not_before - now).min(PAUSE_MAX));
            } else if self.open.values().filter(is_young).count() >= self.repeats_max {
                return Err(PAUSE_FIRST);
            }
            self.outage.as_mut().map_or(Ok(()), |outage| outage.probe(now, failures))?;
        }
        self.posts += 1;
        let post = Post { event: event.clone(), attempt, began: now, nth: self.posts, is_repeat };
        self.open.insert(post.nth, post.clone());
        Ok(post)
    }

    /// Takes the answer to a post.
    pub fn judge(&mut self, now: Duration, post: Post, answer: Result<(), Cause>) -> Verdict {
        self.open.remove(&post.nth);
        let (events, since) = self.refused.unwrap_or((0, now));
        self.refused =
            (answer == Err(Cause::Gone)).then_some((events + u32::from(!post.is_repeat), since));
        let Err(cause) = answer else {
            self.usual = (7 * self.usual + (now - post.began)) / 8;
            self.failing.remove(&post.event);
            self.accepted = self.accepted.max(post.nth);
            self.in_a_row = 0;
            // An earlier post may have been accepted just before the outage.
            self.outage.take_if(|outage| outage.since < post.nth);
            return Verdict::Done;
        };
        // An event that has failed before says little about the target.
        self.in_a_row = self.in_a_row.saturating_add(u32::from(!post.is_repeat));
        if self.in_a_row >= FAILURES_MAX {
            self.outage.get_or_insert(Outage::new(now, self.posts));
        }
        let new = Failing { failures: 0, not_before: now, seen: now, spared_at: None };
        let failing = self.failing.entry(post.event).or_insert(new);
        let pause = (PAUSE_FIRST * 2_u32.pow(failing.failures.min(8))).min(PAUSE_MAX);
        (failing.failures, failing.seen) = (failing.failures.saturating_add(1), now);
        let is_last = post.attempt >= self.attempts;
        let may_count = self.outage.is_none();
        let pause = match cause {
            Cause::Busy { .. } if planted::is(Bug::WebhookParksBusyEvents) => {
                return Verdict::Retry(None);
            }
            Cause::Busy { retry_after } => pause.max(retry_after.min(RETRY_AFTER_MAX)),
            Cause::Unclear | Cause::Gone if may_count && !is_last => return Verdict::Retry(None),
            // It is parked only if it fails again, after the target has accepted a later post.
            Cause::Unclear | Cause::Gone if may_count => {
                if *failing.spared_at.get_or_insert(self.posts) < self.accepted {
                    return Verdict::Park;
                }
                pause
            }
            Cause::Unclear | Cause::Gone => {
                failing.spared_at = None;
                pause
            }
            Cause::Unreachable => pause,
        };
        failing.not_before = now + pause;
        // One failure is recorded, so that the group shows the event. A busy target never parks it.
        if matches!(cause, Cause::Busy { .. }) && may_count && post.attempt == 1 && !is_last {
            return Verdict::Retry(Some(pause));
        }
        Verdict::Postpone(pause.min(PAUSE_MAX))
    }
}

impl Outage {
    fn new(now: Duration, since: u64) -> Self {
        Self { since, pause: PAUSE_FIRST, probe_at: now + PAUSE_FIRST, fewest: u32::MAX }
    }

    /// Lets an event with so many failures be the next probe, or returns the time for which it waits.
    fn probe(&mut self, now: Duration, failures: u32) -> Result<(), Duration> {
        self.fewest = self.fewest.min(failures);
        if now < self.probe_at {
            return Err(self.probe_at - now);
        } else if failures > self.fewest && now < self.probe_at + PROBE_PATIENCE {
            return Err(PAUSE_FIRST);
        }
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        (self.probe_at, self.fewest) = (now + self.pause, u32::MAX);
        Ok(())
    }
}
