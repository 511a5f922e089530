//! Subscribers: they run during the whole run and move between regions and nodes with their cursor. Some are
//! killed and resume from the cursor that they saved last.

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_client::{
    Client, Code, Context, Cursor, Dot, Event, Filter, From, Message, Order, Place, Read,
    ReadError, Subscribe, Subscription,
};
use anabranch_core::retention::DELETED;
use anabranch_history::content::KIND;
use anabranch_history::evidence::Subscribed;
use anabranch_history::oracle::has_records;
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::home::Home;
use crate::plan::Following;
use crate::sites::Wanted;

/// Time that a subscriber stays in one place.
const STAY_MILLIS: std::ops::Range<u64> = 1_500..9_000;
/// Time that a slow subscriber sometimes sleeps between events.
const SLEEP_MILLIS: std::ops::Range<u64> = 500..4_000;
/// Pause after an error.
const RETRY_AFTER: Duration = Duration::from_millis(200);
const HEARTBEAT: Duration = Duration::from_millis(500);
/// Largest number of errors that are recorded for each subscriber.
const PROBLEMS_MAX: usize = 20;

/// Place and time in which a subscriber must receive the last events.
#[derive(Debug, Clone)]
pub(crate) struct Goal {
    /// Numbers of the regions that hold all events.
    pub(crate) regions: Vec<usize>,
    /// Time left to receive them. This is a duration, because the clocks of two simulated hosts are
    /// unrelated.
    pub(crate) within: Duration,
}

/// Reason for leaving a subscription.
enum Left {
    Done,
    /// The subscriber has been in this place for long enough.
    Moved,
    /// The subscriber has been given a goal.
    Called,
    Broken(String),
}

struct Subscriber {
    home: Home,
    following: Following,
    rng: SmallRng,
    region: usize,
    /// True if it asks only one node. That node may no longer be a member of its region.
    alone: bool,
    given: Subscribed,
    /// Last saved cursor as bytes, and the number of events received by then.
    kept: (Vec<u8>, usize),
    goal: watch::Receiver<Option<Goal>>,
    /// End of the time for the goal, once there is a goal.
    deadline: Option<Instant>,
    /// Events that it still must receive, once that is known.
    wanted: Option<BTreeSet<Dot>>,
}

/// Runs subscriber `nth` of the region until it reaches its goal or the goal's time is over.
pub(crate) async fn run(home: Home, nth: u32, goal: watch::Receiver<Option<Goal>>) -> Subscribed {
    let following = home.plan.following(home.number, nth);
    let rng = home.rng("subscriber", nth);
    let region = home.number;
    let Following { category, order, slow } = &following;
    let order_name = if *order == Order::Global { "global" } else { "regional" };
    let what = category.as_deref().unwrap_or("everything");
    let pace = if *slow { "slow " } else { "" };
    let name = format!("{pace}subscriber {nth} of {}: {what} in {order_name} order", home.name());
    let given = Subscribed {
        name,
        order: *order,
        category: category.clone(),
        complete: false,
        events: Vec::new(),
        stamps: Vec::new(),
        forgotten: Vec::new(),
        needs: Context::new(),
        told_lost: None,
        moves: 0,
        problems: Vec::new(),
    };
    let kept = (Cursor::start(*order).encode().to_vec(), 0);
    let alone = false;
    let deadline = None;
    let wanted = None;
    let subscriber =
        Subscriber { home, following, rng, region, alone, given, kept, goal, deadline, wanted };
    subscriber.run().await
}

impl Subscriber {
    async fn run(mut self) -> Subscribed {
        loop {
            if self.arrived().await {
                return self.given;
            }
            let mut subscription = match self.begin() {
                Ok(subscription) => subscription,
                Err(error) => {
                    self.given.problems.push(error.to_string());
                    return self.given;
                }
            };
            let left = self.follow(&mut subscription).await;
            match left {
                Left::Done | Left::Called => self.keep(&subscription),
                Left::Moved => self.leave(&subscription),
                Left::Broken(error) => {
                    self.keep(&subscription);
                    if self.given.problems.len() < PROBLEMS_MAX {
                        self.given.problems.push(error);
                    }
                    sleep(RETRY_AFTER).await;
                }
            }
        }
    }

    /// Returns true if there is a goal, and it is reached or its time is over.
    async fn arrived(&mut self) -> bool {
        let Some(goal) = self.goal.borrow().clone() else { return false };
        if goal.within.is_zero() {
            return true;
        }
        self.given.complete = true;
        let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + goal.within);
        if Instant::now() >= deadline {
            return true;
        }
        if !goal.regions.contains(&self.region) {
            self.region = goal.regions[0];
        }
        if self.wanted.is_none() {
            self.wanted = self.lacking(deadline).await;
            if self.wanted.is_none() {
                // The region may be gone for good.
                self.region = self.home.sites.around(self.region, 1);
            }
        }
        self.has_all()
    }

    fn has_all(&self) -> bool {
        self.wanted.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// Returns the events that the subscriber has not received yet, or `None` if that cannot be found out now.
    async fn lacking(&mut self, deadline: Instant) -> Option<BTreeSet<Dot>> {
        let client = self.client();
        let read: Read = match &self.following.category {
            None => client.read_all(),
            Some(name) if name.contains('-') => client.read_stream(name),
            Some(name) => client.read_category(name),
        };
        let read = read.with_copies().order(self.following.order);
        let left = deadline.saturating_duration_since(Instant::now());
        let events = timeout(left, read.collect()).await.ok()?.ok()?;
        let may_purge = self.home.plan.mix.churners > 0;
        let due = events.into_iter().filter(|event| !(may_purge && has_records(&event.stream)));
        let mut lacking: BTreeSet<Dot> = due.map(|event| event.dot).collect();
        for (_, dot) in &self.given.events {
            lacking.remove(dot);
        }
        Some(lacking)
    }

    fn client(&mut self) -> Client {
        let seed = self.rng.random();
        self.home.sites.client(Wanted { home: self.region, roams: true, seed })
    }

    /// Starts a subscription from the saved cursor. The cursor travels as bytes, as it would between
    /// processes.
    fn begin(&mut self) -> anyhow::Result<Subscription> {
        // Most subscriptions may ask any node of the region. The others ask only one node, which may be gone.
        self.alone = !self.rng.random_bool(0.75) && self.goal.borrow().is_none();
        let client = if self.alone {
            let node = self.rng.random_range(0..self.home.sites.nodes(self.region));
            self.home.sites.node_client(self.region, node)
        } else {
            self.client()
        };
        let from = From::saved(&self.kept.0)?;
        let subscribe: Subscribe = match &self.following.category {
            None => client.subscribe_all(),
            Some(name) if name.contains('-') => client.subscribe_stream(name),
            // These give the same events, but a node finds them in different ways.
            Some(name) => match self.home.plan.seed % 4 {
                0 => client
                    .subscribe_all()
                    .filter(Filter::new().stream_prefixes([format!("{name}-")])),
                1 => client.subscribe_category(name).filter(Filter::new().types([KIND, DELETED])),
                _ => client.subscribe_category(name),
            },
        };
        Ok(subscribe
            .with_copies()
            .order(self.following.order)
            .from(from)
            .heartbeat(HEARTBEAT)
            .start())
    }

    async fn follow(&mut self, subscription: &mut Subscription) -> Left {
        let called = self.goal.borrow_and_update().is_some();
        let stay = Duration::from_millis(self.rng.random_range(STAY_MILLIS));
        // If it has been given a goal since it last looked, it looks at the goal again at once.
        let until =
            self.deadline.unwrap_or(Instant::now() + if called { Duration::ZERO } else { stay });
        loop {
            if called && self.has_all() {
                return Left::Done;
            }
            tokio::select! {
                biased;
                () = sleep_until(until) => return if called { Left::Done } else { Left::Moved },
                _ = self.goal.changed() => return Left::Called,
                message = subscription.next() => match message {
                    Some(Ok(Message::Event(event))) => self.take(event, subscription),
                    Some(Ok(_)) => {}
                    // Its only node may be gone, or may have a flipped bit.
                    Some(Err(ReadError::Unavailable { .. } | ReadError::Refused { code: Code::DataLoss, .. }))
                        if self.alone => return Left::Moved,
                    // Its cursor covers a lost event, so no further attempt can succeed.
                    Some(Err(ReadError::WriteLost(lost))) => {
                        if called {
                            self.deadline = Some(Instant::now());
                        }
                        self.given.told_lost = Some(lost.first.clone());
                        return Left::Broken(lost.to_string());
                    }
                    Some(Err(error)) => return Left::Broken(error.to_string()),
                    None => return Left::Broken("the subscription ended".into()),
                },
            }
            let sleepy = self.following.slow && !called && self.rng.random_bool(0.1);
            if sleepy {
                let pause = Duration::from_millis(self.rng.random_range(SLEEP_MILLIS));
                sleep_until((Instant::now() + pause).min(until)).await;
            }
        }
    }

    fn take(&mut self, event: Event, subscription: &Subscription) {
        if let Some(wanted) = &mut self.wanted {
            wanted.remove(&event.dot);
        }
        self.given.stamps.push(event.stamp);
        self.given.events.push(place(event));
        if self.rng.random_bool(0.1) {
            self.keep(subscription);
        }
    }

    fn keep(&mut self, subscription: &Subscription) {
        if let Some(cursor) = subscription.cursor() {
            self.given.needs = cursor.context.given();
            self.kept = (cursor.encode().to_vec(), self.given.events.len());
        }
    }

    /// Leaves the place, and mostly moves to another region. Half of the time the subscriber saves its cursor
    /// first. Otherwise it is killed: it forgets the events since the last saved cursor and must receive them
    /// again.
    fn leave(&mut self, subscription: &Subscription) {
        if self.rng.random_bool(0.5) {
            self.keep(subscription);
        } else {
            let forgotten = self.given.events.split_off(self.kept.1);
            self.given.forgotten.extend(forgotten);
            self.given.stamps.truncate(self.kept.1);
        }
        let regions = self.home.sites.regions().len();
        if regions > 1 && self.rng.random_bool(0.7) {
            self.given.moves += 1;
            self.region = self.home.sites.around(self.region, self.rng.random_range(1..regions));
        }
    }
}

fn place(event: Event) -> (u64, Dot) {
    let (Place::Regional(place) | Place::Global(place)) = event.place;
    (place, event.dot)
}
