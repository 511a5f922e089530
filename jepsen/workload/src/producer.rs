//! Producers: clients that repeat an append under the same sequence, in the same region or in another one, or
//! with the same event ids. They also start new lives, which must stop the old ones.

use std::time::Duration;

use anabranch_client::Producer;
use anabranch_history::op::{Ack, By, Outcome};
use anabranch_history::shape::Class;
use rand::Rng;
use rand::seq::IndexedRandom;

use crate::everywhere::Everywhere;
use crate::home::Home;
use crate::reads;
use crate::scribe::{Scribe, Sent, Told, Wish};

/// Number of streams that the producers of all regions write to.
const SHARED: u32 = 4;
/// Number of retries after an unknown outcome.
const RETRIES: u32 = 4;

/// Producer with its clients in all regions and its last acknowledgements.
struct Maker {
    scribe: Scribe,
    clients: Everywhere,
    /// Number of the region where the producer works.
    here: usize,
    /// True if its events carry ids.
    named: bool,
    last: Option<(Sent, Ack)>,
    /// Earlier appends. The regions may have forgotten them.
    older: Vec<(Sent, Ack)>,
}

/// Runs client `nth` of the region until it is told to stop.
pub(crate) async fn run(home: Home, nth: u32) {
    // If all events had ids, the ids could hide that a region forgets sequences. So half of the producers
    // send none.
    let named = (home.number as u32 + nth).is_multiple_of(2);
    let class = if named { Class::Producer } else { Class::Anonymous };
    let number = class.writer(home.number, nth);
    let here = home.number;
    let clients = Everywhere::new(&home, "producer", nth);
    let rng = home.rng("producer", nth);
    let scribe = Scribe::new(home, number, clients.client(here).clone(), false, rng);
    let mut maker = Maker { scribe, clients, here, named, last: None, older: Vec::new() };
    while !maker.scribe.home.stopped() {
        match maker.scribe.rng.random_range(0..100) {
            0..60 => maker.make().await,
            60..75 => maker.repeat(maker.here).await,
            75..90 => maker.repeat_elsewhere().await,
            _ => maker.live_again().await,
        }
        let Scribe { home, rng, .. } = &mut maker.scribe;
        home.think(rng).await;
    }
}

impl Maker {
    /// Appends, and retries an unknown outcome several times, sometimes in another region.
    async fn make(&mut self) {
        let wish = self.draw();
        let wanders = self.scribe.rng.random_bool(0.3);
        let sent = self.scribe.begin(wish, wanders);
        let mut told = self.first(&sent).await;
        let mut there = self.here;
        for _ in 0..RETRIES {
            if told.retry_key.is_none() || !self.scribe.rng.random_bool(0.9) {
                break;
            }
            if wanders && self.scribe.rng.random_bool(0.5) {
                let next = self.scribe.home.elsewhere(&mut self.scribe.rng);
                if next != there {
                    self.clients.carry(there, next);
                    there = next;
                }
            }
            let retry_key = sent.retry_key(&self.scribe.home.sites.regions()[there]);
            told = self.scribe.send_again(self.clients.client(there), &sent, retry_key).await;
        }
        self.scribe.settle(&sent, &told);
        if there != self.here {
            self.clients.carry(there, self.here);
        }
        self.keep(sent, told);
    }

    fn keep(&mut self, sent: Sent, told: Told) {
        if let Outcome::Acknowledged(ack) = told.outcome {
            self.older.extend(self.last.replace((sent, ack)));
        }
    }

    /// Makes the first attempt. Some attempts are given up before an answer can arrive.
    async fn first(&mut self, sent: &Sent) -> Told {
        if self.scribe.rng.random_bool(0.25) {
            self.hastily(sent).await
        } else {
            self.scribe.send(sent).await
        }
    }

    async fn hastily(&mut self, sent: &Sent) -> Told {
        let patience = Duration::from_micros(self.scribe.rng.random_range(200..20_000));
        let deadline = self.scribe.set_deadline(patience);
        let told = self.scribe.send(sent).await;
        self.scribe.set_deadline(deadline);
        told
    }

    async fn repeat(&mut self, there: usize) {
        let is_late = !self.older.is_empty() && self.scribe.rng.random_bool(0.3);
        let again = if is_late {
            self.older.choose(&mut self.scribe.rng).cloned()
        } else {
            self.last.clone()
        };
        // If a retry went to several regions, there may be copies with different identities. Then there is
        // nothing to compare with.
        let Some((sent, first)) = again.filter(|(sent, _)| !sent.roams) else { return };
        let by_ids = self.named && self.scribe.rng.random_bool(0.5);
        let by = if by_ids { By::EventIds } else { By::Sequence };
        let region = self.scribe.home.sites.regions()[there].clone();
        self.scribe.repeat(self.clients.client(there), &region, &sent, first, by).await;
    }

    /// Repeats the last append in another region. A read there with the session makes sure that the region
    /// has the first append.
    async fn repeat_elsewhere(&mut self) {
        let there = self.scribe.home.elsewhere(&mut self.scribe.rng);
        let Some((sent, _)) = &self.last else { return };
        self.clients.carry(self.here, there);
        let stream = sent.events[0].stream.clone();
        let read = self
            .clients
            .client(there)
            .read_stream(stream.clone())
            .with_copies()
            .backwards()
            .limit(1);
        let what = || format!("a read of {stream} in another region");
        let home = &self.scribe.home;
        let number = self.scribe.number;
        if reads::collect(home, number, what, read).await.is_some() {
            self.repeat(there).await;
        }
    }

    /// Starts a new life under the next epoch. Appends of the old life must then be refused.
    ///
    /// The old life often ends with an append that got no answer. The refusal of its retry does not mean that it is unwritten.
    async fn live_again(&mut self) {
        let wish = self.draw();
        let sent = self.scribe.begin(wish, false);
        let told = self.hastily(&sent).await;
        self.scribe.settle(&sent, &told);
        let old = self.scribe.producer.clone();
        let new = self.scribe.client.producer_with(old.id(), old.epoch() + 1, 1);
        self.scribe.producer = new.clone();
        self.make_plainly().await;
        if self.last.as_ref().is_some_and(|(sent, _)| sent.tag.epoch == new.epoch()) {
            if let Some(retry_key) = told.retry_key {
                let told = self.scribe.send_again(&self.scribe.client, &sent, retry_key).await;
                self.scribe.settle(&sent, &told);
            }
            self.zombie(old).await;
        }
        self.scribe.producer = new;
    }

    async fn zombie(&mut self, old: Producer) {
        self.scribe.producer = old;
        let wish = self.draw();
        let sent = self.scribe.begin(wish, false);
        let told = self.scribe.send(&sent).await;
        self.scribe.settle(&sent, &told);
    }

    async fn make_plainly(&mut self) {
        let wish = self.draw();
        let (sent, told) = self.scribe.append(wish).await;
        self.keep(sent, told);
    }

    fn draw(&mut self) -> Wish {
        let own = format!("made-{}", self.scribe.number);
        let rng = &mut self.scribe.rng;
        let shared = format!("made-all-{}", rng.random_range(0..SHARED));
        (0..rng.random_range(1..=3)).fold(Wish::new(), |wish, _| {
            let stream = if rng.random_bool(0.7) { &own } else { &shared };
            wish.event(stream, rng.random_range(0..200))
        })
    }
}
