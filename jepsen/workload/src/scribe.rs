//! Scribe: names each append of a client, sends it, and records the client's answer in the ledger.

use std::future::IntoFuture as _;
use std::time::Duration;

use anabranch_client::{
    Append, AppendError, Appended, Client, Expect, NewEvent, Producer, ProducerTag,
    Refusal as Refused, Regions, RetryKey, WrongRevision,
};
use anabranch_history::content::{Mark, Name, new_event};
use anabranch_history::ledger::{Call, OpId};
use anabranch_history::note::{Note, Refusal};
use anabranch_history::op::{Ack, Asked, By, Conflict, Expectation, Outcome, Repeat};
use anabranch_history::said::Said;
use anabranch_history::shape;
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::time::{Instant, timeout};

use crate::everywhere::Everywhere;
use crate::home::Home;

/// Number of retries after an unknown outcome. After that the outcome stays unknown.
const RETRIES_OF_UNKNOWN: u32 = 2;
/// Longest time that an append waits for other regions.
const WITHIN_REGIONS: Duration = Duration::from_millis(800);

/// Append that a client wants to make.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Wish {
    /// Events, in order.
    pub(crate) events: Vec<Piece>,
    /// Expectations.
    pub(crate) expects: Vec<Expectation>,
    /// Number of regions that must hold the append before it is acknowledged. 0 and 1 both mean its own
    /// region only.
    pub(crate) regions: u32,
    /// Size of all events together in bytes. The payload of the last event is made to fit.
    pub(crate) bytes: Option<usize>,
}

/// Event that a client wants to append.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Piece {
    pub(crate) stream: String,
    pub(crate) amount: i64,
    pub(crate) size: u32,
    pub(crate) says: Option<Said>,
}

impl Wish {
    /// Creates a wish without events.
    pub(crate) fn new() -> Self {
        Self::default()
    }
    /// Adds an event that adds no money.
    pub(crate) fn event(self, stream: impl Into<String>, size: u32) -> Self {
        self.money(stream, 0, size)
    }
    /// Adds an event that adds money to its stream.
    pub(crate) fn money(mut self, stream: impl Into<String>, amount: i64, size: u32) -> Self {
        self.events.push(Piece { stream: stream.into(), amount, size, says: None });
        self
    }
    /// Adds an event that the store itself reads.
    pub(crate) fn tell(mut self, stream: impl Into<String>, said: Said) -> Self {
        let size = said.payload.len() as u32;
        self.events.push(Piece { stream: stream.into(), amount: 0, size, says: Some(said) });
        self
    }
    /// Adds an expectation.
    pub(crate) fn expect(mut self, stream: impl Into<String>, expected: Expect) -> Self {
        self.expects.push(Expectation { stream: stream.into(), expected });
        self
    }
    /// Sets the number of regions that must hold the append.
    pub(crate) fn held_by(mut self, regions: u32) -> Self {
        self.regions = regions;
        self
    }
}

/// Append that was sent at least once.
#[derive(Debug, Clone)]
pub(crate) struct Sent {
    pub(crate) op: OpId,
    pub(crate) tag: ProducerTag,
    pub(crate) events: Vec<Asked>,
    /// True if it may have been sent to several regions.
    pub(crate) roams: bool,
    expects: Vec<Expectation>,
    regions: u32,
    /// Time when it was first sent.
    at: Instant,
}

impl Sent {
    /// Returns the retry key for a retry in `region`.
    pub(crate) fn retry_key(&self, region: &str) -> RetryKey {
        RetryKey { region: region.to_owned(), tag: self.tag, first_sent: Some(self.at) }
    }
}

/// Answer to an append, with everything that a retry needs.
#[derive(Debug)]
pub(crate) struct Told {
    pub(crate) outcome: Outcome,
    /// Key for a retry, if the outcome is unknown.
    pub(crate) retry_key: Option<RetryKey>,
    /// Details of the refusal, if the append was refused.
    pub(crate) refusal: Option<Refusal>,
}

/// Sender for one client. It sends one append at a time, all under one producer.
pub(crate) struct Scribe {
    pub(crate) home: Home,
    pub(crate) number: u32,
    pub(crate) client: Client,
    pub(crate) producer: Producer,
    /// Name of the region that is asked first.
    pub(crate) region: String,
    /// True if appends may go to other regions.
    pub(crate) roams: bool,
    pub(crate) rng: SmallRng,
    deadline: Duration,
    op: u32,
}

impl Scribe {
    /// Creates a scribe for a client of this region.
    pub(crate) fn new(home: Home, number: u32, client: Client, roams: bool, rng: SmallRng) -> Self {
        let producer = client.producer();
        let region = home.name().to_owned();
        let deadline = home.plan.deadline;
        Self { home, number, client, producer, region, roams, rng, deadline, op: 0 }
    }
    /// Replaces the plan's deadline for appends, and returns the previous one.
    pub(crate) fn set_deadline(&mut self, deadline: Duration) -> Duration {
        std::mem::replace(&mut self.deadline, deadline)
    }
    /// Continues with another client of the same person, possibly in another region.
    pub(crate) fn move_to(&mut self, client: &Client, region: &str) {
        self.client = client.clone();
        self.producer = client.producer();
        self.region = region.to_owned();
    }
    /// Returns the number of the next operation.
    pub(crate) fn next_op(&self) -> u32 {
        self.op + 1
    }
    /// Skips an operation number.
    pub(crate) fn skip_op(&mut self) {
        self.op += 1;
    }

    /// Appends. After an unknown outcome, it often retries in the same region.
    pub(crate) async fn append(&mut self, wish: Wish) -> (Sent, Told) {
        let sent = self.begin(wish, self.roams);
        let mut told = self.send(&sent).await;
        let mut retries = 0;
        while let Some(retry_key) = &told.retry_key
            && retries < RETRIES_OF_UNKNOWN
            && self.rng.random_bool(0.7)
        {
            retries += 1;
            told = self.send_again(&self.client, &sent, retry_key.clone()).await;
        }
        self.settle(&sent, &told);
        (sent, told)
    }

    /// Appends, and at the same time sends a retry to another region. Often both regions write it.
    pub(crate) async fn append_twice(&mut self, wish: Wish, clients: &Everywhere) -> Told {
        let there = self.home.elsewhere(&mut self.rng);
        let sent = self.begin(wish, true);
        let client = clients.client(there);
        let token = self.client.session().token();
        client.session().replace(&token).expect("a token that was given is one");
        let retry_key = sent.retry_key(&self.home.sites.regions()[there]);
        let retry = timeout(WITHIN_REGIONS, self.send_again(client, &sent, retry_key));
        // This one may wait so long that its region has imported the other copy, and forgotten it. So it is a retry too.
        let here = self.build(&sent, |stream, event| self.producer.append(stream, event));
        let here = self.tell(here.first_sent(Duration::ZERO), &sent);
        let (mut told, _) = tokio::join!(biased; here, retry);
        if !matches!(told.outcome, Outcome::Acknowledged(_)) {
            told.outcome = Outcome::Unknown { why: "another region may have written it".into() };
        }
        self.settle(&sent, &told);
        told
    }

    /// Names an append and records it. `roams` is true if the append may be sent to several regions.
    pub(crate) fn begin(&mut self, wish: Wish, roams: bool) -> Sent {
        self.op += 1;
        let run = self.home.plan.run;
        let writer = self.number;
        let op = self.op;
        let asked = |(nth, Piece { stream, amount, size, says })| {
            let id = Name { run, writer, op, nth }.id();
            Asked { id, stream, amount, size, says }
        };
        let Wish { events, expects, regions, bytes } = wish;
        let mut events: Vec<Asked> = (0..).zip(events).map(asked).collect();
        // Only this task uses the producer, and it makes one append at a time.
        let tag = self.producer.next();
        if let Some(bytes) = bytes {
            fill(tag, &mut events, bytes);
        }
        let call = Call {
            writer,
            region: self.region.clone(),
            roams,
            tag,
            events: events.clone(),
            expects: expects.clone(),
            regions: regions.max(1),
        };
        let op = self.home.ledger.begin(call);
        Sent { op, tag, events, roams, expects, regions, at: Instant::now() }
    }

    /// Sends an append for the first time.
    pub(crate) async fn send(&self, sent: &Sent) -> Told {
        let append = self.build(sent, |stream, event| self.producer.append(stream, event));
        self.tell(append, sent).await
    }
    /// Sends an append again under its first sequence, to the region in the retry key.
    pub(crate) async fn send_again(
        &self,
        client: &Client,
        sent: &Sent,
        retry_key: RetryKey,
    ) -> Told {
        let append = self.build(sent, |stream, event| client.append(stream, event));
        self.tell(append.retry_of(retry_key), sent).await
    }
    /// Records the answer that the client got.
    pub(crate) fn settle(&self, sent: &Sent, told: &Told) {
        self.home.ledger.settle(sent.op, told.outcome.clone());
    }

    /// Repeats an acknowledged append in the region of `client`, and records the answer.
    pub(crate) async fn repeat(
        &self,
        client: &Client,
        region: &str,
        sent: &Sent,
        first: Ack,
        by: By,
    ) {
        let append = self.build(sent, |stream, event| client.append(stream, event));
        let append = match by {
            By::Sequence => append.retry_of(sent.retry_key(region)),
            By::EventIds => append.first_sent(sent.at.elapsed()),
        };
        let again = match self.call(append).await {
            Some(Ok(again)) => again,
            Some(Err(AppendError::RegionsShort { appended, .. })) => *appended,
            Some(Err(AppendError::Forgotten { .. })) => {
                let tag = sent.tag;
                let by = Refusal::Forgotten;
                return self.home.ledger.note(Note::Refused { tag, by });
            }
            Some(Err(_)) | None => return,
        };
        let region = region.to_owned();
        self.home.ledger.repeated(Repeat { first, by, region, again: ack(again) });
    }

    fn build(&self, sent: &Sent, begin: impl FnOnce(String, NewEvent) -> Append) -> Append {
        let marks = Mark::all(sent.tag, &sent.events);
        let mut events = sent.events.iter().zip(marks);
        let mut next =
            || events.next().map(|(asked, mark)| (asked.stream.clone(), new_event(asked, mark)));
        let (stream, event) = next().expect("an append has an event");
        let mut append = begin(stream, event).timeout(self.deadline).regional_checks(true);
        while let Some((stream, event)) = next() {
            append = append.and(stream, event);
        }
        for Expectation { stream, expected } in &sent.expects {
            append = append.expect_of(stream, *expected);
        }
        match sent.regions {
            0 | 1 => append,
            regions => append.acknowledge(Regions(regions), WITHIN_REGIONS),
        }
    }

    async fn call(&self, append: Append) -> Option<Result<Appended, AppendError>> {
        let what = || "an append".to_owned();
        let limit = self.deadline + WITHIN_REGIONS;
        self.home.answer(self.number, limit, what, append.into_future()).await
    }

    async fn tell(&self, append: Append, sent: &Sent) -> Told {
        let Some(result) = self.call(append).await else {
            let why = "the client got no answer".into();
            return Told { outcome: Outcome::Unknown { why }, retry_key: None, refusal: None };
        };
        let refusal = result.as_ref().err().and_then(refusal);
        if let Some(by) = refusal.clone() {
            self.home.ledger.note(Note::Refused { tag: sent.tag, by });
        }
        Told { refusal, ..told(result) }
    }
}

/// Sets the size of the last payload so that all events together have `bytes` bytes, as the server counts
/// them.
fn fill(tag: ProducerTag, events: &mut [Asked], bytes: usize) {
    // The mark contains the size in decimal digits. The first guess has as many digits as the result.
    let last = events.len() - 1;
    events[last].size = 100_000;
    let marks = Mark::all(tag, events);
    let held: usize = events
        .iter()
        .zip(marks)
        .map(|(asked, mark)| {
            let metadata = shape::metadata_bytes(&shape::metadata(asked.id, &mark));
            asked.stream.len() + shape::kind(asked.id).len() + metadata + asked.size as usize
        })
        .sum();
    events[last].size += (bytes - held) as u32;
    assert!(
        (100_000..1_000_000).contains(&events[last].size),
        "the size must have six digits, like the first guess"
    );
}

fn ack(appended: Appended) -> Ack {
    let Appended { first, events, position, stamp, revisions, regions, repeated, .. } = appended;
    Ack { first, events, position, stamp, revisions, regions, repeated }
}

/// Converts a client's result into the form of the ledger.
fn told(result: Result<Appended, AppendError>) -> Told {
    let (outcome, retry_key) = match result {
        Ok(appended) => (Outcome::Acknowledged(ack(appended)), None),
        Err(AppendError::RegionsShort { appended, .. }) => {
            (Outcome::Acknowledged(ack(*appended)), None)
        }
        Err(AppendError::Refused(Refused::WrongRevision { found, .. })) => {
            let conflict = |WrongRevision { expectation, actual }: WrongRevision| Conflict {
                expectation: Expectation {
                    stream: expectation.stream,
                    expected: expectation.expected,
                },
                actual,
            };
            let conflicts = found.into_iter().map(conflict).collect();
            (Outcome::Conflict { conflicts }, None)
        }
        Err(error) if error.is_refused() => (Outcome::Refused { why: error.to_string() }, None),
        Err(error) => {
            let why = error.to_string();
            let retry_key = match error {
                AppendError::Unknown { retry_key, .. } => Some(retry_key),
                _ => None,
            };
            (Outcome::Unknown { why }, retry_key)
        }
    };
    Told { outcome, retry_key, refusal: None }
}

/// Returns the details of a refusal. Returns `None` for other errors, and for refusals that are an outcome of
/// their own.
fn refusal(error: &AppendError) -> Option<Refusal> {
    Some(match error {
        AppendError::Refused(refusal) => return refused(refusal),
        AppendError::RegionsShort { .. } | AppendError::Unknown { .. } => return None,
        AppendError::Forgotten { .. } => Refusal::Forgotten,
        AppendError::Unavailable { .. } | AppendError::NotCaughtUp { .. } => Refusal::Unavailable,
        AppendError::NoDefinition { .. } | AppendError::Rejected { .. } => Refusal::Other,
    })
}

fn refused(refusal: &Refused) -> Option<Refusal> {
    Some(match refusal {
        Refused::WrongRevision { .. } => return None,
        Refused::Invalid(wrong) | Refused::NotNow(wrong) => {
            let number = |number| Some(number).filter(|_| wrong.limit > 0);
            let field = wrong.field.clone();
            Refusal::Invalid { field, limit: number(wrong.limit), actual: number(wrong.actual) }
        }
        Refused::Withheld(_) => {
            Refusal::Invalid { field: "residency".to_owned(), limit: None, actual: None }
        }
        Refused::Overloaded { what, retry_after, .. } => {
            Refusal::Overloaded { what: what.clone(), retry_after: *retry_after }
        }
        Refused::DiskFull | Refused::FilesShort => {
            let retry_after = refusal.retry_after().unwrap_or_default();
            Refusal::Overloaded { what: refusal.to_string(), retry_after }
        }
        Refused::WriteLost(lost) => Refusal::WriteLost { first: lost.first.clone() },
        Refused::NotLoggedIn(_) => Refusal::Unauthenticated,
        Refused::Fenced { epoch } => Refusal::Fenced { epoch: *epoch },
        Refused::NotHome { home, .. } => {
            Refusal::NotHome { home: home.region.to_string(), epoch: home.epoch }
        }
        Refused::HomeUnconfirmed { .. } => Refusal::HomeUnconfirmed,
        Refused::RightsShort { wanted, held, .. } => {
            let held = u64::try_from(*held).unwrap_or(u64::MAX);
            Refusal::RightsShort { wanted: *wanted, held }
        }
        // They say nothing of the append: a clock that is wrong, a region set back to an old copy.
        Refused::ClockWrong { .. }
        | Refused::Inactive { .. }
        | Refused::Forgetful { .. }
        | Refused::HomeUnreachable { .. } => Refusal::Unavailable,
        _ => Refusal::Other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_client::ProducerId;

    #[test]
    fn an_append_is_filled_to_the_byte() {
        for sequence in [1, 999, 1_000_000] {
            let tag = ProducerTag { id: ProducerId([3; 16]), epoch: 1, sequence };
            let asked = |nth| Asked {
                id: Name { run: 1, writer: 2, op: 3, nth }.id(),
                stream: format!("probe-{nth}"),
                amount: 0,
                size: 900_000,
                says: None,
            };
            let mut events: Vec<Asked> = (0..5).map(asked).collect();
            fill(tag, &mut events, 4 * 1024 * 1024);
            let bytes: usize = events
                .iter()
                .zip(Mark::all(tag, &events))
                .map(|(asked, mark)| {
                    let metadata = format!("producer{mark}").len();
                    asked.stream.len() + "Noted".len() + metadata + asked.size as usize
                })
                .sum();
            assert_eq!(bytes, 4 * 1024 * 1024);
        }
    }
}
