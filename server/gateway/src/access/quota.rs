//! Quotas. Each has one gauge on this node, which all its users share.
//!
//! A caller takes from a gauge, and gives back when it is done. The gauge of a rate drains with time instead. The last
//! request may exceed a quota, so that even the largest one can be made; later ones then wait longer.

mod reserved;
mod streams;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anabranch_base::admission::Caller;
use anabranch_base::env::{Kept, connections_max};
use anabranch_core::atlas::access::{Access, Holder, Limit, Setting};
use anabranch_core::refusal::Invalid;
use anabranch_core::{Event, Refusal};
use anabranch_shard::Shard;
use parking_lot::Mutex;
use streams::{StreamCount, begun_by};
use tokio::time::Instant;

use super::Pass;
use crate::{Call, Shards};

/// Time to wait before the next attempt, beyond the time that a rate needs to drain.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Bytes that a record in the audit log counts as.
const RECORD_BYTES: u64 = 200;
/// Largest number of quotas in metrics.
const SHOWN_MAX: usize = 1_000;

/// Gauges of all quotas that were used on this node.
#[derive(Default)]
pub(super) struct Gauges {
    all: Mutex<BTreeMap<(Holder, Limit), Arc<Gauge>>>,
    /// Open connections, with what they have taken.
    connections: Mutex<BTreeMap<SocketAddr, Vec<Taken>>>,
}

#[derive(Default)]
struct Gauge {
    level: Mutex<Level>,
    streams: Mutex<StreamCount>,
    /// Second gauge of a rate, for the records of its users in the audit log.
    records: OnceLock<Arc<Gauge>>,
}

#[derive(Default)]
struct Level {
    taken: f64,
    drained: Option<Instant>,
    /// Streams at the last count, or all that has passed a rate.
    total: u64,
    refused: u64,
}

pub(super) struct Quota {
    holder: Holder,
    pub(super) limit: Limit,
    most: u64,
    gauge: Arc<Gauge>,
}

impl PartialEq for Quota {
    fn eq(&self, other: &Self) -> bool {
        self.most == other.most && Arc::ptr_eq(&self.gauge, &other.gauge)
    }
}

/// Part of a quota. Dropping it gives it back.
pub struct Taken {
    gauge: Arc<Gauge>,
    amount: u64,
    /// Amount that was taken before.
    ahead: u64,
}

impl Taken {
    /// Leaves the amount in the gauge of a rate, where it drains.
    fn spend(mut self) {
        self.gauge.level.lock().total += std::mem::take(&mut self.amount);
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        let mut level = self.gauge.level.lock();
        level.taken = (level.taken - self.amount as f64).max(0.0);
    }
}

impl Quota {
    pub(super) fn take(&self, amount: u64) -> Result<Taken, Refusal> {
        self.take_at(Instant::now(), amount)
    }

    /// Takes an amount even if the quota is used up. Later appends wait longer.
    fn overdraw(&self, amount: u64) -> Taken {
        let mut level = self.gauge.level.lock();
        let ahead = level.taken as u64;
        level.taken += amount as f64;
        Taken { gauge: Arc::clone(&self.gauge), amount, ahead }
    }

    fn take_at(&self, now: Instant, amount: u64) -> Result<Taken, Refusal> {
        let most = self.most as f64;
        let mut level = self.gauge.level.lock();
        if self.limit.is_rate() {
            let before = level.drained.unwrap_or(now);
            level.drained = Some(before.max(now));
            level.taken =
                (level.taken - most * now.saturating_duration_since(before).as_secs_f64()).max(0.0);
        }
        let ahead = level.taken;
        if ahead >= most {
            level.refused += 1;
            let draining_ms =
                if self.limit.is_rate() { 1_000.0 * (ahead - most) / most } else { 0.0 };
            return Err(self.used_up(Duration::from_millis(draining_ms as u64) + RETRY_AFTER));
        }
        level.taken += amount as f64;
        Ok(Taken { gauge: Arc::clone(&self.gauge), amount, ahead: ahead as u64 })
    }

    fn used_up(&self, retry_after: Duration) -> Refusal {
        let Self { holder, limit, most, .. } = self;
        let why = format!(
            "{holder} has used up its quota of {most} {limit}; retry after {retry_after:?}"
        );
        Refusal::Overloaded { what: limit.to_string(), is_queue: false, retry_after, why }
    }

    /// Takes room for the streams that the events would begin or reserve.
    async fn take_streams(
        &self,
        shards: &Shards,
        shard: &Shard,
        pass: &Pass,
        events: &[Event],
    ) -> Result<Option<Taken>, Refusal> {
        let permissions = match &self.holder {
            Holder::Role(role) => {
                shards.first().region(|region| region.access().permissions([role]))
            }
            Holder::User(_) => pass.permissions().map(|all| (**all).clone()).unwrap_or_default(),
        };
        let new = begun_by(&permissions, shard, events);
        if new.is_empty() {
            return Ok(None);
        }
        // Taken before the count. So a stream that another append begins meanwhile is in one of the two.
        let taken = self.take(new.len() as u64)?;
        let gauge = Arc::clone(&self.gauge);
        let states: Vec<_> = shards.iter().map(|shard| Arc::clone(shard.state())).collect();
        let holder = self.holder.clone();
        let (own, new) = pass
            .account
            .append_work(move |_| gauge.streams.lock().update(&holder, permissions, &states, &new))
            .await
            .map_err(|error| {
                Refusal::no_leader(format!("this node cannot count streams: {error}"))
            })?;
        if new == 0 {
            return Ok(Some(taken));
        }
        let fits = own + taken.ahead + new <= self.most;
        let mut level = self.gauge.level.lock();
        level.total = own;
        level.refused += u64::from(!fits);
        drop(level);
        if own + new > self.most {
            let problem = format!(
                "would give {} {} streams, and its quota is {}",
                self.holder,
                own + new,
                self.most
            );
            return Err(Refusal::NotNow(Invalid::new("events", problem, self.most, own + new)));
        }
        if fits { Ok(Some(taken)) } else { Err(self.used_up(RETRY_AFTER)) }
    }
}

impl Pass {
    /// Limits the caller's records in the audit log to its rates. On the same gauge, a record would use up the room
    /// that its change needs.
    pub fn charge_records(&self, records: usize) -> Result<(), Refusal> {
        self.quotas().iter().filter(|quota| quota.limit.is_rate()).try_for_each(|quota| {
            let each = if quota.limit == Limit::BytesPerSecond { RECORD_BYTES } else { 1 };
            let gauge = Arc::clone(quota.gauge.records.get_or_init(Arc::default));
            Quota { gauge, holder: quota.holder.clone(), ..*quota }
                .take(each * records as u64)
                .map(Taken::spend)
        })
    }

    /// Refuses events whose new streams would exceed a quota now. Reserves no room.
    pub async fn check_streams(
        &self,
        shards: &Shards,
        shard: &Shard,
        events: &[Event],
    ) -> Result<(), Refusal> {
        for quota in self.quotas().iter().filter(|quota| quota.limit == Limit::Streams) {
            quota.take_streams(shards, shard, self, events).await?;
        }
        Ok(())
    }

    /// Returns true if a quota limits the events or bytes of the caller's appends.
    pub fn limits_appends(&self) -> bool {
        self.quotas()
            .iter()
            .any(|quota| quota.limit.is_rate() || quota.limit == Limit::BytesInFlight)
    }
}

impl Call {
    /// Charges an append to all quotas of the caller, or to none. Keep the result until the append is answered.
    pub(crate) async fn charge(
        &self,
        shards: &Shards,
        shard: &Shard,
        events: &[Event],
        bytes: usize,
    ) -> Result<Vec<Taken>, Refusal> {
        let mut held = Vec::new();
        let mut rates = Vec::new();
        for quota in self.pass.quotas() {
            let take = |amount| {
                if self.is_continuation { Ok(quota.overdraw(amount)) } else { quota.take(amount) }
            };
            match quota.limit {
                Limit::EventsPerSecond => rates.push(take(events.len() as u64)?),
                Limit::BytesPerSecond => rates.push(take(bytes as u64)?),
                Limit::BytesInFlight => held.push(take(bytes as u64)?),
                Limit::Streams => {
                    held.extend(quota.take_streams(shards, shard, &self.pass, events).await?)
                }
                Limit::Connections | Limit::Subscriptions => {}
            }
        }
        rates.into_iter().for_each(Taken::spend);
        Ok(held)
    }
}

impl Gauges {
    pub(super) fn quotas(&self, access: &Access, holder: Holder) -> impl Iterator<Item = Quota> {
        let quotas = access.quotas(holder.clone()).into_iter();
        quotas.map(move |(limit, most)| Quota {
            gauge: self.of(&holder, limit),
            holder: holder.clone(),
            limit,
            most,
        })
    }

    fn of(&self, holder: &Holder, limit: Limit) -> Arc<Gauge> {
        Arc::clone(self.all.lock().entry((holder.clone(), limit)).or_default())
    }

    /// Counts the connection from an address for each quota that does not count it yet.
    pub(super) fn count_connection(
        &self,
        from: SocketAddr,
        quotas: &[Quota],
    ) -> Result<(), Refusal> {
        let mut connections = self.connections.lock();
        let Some(held) = connections.get_mut(&from) else { return Ok(()) };
        let is_new = |quota: &&Quota| {
            quota.limit == Limit::Connections
                && !held.iter().any(|taken| Arc::ptr_eq(&taken.gauge, &quota.gauge))
        };
        let taken: Result<Vec<_>, _> =
            quotas.iter().filter(is_new).map(|quota| quota.take(1)).collect();
        taken.map(|taken| held.extend(taken))
    }
}

struct Connection(Arc<Gauges>, SocketAddr);

impl Drop for Connection {
    fn drop(&mut self) {
        self.0.connections.lock().remove(&self.1);
    }
}

/// Figures of one quota on this node.
pub struct Usage {
    /// Owner of the quota.
    pub holder: Holder,
    /// Quantity that it limits.
    pub limit: Limit,
    /// The quota.
    pub most: u64,
    /// Amount in use. For a rate, all that has passed since the start.
    pub used: u64,
    /// Number of refusals since the start.
    pub refused: u64,
}

impl crate::Access {
    /// Notes a new connection, so that it counts for the users who log in over it. Keep the result until it closes.
    pub fn connected(&self, from: SocketAddr) -> Kept {
        let gauges = Arc::clone(&self.gateway.access().door().gauges);
        gauges.connections.lock().entry(from).or_default();
        Box::new(Connection(gauges, from))
    }

    /// Returns true while an address, and all callers together, use at most half of the connections that they may have.
    pub fn has_spare_connections(&self, address: IpAddr) -> bool {
        let open = self.gateway.access().door().gauges.connections.lock().len();
        open <= self.gateway.settings().connections_max.min(connections_max()) / 2
            && self.gateway.admission().account(Caller::Address(address)).has_spare_connections()
    }

    /// Returns the figures of the quotas.
    pub fn quotas(&self) -> Vec<Usage> {
        let usage = |(holder, setting): (&Holder, &Setting)| {
            let Setting::Quota(limit, most) = *setting else { return None };
            let gauge = self.gateway.access().door().gauges.of(holder, limit);
            let level = gauge.level.lock();
            let used = level.total + if limit.is_rate() { 0 } else { level.taken as u64 };
            Some(Usage {
                holder: holder.clone(),
                limit,
                most: most.get(),
                used,
                refused: level.refused,
            })
        };
        self.gateway
            .region(|region| region.access().iter().filter_map(usage).take(SHOWN_MAX).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(limit: Limit) -> Quota {
        Quota { holder: Holder::User("ann".into()), limit, most: 100, gauge: Arc::default() }
    }

    #[test]
    fn a_rate_saves_up_one_second_and_makes_a_large_append_pay_later() {
        let quota = quota(Limit::EventsPerSecond);
        let start = Instant::now();
        let spend =
            |ms, events| quota.take_at(start + Duration::from_millis(ms), events).map(Taken::spend);
        assert_eq!(spend(0, 600), Ok(()));
        assert_eq!(
            spend(1_000, 1).unwrap_err().retry_after(),
            Some(Duration::from_secs(4) + RETRY_AFTER)
        );
        let passed = (60_000..70_000).filter(|ms| spend(*ms, 1).is_ok()).count();
        assert_eq!(passed, 100 + 10 * 100);
    }

    #[test]
    fn bytes_in_flight_come_back_with_the_answer_and_not_with_time() {
        let quota = quota(Limit::BytesInFlight);
        let held = quota.take(100).unwrap();
        assert!(quota.take_at(Instant::now() + Duration::from_secs(60), 1).is_err());
        drop(held);
        assert!(quota.take(1).is_ok());
    }
}
