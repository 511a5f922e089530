//! Shares the events of one persistent subscription among its connections to this node. Owns no clock and no socket.
//!
//! An event *waits* for a free slot, is *out* with a connection, and is then *ended* until its settlement is durable. The
//! node holds it in the consumer group all that time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use anabranch_core::EventId;
use anabranch_core::groups::{HELD_MAX, Outcome, Reason};
use bytes::Bytes;

use super::terms::Strategy;

/// Bytes of events that wait or are out, at which no more are fetched.
const HELD_BYTES: usize = 8 * 1024 * 1024;

/// Event that the consumer group has handed to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Item<T> {
    pub(super) receipt: Bytes,
    /// Number of the attempt, from 1.
    pub(super) attempt: u32,
    /// True if the attempt before this one ended with its connection.
    pub(super) was_lost: bool,
    /// Id by which the client settles it.
    pub(super) id: EventId,
    /// Hash of its stream, or of its correlation.
    pub(super) lane: u64,
    pub(super) bytes: usize,
    pub(super) event: T,
}

struct Out<T> {
    item: Item<T>,
    connection: u64,
    since: Duration,
}

pub(super) struct Share<T> {
    strategy: Strategy,
    timeout: Duration,
    attempts: u32,
    /// Free slots of each connection, oldest first.
    free: BTreeMap<u64, usize>,
    /// Connections that have a suspect.
    isolated: BTreeSet<u64>,
    /// Number of settlements that must be durable before more events are taken.
    blocking: usize,
    /// Connection that got the last event.
    turn: u64,
    waiting: VecDeque<Item<T>>,
    /// Events that are out, oldest first.
    out: VecDeque<Out<T>>,
    ended: Vec<(Bytes, Outcome)>,
}

impl<T: Clone> Share<T> {
    pub(super) fn new(strategy: Strategy, timeout: Duration, attempts: u32) -> Self {
        Self {
            strategy,
            timeout,
            attempts,
            free: BTreeMap::new(),
            isolated: BTreeSet::new(),
            blocking: 0,
            turn: 0,
            waiting: VecDeque::new(),
            out: VecDeque::new(),
            ended: Vec::new(),
        }
    }

    /// Adds a connection. Its number must be higher than all before it, and than 0.
    pub(super) fn join(&mut self, connection: u64, slots: usize) {
        self.free.insert(connection, slots);
    }

    /// Removes a connection, and counts a failed attempt for each of its events. Parks an event only if it was alone.
    ///
    /// Waiting events go back to the consumer group, which hands them out again after the failed ones.
    pub(super) fn leave(&mut self, connection: u64) {
        self.free.remove(&connection);
        let (left, kept): (VecDeque<_>, _) =
            std::mem::take(&mut self.out).into_iter().partition(|out| out.connection == connection);
        self.out = kept;
        self.isolated.remove(&connection);
        for Out { item, .. } in &left {
            let is_poison = left.len() == 1 && item.attempt >= self.attempts;
            let outcome = if is_poison { Outcome::Park } else { Outcome::Retry };
            self.ended.push((item.receipt.clone(), outcome(Reason::ClientGone)));
        }
        if !left.is_empty() {
            self.waiting.clear();
            self.blocking = self.ended.len();
        }
    }

    /// Gives up all events without counting an attempt, because the node itself ends the connections.
    pub(super) fn release(&mut self) {
        self.waiting.clear();
        self.out.clear();
    }

    /// Returns true for the last attempt of an event that may have ended its consumer. A suspect goes out alone.
    fn is_suspect(&self, item: &Item<T>) -> bool {
        item.was_lost && item.attempt >= self.attempts
    }

    pub(super) fn free_slots(&self, connection: u64) -> usize {
        self.free.get(&connection).copied().unwrap_or_default()
    }

    fn items(&self) -> impl Iterator<Item = &Item<T>> {
        self.waiting.iter().chain(self.out.iter().map(|out| &out.item))
    }

    /// Returns the receipts that this node holds, and the number of further events that it can take.
    pub(super) fn wants(&self) -> (Vec<Bytes>, usize) {
        let held = self
            .items()
            .map(|item| &item.receipt)
            .chain(self.ended.iter().map(|(receipt, _)| receipt));
        (held.cloned().collect(), self.credits())
    }

    /// Returns the number of further events. An event that has ended still takes a slot, so that its retry comes first.
    pub(super) fn credits(&self) -> usize {
        if self.blocking > 0 || self.items().map(|item| item.bytes).sum::<usize>() >= HELD_BYTES {
            return 0;
        }
        let unsent = self.waiting.len() + self.ended.len();
        self.free
            .values()
            .sum::<usize>()
            .min(HELD_MAX.saturating_sub(self.out.len()))
            .saturating_sub(unsent)
    }

    /// Takes an event from the consumer group.
    pub(super) fn offer(&mut self, item: Item<T>) {
        if item.attempt > self.attempts && !item.was_lost {
            self.ended
                .push((item.receipt, Outcome::Park("its last attempt ended with its node".into())));
        } else if self.blocking == 0 || item.was_lost {
            self.waiting.push_back(item);
        }
    }

    /// Takes an event from the consumer group that is not for this subscription.
    pub(super) fn pass_over(&mut self, receipt: Bytes) {
        self.ended.push((receipt, Outcome::Done));
    }

    /// Returns the next event to send, and its connection.
    pub(super) fn poll_send(&mut self, now: Duration) -> Option<(u64, Item<T>)> {
        let (nth, connection) = self.next_to_send()?;
        let item = self.waiting.remove(nth)?;
        if self.is_suspect(&item) {
            self.isolated.insert(connection);
        }
        self.free.entry(connection).and_modify(|free| *free -= 1);
        self.turn = connection;
        self.out.push_back(Out { item: item.clone(), connection, since: now });
        Some((connection, item))
    }

    /// Finds the first event that has a connection. None overtakes a suspect, or no connection might become idle.
    fn next_to_send(&self) -> Option<(usize, u64)> {
        for (nth, item) in self.waiting.iter().enumerate() {
            let chosen = self.choose(item).filter(|to| self.place_of(*to, item.id).is_none());
            if chosen.is_some() || self.is_suspect(item) {
                return Some((nth, chosen?));
            }
        }
        None
    }

    /// Finds an event among those that are out. Events of two streams may share an id, so a connection gets one at a time.
    fn place_of(&self, connection: u64, id: EventId) -> Option<usize> {
        self.out.iter().position(|out| out.connection == connection && out.item.id == id)
    }

    fn choose(&self, item: &Item<T>) -> Option<u64> {
        let lane = item.lane;
        let has_room = |&(to, free): &(&u64, &usize)| {
            *free > 0
                && !self.isolated.contains(to)
                && (!self.is_suspect(item) || self.out.iter().all(|out| out.connection != *to))
        };
        let chosen = match self.strategy {
            Strategy::DispatchToSingle => self.free.iter().find(has_room),
            Strategy::RoundRobin => {
                self.free.range(self.turn + 1..).chain(&self.free).find(has_room)
            }
            // A stream stays with a connection while it has events there.
            Strategy::Pinned | Strategy::PinnedByCorrelation => {
                match self.out.iter().find(|out| out.item.lane == lane) {
                    Some(out) => self.free.get_key_value(&out.connection).filter(has_room),
                    None => self
                        .free
                        .iter()
                        .nth(lane.checked_rem(self.free.len() as u64)? as usize)
                        .filter(has_room),
                }
            }
        };
        chosen.map(|(connection, _)| *connection)
    }

    /// Ends the attempt of a connection. Ignores an event that it does not have.
    pub(super) fn settle(&mut self, connection: u64, id: EventId, outcome: Outcome) {
        if let Some(out) = self.place_of(connection, id).and_then(|nth| self.out.remove(nth)) {
            self.end(out, outcome);
        }
    }

    /// Ends the attempts whose time is up. Returns the time at which the next one will be.
    pub(super) fn expire(&mut self, now: Duration) -> Option<Duration> {
        loop {
            let due = self.out.front()?.since.checked_add(self.timeout)?;
            if now < due {
                return Some(due);
            }
            let out = self.out.pop_front()?;
            self.end(
                out,
                Outcome::Retry(Reason::Said(format!(
                    "its client did not settle it for {:?}",
                    self.timeout
                ))),
            );
        }
    }

    fn end(&mut self, Out { item, connection, .. }: Out<T>, outcome: Outcome) {
        self.free.entry(connection).and_modify(|free| *free += 1);
        self.isolated.remove(&connection);
        let outcome = match outcome {
            Outcome::Retry(reason) if item.attempt >= self.attempts => Outcome::Park(reason),
            outcome => outcome,
        };
        self.ended.push((item.receipt, outcome));
    }

    /// Returns the settlements that are not durable yet, oldest first.
    pub(super) fn ended(&self) -> &[(Bytes, Outcome)] {
        &self.ended
    }

    /// Notes that the first `count` settlements are durable.
    pub(super) fn on_durable(&mut self, count: usize) {
        self.ended.drain(..count);
        self.blocking = self.blocking.saturating_sub(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn item(nth: u8, lane: u64, attempt: u32) -> Item<u8> {
        Item {
            receipt: vec![nth].into(),
            attempt,
            was_lost: false,
            id: EventId([nth; 16]),
            lane,
            bytes: 1,
            event: nth,
        }
    }

    /// Returns two connections with two slots each, which were offered one event for each of `lanes`.
    fn share(strategy: Strategy, lanes: &[u64]) -> Share<u8> {
        let mut share = Share::new(strategy, SECOND, 2);
        (1..=2).for_each(|connection| share.join(connection, 2));
        (0..).zip(lanes).for_each(|(nth, lane)| share.offer(item(nth, *lane, 1)));
        share
    }

    fn sent(share: &mut Share<u8>) -> Vec<(u64, u8)> {
        std::iter::from_fn(|| share.poll_send(Duration::ZERO))
            .map(|(to, item)| (to, item.event))
            .collect()
    }

    #[test]
    fn each_strategy_fills_the_slots_in_its_own_way() {
        let lanes = [1, 1, 1, 0];
        assert_eq!(
            sent(&mut share(Strategy::DispatchToSingle, &lanes)),
            [(1, 0), (1, 1), (2, 2), (2, 3)]
        );
        assert_eq!(
            sent(&mut share(Strategy::RoundRobin, &lanes)),
            [(1, 0), (2, 1), (1, 2), (2, 3)]
        );
        assert_eq!(sent(&mut share(Strategy::Pinned, &lanes)), [(2, 0), (2, 1), (1, 3)]);
    }

    #[test]
    fn a_connection_never_has_two_events_with_one_id() {
        let mut share = share(Strategy::DispatchToSingle, &[0]);
        share.offer(Item { id: EventId([0; 16]), ..item(1, 1, 1) });
        assert_eq!(sent(&mut share), [(1, 0)]);
        share.settle(1, EventId([0; 16]), Outcome::Done);
        assert_eq!(sent(&mut share), [(1, 1)]);
    }

    #[test]
    fn the_events_of_a_connection_that_leaves_have_failed_and_come_first() {
        let mut share = share(Strategy::Pinned, &[1, 1, 1]);
        sent(&mut share);
        share.leave(2);
        assert!(matches!(share.ended(), [(_, Outcome::Retry(_)), (_, Outcome::Retry(_))]));
        share.join(3, 9);
        share.offer(item(3, 1, 1));
        assert_eq!((share.wants().0.len(), share.credits(), sent(&mut share)), (2, 0, Vec::new()));
        share.leave(3);
        share.on_durable(2);
        (0..3).for_each(|nth| share.offer(item(nth, 1, 2)));
        assert_eq!(sent(&mut share), [(1, 0), (1, 1)]);
    }

    #[test]
    fn an_event_is_held_until_its_settlement_is_durable_and_parked_after_its_last_attempt() {
        let mut share = share(Strategy::DispatchToSingle, &[0]);
        share.offer(item(1, 0, 2));
        sent(&mut share);
        share.settle(2, EventId([0; 16]), Outcome::Done);
        assert_eq!(
            share.expire(Duration::ZERO),
            Some(SECOND),
            "only its own connection settles an event"
        );
        assert_eq!(share.expire(SECOND), None);
        assert!(matches!(share.ended(), [(_, Outcome::Retry(_)), (_, Outcome::Park(_))]));
        assert_eq!((share.wants().0.len(), share.credits()), (2, 2));
        share.on_durable(2);
        assert_eq!(share.wants(), (Vec::new(), 4));
    }
}
