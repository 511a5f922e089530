//! An application whose meaning lies in the store's own records: timers, acknowledgements and retry keys.
//!
//! A seat is held until it is sold or its hold expires. A sold seat gets a ticket. Each month's rent schedules the next.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anabranch_client::{
    AppendError, Appended, Client, Expect, From, ProducerId, cancel_timer, event,
};
use anabranch_core::event::category;
use anyhow::Result;
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

pub const SEATS: &str = "stall";
pub const RENT: &str = "rent";
/// The only stream of [`RENT`].
pub const LEASE: &str = "rent-1";
/// Stream with the same home, to which an operator can append.
pub const TILL: &str = "till-1";
pub const HELD: &str = "Held";
pub const SOLD: &str = "Sold";
pub const EXPIRED: &str = "Expired";
pub const TICKET: &str = "Ticket";
/// Event of the timer of a month, and the consumer's answer. Both have the number of the month.
pub const DUE: &str = "Due";
pub const BILLED: &str = "Billed";
const GROUP: &str = "biller";
const MONTH: Duration = Duration::from_millis(900);
const PAUSE: Duration = Duration::from_millis(300);
const PATIENCE: Duration = Duration::from_secs(2);

/// Seat that a client has tried to hold.
#[derive(Debug, Clone)]
pub struct Seat {
    pub number: usize,
    lasts: Duration,
    sent: Instant,
}

impl Seat {
    pub fn stream(&self) -> String {
        format!("{SEATS}-{}", self.number)
    }

    /// Holds the seat. A repeated call has the same retry key.
    pub async fn hold(&self, client: &Client) -> Result<Appended, AppendError> {
        let producer = client.producer_with(
            ProducerId((0x5ea7_0000 + self.number as u128).to_be_bytes()),
            1,
            1,
        );
        let events = [event(HELD), event(EXPIRED).schedule_after("hold", self.lasts)];
        producer
            .append(self.stream(), events)
            .first_sent(self.sent.elapsed())
            .timeout(PATIENCE)
            .await
    }
}

/// The application. Clones share it.
#[derive(Clone, Default)]
pub struct BoxOffice {
    pub seats: Rc<RefCell<Vec<Seat>>>,
    /// Months that the group has handed out although the next one was scheduled.
    pub handled_again: Rc<RefCell<Vec<u32>>>,
    /// Rises when the clients that run are to stop.
    shift: Rc<Cell<u32>>,
}

impl BoxOffice {
    /// Declares the homes and the group, and schedules the first month.
    pub async fn found(client: &Client, home: &str) -> Result<()> {
        for category in [SEATS, RENT, category(TILL)] {
            if client.homes().get(category).await?.is_none_or(|known| known.category != category) {
                client.homes().declare(category, home).await?;
            }
            client.homes().await_all(category, PATIENCE).await?;
        }
        client
            .group(GROUP)
            .create()
            .category(RENT)
            .from(From::Start)
            .home(home)
            .timeout(PATIENCE)
            .await?;
        let producer = client.producer_with(ProducerId([7; 16]), 1, 1);
        producer.append(LEASE, event(DUE).payload("1").schedule_after("month-1", MONTH)).await?;
        Ok(())
    }

    /// Sells seats and bills the rent through a client, until [`close`](Self::close).
    pub fn open(&self, client: &Client, random: SmallRng) {
        spawn_local(self.clone().sell(client.clone(), random, self.shift.get()));
        spawn_local(self.clone().bill(client.clone(), self.shift.get()));
    }

    pub fn close(&self) {
        self.shift.set(self.shift.get() + 1);
    }

    async fn sell(self, client: Client, mut random: SmallRng, shift: u32) {
        while self.shift.get() == shift {
            let lasts = Duration::from_millis(random.random_range(300..8_000));
            let seat = Seat { number: self.seats.borrow().len(), lasts, sent: Instant::now() };
            self.seats.borrow_mut().push(seat.clone());
            let sale =
                random.random_bool(0.6).then(|| lasts.mul_f64(random.random_range(0.0..1.1)));
            let (office, client) = (self.clone(), client.clone());
            spawn_local(async move {
                if seat.hold(&client).await.is_ok()
                    && let Some(after) = sale
                {
                    sleep(after).await;
                    let _ = office.sell_one(&client, &seat, shift).await;
                }
            });
            sleep(PAUSE).await;
        }
    }

    async fn sell_one(&self, client: &Client, seat: &Seat, shift: u32) -> Result<(), AppendError> {
        if self.shift.get() == shift {
            client
                .append(seat.stream(), [event(SOLD), cancel_timer("hold")])
                .timeout(PATIENCE)
                .await?;
            client
                .append(seat.stream(), event(TICKET))
                .expect(Expect::Revision(1))
                .regional_checks(true)
                .timeout(PATIENCE)
                .await?;
        }
        Ok(())
    }

    async fn bill(self, client: Client, shift: u32) {
        let member = client.group(GROUP).member();
        while self.shift.get() == shift {
            let fetched = tokio::time::timeout(PATIENCE, member.fetch(1)).await;
            let Some(delivery) = fetched.ok().and_then(Result::ok).and_then(|mut all| all.pop())
            else {
                sleep(PAUSE).await;
                continue;
            };
            let month: u32 =
                String::from_utf8_lossy(&delivery.event.payload).parse().expect("it is a month");
            if delivery.event.kind == DUE {
                let next = event(DUE).payload((month + 1).to_string());
                let events = [
                    event(BILLED).payload(month.to_string()),
                    next.schedule_after(format!("month-{}", month + 1), MONTH),
                ];
                let billed = client.append(LEASE, events).done(&delivery).timeout(PATIENCE).await;
                if billed.err().and_then(|error| error.timer_state()).is_none() {
                    continue;
                }
                self.handled_again.borrow_mut().push(month);
            }
            let _ = member.settle(&[(delivery.receipt, anabranch_client::Outcome::Done)]).await;
        }
    }
}
