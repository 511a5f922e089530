//! Makes the appends of clients wait while another region cannot keep up. [`window`] decides when one may go.
//!
//! Callers get equal shares of the events. So one that floods waits behind its own appends, and the others pass it.

mod window;

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use anabranch_base::admission::Caller;
use anabranch_core::Refusal;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};
pub use window::Report;
use window::Windows;

/// Longest wait of an append.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Pause before the retry of an append that has waited in vain.
const RETRY: Duration = Duration::from_millis(50);
/// Time between two looks at the receipts, and the same while none is awaited.
const LOOK_EVERY: Duration = Duration::from_millis(10);
const LOOK_IDLE: Duration = Duration::from_millis(250);
/// Shortest time between two warnings.
const WARN_EVERY: Duration = Duration::from_secs(600);

/// Slows appends down. It is off until it [runs](Self::run).
#[derive(Debug, Default)]
pub struct Throttle {
    queue: OnceLock<Mutex<Queue>>,
    entered: Notify,
}

/// Place in the queue: the turn, counted in events, and a number that breaks ties.
type Place = (u64, u64);

#[derive(Debug)]
struct Queue {
    windows: Windows,
    /// Events of each append that waits, and the channel that wakes it.
    waiting: BTreeMap<Place, (u32, oneshot::Sender<()>)>,
    /// Turn of the append that went last.
    turn: u64,
    /// Next turn of each caller that is ahead of `turn`.
    turns: BTreeMap<Caller, u64>,
    delayed: u64,
    warned: Option<Instant>,
}

/// Room of an append in the windows. Keep it until the append has an outcome.
pub struct Permit<'a> {
    queue: &'a Mutex<Queue>,
    place: Option<Place>,
    events: u32,
}

impl Throttle {
    /// Keeps the lag of other regions below `lag_max`. `progress` gives the number of this region's events, and the
    /// news of those regions. Never returns.
    pub async fn run(&self, lag_max: Duration, progress: &(dyn Fn() -> (u64, Vec<Report>) + Sync)) {
        let queue = self.queue.get_or_init(|| Mutex::new(Queue::new(lag_max)));
        loop {
            let (written, reports) = progress();
            queue.lock().look(written, reports);
            if queue.lock().windows.is_idle() {
                let _ = timeout(LOOK_IDLE, self.entered.notified()).await;
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Waits for room for `events`, for at most half of the time until `deadline`.
    pub async fn enter(
        &self,
        caller: &Caller,
        events: usize,
        deadline: Instant,
    ) -> Result<Option<Permit<'_>>, Refusal> {
        let Some(queue) = self.queue.get() else { return Ok(None) };
        let events = u32::try_from(events).unwrap_or(u32::MAX);
        let now = Instant::now();
        let (place, woken) = queue.lock().join(now, caller, events).unzip();
        let permit = Permit { queue, place, events };
        self.entered.notify_one();
        let patience = WAIT_MAX.min(deadline.saturating_duration_since(now) / 2);
        if let Some(woken) = woken
            && timeout(patience, woken).await.is_err()
        {
            let behind = queue.lock().windows.full().cloned();
            let behind = behind.as_ref().map_or("another region", |region| region.as_str());
            return Err(Refusal::too_many(
                format!("events that {behind} does not hold yet"),
                RETRY,
            ));
        }
        Ok(Some(permit))
    }

    /// Returns the number of appends that had to wait, since the node started.
    pub fn delayed(&self) -> u64 {
        self.queue.get().map_or(0, |queue| queue.lock().delayed)
    }
}

impl Queue {
    fn new(lag_max: Duration) -> Self {
        let windows = Windows::new(Instant::now(), lag_max);
        let (waiting, turn, turns, delayed, warned) = Default::default();
        Self { windows, waiting, turn, turns, delayed, warned }
    }

    /// Queues an append. Returns `None` if it may go at once.
    fn join(
        &mut self,
        now: Instant,
        caller: &Caller,
        events: u32,
    ) -> Option<(Place, oneshot::Receiver<()>)> {
        if self.waiting.is_empty() && self.windows.try_send(now, events) {
            return None;
        }
        if let Some(behind) = self.windows.full()
            && self.warned.is_none_or(|at| now - at > WARN_EVERY)
        {
            self.warned = Some(now);
            tracing::warn!(%behind, "appends are slowed down, to keep a region's lag below throttle-after");
        }
        self.delayed += 1;
        let turn = self.turns.entry(caller.clone()).or_insert(self.turn);
        let place = (*turn, self.delayed);
        *turn += u64::from(events);
        let (wake, woken) = oneshot::channel();
        self.waiting.insert(place, (events, wake));
        Some((place, woken))
    }

    /// Takes the receipts, and wakes the appends that now have room.
    fn look(&mut self, written: u64, reports: Vec<Report>) {
        let now = Instant::now();
        self.windows.look(now, written, reports);
        while let Some(first) = self.waiting.first_entry()
            && self.windows.try_send(now, first.get().0)
        {
            let ((turn, _), (_, wake)) = first.remove_entry();
            self.turn = turn;
            let _ = wake.send(());
        }
        self.turns.retain(|_, turn| *turn > self.turn && !self.waiting.is_empty());
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        if self.place.and_then(|place| queue.waiting.remove(&place)).is_none() {
            queue.windows.land(self.events);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_polite_caller_passes_a_flood_and_those_who_leave_keep_no_room() {
        let throttle = Throttle::default();
        let queue = throttle.queue.get_or_init(|| Mutex::new(Queue::new(Duration::ZERO)));
        let look = || {
            let (held, rtt, silent) = Default::default();
            queue.lock().look(0, vec![Report { region: "us".parse().unwrap(), held, rtt, silent }]);
        };
        let [flooder, polite] = ["a", "b"].map(|name| Caller::User(name.into()));
        let enter = |caller| Box::pin(throttle.enter(caller, 1_000, Instant::now() + WAIT_MAX));
        look();
        let mut going = enter(&flooder).await.unwrap();
        let mut waiting = [&flooder, &flooder, &flooder, &polite].map(enter);
        assert!(waiting.iter_mut().all(|append| append.now_or_never().is_none()));
        for next in [0, 3] {
            drop(going);
            look();
            going = waiting[next].as_mut().await.unwrap();
        }
        let refusal = waiting[1].as_mut().await.err().unwrap();
        assert!(refusal.to_string().contains("events that us does not hold yet"), "{refusal}");
        drop(going);
        look();
        drop(waiting);
        look();
        assert!(queue.lock().windows.is_idle());
        assert_eq!(throttle.delayed(), 4);
    }
}
