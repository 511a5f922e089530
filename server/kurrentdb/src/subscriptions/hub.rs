//! One member of the consumer group, for all connections that a subscription has to this node.
//!
//! Its task fetches and settles at the same time. Each connection has a task that reads what the client settles.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::Account;
use anabranch_core::groups::{HELD_MAX, Outcome, REASON_BYTES, Reason};
use anabranch_core::refusal::Withheld;
use anabranch_gateway::{Call, Pass};
use anabranch_proto::kurrentdb::consume_request::Action;
use anabranch_proto::{Message, kurrentdb as wire, v1};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::share::{Item, Share};
use super::unsent::Unsent;
use super::{Subscription, dropped, too_many_subscribers};
use crate::error::{plain, refused};
use crate::event::{LINK, dot_in, id_in, id_of};
use crate::filter::{Filter, Source};
use crate::read::sift;
use crate::show::link_id;
use crate::{KurrentDb, withheld};

/// Longest time without a word to the consumer group.
const HEARD_EVERY: Duration = Duration::from_secs(1);
/// Time for which a call to the consumer group is repeated, and the pause in between. An election takes less.
const PATIENCE: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Largest number of connections of one subscription.
const CONNECTIONS_MAX: usize = 1_024;

/// Event with the number of its attempt, or the end of the connection.
pub(super) type Sent<T> = Result<(T, u32), Status>;

/// The hubs of a node, by the name of their group.
#[derive(Clone, Default)]
pub(crate) struct Hubs(Arc<Mutex<BTreeMap<String, Arc<Hub>>>>);

struct Hub {
    subscription: Subscription,
    filter: Arc<Filter>,
    began: Instant,
    /// Each change wakes the task.
    state: watch::Sender<State>,
}

struct State {
    share: Share<Arc<Unsent>>,
    connections: BTreeMap<u64, Connection>,
    joined: u64,
    delivered: i64,
}

struct Connection {
    events: mpsc::Sender<Sent<Arc<Unsent>>>,
    slots: usize,
    info: wire::info::Connection,
}

/// A client that wants to consume.
pub(super) struct Joining {
    pub(super) account: Arc<Account>,
    pub(super) slots: usize,
    pub(super) info: wire::info::Connection,
    pub(super) settlements: Streaming<wire::ConsumeRequest>,
}

impl Hubs {
    /// Adds a connection, and returns its events. Starts the hub if there is none.
    pub(super) fn join(
        &self,
        door: &KurrentDb,
        subscription: Subscription,
        filter: Filter,
        joining: Joining,
    ) -> Result<BoxStream<'static, Sent<v1::RecordedEvent>>, Status> {
        let mut hubs = self.0.lock();
        let running = hubs
            .get(&subscription.name)
            .filter(|hub| hub.subscription.version == subscription.version)
            .cloned();
        let hub = running.clone().unwrap_or_else(|| Arc::new(Hub::new(subscription, filter)));
        let terms = &hub.subscription.terms;
        let most = usize::try_from(terms.settings.subscribers_max)
            .ok()
            .filter(|most| *most > 0)
            .unwrap_or(usize::MAX);
        if hub.state.borrow().connections.len() >= most.min(CONNECTIONS_MAX) {
            return Err(too_many_subscribers(terms));
        }
        let Joining { account, slots, info, settlements } = joining;
        let slots = slots.clamp(1, HELD_MAX);
        // Events that time out come again while the first copies may still be in the channel. The last place is for the end.
        let (events, sent) = mpsc::channel(2 * slots + 1);
        let number = hub.change(|state| {
            state.joined += 1;
            state.share.join(state.joined, slots);
            state.connections.insert(state.joined, Connection { events, slots, info });
            state.joined
        });
        tokio::spawn(Arc::clone(&hub).hear(number, settlements));
        if running.is_none() {
            hubs.insert(hub.subscription.name.clone(), Arc::clone(&hub));
            tokio::spawn(
                Member {
                    door: door.clone(),
                    pass: door.gateway().access().own_pass(),
                    account,
                    id: door.gateway().seeds().next_u64(),
                    hub: Arc::clone(&hub),
                }
                .run(),
            );
        }
        let door = door.clone();
        let kept = ReceiverStream::new(sent).try_filter_map(move |(unsent, attempt)| {
            let door = door.clone();
            let hub = Arc::clone(&hub);
            async move {
                let event = unsent.take(&door).await?;
                if event.is_none() {
                    hub.change(|state| state.share.settle(number, unsent.id, Outcome::Done));
                }
                Ok(event.map(|event| (event, attempt)))
            }
        });
        Ok(kept.boxed())
    }

    /// Adds what this node knows about the connections of a subscription.
    pub(super) fn describe(&self, name: &str, info: &mut wire::Info) {
        let Some(hub) = self.0.lock().get(name).cloned() else { return };
        let state = hub.state.borrow();
        for (number, connection) in &state.connections {
            let free = state.share.free_slots(*number);
            let in_flight = (connection.slots - free) as i32;
            info.connections.push(wire::info::Connection {
                free_slots: free as i32,
                in_flight,
                ..connection.info.clone()
            });
            info.in_flight += in_flight;
        }
        info.outstanding = info.in_flight;
        info.delivered = state.delivered;
    }

    /// Takes a hub out of service, if `is_over` says so while no connection can join.
    fn remove(&self, hub: &Arc<Hub>, is_over: impl FnOnce(&State) -> bool) -> bool {
        let mut hubs = self.0.lock();
        let is_over = is_over(&hub.state.borrow());
        if is_over && hubs.get(&hub.subscription.name).is_some_and(|known| Arc::ptr_eq(known, hub))
        {
            hubs.remove(&hub.subscription.name);
        }
        is_over
    }
}

impl State {
    fn leave(&mut self, number: u64, why: Option<Status>) {
        self.share.leave(number);
        if let Some((connection, why)) = self.connections.remove(&number).zip(why) {
            // A client that is gone needs no reason.
            let _ = connection.events.try_send(Err(why));
        }
    }

    fn send_all(&mut self, now: Duration) {
        while let Some((number, item)) = self.share.poll_send(now) {
            let connection =
                self.connections.get_mut(&number).expect("the share has the same connections");
            if connection.events.capacity() > 1
                && connection.events.try_send(Ok((item.event, item.attempt))).is_ok()
            {
                connection.info.delivered += 1;
                self.delivered += 1;
            } else {
                self.leave(
                    number,
                    Some(Status::aborted("Consumer too slow: it does not read its events")),
                );
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.connections.is_empty() && self.share.ended().is_empty()
    }
}

impl Hub {
    fn new(subscription: Subscription, filter: Filter) -> Self {
        let settings = &subscription.terms.settings;
        let share = Share::new(settings.strategy, settings.timeout(), settings.attempts());
        let state = watch::Sender::new(State {
            share,
            connections: BTreeMap::new(),
            joined: 0,
            delivered: 0,
        });
        Self { subscription, filter: filter.into(), began: Instant::now(), state }
    }

    /// Changes the state, and sends the events that can go out then.
    fn change<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let mut result = None;
        self.state.send_modify(|state| {
            result = Some(work(state));
            state.send_all(self.began.elapsed());
        });
        result.expect("the work was done")
    }

    /// Takes the settlements of a connection, until the client ends them or the hub ends the connection.
    async fn hear(self: Arc<Self>, number: u64, mut settlements: Streaming<wire::ConsumeRequest>) {
        let mut state = self.state.subscribe();
        let hearing = async {
            while let Some(message) = settlements.message().await.map_err(plain)? {
                self.settle(number, message)?;
            }
            Ok(())
        };
        let ended: Result<(), Status> = tokio::select! {
            biased;
            ended = hearing => ended,
            _ = state.wait_for(|state| !state.connections.contains_key(&number)) => Ok(()),
        };
        self.change(|state| state.leave(number, ended.err()));
    }

    fn settle(&self, number: u64, message: wire::ConsumeRequest) -> Result<(), Status> {
        let is_ack = message.ack.is_some();
        let settle = message.ack.or(message.nack).unwrap_or_default();
        let reason = || Reason::Said(settle.reason.chars().take(REASON_BYTES).collect());
        let outcome = match settle.action() {
            _ if is_ack => Outcome::Done,
            Action::Skip => Outcome::Done,
            Action::Park => Outcome::Park(reason()),
            Action::Retry | Action::Unknown => Outcome::Retry(reason()),
            Action::Stop => {
                return Err(dropped(&self.subscription.terms, "its client has asked to stop"));
            }
        };
        for ids in settle.ids.chunks(HELD_MAX) {
            let ids = ids.iter().map(id_of).collect::<Result<Vec<_>, _>>()?;
            self.change(|state| {
                ids.into_iter().for_each(|id| state.share.settle(number, id, outcome.clone()))
            });
        }
        Ok(())
    }
}

/// The task of a hub.
struct Member {
    door: KurrentDb,
    /// Pass of the node. Each connection was checked, and its events are shown with its own pass.
    pass: Arc<Pass>,
    /// Account of the first connection. It bears the memory and the work of the hub.
    account: Arc<Account>,
    id: u64,
    hub: Arc<Hub>,
}

impl Member {
    async fn run(self) {
        let Subscription { name, terms, version } = &self.hub.subscription;
        let changed = self.door.streams.await_change(name, *version);
        let ended = tokio::select! {
            biased;
            over = self.door.gateway().clone().over() => Err(Status::unavailable(over.to_string())),
            // New connections go to the new leader, and one hub must have them all.
            () = self.door.gateway().await_other_leader() => Err(Status::unavailable("this node is no longer the leader")),
            _ = changed => Err(dropped(terms, "it was updated, reset or deleted")),
            ended = self.settle_all() => ended,
            ended = self.fetch_all() => ended,
        };
        if let Err(why) = ended {
            self.door.hubs.remove(&self.hub, |_| true);
            self.hub.change(|state| {
                state.share.release();
                while let Some(number) = state.connections.keys().next().copied() {
                    state.leave(number, Some(why.clone()));
                }
            });
        }
        // If these fail, the group gives the events to others after some seconds.
        let _ = self.settle().await;
        let _ = self.fetch(u64::MAX, Vec::new(), 0).await;
    }

    /// Makes settlements durable, and ends attempts whose time is up. Returns once the last connection has gone.
    async fn settle_all(&self) -> Result<(), Status> {
        let mut state = self.hub.state.subscribe();
        while !self.door.hubs.remove(&self.hub, State::is_idle) {
            let now = self.hub.began.elapsed();
            let due = self.hub.change(|state| state.share.expire(now));
            if state.borrow_and_update().share.ended().is_empty() {
                let is_due =
                    |state: &State| state.connections.is_empty() || !state.share.ended().is_empty();
                // An event that goes out later is due later. So this wakes early enough.
                let pause =
                    due.map_or(self.hub.subscription.terms.settings.timeout(), |due| due - now);
                let _ = timeout(pause, state.wait_for(is_due)).await;
            } else {
                patiently(|| self.settle()).await?;
            }
        }
        Ok(())
    }

    async fn settle(&self) -> Result<(), Status> {
        let ended =
            Vec::from_iter(self.hub.state.borrow().share.ended().iter().take(HELD_MAX).cloned());
        let count = ended.len();
        let call = Call::new(Arc::clone(&self.pass), None);
        self.door.gateway.groups().settle_own(call, &self.hub.subscription.name, ended).await?;
        self.hub.change(|state| state.share.on_durable(count));
        Ok(())
    }

    /// Fetches events as long as connections have room for them.
    async fn fetch_all(&self) -> Result<(), Status> {
        let mut state = self.hub.state.subscribe();
        let mut number = 0;
        loop {
            let _ = timeout(HEARD_EVERY, state.wait_for(|state| state.share.credits() > 0)).await;
            self.account.room().await.map_err(|full| plain(full.into()))?;
            let fetch = || {
                let (held, credits) = self.hub.state.borrow().share.wants();
                number += 1;
                self.fetch(number, held, credits)
            };
            let deliveries = patiently(fetch).await?;
            if let Some(Withheld { stream, holders }) = self.offer(deliveries).await? {
                self.drain(number).await?;
                let holders = self.door.streams.holders_to_ask(&holders);
                return Err(refused(Withheld { stream, holders }));
            }
        }
    }

    /// Takes no more events, and waits until the connections have settled theirs. `number` is that of the last fetch.
    async fn drain(&self, mut number: u64) -> Result<(), Status> {
        let mut state = self.hub.state.subscribe();
        let held = |state: &State| state.share.wants().0;
        loop {
            let fetch = || {
                let held = held(&self.hub.state.borrow());
                number += 1;
                self.fetch(number, held, 0)
            };
            patiently(fetch).await?;
            if timeout(HEARD_EVERY, state.wait_for(|state| held(state).is_empty())).await.is_ok() {
                return Ok(());
            }
        }
    }

    async fn fetch(
        &self,
        number: u64,
        held: Vec<Bytes>,
        credits: usize,
    ) -> Result<Vec<v1::Delivery>, Status> {
        let group = self.hub.subscription.name.clone();
        let request = v1::FetchRequest {
            group,
            member: self.id,
            number,
            held,
            credits: credits as u32,
            at_once: credits == 0,
            ..Default::default()
        };
        Ok(self
            .door
            .gateway
            .groups()
            .fetch_with_placeholders(Arc::clone(&self.pass), request)
            .await?
            .deliveries)
    }

    /// Returns true if the last failed attempt of an event ended with its connection.
    fn was_lost(&self, event: &v1::RecordedEvent) -> bool {
        dot_in(event)
            .is_some_and(|dot| self.door.streams.was_lost(&self.hub.subscription.name, &dot))
    }

    /// Returns the refusal for an event that connections would get as a placeholder, itself or through its link.
    async fn withheld(&self, event: &v1::RecordedEvent) -> Result<Option<Withheld>, Status> {
        let terms = &self.hub.subscription.terms;
        if event.r#type == LINK
            && terms.settings.resolves_links
            && self.door.streams.has_residency()
        {
            let target = self.door.target_of(&self.pass, event).await?;
            return Ok(target.as_ref().and_then(withheld::refusal));
        }
        Ok(withheld::refusal(event))
    }

    /// Offers the events before the first withheld one, and returns its refusal. The next fetch gives the others back.
    async fn offer(&self, deliveries: Vec<v1::Delivery>) -> Result<Option<Withheld>, Status> {
        let terms = &self.hub.subscription.terms;
        let source = Source::of(&terms.source);
        let (attempts, events): (Vec<_>, _) = deliveries
            .into_iter()
            .filter_map(|one| {
                let event = *one.event?;
                let was_lost = one.attempt > 1 && self.was_lost(&event);
                Some(((one.receipt, one.attempt, was_lost), event))
            })
            .unzip();
        let sifted = sift(&self.hub.filter, &self.account, events).await?;
        let mut events = Vec::with_capacity(sifted.len());
        let mut withheld = None;
        for (event, passes) in sifted {
            let passes = passes && source.has(&event) && event.revision >= terms.first_revision;
            if passes && let Some(refusal) = self.withheld(&event).await? {
                withheld = Some(refusal);
                break;
            }
            events.push((event, passes));
        }
        self.hub.change(|state| {
            for ((receipt, attempt, was_lost), (event, passes)) in attempts.into_iter().zip(events)
            {
                if !passes {
                    state.share.pass_over(receipt);
                    continue;
                }
                let id = if source.has_links() { link_id(&event) } else { id_in(&event) };
                let lane = terms.settings.strategy.lane(&event);
                let bytes = event.encoded_len();
                let event = Arc::new(Unsent::new(&self.account, id, event));
                state.share.offer(Item { receipt, attempt, was_lost, id, lane, bytes, event });
            }
        });
        Ok(withheld)
    }
}

/// Repeats a call to the consumer group while its failure may pass.
async fn patiently<T, F: Future<Output = Result<T, Status>>>(
    mut call: impl FnMut() -> F,
) -> Result<T, Status> {
    let until = Instant::now() + PATIENCE;
    loop {
        let status = match call().await {
            Ok(result) => return Ok(result),
            Err(status) => plain(status),
        };
        if !matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
            || Instant::now() >= until
        {
            return Err(status);
        }
        sleep(RETRY_AFTER).await;
    }
}
