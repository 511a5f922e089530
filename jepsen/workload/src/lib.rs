//! Clients that write and read while the cluster has faults, one file for each kind of client. After the
//! faults, `harvest` reads everything from every region.
//!
//! ```text
//!  Plan::draw(seed) ─► Workload::start(.., home) ─► registers, transactors, collectors, hoppers,
//!  Sites (whose sockets?) ─┘    one a region        producers, tellers, probers, definers,
//!                                                   residents, spenders, changers, shoppers,
//!                                                   consumers, sinks, erasers, churners, subscribers, surge
//!                                                              │
//!                                              ledger ◄────────┘      harvest: converge, read, prints
//! ```
//!
//! Clients use tokio's clock only, and take all randomness from seeds. So the same code runs in a simulation
//! and against real processes.

mod changer;
mod churner;
mod collector;
mod consumer;
mod definer;
mod dice;
mod eraser;
mod everywhere;
pub mod harvest;
mod home;
mod hopper;
pub mod liar;
mod plan;
mod prober;
pub mod probes;
mod producer;
mod reads;
mod register;
mod resident;
mod revisions;
mod scribe;
mod shopper;
mod sink;
mod sites;
mod spender;
pub mod stored;
mod subscriber;
mod surge;
mod teller;
mod transactor;
pub mod user;

use std::sync::Arc;
use std::time::Duration;

use anabranch_history::evidence::Subscribed;
use anabranch_history::ledger::Ledger;
use tokio::sync::watch;
use tokio::task::JoinSet;

use home::Home;
pub use plan::{Following, Mix, Plan, Reach, Surge};
use revisions::Revisions;
pub use sites::{Sites, Wanted};
use subscriber::Goal;

/// Running clients of one region.
pub struct Workload {
    writers: JoinSet<()>,
    subscribers: JoinSet<Subscribed>,
    control: Control,
}

/// Handle with which a driver tells the clients of one region what to do. It works from any thread.
#[derive(Debug, Clone)]
pub struct Control {
    stop: watch::Sender<bool>,
    surge: watch::Sender<bool>,
    think: watch::Sender<Duration>,
    goal: watch::Sender<Option<Goal>>,
}

impl Control {
    /// Starts a surge of ten times as many clients, or ends it.
    pub fn surge(&self, on: bool) {
        self.surge.send_replace(on);
    }
    /// Replaces [`Plan::think`], the longest pause of the writers.
    pub fn pace(&self, think: Duration) {
        self.think.send_replace(think);
    }
    /// Tells the writers to finish their current operation and stop.
    pub fn stop_writing(&self) {
        self.stop.send_replace(true);
    }
    /// Tells the subscribers that no more events come.
    ///
    /// A subscriber ends when it has received all events that it follows, or after `within`. If that is
    /// zero, it ends at once.
    ///
    /// `regions` are the numbers of the regions that hold all events. There must be at least one.
    pub fn finish_reading(&self, regions: Vec<usize>, within: Duration) {
        self.goal.send_replace(Some(Goal { regions, within }));
    }
}

impl Workload {
    /// Starts the clients of region number `home`.
    ///
    /// Must be called on the runtime that the clients should run on.
    pub fn start(sites: &Arc<dyn Sites>, plan: &Plan, ledger: &Arc<Ledger>, home: usize) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (surge, surging) = watch::channel(false);
        let (think, pace) = watch::channel(plan.think);
        let (goal, aim) = watch::channel(None);
        let home = Home {
            sites: sites.clone(),
            plan: Arc::new(plan.clone()),
            ledger: ledger.clone(),
            number: home,
            stop: stopped,
            think: pace,
        };
        let writers = writers(&home, surging);
        let mut subscribers = JoinSet::new();
        for nth in 0..plan.subscribers_of(home.number) {
            subscribers.spawn(subscriber::run(home.clone(), nth, aim.clone()));
        }
        Self { writers, subscribers, control: Control { stop, surge, think, goal } }
    }

    /// Returns the handle for the driver of the run.
    pub fn control(&self) -> Control {
        self.control.clone()
    }

    /// Tells the writers to finish their current operation, and waits for them. They give up by themselves at
    /// their deadlines.
    ///
    /// # Panics
    /// If one of the writers panicked.
    pub async fn stop_writing(&mut self) {
        self.control.stop_writing();
        self.writers_ended().await;
    }

    /// Waits until all writers have ended. They do not end before [`Control::stop_writing`].
    ///
    /// # Panics
    /// If one of the writers panicked.
    pub async fn writers_ended(&mut self) {
        while let Some(ended) = self.writers.join_next().await {
            if let Err(error) = ended {
                std::panic::resume_unwind(error.into_panic());
            }
        }
    }

    /// Waits until every subscriber has received all events that it follows, or until `within` has passed;
    /// see [`Control::finish_reading`]. The result of a subscriber contains what it received, even if that is
    /// not everything.
    ///
    /// # Panics
    /// If one of the subscribers panicked.
    pub async fn finish_reading(self, regions: Vec<usize>, within: Duration) -> Vec<Subscribed> {
        self.control.finish_reading(regions, within);
        self.subscribers_ended().await
    }

    /// Waits until all subscribers have ended. They do not end before [`Control::finish_reading`].
    ///
    /// # Panics
    /// If one of the subscribers panicked.
    pub async fn subscribers_ended(self) -> Vec<Subscribed> {
        let mut given = self.subscribers.join_all().await;
        given.sort_by(|one, other| one.name.cmp(&other.name));
        given
    }
}

fn writers(home: &Home, surging: watch::Receiver<bool>) -> JoinSet<()> {
    let mut writers = JoinSet::new();
    let hot = Arc::new(Revisions::default());
    let transacted = Arc::new(Revisions::default());
    let mix = home.plan.mix;
    for nth in 0..mix.registers {
        writers.spawn(register::run(home.clone(), nth, hot.clone()));
    }
    for nth in 0..mix.transactors {
        writers.spawn(transactor::run(home.clone(), nth, transacted.clone()));
    }
    for nth in 0..mix.collectors {
        writers.spawn(collector::run(home.clone(), nth));
    }
    for nth in 0..mix.hoppers {
        writers.spawn(hopper::run(home.clone(), nth));
    }
    for nth in 0..mix.producers {
        writers.spawn(producer::run(home.clone(), nth));
    }
    for nth in 0..mix.tellers {
        writers.spawn(teller::run(home.clone(), nth));
    }
    for nth in 0..mix.probers {
        writers.spawn(prober::run(home.clone(), nth));
    }
    for nth in 0..mix.definers {
        writers.spawn(definer::run(home.clone(), nth));
    }
    let homed = Arc::new(Revisions::default());
    for nth in 0..mix.residents {
        writers.spawn(resident::run(home.clone(), nth, homed.clone()));
    }
    for nth in 0..mix.spenders {
        writers.spawn(spender::run(home.clone(), nth));
    }
    for nth in 0..mix.changers {
        writers.spawn(changer::run(home.clone(), nth));
    }
    for nth in 0..mix.consumers {
        writers.spawn(consumer::run(home.clone(), nth));
    }
    for nth in 0..mix.sinks {
        writers.spawn(sink::run(home.clone(), nth));
    }
    for nth in 0..mix.erasers {
        writers.spawn(eraser::run(home.clone(), nth, mix.forgets));
    }
    for nth in 0..mix.shoppers {
        writers.spawn(shopper::run(home.clone(), nth));
    }
    for nth in 0..mix.churners {
        writers.spawn(churner::run(home.clone(), nth));
    }
    writers.spawn(surge::run(home.clone(), surging));
    writers
}

/// Takes a change for done that is stored, although too few regions have confirmed it so far.
///
/// # Errors
/// Any other failure.
pub fn unless_unconfirmed(
    changed: Result<(), anabranch_client::ReadError>,
) -> Result<(), anabranch_client::ReadError> {
    match changed {
        Err(anabranch_client::ReadError::Unconfirmed(_)) => Ok(()),
        other => other,
    }
}
